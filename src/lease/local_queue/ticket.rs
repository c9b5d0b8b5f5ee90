//! The right to contend for a key, and then to hold it.

use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::clock;
use crate::error::Error;
use crate::lease::fairness::Streak;
use crate::lease::local_queue::QueueHistory;
use crate::lease::local_queue::{Expires, LocalQueue, QueueId};
use crate::node::wait_queue::SavedEntry;
use crate::proto::time::Instant;

/// The right to contend for a key, and then to hold it.
#[derive(Debug)]
pub(crate) struct Ticket<H: Expires> {
    pub(super) queues: Arc<LocalQueue<H>>,
    pub(super) place: QueueId,
    /// The turn number, or [`NONE`] once the ticket no longer owns the turn.
    pub(super) number: u64,
    /// The consecutive grants before this turn.
    pub(crate) streak: Streak,
    /// The turn that was current when the owner joined the queue, or [`NONE`] if it did not wait.
    pub(super) since: u64,
    /// The idle lease that the previous turn left.
    pub(super) idle: Option<Arc<H>>,
    /// Whether the idle lease is stored in the queue instead, because the owner had to wait.
    pub(super) is_handed: bool,
}

/// The turn of a holder.
#[derive(Debug)]
pub(crate) struct HeldTurn<H: Expires> {
    pub(super) queues: Arc<LocalQueue<H>>,
    place: QueueId,
    pub(super) number: u64,
    streak: Streak,
}

/// No turn has this number.
pub(super) const NONE: u64 = u64::MAX;

impl<H: Expires> Ticket<H> {
    /// Returns the key's latest history since the owner queued, or `None` if it did not wait.
    pub(crate) fn met(&self) -> Option<QueueHistory> {
        (self.since != NONE).then(|| self.queues.history_since(self.place, self.since))
    }

    /// Takes the idle lease that the previous turn left. The caller must reuse or release that
    /// lease before any attempt at the key.
    pub(crate) fn take_idle(&mut self) -> Option<Arc<H>> {
        if std::mem::take(&mut self.is_handed) {
            let idle = &mut self.idle;
            self.queues
                .on_turn(self.place, self.number, |queue| *idle = queue.take_handed());
        }
        self.idle.take()
    }

    /// Records a failed attempt in this turn: other processes have had a chance,
    /// and callers in the queue get the error if they time out.
    pub(crate) fn failed(&mut self, error: &Error) {
        self.streak = Streak::contended();
        self.queues
            .on_turn(self.place, self.number, |queue| queue.fail(error));
    }

    /// Records that the owner yields to other processes before its attempt. Local waiters that time
    /// out then report the key as held.
    pub(crate) fn pauses(&self) {
        self.queues
            .on_turn(self.place, self.number, |queue| queue.count_as_held());
    }

    /// Returns where the key's callers pass on their process's place in the wait queue.
    pub(crate) fn saved_entry(&self) -> Weak<SavedEntry> {
        let mut saved = Weak::new();
        self.queues
            .on_turn(self.place, self.number, |queue| saved = queue.saved_entry());
        saved
    }

    /// Converts the ticket into the turn of `holder`, which has been granted the key.
    pub(crate) fn hold(mut self, holder: &Arc<H>) -> HeldTurn<H> {
        debug_assert!(
            self.idle.is_none() && !self.is_handed,
            "the idle lease comes first"
        );
        let mut watch = None;
        self.queues
            .on_turn(self.place, self.number, |queue| watch = queue.hold(holder));
        // The waiters see a longer lease in time, when their timers next wake them.
        let is_brief = || holder.valid_until() <= clock::now() + clock::MAX_SLEEP_INTERVAL;
        if let Some(watch) = watch.filter(|_| is_brief()) {
            watch.notify_one();
        }
        HeldTurn {
            queues: Arc::clone(&self.queues),
            place: self.place,
            number: std::mem::replace(&mut self.number, NONE),
            streak: self.streak,
        }
    }
}

impl<H: Expires> HeldTurn<H> {
    /// Replaces the streak, so that the next turn yields to other processes.
    pub(crate) fn give_way(&mut self, streak: Streak) {
        self.streak = streak;
    }

    /// Adds the lease's grant and its round-trip time to the streak.
    pub(crate) fn count_grant(&mut self, rtt: Duration) {
        self.streak.count(rtt);
    }

    /// Records how long the lease was held.
    pub(crate) fn record_hold(&mut self, held: Duration) {
        self.streak.record_hold(held);
    }

    /// Ends the holder's turn at `now`.
    pub(crate) fn pass(self, now: Instant) {
        self.queues
            .pass_on(self.place, self.number, self.streak, None, now);
    }

    /// Ends the holder's turn at `now`, and leaves its lease to the next one.
    pub(crate) fn leave(self, idle: Arc<H>, now: Instant) {
        self.queues
            .pass_on(self.place, self.number, self.streak, Some(idle), now);
    }
}

impl<H: Expires> Drop for Ticket<H> {
    fn drop(&mut self) {
        if self.number != NONE {
            let idle = self.take_idle();
            self.queues
                .pass_on(self.place, self.number, self.streak, idle, clock::now());
        }
    }
}
