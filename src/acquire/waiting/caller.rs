//! A call's place in its lane.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use crate::acquire::call::Turn;
use crate::acquire::failure::FailedAttempt;
use crate::acquire::waiting::lane::{
    CallerId, Demand, Lane, Member, Served, State, TIDY_INTERVAL, Waiting,
};
use crate::acquire::waiting::mailbox::Mailbox;
use crate::clock;
use crate::error::Error;
use crate::lease::local_queue::Successor;
use crate::proto::operation::waiting::{collection_time, may_be_passed};
use crate::proto::time::Instant;

/// What a call brings to its lane.
#[derive(Default)]
pub(in crate::acquire) struct Arrival {
    /// The call's own attempt.
    pub(in crate::acquire) refusal: Option<Box<FailedAttempt>>,
    /// The call's turn, which passes to the lane.
    pub(in crate::acquire) turn: Turn,
    /// When the lease of this process expires that the call has found.
    pub(in crate::acquire) held_until: Option<Instant>,
}

/// What a call remembers between its visits to the lane.
#[derive(Clone, Copy, Default)]
pub(in crate::acquire) struct Tries {
    /// Orders the call among the others.
    pub(in crate::acquire) arrived: Instant,
    pub(in crate::acquire) attempts: u32,
    /// How often the lane has had to go on without the call, and how late the call was polled the last time.
    pub(in crate::acquire) misses: u8,
    pub(in crate::acquire) late: Duration,
}

/// Dropping a caller leaves the lane, and releases an uncollected grant.
pub(in crate::acquire) struct Caller<D: Demand> {
    lane: Arc<Lane<D>>,
    member: Arc<Member<D>>,
    id: CallerId,
}

impl Arrival {
    pub(in crate::acquire) fn with_turn(turn: Turn, refusal: Option<Box<FailedAttempt>>) -> Self {
        Self {
            refusal,
            turn,
            held_until: None,
        }
    }

    /// Adds the call to the lane for its `demand`, which it opens if necessary.
    pub(in crate::acquire) fn join<D: Demand>(self, demand: D, tries: Tries) -> Caller<D> {
        let (limits, now) = (demand.call().limits, clock::now());
        let gives_up_at = limits.answer_by().unwrap_or(Instant::MAX);
        let left = gives_up_at.saturating_since(now);
        let member = Arc::new(Member {
            demand,
            gives_up_at,
            collection_time: collection_time(tries.late).min(limits.ttl.get()),
            may_be_passed: may_be_passed(tries.misses, tries.late, left),
            mailbox: Mailbox::default(),
        });
        let waiting = Waiting {
            member: Arc::clone(&member),
            refusal: self.refusal,
            attempts: tries.attempts,
        };
        let open = |turn| Lane::new(&member, turn);
        let push =
            |lane: &Lane<D>| (lane.state.lock()).push(waiting, tries.arrived, self.held_until, now);
        let queues = &member.call().call.leases.queues;
        let (lane, (id, sooner), turn) = queues.with_successor(member.queue_id(), now, open, push);
        turn.into_iter().for_each(|it| lane.take_turn(it, false));
        drop(self.turn);
        if lane.is_batched || lane.state.lock().has_work_for(id) {
            lane.notify();
        }
        sooner.into_iter().for_each(|time| lane.remind(time));
        Caller { lane, member, id }
    }
}

impl<D: Demand> State<D> {
    /// Adds a caller. Also returns when to tidy the lane, if that is now sooner.
    fn push(
        &mut self,
        mut waiting: Waiting<D>,
        arrived: Instant,
        held_until: Option<Instant>,
        now: Instant,
    ) -> (CallerId, Option<Instant>) {
        (self.serial, self.changes) = (self.serial + 1, self.changes + 1);
        let id = (arrived, self.serial);
        let is_first = self.waiting.first_key_value().is_none_or(|it| id < *it.0);
        if held_until.is_some() {
            self.note_held();
        } else if self.waiting.is_empty() || self.obstacle.is_none() {
            self.obstacle = waiting.refusal.as_ref().map(|it| it.error.clone());
        }
        // The refusal would be outdated by the time that the caller is served.
        waiting.refusal.take_if(|_| !is_first);
        // A caller with a short wait keeps half of it for an attempt.
        let half = waiting.member.gives_up_at.saturating_since(now) / 2;
        let limit = now + TIDY_INTERVAL.min(half);
        let mut due = held_until.unwrap_or(Instant::MAX);
        if let (Some(_), ends_at) = &mut self.callers_turn
            && limit < *ends_at
        {
            (*ends_at, due) = (limit, limit.min(due));
        }
        if waiting.member.is_batched() {
            self.deadlines.insert((waiting.member.gives_up_at, id));
        }
        self.waiting.insert(id, waiting);
        let sooner = (due < self.tidy_at).then_some(due);
        self.tidy_at = self.tidy_at.min(due);
        (id, sooner)
    }

    /// Returns true if the lane can do something for the new caller `id` before its next turn.
    fn has_work_for(&self, id: CallerId) -> bool {
        let first = self.waiting.first_key_value().filter(|it| *it.0 == id);
        first.is_some_and(|(_, it)| {
            self.callers_turn.0.is_none() || it.member.call().call.is_shared()
        })
    }
}

impl<D: Demand> Caller<D> {
    /// Waits for a grant until the call's deadline, and updates `tries`. Returns `None` if the call must
    /// come again, usually because it was not polled in its turn.
    pub(in crate::acquire) async fn wait(
        &self,
        tries: &mut Tries,
    ) -> Result<Option<Served<D::Grant>>, Error> {
        let (call, leases) = (self.member.call(), &self.lane.leases);
        let _waiting = leases.counters().waiting.enter();
        let suspended = leases.active_calls.suspend();
        let mut limit = call.limits.deadline;
        let ((attempts, result), called_at) = loop {
            let outcome = poll_fn(|context| self.member.mailbox.poll(context));
            match clock::within(limit, outcome).await {
                Some(outcome) => break outcome,
                None => limit = Some(self.time_out_or_wait()),
            }
        };
        drop(suspended);
        leases.lifecycle().check()?;
        tries.attempts = attempts;
        result?;
        let uncollected = self.lane.state.lock().grants.remove(&self.id);
        if uncollected.is_none() {
            tries.misses = tries.misses.saturating_add(1);
            tries.late = clock::now().saturating_since(called_at);
        }
        Ok(uncollected.map(|it| it.served))
    }

    /// Handles the call's deadline. Returns until when to wait for the result.
    fn time_out_or_wait(&self) -> Instant {
        let (call, now) = (self.member.call(), clock::now());
        let holder = self.lane.leases.queues.holder(self.lane.queue_id);
        let held = holder.filter(|it| it.check(now).is_none());
        let held = held.map(|lease| call.held_by(&lease, now));
        let mut state = self.lane.state.lock();
        let Some(waiting) = state.waiting.get(&self.id) else {
            return Instant::MAX;
        };
        // However short its wait is, a call gets the time for one reply.
        let awaits_reply = state.reason(self.id, &call).is_none() && held.is_none()
            || self.lane.is_batched && state.batches > 0;
        let limit = match state.served == Some(self.id) {
            // The lane's runtime may have stopped.
            true => waiting.member.gives_up_at + call.longest_attempt(),
            false if awaits_reply => waiting.member.gives_up_at,
            false => now,
        };
        if now < limit {
            return limit;
        }
        self.await_batch(&mut state);
        match held {
            Some(error) => state.finish(self.id, Err(error)),
            None => state.time_out(self.id),
        }
        Instant::MAX
    }

    /// See [`State::canceled`].
    fn await_batch(&self, state: &mut State<D>) {
        let is_attempted = state.batches > 0 && state.served.is_none_or(|id| id == self.id);
        if is_attempted && state.waiting.contains_key(&self.id) {
            state.canceled = Some(self.lane.leases.context.outstanding.start());
        }
    }
}

impl<D: Demand> Drop for Caller<D> {
    fn drop(&mut self) {
        let mut state = self.lane.state.lock();
        self.await_batch(&mut state);
        state.finish(self.id, Ok(()));
        let grant = state.grants.remove(&self.id);
        // A reader that has waited behind this caller may now join others.
        let first = state.waiting.values().next();
        let has_work =
            state.is_abandoned() || first.is_some_and(|it| it.member.call().call.is_shared());
        let is_empty = state.is_empty();
        drop(state);
        drop(grant);
        if is_empty {
            self.lane.on_empty();
        } else if has_work || self.lane.is_batched {
            self.lane.notify();
        }
    }
}
