//! The pauses of a waiter that competes for a key: the head of a queue, or one without a place.

use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64;

use crate::backoff::Backoff;
use crate::node::wait_queue::WatchEvent;
use crate::time::Instant;

/// The maximum time between attempts while watching, because a watch may fail silently.
const WATCH_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The same if the lease may be idle. A recall can be lost, so each retry repeats it (I4).
const RECALL_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The same while readers hold the key. A writer's intent, which keeps new readers out, lasts one
/// second and is renewed after half of that (W2).
const INTENT_RENEWAL_INTERVAL: Duration = Duration::from_millis(333);

/// A server reports the remaining time in whole milliseconds. The entry is gone when the next
/// millisecond has begun.
const EXPIRY_MARGIN: Duration = Duration::from_millis(1);

/// The shortest `retry_delay`: a shorter one would only load the nodes.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(5);

/// The shortest pause between two attempts that no notification triggered.
const MIN_POLL_DELAY: Duration = Duration::from_millis(1);

/// The maximum number of reads of a key before an attempt at it, if the key changes hands in other
/// processes. A read costs a server less than a failed attempt. The count is random because servers
/// notify waiters in a fixed order.
pub const MAX_FREE_READS: u32 = 3;

/// What has refused an attempt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Obstacle {
    /// Whether it was other holders, and not an outage.
    pub is_contention: bool,
    /// Whether it was readers, or the intent of a writer that waits for them.
    pub are_readers: bool,
    /// Whether the lease may be idle: retained by its process, but not in use.
    pub may_be_idle: bool,
    /// Whether some nodes granted the attempt, which may have blocked other clients (split vote).
    pub was_split: bool,
    /// Whether fast retries would only add load: nodes were overloaded, or nobody holds the key and
    /// nodes serve no view.
    pub needs_long_backoff: bool,
    /// An upper bound on the time until the first blocking entry expires.
    pub free_in: Option<Duration>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Pacer {
    pub(super) obstacle: Obstacle,
    seed: u64,
    /// Consecutive attempts that no notification triggered.
    polled_attempts: u32,
    /// Consecutive attempts that failed although the key looked free.
    futile_attempts: u32,
    /// The event that triggered the last attempt.
    last_event: Option<WatchEvent>,
    /// Whether to reread the key before an attempt, because this waiter has lost a race for it.
    reads_first: bool,
    /// How many consecutive reads must find the key free, and how many have.
    free_reads: (u32, u32),
    has_changed: bool,
}

impl Pacer {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            seed,
            ..Self::default()
        }
    }

    /// Forgets the attempts so far.
    pub(super) fn reset(&mut self) {
        *self = Self {
            obstacle: self.obstacle,
            ..Self::new(self.seed)
        };
    }

    /// Returns how long a waiter that hears nothing waits for its next attempt.
    pub(super) fn retry_interval(&mut self) -> Duration {
        self.with_jitter(WATCH_RETRY_INTERVAL)
    }

    /// Returns the latest and the earliest time for the next attempt. A waiter that `has_rivals` leaves them a
    /// chance once it has lost a race.
    pub(super) fn start_watching(&mut self, has_rivals: bool, now: Instant) -> (Instant, Instant) {
        let (obstacle, last_event) = (self.obstacle, self.last_event.take());
        self.reads_first =
            has_rivals && (self.reads_first || last_event == Some(WatchEvent::Changed));
        // W9: a key that is reserved by a writer's intent still exists, although that writer can
        // acquire it.
        let rereads = self.reads_first && !obstacle.are_readers;
        let reads = u32::from(rereads) * (1 + self.random() % MAX_FREE_READS);
        (self.free_reads, self.has_changed) = ((reads, 0), false);
        // G9: after a split vote, all contenders are notified at once and would collide again. A client
        // that reads from another server than it writes to always finds the key free, and would spin.
        let mut backoff = Duration::ZERO;
        if obstacle.was_split || last_event == Some(WatchEvent::Free) {
            self.futile_attempts += 1;
            backoff = Backoff::SPLIT.wait(self.futile_attempts, self.random());
        } else {
            self.futile_attempts = 0;
        }
        let longest = self.with_jitter(if obstacle.are_readers {
            INTENT_RENEWAL_INTERVAL
        } else if obstacle.may_be_idle {
            RECALL_RETRY_INTERVAL
        } else {
            WATCH_RETRY_INTERVAL
        });
        (now + self.until_expiry(longest), now + backoff)
    }

    /// Records the event that has ended a watch. Returns true if the key must be read once more.
    pub(super) fn must_read_again(&mut self, event: WatchEvent) -> bool {
        let (needed, found) = &mut self.free_reads;
        if event == WatchEvent::Changed {
            (self.has_changed, *found) = (true, 0);
        } else {
            *found += 1;
        }
        if found < needed {
            return true;
        }
        self.polled_attempts = 0;
        self.last_event = Some(if self.has_changed {
            WatchEvent::Changed
        } else {
            WatchEvent::Free
        });
        false
    }

    /// Returns the next pause of a waiter that has no watch.
    pub(super) fn polling_pause(&mut self, retry_delay: Option<Duration>) -> Duration {
        self.polled_attempts += 1;
        let bounds = match retry_delay.map(|delay| delay.max(MIN_RETRY_DELAY)) {
            Some(cap) => Backoff { base: cap, cap },
            None if self.obstacle.needs_long_backoff => Backoff::OVERLOAD,
            None => Backoff::CONTENTION,
        };
        let pause = bounds.wait(self.polled_attempts, self.random());
        self.until_expiry(pause.max(MIN_POLL_DELAY))
    }

    fn until_expiry(&self, longest: Duration) -> Duration {
        let free_in = self.obstacle.free_in;
        free_in.map_or(longest, |it| longest.min(it + EXPIRY_MARGIN))
    }

    /// Shortens a time by up to a quarter, so that waiters do not all retry at once.
    fn with_jitter(&mut self, longest: Duration) -> Duration {
        longest.mul_f64(1.0 - f64::from(self.random()) / f64::from(u32::MAX) / 4.0)
    }

    fn random(&mut self) -> u32 {
        self.seed = xxh3_64(&self.seed.to_le_bytes());
        self.seed as u32
    }
}
