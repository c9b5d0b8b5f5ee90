//! Decides whether and how long a lease is *retained*: kept for reuse after its caller finishes.
//! Also holds the state that the lease's successive callers share.

pub(crate) mod idle;
mod reuse_history;

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

use crate::lease::fairness::Streak;
use crate::lease::local_queue::QueueId;
use crate::lease::reuse::retained::reuse_history::{MIN_HOLDERS_PER_RECALL, ReuseHistory};
use crate::proto::lease::{Fence, RecallId, Ttl};
use crate::proto::membership::view::View;
use crate::proto::time::{Instant, drift, valid_until};
use crate::runtime::random;

/// The maximum number of retained leases per router. Further leases are released normally.
const MAX_RETAINED: usize = 65_536;

/// The minimum retention time that is worthwhile.
const MIN_RETENTION: Duration = Duration::from_millis(1);

/// The number of fencing tokens that a retained lease reserves, one per caller.
pub(crate) const FENCE_BLOCK_SIZE: u16 = 256;

/// The state that all retained leases of one router share.
#[derive(Debug)]
pub(crate) struct Retention {
    /// Identifies this router in its tokens, so that waiters know where to send a recall.
    pub(crate) id: RecallId,
    history: ReuseHistory,
    /// The number of leases that are idle or may become idle.
    open: AtomicUsize,
    /// The last epoch in which a fence counter had no room for more blocks.
    exhausted_epoch: AtomicU32,
}

impl Default for Retention {
    fn default() -> Self {
        Self {
            id: RecallId::from_random(random::unique_id()),
            history: ReuseHistory::default(),
            open: AtomicUsize::new(0),
            exhausted_epoch: AtomicU32::new(0),
        }
    }
}

impl Retention {
    /// Returns the retention state for a lease requested at `now`, or `None` if the lease should
    /// not be retained. Each caller gets `ttl`, so `retain` is capped at `max_ttl` minus `ttl`.
    pub(crate) fn plan(
        self: &Arc<Self>,
        queue_id: QueueId,
        (ttl, retain): (Ttl, Duration),
        view: &View,
        now: Instant,
    ) -> Option<Arc<Retained>> {
        let retain = retain.min(view.max_ttl().saturating_sub(ttl.get()));
        let is_exhausted = self.exhausted_epoch.load(Ordering::Relaxed) == view.id().epoch;
        if retain < MIN_RETENTION
            || is_exhausted
            || !self.history.is_next_retained(queue_id.short())
        {
            return None;
        }
        if self.open.fetch_add(1, Ordering::Relaxed) >= MAX_RETAINED {
            self.open.fetch_sub(1, Ordering::Relaxed);
            return None;
        }
        let ttl = Ttl::new(ttl.get() + retain, view.max_ttl()).unwrap_or(ttl);
        // I3: add jitter, so that leases acquired together are not all replaced together.
        let kept = retain
            .saturating_sub(drift(retain))
            .mul_f64(1.0 - fastrand::f64() / 2.0);
        Some(Arc::new(Retained {
            retention: Arc::clone(self),
            place: queue_id,
            ttl,
            lasts_until: valid_until(now, ttl.get()),
            until: now + kept,
            holders: AtomicU32::new(0),
            rtt: AtomicU32::new(0),
            pauses: AtomicU8::new(0),
            stage: AtomicU8::new(OPEN),
        }))
    }
}

/// The state that the successive holders of one lease share.
#[derive(Debug)]
pub(crate) struct Retained {
    retention: Arc<Retention>,
    /// The hash that identifies the key's local queue.
    pub(crate) place: QueueId,
    /// The TTL of the entries: the caller's TTL plus the retention time.
    pub(crate) ttl: Ttl,
    /// Until when the entries are valid.
    pub(crate) lasts_until: Instant,
    /// When retention ends, because callers would soon get less than their full TTL (I2).
    pub(crate) until: Instant,
    holders: AtomicU32,
    /// The round-trip time of the grant, in microseconds.
    rtt: AtomicU32,
    /// The number of fallback pauses before the grant that no other process used.
    pauses: AtomicU8,
    /// [`OPEN`] or a later stage. Never decreases.
    stage: AtomicU8,
}

/// The lease may stay idle.
const OPEN: u8 = 0;

/// The lease is released when its holder finishes.
const OVER: u8 = 1;

/// The lease is released when its holder finishes, because another process waits for the key.
const RECALLED: u8 = 2;

impl Retained {
    pub(crate) fn id(&self) -> RecallId {
        self.retention.id
    }

    /// Ends retention, so that the lease is released when its holder finishes. Returns false if
    /// retention had already ended.
    pub(crate) fn end(&self) -> bool {
        self.advance_stage(OVER)
    }

    fn advance_stage(&self, stage: u8) -> bool {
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
    pub(crate) fn count_holder(&self, fence: Fence, view: &View) -> bool {
        let is_first = self.holders.fetch_add(1, Ordering::Relaxed) == 0;
        if is_first && !view.fences().has_room_for_blocks(fence) {
            let exhausted_epoch = &self.retention.exhausted_epoch;
            exhausted_epoch.store(view.id().epoch, Ordering::Relaxed);
        }
        is_first
    }

    /// Records the grant's round-trip time, and the number of unused pauses before it.
    pub(crate) fn record_grant(&self, rtt: Duration, pauses: u8) {
        self.pauses.store(pauses, Ordering::Relaxed);
        let rtt = u32::try_from(rtt.as_micros()).unwrap_or(u32::MAX);
        self.rtt.store(rtt, Ordering::Relaxed);
    }

    /// Returns the streak that makes the next caller yield to other processes (I4). This applies
    /// even without a recall, because a waiter may have seen a token that named no router. Returns
    /// `None` if the lease had one caller, or so few before a recall that the next leases are not
    /// retained.
    pub(crate) fn streak_after_reuse(&self) -> Option<Streak> {
        let is_recalled = self.is_recalled();
        let min = if is_recalled {
            MIN_HOLDERS_PER_RECALL
        } else {
            2
        };
        let is_due = self.holders.load(Ordering::Relaxed) >= min;
        let rtt = Duration::from_micros(self.rtt.load(Ordering::Relaxed).into());
        is_due.then(|| Streak::retained(rtt, self.pauses.load(Ordering::Relaxed), is_recalled))
    }

    /// Returns true if the next caller may take the lease over at `now`. The lease must have had a
    /// holder, because the first holder starts the retention timer.
    pub(crate) fn lasts(&self, now: Instant) -> bool {
        !self.is_over() && now < self.until && self.holders.load(Ordering::Relaxed) > 0
    }

    /// Ends retention because its time or its fencing tokens have run out.
    pub(crate) fn expire_retention(&self) {
        if self.end() {
            self.retention.history.ended(self.place.short(), true);
        }
    }

    /// Ends retention because another process waits for the key.
    pub(crate) fn recall(&self) {
        if self.advance_stage(RECALLED) {
            let was_worth_it = self.holders.load(Ordering::Relaxed) >= MIN_HOLDERS_PER_RECALL;
            let history = &self.retention.history;
            history.ended(self.place.short(), was_worth_it);
        }
    }
}

impl Drop for Retained {
    /// Stops counting the lease as retained, also if its attempt failed.
    fn drop(&mut self) {
        self.end();
    }
}
