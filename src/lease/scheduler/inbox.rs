//! The timers that the scheduler's task has not collected yet.
//!
//! Most leases end long before their first timer. The task collects timers only when the earliest
//! is due, so such a lease adds and removes its timer here, and the task never sees it.

use std::collections::HashMap;
use std::hash::BuildHasherDefault;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::lease::scheduler::Due;
use crate::proto::time::Instant;
use crate::runtime::identity_hasher::IdentityHasher;
use crate::runtime::stripes::Striped;

/// A shard with more timers is collected at once, because the task stores them in less memory.
const MAX_SHARD_LEN: usize = 96;

/// An item and when it is due.
pub(super) type Timer = (Instant, Arc<dyn Due>);

/// The router is gone, or its runtime has stopped.
pub(super) struct Closed;

#[derive(Debug, Default)]
pub(super) struct Inbox {
    /// The timers, by the [`id`] of their item.
    shards: Striped<Mutex<HashMap<u64, Timer, BuildHasherDefault<IdentityHasher>>>>,
    /// No timer here is due before this time, in nanoseconds.
    earliest: AtomicU64,
    is_closed: AtomicBool,
}

impl Inbox {
    /// Adds a timer. An item that is here already keeps the earlier time. Returns true if
    /// [`Self::earliest`] has changed.
    pub(super) fn add(&self, item: Arc<dyn Due>, due: Instant) -> Result<bool, Closed> {
        let id = id(&*item);
        let mut shard = self.shards.by_hash(id).lock();
        // Read under the lock, so that the last `take` misses no timer.
        if self.is_closed() {
            return Err(Closed);
        }
        let (known, _) = shard.entry(id).or_insert((due, item));
        *known = due.min(*known);
        let due = if shard.len() > MAX_SHARD_LEN {
            Instant::default()
        } else {
            due
        };
        drop(shard);
        // Most timers are later, and so only read this shared value.
        let is_earliest = due < self.earliest();
        if is_earliest {
            self.earliest.fetch_min(due.as_nanos(), Ordering::AcqRel);
        }
        Ok(is_earliest)
    }

    /// Removes the timer of `item`, if it is still here.
    pub(super) fn remove(&self, item: &dyn Due) {
        let id = id(item);
        self.shards.by_hash(id).lock().remove(&id);
    }

    pub(super) fn earliest(&self) -> Instant {
        Instant::from_nanos(self.earliest.load(Ordering::Acquire))
    }

    /// Removes and returns all timers.
    pub(super) fn take(&self) -> impl Iterator<Item = Timer> {
        // First, so that a timer which misses this call sets the time again.
        self.earliest
            .store(Instant::MAX.as_nanos(), Ordering::Release);
        self.shards
            .iter()
            .flat_map(|shard| std::mem::take(&mut *shard.lock()).into_values())
    }

    /// Refuses further timers.
    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }
}

/// Scrambles an item's address. Both steps are reversible, so different items have different ids.
fn id(item: &dyn Due) -> u64 {
    let product = (std::ptr::from_ref(item).addr() as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    product ^ product >> 32
}
