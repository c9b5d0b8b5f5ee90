//! Runs one acquire call for one key. Rule numbers refer to `docs/PROTOCOL.md`.
//!
//! The call takes its *turn*, the right to compete for the key on behalf of this router
//! (`lease/local_queue.rs`). If the previous turn has left a suitable idle lease, the call takes that
//! over without a request (I1). Otherwise it makes one attempt. If it gets no turn, must let other
//! processes go first, or is refused, it goes on in `waiting.rs`.
//!
//! # Invariants
//!
//! - Every attempt has a fresh token, so a late release cannot delete the entry of a later attempt
//!   (G1). A failed or dropped attempt releases its own entries (G9).
//! - Dropping the call passes the turn on.
//! - Turns affect only fairness and load. The nodes enforce mutual exclusion, so an attempt without a
//!   turn is safe.

use std::sync::Arc;
use std::time::Duration;

use crate::acquire::Acquire;
use crate::acquire::failure::{FailedAttempt, with_age};
use crate::acquire::retry::Limits;
use crate::acquire::waiting::Arrival;
use crate::acquire::wrapper::Call;
use crate::clock;
use crate::error::{Error, Loss};
use crate::lease::guard::{Granted, Guard};
use crate::lease::lifecycle::operation::TimeLimit;
use crate::lease::lifecycle::owner_attempt::PendingAttempt;
use crate::lease::local_queue::Expires;
use crate::lease::local_queue::queue::Blocker;
use crate::lease::local_queue::ticket::Ticket;
use crate::lease::reuse::retained::idle::NextHolder;
use crate::lease::state::Lease;
use crate::proto::lease::Key;
use crate::proto::lease_record::state::LeaseState;
use crate::proto::operation::acquire::{Denied, Grant};
use crate::proto::operation::waiting::behind::CallTimes;
use crate::proto::time::Instant;
use crate::telemetry::events;
use crate::telemetry::stats::CallMetrics;

/// The maximum duration of an attempt, in node timeouts: two rounds, plus the view probes.
const MAX_ATTEMPT_ROUNDS: u32 = 3;

/// How long a single-attempt call may restart under a newer view, in node timeouts. The last round
/// may run after that time.
const MAX_RESTART_ROUNDS: u32 = 2;

/// A caller's turn in the key's local queue. `None` means that the caller attempts out of turn: it
/// bypasses a caller that is still trying, or a holder whose lease has ended.
pub(crate) type Turn = Option<Ticket<Lease>>;

/// One acquire call for one key.
#[derive(Clone, Copy)]
pub(crate) struct AcquireCall<'a> {
    pub(crate) call: &'a Acquire,
    pub(crate) key: &'a Key,
    pub(crate) limits: Limits,
}

/// An attempt whose requests have been submitted. Dropping it abandons the attempt.
pub(super) struct StartedAttempt {
    pending: PendingAttempt,
    lease: Arc<Lease>,
    /// When the caller stops waiting for the router's tasks, if they run on another runtime.
    own_limit: Option<Instant>,
}

impl Call for Acquire {
    type Held = Guard;

    fn settings(&self) -> &Acquire {
        self
    }

    fn settings_mut(&mut self) -> &mut Acquire {
        self
    }

    fn first_key(&self) -> Option<&Key> {
        self.key.as_ref().ok()
    }

    fn is_lost(held: &Guard) -> bool {
        held.loss().is_some()
    }

    async fn take(&self, metrics: &mut CallMetrics) -> Result<Guard, Error> {
        let call = self.acquire_call()?;
        if self.is_shared() {
            return Box::pin(call.read(metrics)).await;
        }
        call.lock(metrics).await
    }
}

impl Acquire {
    /// Checks the router's state, the key and the settings, and creates the call's state.
    pub(super) fn acquire_call(&self) -> Result<AcquireCall<'_>, Error> {
        self.leases.lifecycle().check()?;
        let key = self.key.as_ref().map_err(|error| (**error).clone())?;
        let limits = self.limits()?;
        let call = self;
        Ok(AcquireCall { call, key, limits })
    }
}

impl AcquireCall<'_> {
    /// Takes the key, and hands its lease to the caller.
    #[inline]
    pub(super) async fn lock(&self, metrics: &mut CallMetrics) -> Result<Guard, Error> {
        let taken = match self.enter()? {
            Ok(turn) => self.use_turn(turn).await?,
            Err(arrival) => Err(arrival),
        };
        let guard = match taken {
            Ok(guard) => {
                events::attempts(1);
                guard
            }
            // Few calls wait, so the box keeps that out of every call's future.
            Err(arrival) => Box::pin(self.wait(arrival)).await?,
        };
        metrics.granted(|| guard.waited_since(self.limits.started));
        guard.announce();
        Ok(guard)
    }

    /// Takes over an idle lease, or makes one attempt. Without a grant, returns how the call arrives in the lane.
    #[inline]
    pub(super) async fn use_turn(&self, mut turn: Turn) -> Result<Result<Guard, Arrival>, Error> {
        let counters = self.call.leases.counters();
        let guard = if let Some(kept) = self.take_over(&mut turn) {
            counters.reused.increment();
            kept
        } else if self.must_queue(&turn) {
            return Ok(Err(Arrival::with_turn(turn, None)));
        } else {
            if let Some(pause) = self.pause(&mut turn) {
                Box::pin(self.leave_to_others(pause)).await?;
            }
            let won = match self.attempt(self.waits_for_local_readers()).await {
                Ok(won) => won,
                Err(failed) => return Ok(Err(Arrival::with_turn(turn, Some(failed)))),
            };
            counters.granted.increment();
            self.call.guard(won)
        };
        self.hand_over(&guard, turn)?;
        Ok(Ok(guard))
    }

    /// Takes the key's turn. If another local caller has it, returns how this one arrives in the lane.
    #[inline]
    pub(super) fn enter(&self) -> Result<Result<Turn, Arrival>, Error> {
        match self.call.leases.queues.try_enter(self.key, clock::now()) {
            Ok(ticket) => Ok(Ok(Some(ticket))),
            Err(blocker) if self.bypasses_queue() => self.bypass(blocker).map(|()| Ok(None)),
            Err(Blocker::Contender) => Ok(Err(Arrival::default())),
            Err(Blocker::Holder(lease)) => Ok(Err(Arrival {
                held_until: Some(lease.valid_until()),
                ..Arrival::default()
            })),
        }
    }

    /// Returns true if the call must not wait behind other local callers. An adoption must not,
    /// because those callers are waiting for the very lease that it adopts.
    pub(super) fn bypasses_queue(&self) -> bool {
        self.call.retry.is_one_try() || self.is_adoption()
    }

    fn is_adoption(&self) -> bool {
        self.call.rare().previous_token.is_some()
    }

    /// Fails unless a call that does not wait for `blocker` can attempt without a turn.
    pub(super) fn bypass(&self, blocker: Blocker<Lease>) -> Result<(), Error> {
        self.call.leases.lifecycle().check()?;
        let now = clock::now();
        let busy = match blocker {
            // The caller ahead does not hold the key, so only the nodes know whether it is free.
            Blocker::Contender => return Ok(()),
            // B12: `check` ends an expired lease. Otherwise a guard that nobody drops would make a
            // free key appear contended.
            Blocker::Holder(lease) if lease.check(now).is_some() => return Ok(()),
            Blocker::Holder(_) if self.is_adoption() => Error::Lost {
                key: self.key.clone(),
                reason: Loss::TakenOver,
            },
            Blocker::Holder(lease) => self.held_by(&lease, now),
        };
        Err(self.give_up(0, busy))
    }

    /// Takes over the idle lease that the previous turn left (I1). Releases an unsuitable lease, so
    /// that it does not block the attempt that follows.
    pub(super) fn take_over(&self, turn: &mut Turn) -> Option<Guard> {
        let ticket = turn.as_mut()?;
        let idle = ticket.idle.take()?;
        let rare = self.call.rare();
        // Queues are indexed by hash, so the lease could be another key's. A minimum hold time or
        // grace period needs longer-lived entries (R5), and an adoption needs a SWAP (H2).
        if idle.key != *self.key || rare.has_reserve() || self.is_adoption() {
            idle.end_idle();
            return None;
        }
        let now = clock::now();
        let next = NextHolder {
            ttl: self.limits.ttl,
            keep_alive: self.keep_alive_from(now),
            is_reader: self.call.is_shared(),
            class: rare.class,
        };
        match idle.pass_to_next_caller(self.call.holder_text().as_deref(), next, now) {
            Ok((lease, fence)) => Some(self.call.guard(Granted { lease, fence })),
            Err(idle) => {
                idle.end_idle();
                // I4: consider yielding before the next attempt. Otherwise clients that cannot
                // recall a lease might never find the key free.
                ticket.streak.exhaust();
                None
            }
        }
    }

    /// Returns true if the call will wait for readers of this process. A writer can then set its
    /// intent (W2) in the first attempt.
    pub(super) fn waits_for_local_readers(&self) -> bool {
        !self.call.retry.is_one_try() && self.call.leases.shared_keys.are_read(self.key)
    }

    /// Makes one attempt. A granted lease gets its keep-alive and its turn only later, in
    /// [`Guard::begin`].
    pub(super) async fn attempt(
        &self,
        waits_for_readers: bool,
    ) -> Result<Granted, Box<FailedAttempt>> {
        let _permit = match &self.call.rare().attempt_limiter {
            Some(pace) => Box::pin(pace.window.acquire()).await.ok(),
            None => None,
        };
        let result = self
            .await_attempt(self.start_attempt(waits_for_readers))
            .await;
        if let Some(pace) = &self.call.rare().attempt_limiter {
            pace.set_silent(result.as_ref().is_err_and(|failed| failed.has_timed_out()));
        }
        result
    }

    /// Sends the requests of an attempt.
    #[inline]
    pub(super) fn start_attempt(&self, waits_for_readers: bool) -> StartedAttempt {
        let now = clock::now();
        let lease = self.candidate(self.call.leases.nodes(), waits_for_readers, now);
        let instead_of = self.call.rare().previous_token.as_ref();
        let is_on_other_runtime = self.call.leases.lifecycle().is_on_other_runtime();
        let limit = self.answer_by(is_on_other_runtime, now);
        StartedAttempt {
            pending: PendingAttempt::start(&lease, instead_of, limit),
            // Node timeouts fire on the router's runtime. If that runtime has stopped, a caller
            // on another one would wait forever without its own timer.
            own_limit: is_on_other_runtime.then(|| self.runtime_deadline(now)),
            lease,
        }
    }

    /// Waits for the outcome of an attempt.
    #[inline]
    pub(super) async fn await_attempt(
        &self,
        started: StartedAttempt,
    ) -> Result<Granted, Box<FailedAttempt>> {
        let outcome = match started.own_limit {
            Some(limit) => {
                let lifecycle = self.call.leases.lifecycle();
                let attempt = Box::pin(lifecycle.await_tasks(started.pending, limit));
                attempt.await.flatten()
            }
            None => started.pending.await,
        };
        let lease = started.lease;
        match outcome {
            Some(Err(denied)) if self.is_adoption() => {
                let failed = FailedAttempt::from_denied_adoption(&lease, denied);
                events::refused(&lease.key, &failed.error);
                Err(Box::new(failed))
            }
            Some(outcome) => record_outcome(lease, outcome),
            None => Err(Box::new(FailedAttempt::runtime_stopped(&lease))),
        }
    }

    /// Returns when a caller on another runtime concludes that the router's runtime has stopped.
    /// That runtime may only be blocked for a while, so the call uses its whole wait.
    pub(super) fn runtime_deadline(&self, now: Instant) -> Instant {
        let limit = now + self.longest_attempt();
        self.limits.deadline.map_or(limit, |end| end.max(limit))
    }

    pub(super) fn longest_attempt(&self) -> Duration {
        MAX_ATTEMPT_ROUNDS * self.node_timeout()
    }

    /// Returns until when an attempt that starts at `now` waits for busy nodes. A caller on another
    /// runtime than the router's cannot tell a busy node from a router whose tasks have stopped, so
    /// its limit is cut to one node timeout.
    pub(super) fn answer_by(&self, is_on_other_runtime: bool, now: Instant) -> TimeLimit {
        let Some(limit) = self.limits.answer_by() else {
            return TimeLimit::default();
        };
        let mut limit = self.with_full_attempt(limit, now);
        if is_on_other_runtime {
            limit = limit.min(now + self.node_timeout());
        }
        TimeLimit {
            until: Some(limit),
            // A lease that is not renewed would arrive half spent.
            is_patient: self.call.retry.wait.is_some_and(|wait| !wait.is_zero())
                && self.call.renewal().is_some()
                && !self.limits.is_hasty,
        }
    }

    pub(super) fn times(&self) -> CallTimes {
        CallTimes {
            started: self.limits.started,
            deadline: self.limits.deadline,
            node_timeout: self.node_timeout(),
        }
    }

    /// Returns until when the call may restart under a newer view. A single attempt also restarts,
    /// but not without limit.
    pub(super) fn restart_deadline(&self) -> Instant {
        let brief = || self.limits.started + MAX_RESTART_ROUNDS * self.node_timeout();
        self.with_full_attempt(self.limits.deadline.unwrap_or_else(brief), clock::now())
    }

    pub(super) fn node_timeout(&self) -> Duration {
        self.call.leases.nodes().node_timeout(self.limits.ttl)
    }

    /// Returns true if the call's limits allow no attempt after this many.
    pub(super) fn is_last(&self, attempts: u32) -> bool {
        self.limits.deadline.is_some_and(|end| clock::now() >= end)
            || self
                .call
                .retry
                .max_attempts()
                .is_some_and(|max| attempts >= max)
    }

    /// Returns the error for a key that `lease` of this process holds.
    pub(super) fn held_by(&self, lease: &Lease, now: Instant) -> Error {
        Error::Contended {
            key: self.key.clone(),
            holder: Some(with_age(lease.token.holder())),
            remaining: Some(lease.read(LeaseState::valid_until).saturating_since(now)),
        }
    }

    /// Returns the error for a caller that has waited for holders which no attempt has named.
    pub(super) fn contended(&self) -> Error {
        Error::Contended {
            key: self.key.clone(),
            holder: None,
            remaining: None,
        }
    }

    /// Returns the error for a caller that has only waited for replies.
    pub(super) fn unanswered(&self) -> Error {
        let view_nodes = self.call.leases.nodes();
        view_nodes.no_quorum(self.key, 0, &view_nodes.view.place(self.key), Vec::new())
    }

    /// Returns the call's final error, given the number of attempts and the `last` error.
    pub(super) fn give_up(&self, attempts: u32, last: Error) -> Error {
        self.limits.give_up(attempts, last)
    }

    /// Fails if a granted lease has ended before its caller gets it. The call may not have been
    /// polled for a whole TTL, or the grant may have used up all of `max_hold`.
    pub(super) fn check_still_valid(&self, guard: &Guard) -> Result<(), Error> {
        let Some(reason) = guard.lease().check_unused(clock::now()) else {
            return Ok(());
        };
        let (key, ttl, rare) = (self.key.clone(), self.limits.ttl.get(), self.call.rare());
        // Adoptions and `acquire_many` document `Lost`. Elsewhere it means that the work has run.
        if self.is_adoption() || rare.attempt_limiter.is_some() {
            Err(Error::Lost { key, reason })
        } else {
            Err(Error::TooSlow { key, ttl })
        }
    }

    /// Begins a granted lease for its caller. It keeps the `turn`, unless others may share the key.
    #[inline]
    pub(super) fn hand_over(&self, guard: &Guard, turn: Turn) -> Result<(), Error> {
        if !self.limits.is_of_group {
            self.check_still_valid(guard)?;
        }
        if self.call.is_shared() {
            self.begin_reading(guard, turn);
        } else if self.limits.is_of_group {
            guard.keep_turn(turn);
        } else {
            guard.begin(turn);
        }
        Ok(())
    }
}

/// Converts the outcome of an attempt at `lease` to a result. Counts a refusal; a grant counts when its call has it.
pub(super) fn record_outcome(
    lease: Arc<Lease>,
    outcome: Result<Grant, Denied>,
) -> Result<Granted, Box<FailedAttempt>> {
    match outcome {
        Ok(grant) => {
            count_write_back(&lease, &grant);
            let fence = grant.fences.current();
            Ok(Granted { lease, fence })
        }
        Err(refused) => {
            let failed = Box::new(FailedAttempt::from_denied(&lease, refused));
            events::refused(&lease.key, &failed.error);
            Err(failed)
        }
    }
}

pub(super) fn count_write_back(lease: &Lease, grant: &Grant) {
    if grant.wrote_back {
        lease.context.counters.write_backs.increment();
    }
}
