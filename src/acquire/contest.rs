//! How one caller gets one key: its turn in this process, then a lease that the process has
//! kept, or attempts until its limits are reached.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::coop;

use crate::acquire::Acquire;
use crate::acquire::failure::{FailedAttempt, of_adoption};
use crate::acquire::fifo::{self, Waiter};
use crate::acquire::retry::{Limits, give_way};
use crate::clock;
use crate::error::Error;
use crate::lease::guard::{Granted, Guard};
use crate::lease::local_queue::QueueHistory;
use crate::lease::local_queue::queue::Blocker;
use crate::lease::local_queue::ticket::Ticket;
use crate::lease::local_queue::{Admission, Expires};
use crate::lease::owner_attempt::PendingAttempt;
use crate::lease::retained::idle::NextHolder;
use crate::lease::state::Lease;
use crate::proto::lease::Key;
use crate::proto::lease_record::tenure::Tenure;
use crate::proto::operation::acquire::{Denied, Grant};
use crate::proto::time::Instant;
use crate::telemetry::events;
use crate::telemetry::stats::CallMetrics;

/// How often one call restarts because the cluster has a newer view, at most. The
/// view does not change more often than that during one call.
pub(crate) const MAX_RESTARTS: u32 = 16;

/// The longest time of an attempt, in node timeouts: two rounds, and the probes.
pub(crate) const ROUNDS: u32 = 3;

/// The time in which a single attempt may still restart under a newer view, in node
/// timeouts. Its last round comes after that.
const LOOKS: u32 = 2;

/// The turn of a caller in the queue of its key. `None`: it tries without one, behind a caller
/// that is still trying, or after a holder whose lease is over.
pub(crate) type Turn = Option<Ticket<Lease>>;

/// One caller, and the key that it wants.
#[derive(Clone, Copy)]
pub(crate) struct Contest<'a> {
    pub(crate) call: &'a Acquire,
    pub(crate) key: &'a Key,
    pub(crate) limits: Limits,
}

impl Acquire {
    /// The whole call.
    pub(super) async fn lock(self) -> Result<Guard, Error> {
        // A task whose calls never wait, because its process has kept the keys or the nodes
        // are in memory, would not let others run.
        coop::consume_budget().await;
        let mut metrics = CallMetrics::begin(self.leases.counters());
        let _active = self.leases.active_calls.enter();
        let locked = match self.is_shared() {
            true => Box::pin(self.read(&mut metrics)).await,
            false => self.write(&mut metrics).await,
        };
        locked.map_err(|error| metrics.failed(error))
    }

    async fn write(&self, metrics: &mut CallMetrics) -> Result<Guard, Error> {
        let contest = self.contest()?;
        let mut turn = contest.turn().await?;
        let guard = match contest.take_over(&mut turn) {
            Some(kept) => kept,
            None => contest.compete(&mut turn).await?,
        };
        contest.begin(guard, turn, metrics)
    }

    /// Begins the contest for its key.
    pub(super) fn contest(&self) -> Result<Contest<'_>, Error> {
        self.leases.lifecycle().check()?;
        let key = self.key.as_ref().map_err(|error| (**error).clone())?;
        let limits = self.limits(self.rare().started.unwrap_or_else(clock::now))?;
        let call = self;
        Ok(Contest { call, key, limits })
    }
}

impl Contest<'_> {
    /// Waits for its turn in this process.
    pub(super) async fn turn(&self) -> Result<Turn, Error> {
        match self.join() {
            Admission::Settled(entered) => self.entered(entered),
            // Boxed: few calls wait.
            Admission::Wait(wait) => {
                self.entered(Box::pin(self.call.leases.suspended(wait.turn())).await?)
            }
        }
    }

    /// Joins this process's queue for the key, where a single attempt does not wait.
    pub(super) fn join(&self) -> Admission<Lease> {
        let queues = &self.call.leases.queues;
        match self.is_direct() {
            true => Admission::Settled(queues.try_enter(self.key, clock::now())),
            false => queues.join(self.key, self.limits.deadline, clock::now()),
        }
    }

    /// Whether it waits for no caller of this process. What it adopts is what the callers
    /// ahead of it wait for.
    fn is_direct(&self) -> bool {
        self.call.patience.is_one_try() || self.call.rare().instead_of.is_some()
    }

    /// The turn of a caller that has joined the queue.
    pub(super) fn entered(
        &self,
        entered: Result<Ticket<Lease>, Blocker<Lease>>,
    ) -> Result<Turn, Error> {
        let blocker = match entered {
            Ok(ticket) => return Ok(Some(ticket)),
            Err(blocker) => blocker,
        };
        self.call.leases.lifecycle().check()?;
        let now = clock::now();
        let busy = match blocker {
            Blocker::Contender(_) if self.is_direct() => return Ok(None),
            Blocker::Contender(met) => self.error_of(&met),
            Blocker::Holder(lease) if lease.check(now).is_some() => return Ok(None),
            Blocker::Holder(lease) => Error::Contended {
                key: self.key.clone(),
                holder: Some(lease.token.holder()),
                remaining: Some(lease.read(Tenure::valid_until).saturating_since(now)),
            },
        };
        Err(self.give_up(0, self.adopting(busy)))
    }

    /// Takes over the lease that the turn before has left. One that does not suit is
    /// released, ahead of the attempt that follows.
    pub(super) fn take_over(&self, turn: &mut Turn) -> Option<Guard> {
        let ticket = turn.as_mut()?;
        let idle = ticket.take_idle()?;
        let rare = self.call.rare();
        if idle.key != *self.key || rare.has_reserve() || rare.instead_of.is_some() {
            idle.end_idle();
            return None;
        }
        let now = clock::now();
        let next = NextHolder {
            ttl: self.limits.ttl,
            keep_alive: self.keep_alive_from(now),
            is_reader: self.call.is_shared(),
        };
        match idle.pass_to_next_caller(self.call.holder_text().as_deref(), next, now) {
            Ok((lease, fence)) => Some(self.call.guard(Granted { lease, fence })),
            Err(idle) => {
                idle.end_idle();
                // The process has had the key for long enough: clients that cannot
                // recall it get a chance.
                ticket.streak.exhaust();
                None
            }
        }
    }

    /// Attempts to get the key from its nodes, up to the limits.
    pub(super) async fn compete(&self, turn: &mut Turn) -> Result<Guard, Error> {
        let (must_queue, pause) = (self.must_queue(turn), self.pause(turn));
        // Boxed: few calls have to let other processes go first.
        let waiter = if must_queue || pause.is_some() {
            Some(Box::pin(self.yield_to_others(turn, must_queue, pause)).await?)
        } else {
            None
        };
        match self.attempt(self.meets_readers()).await {
            Ok(won) => {
                events::attempts(1);
                Ok(self.call.guard(won))
            }
            // Boxed: a caller that gets a free key needs no room for it.
            Err(failed) => Box::pin(self.persist(turn, failed, waiter)).await,
        }
    }

    fn may_queue(&self) -> bool {
        self.call.patience.is_event_driven() && !self.is_direct()
    }

    fn waiter(&self) -> Box<Waiter<'_>> {
        let life = self.call.leases.lifecycle();
        Box::new(Waiter::new(self.key, self.limits, life, self.may_queue()))
    }

    /// Returns true if this process has just held the key and others may be queued for it (U3).
    /// An attempt would follow the release on the same connection, and overtake all of them.
    pub(super) fn must_queue(&self, turn: &Turn) -> bool {
        let streak = turn.as_ref().map(|ticket| ticket.streak);
        let Some(streak) = streak.filter(|streak| streak.has_begun() && self.may_queue()) else {
            return false;
        };
        let view_nodes = self.call.leases.nodes();
        streak.read_hints_if_long(&view_nodes, self.key);
        streak.is_recalled() || fifo::may_have_waiters(&view_nodes, self.key)
    }

    /// Lets other processes go first: in the key's queue if there is one, otherwise for `pause`.
    async fn yield_to_others(
        &self,
        turn: &mut Turn,
        must_queue: bool,
        pause: Option<Duration>,
    ) -> Result<Box<Waiter<'_>>, Error> {
        let leases = &self.call.leases;
        let _waiting = leases.counters().waiting.enter();
        let (view_nodes, mut waiter) = (leases.nodes(), self.waiter());
        turn.iter().for_each(Ticket::pauses);
        let wait = async {
            if must_queue && waiter.follow(&view_nodes).await {
                if let Some(ticket) = turn {
                    ticket.failed(&self.error_of(&QueueHistory::Held));
                }
                waiter.wait_for_turn(&view_nodes).await;
            } else if let Some(pause) = pause {
                give_way(pause, self.limits.deadline).await;
            }
        };
        leases.suspended(wait).await?;
        Ok(waiter)
    }

    /// Whether it will wait for readers of this process, which are known without an attempt.
    fn meets_readers(&self) -> bool {
        !self.call.patience.is_one_try() && self.call.leases.shared_keys.are_read(self.key)
    }

    /// How long to leave the key to other processes, if this one has reached its limit of
    /// consecutive grants.
    pub(super) fn pause(&self, turn: &mut Turn) -> Option<Duration> {
        let leases = &self.call.leases;
        let most = leases.defaults.max_local_handoffs;
        let ticket = turn.as_mut()?;
        if !ticket.streak.is_due(most) {
            return None;
        }
        let pause = ticket.streak.pause(&leases.nodes(), self.key, most)?;
        ticket.pauses();
        Some(pause)
    }

    /// A single attempt. A lease that it wins is neither kept alive nor marked as
    /// having the turn before [`Guard::begin`].
    pub(super) async fn attempt(
        &self,
        waits_for_readers: bool,
    ) -> Result<Granted, Box<FailedAttempt>> {
        let _permit = match &self.call.rare().pace {
            Some(pace) => Box::pin(pace.acquire()).await.ok(),
            None => None,
        };
        let now = clock::now();
        let lease = self.candidate(self.call.leases.nodes(), waits_for_readers, now);
        let instead_of = self.call.rare().instead_of.as_ref();
        let is_guest = self.call.leases.lifecycle().is_guest();
        let attempt = PendingAttempt::start(&lease, instead_of, self.answer_by(is_guest, now));
        let outcome = match is_guest {
            false => attempt.await,
            true => {
                let limit = now + ROUNDS * lease.view_nodes.node_timeout(self.limits.ttl);
                let attempt = Box::pin(clock::within(Some(limit), attempt));
                attempt.await.flatten()
            }
        };
        match outcome {
            Some(outcome) => settle(lease, outcome),
            None => Err(Box::new(FailedAttempt::deserted(&lease))),
        }
    }

    /// Until when an attempt that starts at `now` waits for nodes that are busy. For a guest,
    /// which runs on another runtime than the router, a busy node looks like a router whose
    /// tasks have stopped: it waits for neither.
    pub(super) fn answer_by(&self, is_guest: bool, now: Instant) -> Option<Instant> {
        let limit = self.limits.answer_by()?;
        let soon = || now + self.call.leases.nodes().node_timeout(self.limits.ttl);
        Some(if is_guest { limit.min(soon()) } else { limit })
    }

    /// Goes on after a first attempt that has failed, until the lease is granted or the limits
    /// are reached. Callers behind its turn get the errors that it meets.
    pub(super) async fn persist(
        &self,
        turn: &mut Turn,
        mut failed: Box<FailedAttempt>,
        waiter: Option<Box<Waiter<'_>>>,
    ) -> Result<Guard, Error> {
        let Self { call, limits, .. } = *self;
        let mut waiter = waiter.unwrap_or_else(|| self.waiter());
        let _waiting = call.leases.counters().waiting.enter();
        let mut pacer = call.patience.pacer();
        let (mut attempts, mut restarts) = (1, 0);
        let mut waits_for_readers = self.meets_readers();
        // The obstacle before the last attempt.
        let mut before = self.waited_for(turn);
        // A single attempt also restarts under a newer view, but not without limit.
        let restart_by = limits
            .deadline
            .unwrap_or_else(|| limits.started + LOOKS * failed.view_nodes.node_timeout(limits.ttl));
        loop {
            // Attempts find no nodes once the router has closed them.
            call.leases.lifecycle().check()?;
            let can_restart =
                failed.is_outdated && restarts < MAX_RESTARTS && clock::now() < restart_by;
            if can_restart && failed.view_nodes.catch_up(Some(restart_by)).await? {
                // Under another view it still counts as the same attempt.
                restarts += 1;
            } else {
                let until = self.next_attempt_by(attempts, &failed);
                // What nodes that had too little time did not say is no news.
                let error = match before.take() {
                    Some(before) if failed.is_less_specific(&limits) => before,
                    _ => failed.error,
                };
                if let Some(ticket) = turn {
                    ticket.failed(&error);
                }
                // What a second attempt to adopt a lease meets may be what the first one has
                // not given back yet.
                let may_be_own = attempts > 1 && error.is_contention();
                let error = if may_be_own {
                    error
                } else {
                    self.adopting(error)
                };
                let (view_nodes, conflict) = (&failed.view_nodes, &failed.conflict);
                // The first attempt that keeps further readers out needs no pause.
                let is_news = conflict.are_readers()
                    && !std::mem::replace(&mut waits_for_readers, true)
                    && !call.is_shared();
                let goes_on = match until.filter(|_| error.is_transient()) {
                    Some(_) if is_news => true,
                    Some(until) => {
                        let wait = waiter.wait(&mut pacer, view_nodes, conflict, until);
                        call.leases.suspended(wait).await?
                    }
                    None => false,
                };
                if !goes_on {
                    events::attempts(attempts);
                    return Err(self.give_up(attempts, self.adopting(error)));
                }
                before = Some(error);
                attempts += 1;
            }
            failed = match self.attempt(waits_for_readers).await {
                Ok(won) => {
                    events::attempts(attempts);
                    return Ok(call.guard(won).after(attempts));
                }
                Err(failed) => failed,
            };
        }
    }

    /// Until when to wait for the attempt after so many, the last of which `failed`. Outer
    /// `None`: the limits leave none.
    fn next_attempt_by(&self, attempts: u32, failed: &FailedAttempt) -> Option<Option<Instant>> {
        let patience = &self.call.patience;
        let deadline = self.limits.deadline;
        let is_late = deadline.is_some_and(|deadline| clock::now() >= deadline);
        let is_last = patience
            .most_attempts()
            .is_some_and(|most| attempts >= most);
        if !is_late && !is_last {
            return Some(deadline);
        }
        // A key that its process keeps without a caller is free soon.
        let is_free_soon = attempts == 1 && patience.is_one_try() && failed.conflict.may_be_idle();
        let soon = || clock::now() + failed.view_nodes.node_timeout(self.limits.ttl);
        is_free_soon.then(|| Some(soon()))
    }

    /// What a caller that queued knows of the key, whatever the result of an
    /// attempt in the last moments. A caller without a turn that waits has waited
    /// until its deadline, behind a lease that was over by then.
    fn waited_for(&self, turn: &Turn) -> Option<Error> {
        match turn {
            Some(ticket) => {
                // A reader may have inherited a failure without queuing.
                let inherited = || self.call.leases.queues.last_failure(self.key);
                let met = ticket
                    .met()
                    .or_else(|| inherited().map(QueueHistory::Failed));
                met.map(|met| self.error_of(&met))
            }
            None if self.call.patience.is_one_try() => None,
            None => Some(self.error_of(&QueueHistory::Held)),
        }
    }

    /// The error for a caller that timed out in the queue.
    pub(super) fn error_of(&self, met: &QueueHistory) -> Error {
        let key = self.key;
        match met {
            QueueHistory::Held => Error::Contended {
                key: key.clone(),
                holder: None,
                remaining: None,
            },
            QueueHistory::Failed(error) => (**error).clone(),
            QueueHistory::Unanswered => {
                let view_nodes = self.call.leases.nodes();
                view_nodes.no_quorum(key, 0, &view_nodes.view.place(key), Vec::new())
            }
        }
    }

    /// What `error` means for the call: a lease to adopt is lost if others have the key.
    fn adopting(&self, error: Error) -> Error {
        match self.call.rare().instead_of {
            Some(_) => of_adoption(error),
            None => error,
        }
    }

    /// The error of a call that ends after so many attempts, the last of which met `last`.
    pub(super) fn give_up(&self, attempts: u32, last: Error) -> Error {
        self.limits.give_up(attempts, last)
    }

    /// Hands the lease to its caller.
    pub(super) fn begin(
        &self,
        guard: Guard,
        turn: Turn,
        metrics: &mut CallMetrics,
    ) -> Result<Guard, Error> {
        // The grant may have used up all of `max_hold`.
        if self.call.keep_alive.is_some()
            && let Some(reason) = guard.loss()
        {
            let key = guard.key().clone();
            return Err(Error::Lost { key, reason });
        }
        metrics.granted(|| guard.waited_since(self.limits.started));
        guard.begin(turn);
        Ok(guard)
    }
}

/// Counts the outcome of an attempt at `lease`.
pub(super) fn settle(
    lease: Arc<Lease>,
    outcome: Result<Grant, Denied>,
) -> Result<Granted, Box<FailedAttempt>> {
    let counters = &lease.context.counters;
    match outcome {
        Ok(grant) => {
            counters.granted.add_one();
            if grant.wrote_back {
                counters.write_backs.add_one();
            }
            let fence = grant.fences.current();
            Ok(Granted { lease, fence })
        }
        Err(refused) => {
            let failed = Box::new(FailedAttempt::of(&lease, refused));
            events::refused(&lease.key, &failed.error);
            Err(failed)
        }
    }
}
