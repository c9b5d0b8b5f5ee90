//! Runs one acquire call for one key. Rule numbers refer to `docs/PROTOCOL.md`.
//!
//! # States
//!
//! - **Queued locally**: the call waits for its *turn*, the right to compete for the key on behalf
//!   of this router (`lease/local_queue.rs`).
//! - **Reusing**: if the previous turn left a suitable idle lease, the call takes that lease over
//!   and finishes without a request (I1).
//! - **Yielding**: if this process has just held the key, the call joins the FIFO queue of waiting
//!   processes (`fifo.rs`). Without such a queue, it may pause instead. `yielding.rs` decides.
//! - **Attempting**: the call asks the key's nodes for a lease.
//! - **Waiting**: after a transient failure, the call waits (`fifo.rs`, `wait.rs`) and attempts
//!   again, until it reaches its deadline or attempt limit.
//!
//! # Invariants
//!
//! - Every attempt has a fresh token, so a late release cannot delete the entry of a later attempt
//!   (G1). A failed or dropped attempt releases its own entries (G9).
//! - The call keeps its turn across retries. Dropping the call passes the turn on.
//! - Turns and queues affect only fairness and load. The nodes enforce mutual exclusion, so an
//!   attempt without a turn is safe.
//!
//! # Lock order
//!
//! This module holds no mutex itself. A call takes its local turn first, then its place in the FIFO
//! queue, then, for one attempt at a time, a permit of the batch's concurrency limit.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use crate::acquire::Acquire;
use crate::acquire::failure::{FailedAttempt, with_age};
use crate::acquire::fifo::Waiter;
use crate::acquire::restart::Restarts;
use crate::acquire::retry::Limits;
use crate::acquire::wrapper::Call;
use crate::clock;
use crate::error::{Error, Loss};
use crate::lease::guard::{Granted, Guard};
use crate::lease::lifecycle::operation::TimeLimit;
use crate::lease::lifecycle::owner_attempt::PendingAttempt;
use crate::lease::local_queue::QueueHistory;
use crate::lease::local_queue::queue::Blocker;
use crate::lease::local_queue::ticket::Ticket;
use crate::lease::local_queue::{Admission, Expires};
use crate::lease::reuse::retained::idle::NextHolder;
use crate::lease::state::Lease;
use crate::proto::lease::Key;
use crate::proto::lease_record::state::LeaseState;
use crate::proto::operation::acquire::{Denied, Grant};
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
        if self.is_shared() {
            return Box::pin(self.read(metrics)).await;
        }
        let acquire_call = self.acquire_call()?;
        let mut turn = acquire_call.turn().await?;
        let guard = match acquire_call.take_over(&mut turn) {
            Some(kept) => kept,
            None => acquire_call.compete(&mut turn).await?,
        };
        acquire_call.begin(guard, turn, metrics)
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
    /// Waits for the caller's turn in the local queue.
    pub(super) async fn turn(&self) -> Result<Turn, Error> {
        match self.join() {
            Admission::Settled(entered) => self.turn_from_admission(entered),
            // Boxed to keep the future small, because few calls wait.
            Admission::Wait(wait) => {
                self.turn_from_admission(Box::pin(self.call.leases.suspended(wait.turn())).await?)
            }
        }
    }

    /// Joins the key's local queue. A single attempt or an adoption only takes a free turn.
    pub(super) fn join(&self) -> Admission<Lease> {
        let queues = &self.call.leases.queues;
        if self.bypasses_queue() {
            Admission::Settled(queues.try_enter(self.key, clock::now()))
        } else {
            queues.join(self.key, self.limits.deadline, clock::now())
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

    /// Converts the local queue's result into a turn, or into the call's error.
    pub(super) fn turn_from_admission(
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
            // The caller ahead does not hold the key, so only the nodes know whether it is free.
            Blocker::Contender(_) if self.bypasses_queue() => return Ok(None),
            Blocker::Contender(met) => self.queue_error(&met),
            // B12: `check` ends an expired lease. Otherwise a guard that nobody drops would make a
            // free key appear contended.
            Blocker::Holder(lease) if lease.check(now).is_some() => return Ok(None),
            Blocker::Holder(_) if self.is_adoption() => Error::Lost {
                key: self.key.clone(),
                reason: Loss::TakenOver,
            },
            Blocker::Holder(lease) => Error::Contended {
                key: self.key.clone(),
                holder: Some(with_age(lease.token.holder())),
                remaining: Some(lease.read(LeaseState::valid_until).saturating_since(now)),
            },
        };
        Err(self.give_up(0, busy))
    }

    /// Takes over the idle lease that the previous turn left (I1). Releases an unsuitable lease, so
    /// that it does not block the attempt that follows.
    pub(super) fn take_over(&self, turn: &mut Turn) -> Option<Guard> {
        let ticket = turn.as_mut()?;
        let idle = ticket.take_idle()?;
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

    /// Acquires the key from its nodes, retrying within the call's limits.
    pub(super) async fn compete(&self, turn: &mut Turn) -> Result<Guard, Error> {
        debug_assert!(
            self.key.as_permit().is_none(),
            "permits have their own call"
        );
        let (must_queue, pause) = (self.must_queue(turn), self.pause(turn));
        // Boxed: few calls have to let other processes go first.
        let (failed, waiter) = if must_queue || pause.is_some() {
            let mut waiter = Box::pin(self.yield_to_others(turn, must_queue, pause)).await?;
            let waits_for_readers = self.waits_for_local_readers();
            match Box::pin(self.attempt_after_wait(&mut waiter, 1, waits_for_readers)).await {
                Ok(guard) => return Ok(guard),
                Err(failed) => (failed, Some(waiter)),
            }
        } else {
            match self.attempt(self.waits_for_local_readers()).await {
                Ok(won) => {
                    events::attempts(1);
                    return Ok(self.call.guard(won));
                }
                Err(failed) => (failed, None),
            }
        };
        // Boxed, so that the retry state does not enlarge an uncontended call's future.
        Box::pin(self.retry(turn, failed, waiter)).await
    }

    /// Makes attempt number `attempts` of a call that has waited for other processes.
    async fn attempt_after_wait(
        &self,
        waiter: &mut Waiter<'_>,
        attempts: u32,
        waits_for_readers: bool,
    ) -> Result<Guard, Box<FailedAttempt>> {
        let won = self.attempt(waits_for_readers).await?;
        waiter.on_granted();
        events::attempts(attempts);
        Ok(self.call.guard(won).after(attempts))
    }

    /// Returns true if the call will wait for readers of this process. A writer can then set its
    /// intent (W2) in the first attempt.
    fn waits_for_local_readers(&self) -> bool {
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
            own_limit: is_on_other_runtime.then(|| self.runtime_deadline(&lease, now)),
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
    pub(super) fn runtime_deadline(&self, lease: &Lease, now: Instant) -> Instant {
        let limit = now + MAX_ATTEMPT_ROUNDS * lease.view_nodes.node_timeout(self.limits.ttl);
        self.limits.deadline.map_or(limit, |end| end.max(limit))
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

    /// Retries after a failed first attempt, until the lease is granted or a limit is reached.
    /// Records each error in the local queue, for callers that time out there.
    pub(super) async fn retry(
        &self,
        turn: &mut Turn,
        mut failed: Box<FailedAttempt>,
        waiter: Option<Box<Waiter<'_>>>,
    ) -> Result<Guard, Error> {
        let Self { call, limits, .. } = *self;
        let mut waiter = waiter.unwrap_or_else(|| self.waiter(turn, failed.elapsed()));
        let _waiting = call.leases.counters().waiting.enter();
        let mut pacer = call.retry.pacer();
        let mut attempts = 1;
        let mut waits_for_readers = self.waits_for_local_readers();
        // The error that preceded the latest attempt.
        let mut before = self.error_while_queued(turn, failed.began);
        let mut restarts = Restarts::new(limits, self.restart_deadline());
        loop {
            // A closed router has closed its nodes, so further attempts could only fail.
            call.leases.lifecycle().check()?;
            if !restarts.is_due(&mut failed, self.is_last(attempts)).await? {
                let until = self.next_attempt_by(attempts, &failed, &restarts);
                // If the deadline cut the attempt short, keep the previous error. Otherwise
                // ordinary contention would be reported as an outage.
                let error = match before.take() {
                    Some(before) if failed.is_less_specific(&limits) => before,
                    _ => failed.error,
                };
                // An adoption's error does not tell other callers why the key is unavailable.
                if let Some(ticket) = turn
                    && !self.is_adoption()
                {
                    // Readers behind this one must learn of a writer too.
                    let explained = call.is_shared().then(|| waiter.explain(error.clone()));
                    ticket.failed(explained.as_ref().unwrap_or(&error));
                }
                let (view_nodes, conflict) = (&failed.view_nodes, &failed.conflict);
                // W2: a writer that first meets readers retries at once, to set its intent. Until
                // then, new readers are admitted and could starve the writer. A try-lock does not
                // wait for readers.
                let is_news = conflict.are_readers()
                    && !call.retry.is_one_try()
                    && !std::mem::replace(&mut waits_for_readers, true)
                    && !call.is_shared();
                let goes_on = match until.filter(|_| error.is_transient()) {
                    Some(_) if is_news => true,
                    Some(until) => {
                        let wait = pin!(waiter.wait(&mut pacer, view_nodes, conflict, until));
                        call.leases.suspended(wait).await?
                    }
                    None => false,
                };
                if !(goes_on || error.is_contention() && self.has_overslept(failed.began)) {
                    events::attempts(attempts);
                    return Err(self.give_up(attempts, waiter.explain(error)));
                }
                before = Some(error);
                attempts += 1;
            }
            let next = Self {
                limits: restarts.next_limits(),
                ..*self
            };
            failed = match next
                .attempt_after_wait(&mut waiter, attempts, waits_for_readers)
                .await
            {
                Ok(guard) => return Ok(guard),
                Err(failed) => failed,
            };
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

    /// Returns the deadline of the wait for the next attempt: `Some(None)` if the wait is
    /// unlimited, and `None` if the limits allow no further attempt.
    fn next_attempt_by(
        &self,
        attempts: u32,
        failed: &FailedAttempt,
        restarts: &Restarts,
    ) -> Option<Option<Instant>> {
        let retry = &self.call.retry;
        if !self.is_last(attempts) {
            return Some(self.limits.deadline);
        }
        // I4: a recall frees an idle lease at once, so even a single-attempt call retries once.
        // Otherwise `try_acquire` would fail on a key that nobody is using.
        let is_free_soon = attempts == 1 && retry.is_one_try() && failed.conflict.may_be_idle();
        let soon = || clock::now() + failed.view_nodes.node_timeout(self.limits.ttl);
        is_free_soon.then(|| Some(soon().min(restarts.retry_until())))
    }

    /// Returns the error that the caller learned of in the local queue, to report if the deadline
    /// cuts its own attempt short. A waiting caller without a turn has reached its deadline behind
    /// a lease that had ended by then.
    fn error_while_queued(&self, turn: &Turn, attempted_at: Instant) -> Option<Error> {
        if self.is_adoption() {
            return None;
        }
        let is_early = self.limits.deadline.is_none_or(|end| attempted_at < end);
        match turn {
            Some(ticket) => {
                // A reader may have inherited a failure without queuing.
                let inherited = || self.call.leases.queues.last_failure(self.key);
                let met = ticket
                    .met()
                    .or_else(|| inherited().map(QueueHistory::Failed));
                met.map(|met| self.queue_error(&met))
            }
            None if self.call.retry.is_one_try() => None,
            // The shared keys of `acquire_all` never queue.
            None if self.call.is_shared() && is_early => None,
            None => Some(self.queue_error(&QueueHistory::Held)),
        }
    }

    /// Returns the error for a caller that timed out in the local queue.
    pub(super) fn queue_error(&self, met: &QueueHistory) -> Error {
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

    /// Hands the lease to its caller.
    pub(super) fn begin(
        &self,
        guard: Guard,
        turn: Turn,
        metrics: &mut CallMetrics,
    ) -> Result<Guard, Error> {
        self.check_still_valid(&guard)?;
        guard.begin(turn);
        metrics.granted(|| guard.waited_since(self.limits.started));
        guard.announce();
        Ok(guard)
    }
}

/// Records the outcome of an attempt at `lease` in the metrics, and converts it to a result.
pub(super) fn record_outcome(
    lease: Arc<Lease>,
    outcome: Result<Grant, Denied>,
) -> Result<Granted, Box<FailedAttempt>> {
    match outcome {
        Ok(grant) => {
            count_grant(&lease, &grant);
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

/// Counts a successful attempt.
pub(super) fn count_grant(lease: &Lease, grant: &Grant) {
    let counters = &lease.context.counters;
    counters.granted.increment();
    if grant.wrote_back {
        counters.write_backs.increment();
    }
}
