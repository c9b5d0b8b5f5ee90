//! What a router remembers between calls in order to decide when to pass a larger call (U9).

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use crate::clock;
use crate::proto::lease::Key;
use crate::proto::node::wait_queue::WaiterId;
use crate::proto::time::Instant;

/// Semaphores that share an entry displace each other, and then count as briefly held.
const HOLD_ENTRIES: usize = 32;

/// A hold counts as recent for this many times its length.
const RECENT_HOLDS: u32 = 3;

/// The most large calls that are remembered. A forgotten one is waited for again.
const MAX_HEADS: usize = 256;

#[derive(Default)]
pub(super) struct History {
    holds: [Mutex<Hold>; HOLD_ENTRIES],
    /// When each large call was first seen at the head of a queue, oldest first.
    heads: Mutex<VecDeque<(WaiterId, Instant)>>,
}

/// The longest recent hold of the semaphore with this hash.
#[derive(Default)]
struct Hold {
    hash: u64,
    length: Duration,
    ended_at: Instant,
}

impl History {
    /// Starts to time a hold. One that exceeds `max` is ignored, because no caller would wait it out.
    pub(super) fn start_hold(self: &Arc<Self>, semaphore: &Key, max: Duration) -> HoldTimer {
        HoldTimer {
            history: Arc::clone(self),
            hash: xxh3_64(semaphore.as_bytes()),
            since: clock::now(),
            max,
        }
    }

    /// Returns zero if no hold is known.
    pub(super) fn longest_hold(&self, semaphore: &Key) -> Duration {
        let hash = xxh3_64(semaphore.as_bytes());
        let hold = self.holds[hash as usize % HOLD_ENTRIES].lock();
        if hold.is_recent(hash, clock::now()) {
            hold.length
        } else {
            Duration::ZERO
        }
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

impl Hold {
    fn is_recent(&self, hash: u64, now: Instant) -> bool {
        self.hash == hash && now < self.ended_at + RECENT_HOLDS * self.length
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
        let (hash, ended_at) = (self.hash, clock::now());
        let length = ended_at.saturating_since(self.since);
        // This never waits, because a forked child may have inherited the mutex locked.
        if let Some(mut hold) = self.history.holds[hash as usize % HOLD_ENTRIES].try_lock()
            && length <= self.max
        {
            if !hold.is_recent(hash, ended_at) || length > hold.length {
                *hold = Hold {
                    hash,
                    length,
                    ended_at,
                };
            } else if 2 * length > hold.length {
                hold.ended_at = ended_at;
            }
        }
    }
}
