//! What a waiter does while others are ahead of it in a key's queue (U4, U5, U9). No safety rule
//! depends on it.

use std::time::Duration;

use crate::node::wait_queue::{MAX_RACE_TIME, Position, WaiterId, WaiterProfile, head_timeout};
use crate::operation::passing::{DEFAULT_WAIT, Drain};
use crate::time::Instant;

/// The pause between two checks on the head, per waiter in between. It keeps the reads of a long
/// queue from growing with its length.
const HEAD_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The longest pause between two checks on the head.
const MAX_HEAD_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The time limits of the call for which a waiter waits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct CallTimes {
    /// When the call began.
    pub started: Instant,
    /// When it gives up.
    pub deadline: Option<Instant>,
    /// How long a node may take to answer its attempt.
    pub node_timeout: Duration,
}

impl CallTimes {
    fn wait(self) -> Duration {
        let deadline = self.deadline.unwrap_or(Instant::MAX);
        deadline.saturating_since(self.started)
    }
}

/// The next action of a waiter that is not the head.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitStep {
    /// Wait for an event, or until this time.
    WaitUntil(Instant),
    /// The same, but attempt as soon as the key is released.
    RaceUntil(Instant),
    /// Attempt out of turn.
    Attempt,
    /// Read the position again.
    Refresh,
    /// Remove this waiter from the queue, and read the position again.
    Evict(WaiterId),
}

/// The decisions of one waiter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct WaitPolicy {
    pub(super) own: WaiterProfile,
    call: CallTimes,
    /// The call makes no attempt out of turn before this time.
    yields_until: Instant,
    retry_interval: Duration,
    retry_at: Instant,
    /// Whether the attempt before the deadline is still to come.
    has_last_attempt: bool,
    /// The last known position, unless the waiter is the head.
    position: Option<Position>,
    /// Whether the queue advanced between the last two positions.
    has_advanced: bool,
    /// Whether the last position was read for an earlier caller.
    is_inherited: bool,
    /// When the head has had enough time to take the free key.
    overdue_at: Option<Instant>,
    drain: Option<Drain>,
}

impl WaitPolicy {
    /// Creates the policy of a waiter that has no position yet.
    pub fn new(own: WaiterProfile, call: CallTimes) -> Self {
        Self {
            own,
            call,
            ..Self::default()
        }
    }

    /// Returns the last known position, unless the waiter is the head.
    pub fn position(&self) -> Option<Position> {
        self.position
    }

    /// Lets others go first (U3). Returns until when to wait for a position, or `None` if the call's
    /// whole wait is too short to queue.
    pub fn start_yielding(&mut self, now: Instant) -> Option<Instant> {
        if self.last_attempt_at() <= self.call.started + self.own.rtt {
            return None;
        }
        // In a backlog, every call gets its turn just before its deadline. If those calls did not
        // yield, their process would keep the key.
        if let Some(deadline) = self.call.deadline {
            self.yields_until = now + deadline.saturating_since(now) / 2;
        }
        Some(self.last_attempt_at().min(now + self.call.node_timeout))
    }

    /// Starts a wait between two attempts.
    pub fn start_waiting(&mut self, now: Instant, retry_interval: Duration) {
        (self.retry_interval, self.retry_at) = (retry_interval, now + retry_interval);
        self.overdue_at = None;
        self.has_last_attempt = now < self.last_attempt_at();
    }

    /// Makes a waiter that stands for several calls act for another one of them.
    pub fn set_call(&mut self, call: CallTimes, now: Instant) {
        if std::mem::replace(&mut self.call, call) != call {
            self.has_last_attempt = now < self.last_attempt_at();
        }
    }

    /// Records that the next caller has inherited the place. It may race the head only once it has seen the queue
    /// advance itself, because in a backlog every caller is near its deadline.
    pub(super) fn on_next_caller(&mut self) {
        (self.has_advanced, self.is_inherited) = (false, true);
    }

    /// Returns true if the call's deadline is after `time`.
    pub(super) fn has_time_until(&self, time: Instant) -> bool {
        self.call.deadline.is_none_or(|deadline| time < deadline)
    }

    /// Returns until when to wait for a position that was requested at `now`.
    pub fn answer_by(&self, now: Instant) -> Instant {
        let limit = now + head_timeout(self.own);
        match self.last_attempt_at() {
            last_attempt if now < last_attempt => limit.min(last_attempt),
            _ => limit,
        }
    }

    /// Records the node's answer. `None` means that no waiter is known to be ahead.
    pub fn on_position(&mut self, position: Option<Position>) {
        if position == self.position {
            return;
        }
        let before = std::mem::replace(&mut self.position, position);
        let is_inherited = std::mem::take(&mut self.is_inherited);
        self.has_advanced = position
            .zip(before.filter(|_| !is_inherited))
            .is_some_and(|(new, old)| new.has_advanced_from(old));
        if position.map(|it| it.head) != before.map(|it| it.head) {
            (self.overdue_at, self.drain) = (None, None);
        }
    }

    /// Records that the head could take the key. It may be held again by the time of the eviction,
    /// which proves nothing about the head: a caller outside the queue may have taken it.
    pub fn on_free_for_head(&mut self, now: Instant, was_in_use: bool) {
        let mut delay = head_timeout(self.head());
        if let Some(position) = self.position.filter(|_| was_in_use) {
            // The queue is probably moving.
            let between = u32::try_from(position.ahead.saturating_sub(1)).unwrap_or(u32::MAX);
            delay += (HEAD_CHECK_INTERVAL * between).min(MAX_HEAD_CHECK_INTERVAL);
        }
        self.overdue_at.get_or_insert(now + delay);
    }

    /// Records that the waiter lets the permits drain for the head, which is a larger call.
    pub fn on_larger_head(&mut self, drain: Drain) {
        self.drain = Some(drain);
    }

    /// Returns true if the waiter competes as if it were the head, because the head is a larger call
    /// that has to wait for a longer holder anyway (U9).
    pub fn may_pass(&self, now: Instant) -> bool {
        now >= self.passes_from()
    }

    fn passes_from(&self) -> Instant {
        self.drain.map_or(Instant::MAX, |drain| {
            let drained_at = drain.ends_at(self.head(), self.call.wait());
            drained_at.min(self.out_of_turn_at())
        })
    }

    /// Returns when the call attempts out of turn because it is about to time out.
    fn out_of_turn_at(&self) -> Instant {
        let drain = self.drain.filter(|_| self.call.wait() <= DEFAULT_WAIT);
        let protected = drain.map(|it| it.protects_until(self.head()));
        self.last_attempt_at().max(protected.unwrap_or_default())
    }

    /// Records that the waiter races the head. It may do so again once the queue has advanced.
    pub fn on_race(&mut self) {
        self.has_advanced = false;
    }

    /// Returns true if an attempt out of turn could take permits that the head is collecting.
    pub fn is_behind_larger_call(&self) -> bool {
        self.head().weight() > self.own.weight()
    }

    /// Returns what to do at `now`.
    pub fn step(&mut self, now: Instant) -> WaitStep {
        let evict_at = self.overdue_at.unwrap_or(Instant::MAX);
        let last_attempt = if self.has_last_attempt {
            self.out_of_turn_at()
        } else {
            Instant::MAX
        };
        if let Some(position) = self.position.filter(|_| now >= evict_at) {
            (self.overdue_at, self.has_advanced) = (None, false);
            return WaitStep::Evict(position.head);
        }
        if now >= last_attempt {
            return WaitStep::Attempt;
        }
        if self.may_pass(now) {
            // The head may have changed since the position was read.
            return WaitStep::Refresh;
        }
        if now >= self.retry_at {
            self.retry_at = now + self.retry_interval;
            return if self.is_behind_larger_call() {
                WaitStep::Refresh
            } else {
                WaitStep::Attempt
            };
        }
        let until = self
            .retry_at
            .min(last_attempt)
            .min(evict_at)
            .min(self.passes_from());
        match self.races_from() {
            from if now >= from => WaitStep::RaceUntil(until),
            from => WaitStep::WaitUntil(until.min(from)),
        }
    }

    pub(super) fn head(&self) -> WaiterProfile {
        self.position
            .map_or(self.own, |it| WaiterProfile::from_id(it.head))
    }

    /// Returns from when the call may race the head for a released key (U5).
    fn races_from(&self) -> Instant {
        if !self.has_advanced || self.is_behind_larger_call() {
            return Instant::MAX;
        }
        self.before_deadline(|wait| MAX_RACE_TIME.min(wait / 2))
    }

    /// Returns when the call makes its last attempt out of turn: early enough for an answer.
    fn last_attempt_at(&self) -> Instant {
        self.before_deadline(|wait| (wait / 4).max(2 * self.own.rtt).min(self.call.node_timeout))
    }

    fn before_deadline(&self, lead: impl FnOnce(Duration) -> Duration) -> Instant {
        self.call.deadline.map_or(Instant::MAX, |deadline| {
            (deadline - lead(self.call.wait())).max(self.yields_until)
        })
    }
}

#[cfg(test)]
mod tests;
