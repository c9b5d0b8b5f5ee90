//! Estimates how long a router holds the permits of each semaphore (U9).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64;

use crate::clock;
use crate::proto::lease::Key;
use crate::proto::time::Instant;

/// Semaphores that share an entry displace each other, and then count as briefly held.
const ENTRIES: usize = 32;

/// An entry has the upper half of its semaphore's hash, and the estimate in milliseconds.
#[derive(Clone, Debug, Default)]
pub(super) struct HoldTimes(Arc<[AtomicU64; ENTRIES]>);

impl HoldTimes {
    pub(super) fn start(&self, semaphore: &Key) -> HoldTimer {
        HoldTimer {
            times: self.clone(),
            hash: xxh3_64(semaphore.as_bytes()),
            since: clock::now(),
        }
    }

    /// Returns zero if no hold is known.
    pub(super) fn usual(&self, semaphore: &Key) -> Duration {
        Duration::from_millis(
            self.millis(xxh3_64(semaphore.as_bytes()))
                .unwrap_or(0)
                .into(),
        )
    }

    fn millis(&self, hash: u64) -> Option<u32> {
        let entry = self.0[hash as usize % ENTRIES].load(Ordering::Relaxed);
        (entry >> 32 == hash >> 32).then_some(entry as u32)
    }
}

/// Records a hold when it is dropped.
pub(super) struct HoldTimer {
    times: HoldTimes,
    hash: u64,
    since: Instant,
}

impl Drop for HoldTimer {
    fn drop(&mut self) {
        let held = clock::now().saturating_since(self.since).as_millis();
        // The estimate at most doubles, so that one long job does not make the short ones wait.
        let max = self
            .times
            .millis(self.hash)
            .map_or(u32::MAX, |it| it.max(1).saturating_mul(2));
        let entry = self.hash >> 32 << 32 | held.min(max.into()) as u64;
        self.times.0[self.hash as usize % ENTRIES].store(entry, Ordering::Relaxed);
    }
}
