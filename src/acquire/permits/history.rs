//! What a router remembers between calls in order to decide when to pass a larger call (U9).

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use crate::clock;
use crate::proto::lease::Key;
use crate::proto::node::wait_queue::WaiterId;
use crate::proto::time::Instant;
use crate::runtime::fork::ProcessOrigin;
use crate::runtime::shrink::shrink_if_sparse;

/// Beyond this many semaphores, those that are not in use are forgotten even if their holds are recent.
const MAX_IDLE_SEMAPHORES: usize = 1_024;

/// A hold counts as recent for this many times its length.
const RECENT_HOLDS: u32 = 3;

/// The most large calls that are remembered. A forgotten one is waited for again.
const MAX_HEADS: usize = 256;

#[derive(Default)]
pub(super) struct History {
    /// By the hash of the semaphore.
    holds: Mutex<HashMap<u64, Holds>>,
    origin: ProcessOrigin,
    /// When each large call was first seen at the head of a queue, oldest first.
    heads: Mutex<VecDeque<(WaiterId, Instant)>>,
}

/// The holds of one semaphore.
#[derive(Default)]
struct Holds {
    running: u32,
    finished: u32,
    longest: Duration,
    /// When a hold of about that length last ended.
    ended_at: Instant,
}

impl History {
    /// Starts to time a hold. One that exceeds `max` is ignored, because no caller would wait it out.
    pub(super) fn start_hold(self: &Arc<Self>, semaphore: &Key, max: Duration) -> HoldTimer {
        let (hash, since, mut holds) = (
            xxh3_64(semaphore.as_bytes()),
            clock::now(),
            self.holds.lock(),
        );
        if holds.len() == holds.capacity() && !holds.contains_key(&hash) {
            holds.retain(|_, it| it.running > 0 || it.is_recent(since));
            // The next sweep comes after as many new semaphores.
            let kept = holds.len();
            holds.reserve(kept);
        }
        holds.entry(hash).or_default().running += 1;
        HoldTimer {
            history: Arc::clone(self),
            hash,
            since,
            max,
        }
    }

    /// Returns zero if no recent hold is known.
    pub(super) fn longest_hold(&self, semaphore: &Key) -> Duration {
        let holds = self.holds.lock();
        let holds = holds.get(&xxh3_64(semaphore.as_bytes()));
        holds
            .filter(|it| it.is_recent(clock::now()))
            .map_or(Duration::ZERO, Holds::estimate)
    }

    pub(super) fn is_holding(&self, semaphore: &Key) -> bool {
        let holds = self.holds.lock();
        holds
            .get(&xxh3_64(semaphore.as_bytes()))
            .is_some_and(|it| it.running > 0)
    }

    pub(super) fn first_seen(&self, head: WaiterId) -> Instant {
        let (mut heads, now) = (self.heads.lock(), clock::now());
        if let Some(&(_, since)) = heads.iter().rfind(|(id, _)| *id == head) {
            return since;
        }
        if heads.len() == MAX_HEADS {
            heads.pop_front();
        }
        heads.push_back((head, now));
        now
    }
}

impl Holds {
    /// The shortest holds end first, so the longest so far says little while most are still running.
    fn estimate(&self) -> Duration {
        let allowance = self.longest.saturating_mul(self.running) / self.finished.max(1);
        self.longest.saturating_add(allowance)
    }

    fn is_recent(&self, now: Instant) -> bool {
        now < self.ended_at + self.estimate().saturating_mul(RECENT_HOLDS)
    }

    fn finish(&mut self, length: Duration, max: Duration, now: Instant) {
        if length <= max {
            if !self.is_recent(now) || length > self.longest {
                (self.longest, self.ended_at) = (length, now);
            } else if 2 * length > self.longest {
                self.ended_at = now;
            }
        }
        (self.running, self.finished) = (
            self.running.saturating_sub(1),
            self.finished.saturating_add(1),
        );
    }
}

/// Records a hold when it is dropped.
pub(super) struct HoldTimer {
    history: Arc<History>,
    hash: u64,
    since: Instant,
    max: Duration,
}

impl Drop for HoldTimer {
    fn drop(&mut self) {
        // A forked child may have inherited the mutex locked.
        if self.history.origin.is_forked_child() {
            return;
        }
        let (mut all, now) = (self.history.holds.lock(), clock::now());
        let Some(holds) = all.get_mut(&self.hash) else {
            return;
        };
        holds.finish(now.saturating_since(self.since), self.max, now);
        if holds.running == 0 && all.len() > MAX_IDLE_SEMAPHORES {
            all.remove(&self.hash);
            shrink_if_sparse(&mut all);
        }
    }
}
