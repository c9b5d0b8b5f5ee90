//! What a router remembers between calls in order to decide when to pass a larger call (U9).

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use crate::clock;
use crate::proto::lease::Key;
use crate::proto::node::wait_queue::WaiterId;
use crate::proto::operation::passing::{Drain, Holds};
use crate::proto::time::Instant;
use crate::runtime::fork::ProcessOrigin;
use crate::runtime::shrink::shrink_if_sparse;

/// The most idle semaphores, and the most large calls, that are remembered.
const MAX_REMEMBERED: usize = 1_024;

#[derive(Default)]
pub(super) struct History {
    /// By the hash of the semaphore.
    holds: Mutex<HashMap<u64, Holds>>,
    origin: ProcessOrigin,
    /// When each large call was first seen at the head of a queue, oldest first.
    heads: Mutex<VecDeque<(WaiterId, Instant)>>,
}

impl History {
    /// Starts to time a hold.
    pub(super) fn start_hold(self: &Arc<Self>, semaphore: &Key) -> HoldTimer {
        let hash = xxh3_64(semaphore.as_bytes());
        let since = clock::now();
        let mut holds = self.holds.lock();
        if holds.len() == holds.capacity() && !holds.contains_key(&hash) {
            holds.retain(|_, it| it.running > 0 || !it.longest(since).is_zero());
            // The next sweep comes after as many new semaphores.
            let kept = holds.len();
            holds.reserve(kept);
        }
        holds.entry(hash).or_default().running += 1;
        HoldTimer {
            history: Arc::clone(self),
            hash,
            since,
        }
    }

    /// Returns what is known about the drain of `semaphore` for the large call `head`.
    pub(super) fn drain(&self, semaphore: &Key, head: WaiterId) -> Drain {
        let hash = xxh3_64(semaphore.as_bytes());
        let holds = self.holds.lock().get(&hash).copied().unwrap_or_default();
        Drain {
            since: self.first_seen(head),
            hold: holds.longest(clock::now()),
            is_holding: holds.running > 0,
        }
    }

    fn first_seen(&self, head: WaiterId) -> Instant {
        let mut heads = self.heads.lock();
        if let Some(&(_, since)) = heads.iter().rfind(|(id, _)| *id == head) {
            return since;
        }
        if heads.len() == MAX_REMEMBERED {
            heads.pop_front();
        }
        let now = clock::now();
        heads.push_back((head, now));
        now
    }
}

/// Records a hold when it is dropped.
pub(super) struct HoldTimer {
    history: Arc<History>,
    hash: u64,
    since: Instant,
}

impl Drop for HoldTimer {
    fn drop(&mut self) {
        // A forked child may have inherited the mutex locked.
        if self.history.origin.is_forked_child() {
            return;
        }
        let now = clock::now();
        let mut all = self.history.holds.lock();
        let holds = all.entry(self.hash).or_default();
        holds.on_end(now.saturating_since(self.since), now);
        if holds.running == 0 && all.len() > MAX_REMEMBERED {
            all.remove(&self.hash);
            shrink_if_sparse(&mut all);
        }
    }
}
