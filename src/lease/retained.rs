//! Whether and for how long a lease may stay with this process after its caller, and what
//! its callers share.

pub(crate) mod idle;
mod reuse_history;

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

use crate::lease::local_queue::Place;
use crate::lease::retained::reuse_history::{ReuseHistory, WORTH_A_RECALL};
use crate::lease::streak::Streak;
use crate::proto::lease::{COUNTER_LIMIT, Fence, RecallId, Ttl};
use crate::proto::membership::view::View;
use crate::proto::time::{Instant, drift, valid_until};
use crate::runtime::random;

/// Leases of one router that may be idle at some time. Further ones are released by
/// their holders.
const MAX_RETAINED: usize = 65_536;

/// The shortest time for which it is worth it to retain a lease.
const LEAST_RETAIN: Duration = Duration::from_millis(1);

/// How many callers get a fence from one lease. A slot that grants a million such leases a
/// second still lasts for half a day, and the epoch is renewed before.
pub(crate) const BLOCK: u16 = 256;

/// Above this count a slot's fences are handed out one by one, so that blocks use up
/// at most half of an epoch's counts.
const LAST_BLOCK: u64 = COUNTER_LIMIT / 2;

/// What the retained leases of one router share.
#[derive(Debug)]
pub(crate) struct Retention {
    /// Names this router in its tokens, to those who recall a lease.
    pub(crate) id: RecallId,
    history: ReuseHistory,
    /// Leases that may be idle at some time.
    open: AtomicUsize,
    /// The last epoch in which a slot went beyond [`LAST_BLOCK`].
    worn_epoch: AtomicU32,
}

impl Default for Retention {
    fn default() -> Self {
        Self {
            id: RecallId::of_random(random::unique_id()),
            history: ReuseHistory::default(),
            open: AtomicUsize::new(0),
            worn_epoch: AtomicU32::new(0),
        }
    }
}

impl Retention {
    /// How the lease of the key at `place` is retained that is asked for at `now`,
    /// and whose callers get `ttl`; `None`: it is not. `retain` is cut to what the longest
    /// ttl of the view leaves.
    pub(crate) fn plan(
        self: &Arc<Self>,
        place: Place,
        (ttl, retain): (Ttl, Duration),
        view: &View,
        now: Instant,
    ) -> Option<Arc<Retained>> {
        let retain = retain.min(view.max_ttl().saturating_sub(ttl.get()));
        let is_worn = self.worn_epoch.load(Ordering::Relaxed) == view.id().epoch;
        if retain < LEAST_RETAIN || is_worn || !self.history.is_next_retained(place.short()) {
            return None;
        }
        if self.open.fetch_add(1, Ordering::Relaxed) >= MAX_RETAINED {
            self.open.fetch_sub(1, Ordering::Relaxed);
            return None;
        }
        let ttl = Ttl::new(ttl.get() + retain, view.max_ttl()).unwrap_or(ttl);
        // Many leases are often taken at once: they are not all replaced at once.
        let kept = retain
            .saturating_sub(drift(retain))
            .mul_f64(1.0 - rand::random::<f64>() / 2.0);
        Some(Arc::new(Retained {
            retention: Arc::clone(self),
            place,
            ttl,
            lasts_until: valid_until(now, ttl.get()),
            until: now + kept,
            holders: AtomicU32::new(0),
            trip: AtomicU32::new(0),
            pauses: AtomicU8::new(0),
            stage: AtomicU8::new(OPEN),
        }))
    }
}

/// What the successive holders of one lease share.
#[derive(Debug)]
pub(crate) struct Retained {
    retention: Arc<Retention>,
    /// That of its key, in the queues of this process.
    pub(crate) place: Place,
    /// Life of the entries.
    pub(crate) ttl: Ttl,
    /// How long the entries last.
    pub(crate) lasts_until: Instant,
    /// From then on it is not kept; callers would soon not have their whole ttl.
    pub(crate) until: Instant,
    holders: AtomicU32,
    /// How long it took to get it from the nodes, in microseconds.
    trip: AtomicU32,
    /// Pauses for other processes before that, which none of them used.
    pauses: AtomicU8,
    /// [`OPEN`] or later; it only grows.
    stage: AtomicU8,
}

/// The lease may stay idle.
const OPEN: u8 = 0;

/// It is released at the end of its holder.
const OVER: u8 = 1;

/// The same, because another process waits for the key.
const RECALLED: u8 = 2;

impl Retained {
    pub(crate) fn id(&self) -> RecallId {
        self.retention.id
    }

    /// From now on the lease is released at the end of its holder. Returns whether that
    /// is news.
    pub(crate) fn end(&self) -> bool {
        self.move_on(OVER)
    }

    fn move_on(&self, stage: u8) -> bool {
        let is_news = self.stage.fetch_max(stage, Ordering::AcqRel) == OPEN;
        if is_news {
            self.retention.open.fetch_sub(1, Ordering::Relaxed);
        }
        is_news
    }

    pub(crate) fn is_over(&self) -> bool {
        self.stage.load(Ordering::Acquire) != OPEN
    }

    pub(crate) fn is_recalled(&self) -> bool {
        self.stage.load(Ordering::Acquire) == RECALLED
    }

    /// Counts a new holder; returns whether it is the first.
    pub(crate) fn count_holder(&self, fence: Fence) -> bool {
        let is_first = self.holders.fetch_add(1, Ordering::Relaxed) == 0;
        if is_first && fence.counter() > LAST_BLOCK {
            let worn_epoch = &self.retention.worn_epoch;
            worn_epoch.store(fence.epoch(), Ordering::Relaxed);
        }
        is_first
    }

    /// Records how long it took to get it from the nodes, after how many pauses.
    pub(crate) fn took(&self, trip: Duration, pauses: u8) {
        self.pauses.store(pauses, Ordering::Relaxed);
        let trip = u32::try_from(trip.as_micros()).unwrap_or(u32::MAX);
        self.trip.store(trip, Ordering::Relaxed);
    }

    /// How its process leaves the key to others after it, also without a recall: one who waits
    /// may have seen a lease that named nobody. `None`: it need not, because it had one caller,
    /// or so few before a recall that the next leases are not retained.
    pub(crate) fn yields_as(&self) -> Option<Streak> {
        let is_recalled = self.is_recalled();
        let least = if is_recalled { WORTH_A_RECALL } else { 2 };
        let is_due = self.holders.load(Ordering::Relaxed) >= least;
        let trip = Duration::from_micros(self.trip.load(Ordering::Relaxed).into());
        is_due.then(|| Streak::retained(trip, self.pauses.load(Ordering::Relaxed), is_recalled))
    }

    /// Whether the next caller may take it over at `now`: its end is watched from its first
    /// holder on.
    pub(crate) fn lasts(&self, now: Instant) -> bool {
        !self.is_over() && now < self.until && self.holders.load(Ordering::Relaxed) > 0
    }

    /// Ends it after its time, or for lack of fences.
    pub(crate) fn wear_out(&self) {
        if self.end() {
            self.retention.history.ended(self.place.short(), true);
        }
    }

    /// Ends it because another process waits for the key.
    pub(crate) fn recall(&self) {
        if self.move_on(RECALLED) {
            let was_worth_it = self.holders.load(Ordering::Relaxed) >= WORTH_A_RECALL;
            let history = &self.retention.history;
            history.ended(self.place.short(), was_worth_it);
        }
    }
}

impl Drop for Retained {
    /// Its attempt may have failed.
    fn drop(&mut self) {
        self.end();
    }
}
