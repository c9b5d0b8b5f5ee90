//! The right to contend for a key, and then to hold it.

use std::sync::Arc;
use std::time::Duration;

use crate::clock;
use crate::lease::fairness::Streak;
use crate::lease::local_queue::queue::Phase;
use crate::lease::local_queue::{Expires, LocalQueue, QueueId};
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
    /// The idle lease that the previous turn left. The owner must reuse or release it before any
    /// attempt at the key.
    pub(crate) idle: Option<Arc<H>>,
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
    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    /// Converts the ticket into the turn of `holder`, which has been granted the key. Returns `None` if
    /// the turn has been ended because it had stalled.
    pub(crate) fn hold(mut self, holder: &Arc<H>) -> Option<HeldTurn<H>> {
        debug_assert!(self.idle.is_none(), "the idle lease comes first");
        let mut shard = self.queues.shard(self.place).lock();
        let queue = shard.queues.get_mut(&self.place);
        let queue = queue.filter(|queue| queue.ticket == self.number)?;
        let before = std::mem::replace(&mut queue.phase, Phase::Held(Arc::downgrade(holder)));
        if matches!(before, Phase::Contending { is_recalled, .. } if is_recalled) {
            holder.recall();
        }
        drop(shard);
        Some(HeldTurn {
            queues: Arc::clone(&self.queues),
            place: self.place,
            number: std::mem::replace(&mut self.number, NONE),
            streak: self.streak,
        })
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
            let idle = self.idle.take();
            self.queues
                .pass_on(self.place, self.number, self.streak, idle, clock::now());
        }
    }
}
