//! How a call for a lock waits: when it lets other processes go first (U3), and what it demands of its lane.

use std::mem::{DropGuard, take};
use std::ops::Bound;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

use crate::acquire::Acquire;
use crate::acquire::call::{AcquireCall, Turn};
use crate::acquire::failure::FailedAttempt;
use crate::acquire::retry::Limits;
use crate::acquire::waiting::in_order::{self, Attempted, Attempts, Round};
use crate::acquire::waiting::lane::{Demand, Lane, Served};
use crate::acquire::waiting::place::may_have_waiters;
use crate::acquire::waiting::wait::Wait;
use crate::acquire::waiting::{Arrival, Tries};
use crate::clock;
use crate::error::Error;
use crate::lease::guard::Guard;
use crate::lease::local_queue::ticket::Ticket;
use crate::lease::local_queue::{Expires, QueueId};
use crate::lease::state::Lease;
use crate::proto::lease::Key;
use crate::proto::operation::waiting::Pace;
use crate::proto::time::Instant;
use crate::telemetry::events;
use crate::telemetry::stats::Counters;

/// A call that has waited this long inside its process may extend the process's turn. Otherwise
/// many short calls of one process would each wait for a whole hold of every other process.
const BACKLOG_DELAY: Duration = Duration::from_secs(1);

/// A copy of an [`AcquireCall`] that borrows nothing.
struct LockDemand {
    settings: Acquire,
    key: Key,
    limits: Limits,
}

/// A lease that its caller has yet to get. Until then, it counts in no statistics, and dropping it
/// [withdraws](Guard::withdraw) it.
struct Offer {
    guard: DropGuard<Guard, fn(Guard)>,
    /// Whether this process already held the lease.
    is_reused: bool,
}

impl Offer {
    fn new(guard: Guard, is_reused: bool) -> Self {
        let guard = DropGuard::new(guard, Guard::withdraw as _);
        Self { guard, is_reused }
    }

    fn accept(self, counters: &Counters) -> Guard {
        let counter = if self.is_reused {
            &counters.reused
        } else {
            &counters.granted
        };
        counter.increment();
        DropGuard::dismiss(self.guard)
    }
}

impl Demand for LockDemand {
    type Grant = Offer;

    fn call(&self) -> AcquireCall<'_> {
        let (call, key, limits) = (&self.settings, &self.key, self.limits);
        AcquireCall { call, key, limits }
    }

    fn queue_id(&self) -> QueueId {
        self.call().lane_id()
    }

    fn is_batched(&self) -> bool {
        false
    }

    /// Readers are served together.
    fn can_use(&self, ticket: &Ticket<Lease>) -> bool {
        let max = self.settings.leases.defaults.max_local_handoffs;
        !self.settings.is_shared()
            && (ticket.idle.is_some() || !ticket.streak.may_delay_others(max))
    }

    fn serve<'a>(&'a self, lane: &'a Lane<Self>) -> BoxFuture<'a, ()> {
        Box::pin(in_order::serve(lane))
    }
}

impl Attempts for LockDemand {
    async fn attempt(&self, limits: Limits, has_met_readers: bool) -> Attempted<Offer> {
        let call = AcquireCall {
            limits,
            ..self.call()
        };
        // It takes no permit of the call's limiter, which futures that nobody polls may hold.
        let started = call.start_attempt(has_met_readers || call.waits_for_local_readers());
        let won = call.await_attempt(started).await;
        Ok(won.map(|won| Offer::new(self.settings.guard(won), false)))
    }

    fn take_over(&self, turn: &mut Turn) -> Option<Offer> {
        // The readers of a set pass the turn on at once, so nobody could open an exclusive lease for others.
        if self.call().is_reader_of_set() {
            turn.as_mut()?.idle.take()?.end_idle();
        }
        Some(Offer::new(self.call().take_over(turn)?, true))
    }

    fn hand_over(&self, offer: Offer, turn: Turn) -> Result<Offer, Error> {
        self.call().hand_over(&offer.guard, turn).map(|()| offer)
    }

    fn share(&self, lane: &Lane<Self>) {
        if self.settings.is_shared() {
            admit_readers(lane, false);
        }
    }
}

/// Lets waiting readers join the readers of this process (W6). Only those that have waited for a `new_grant` pass
/// the writers in the lane.
fn admit_readers(lane: &Lane<LockDemand>, new_grant: bool) {
    let (mut after, mut has_passed_writer) = (Bound::Unbounded, false);
    loop {
        let state = lane.state.lock();
        let rest = state.waiting.range((after, Bound::Unbounded));
        let mut rest = rest.filter(|(id, _)| Some(**id) != state.served);
        let Some((&id, next)) = rest.find(|(_, it)| {
            has_passed_writer |= !it.member.settings.is_shared();
            it.member.settings.is_shared() || !new_grant
        }) else {
            return;
        };
        let next = Arc::clone(&next.member);
        drop(state);
        after = Bound::Excluded(id);
        if new_grant && next.call().is_reader_of_set() {
            // It needs a lease of its own, and can attempt beside the others.
            lane.state.lock().finish(id, Ok(()));
        } else if let Some(guard) = next.call().join_readers(has_passed_writer) {
            lane.deliver(|_| Some(id), Ok(Offer::new(guard, true)));
        } else {
            // W8: a reader that cannot join those of an exclusive lease need not wait for them.
            let holder = lane.leases.queues.holder(lane.queue_id);
            return (holder.filter(|_| !has_passed_writer).iter()).for_each(Expires::open);
        }
    }
}

impl AcquireCall<'_> {
    /// The readers of a set take no turn, so one that follows its own schedule must not delay the others.
    fn lane_id(&self) -> QueueId {
        let queue_id = self.call.leases.queues.queue_id(self.key);
        if self.is_reader_of_set() && !self.may_queue() {
            queue_id.variant(self.call.retry.delay_class())
        } else {
            queue_id
        }
    }

    fn is_reader_of_set(&self) -> bool {
        self.limits.is_of_group && self.call.is_shared()
    }

    fn demand(&self) -> LockDemand {
        LockDemand {
            settings: self.call.clone(),
            key: self.key.clone(),
            limits: self.limits,
        }
    }

    /// Waits for a key that the call could not take at once, and [hands it over](Self::hand_over).
    pub(in crate::acquire) fn wait(
        &self,
        mut arrival: Arrival,
    ) -> impl Future<Output = Result<Guard, Error>> {
        let mut tries = Tries {
            arrived: clock::now(),
            attempts: arrival.refusal.is_some().into(),
            ..Tries::default()
        };
        // The future of an `async fn` would hold `arrival` twice.
        async move {
            let result = self.wait_counting(&mut arrival, &mut tries).await;
            events::attempts(tries.attempts);
            let guard = result.map_err(|error| self.give_up(tries.attempts, error))?;
            Ok(guard.after(tries.attempts))
        }
    }

    async fn wait_counting(
        &self,
        arrival: &mut Arrival,
        tries: &mut Tries,
    ) -> Result<Guard, Error> {
        let counters = self.call.leases.counters();
        // Whether the call must try again without having had a refusal, and whether it has been in the lane.
        let (mut is_back, mut has_waited) = (false, false);
        loop {
            is_back |= arrival.refusal.take_if(|it| self.is_outdated(it)).is_some();
            if take(&mut is_back) && (self.is_last(tries.attempts) || self.is_reader_of_set()) {
                match Box::pin(self.attempt_late(tries)).await? {
                    Ok(offer) => return Ok(offer.accept(counters)),
                    Err(failed) => arrival.refusal = Some(failed),
                }
            }
            let (attempts, has_turn) = (tries.attempts, arrival.turn.is_some());
            if let Some(failed) = arrival.refusal.take_if(|it| {
                self.is_final(it, attempts) || has_turn && !self.needs_lane(it, attempts)
            }) {
                let retry = self.retry_alone(&mut arrival.turn, failed, has_waited, tries);
                match Box::pin(retry).await? {
                    Ok(offer) => return Ok(offer.accept(counters)),
                    Err(failed) => arrival.refusal = Some(failed),
                }
            }
            if arrival.turn.is_some() {
                // The callers in the lane have found this call's turn taken.
                tries.arrived = Instant::default();
            }
            has_waited = true;
            let served = take(arrival)
                .join(self.demand(), *tries)
                .wait(tries)
                .await?;
            *arrival = match served {
                Some(Served::Grant(offer)) => {
                    self.check_still_valid(&offer.guard)?;
                    return Ok(offer.accept(counters));
                }
                Some(Served::Turn(ticket)) => {
                    tries.attempts += 1;
                    match self.use_turn(Some(ticket)).await? {
                        Ok(guard) => return Ok(guard),
                        Err(arrival) => {
                            tries.attempts -= u32::from(arrival.refusal.is_none());
                            arrival
                        }
                    }
                }
                None => {
                    is_back = true;
                    Arrival::default()
                }
            };
        }
    }

    /// Returns true if the holder that refused the call may have left in time, while the call was not polled.
    fn is_outdated(&self, failed: &FailedAttempt) -> bool {
        let deadline = self.limits.deadline.filter(|&end| failed.began < end);
        let is_missed = |end| clock::now() > end + self.node_timeout();
        failed.error.is_contention() && deadline.is_some_and(is_missed)
    }

    /// Makes one attempt outside the lane, which the call's deadline does not cut short.
    async fn attempt_late(&self, tries: &mut Tries) -> Attempted<Offer> {
        tries.attempts += 1;
        let (demand, mut limits) = (self.demand(), self.limits);
        limits.deadline.take_if(|_| self.is_last(0));
        match demand.attempt(limits, false).await? {
            Ok(offer) => demand.hand_over(offer, None).map(Ok),
            Err(failed) => Ok(Err(failed)),
        }
    }

    /// Returns true if the call will wait for no other holder after this refusal.
    fn is_final(&self, failed: &FailedAttempt, attempts: u32) -> bool {
        self.bypasses_queue() || self.is_last(attempts) || !failed.error.is_transient()
    }

    /// Returns true if the call goes on in a lane. The only caller of a key retries by itself until it meets a holder,
    /// because under overload or in an outage a lane for each key would keep ringlock's threads from their other work.
    pub(super) fn needs_lane(&self, failed: &FailedAttempt, attempts: u32) -> bool {
        !self.is_final(failed, attempts)
            && (failed.error.is_contention() || self.limits.is_of_group || self.lane().is_some())
    }

    /// Handles a refusal outside the lane, in which the call `has_waited` or not.
    async fn retry_alone(
        &self,
        turn: &mut Turn,
        failed: Box<FailedAttempt>,
        has_waited: bool,
        tries: &mut Tries,
    ) -> Attempted<Offer> {
        let (leases, pace) = (&self.call.leases, self.call.retry.pace());
        let _waiting = leases.counters().waiting.enter();
        let mut wait = Wait::new(leases, self, pace, Duration::ZERO);
        let mut round = Round {
            attempts: tries.attempts,
            refusal: Some(failed),
            reason: has_waited.then(|| self.contended()),
        };
        let demand = self.demand();
        let result = in_order::retry(&demand, &mut wait, turn, &mut round, None).await;
        tries.attempts = round.attempts;
        match result? {
            Ok(offer) => demand.hand_over(offer, turn.take()).map(Ok),
            Err(failed) => Ok(Err(failed)),
        }
    }

    fn lane(&self) -> Option<Arc<Lane<LockDemand>>> {
        self.call.leases.queues.successor(self.lane_id())
    }

    /// Returns true if the key's lane waits for an outage to end, and not for a holder.
    pub(in crate::acquire) fn is_in_outage(&self) -> bool {
        let is_outage = |error: &Error| !error.is_contention();
        (self.lane()).is_some_and(|lane| lane.state.lock().obstacle.iter().any(is_outage))
    }

    /// Serves the readers that have waited for this one's grant.
    pub(in crate::acquire) fn share_grant(&self) {
        if let Some(lane) = self.lane() {
            admit_readers(&lane, true);
            lane.notify();
        }
    }

    fn may_queue(&self) -> bool {
        self.call.retry.pace() == Pace::Queued && !self.bypasses_queue()
    }

    /// Returns true if this process has just held the key and others may be queued for it. An attempt
    /// would follow the release on the same connection, and overtake all of them.
    #[inline]
    pub(in crate::acquire) fn must_queue(&self, turn: &Turn) -> bool {
        let leases = &self.call.leases;
        let max = leases.defaults.max_local_handoffs;
        let streak = turn.as_ref().map(|ticket| ticket.streak);
        let may_yield = || self.may_queue() && !self.is_last(0);
        let Some(streak) = streak.filter(|it| it.may_delay_others(max) && may_yield()) else {
            return false;
        };
        let extends_turn = || {
            !streak.is_long()
                && !streak.is_due(max)
                && clock::now() >= self.limits.started + BACKLOG_DELAY
        };
        streak.is_recalled()
            || may_have_waiters(&leases.nodes(), self.key, streak.is_long()) && !extends_turn()
    }

    /// Returns how long to leave the key to other processes, if this process has reached its limit
    /// of consecutive grants. The pause is the fallback for the queue.
    #[inline]
    pub(in crate::acquire) fn pause(&self, turn: &mut Turn) -> Option<Duration> {
        let leases = &self.call.leases;
        let max = leases.defaults.max_local_handoffs;
        let streak = &mut turn.as_mut()?.streak;
        // A call that cannot join the queue must not keep the key from those that have.
        if streak.is_long()
            && !self.may_queue()
            && may_have_waiters(&leases.nodes(), self.key, true)
        {
            streak.yield_now();
        }
        (streak.is_due(max)).then(|| streak.pause(&leases.nodes(), self.key, max))?
    }

    /// Sleeps for the `pause`, unless that would reach the deadline.
    pub(in crate::acquire) async fn leave_to_others(&self, pause: Duration) -> Result<(), Error> {
        let until = clock::now() + pause;
        if self
            .limits
            .deadline
            .is_some_and(|deadline| until >= deadline)
        {
            return Ok(());
        }
        let _waiting = self.call.leases.counters().waiting.enter();
        (self.call.leases.suspended(pin!(clock::sleep_until(until)))).await
    }
}
