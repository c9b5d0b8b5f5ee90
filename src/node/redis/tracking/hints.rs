//! Caches waiter hints, and rate-limits the reads that spurious invalidations cause.
//!
//! A waiter hint is the key `ns!w:` followed by the lock's key. Its writer lets it expire. A
//! process reads a hint once and then relies on invalidations, so uncontended keys cost no further
//! requests. A hint tells a holder to check for a FIFO queue (`queues`) or, as a fallback, to
//! pause. Like everything on the tracking connection, hints never decide a grant (O10).
//!
//! A server whose tracking table is full evicts keys from it, and pushes an invalidation for each
//! as if it had changed. Rereading the key evicts another one, so without a limit each read would
//! cause the next. A read is *futile* if it finds the same holder as the previous one. Each futile
//! read delays the next read for longer.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use crate::node::Interest;
use crate::proto::backoff::Backoff;
use crate::proto::lease::Key;
use crate::proto::time::Instant;

/// The TTL of a waiter hint.
pub(crate) const WAITER_HINT_TTL: Duration = Duration::from_secs(1);

/// The headroom by which each table may grow before old entries are purged.
const MIN_PURGE_SIZE: usize = 256;

/// The maximum number of delayed rereads that a connection sends in one batch.
const MAX_REREAD_BATCH: usize = 32;

/// The minimum time after a full batch of rereads, which limits them to 3,200 per second.
const REREAD_BATCH_INTERVAL: Duration = Duration::from_millis(10);

/// An invalidation this long after the last read resets the backoff. Renewals cause such
/// invalidations, and must not make the head of a queue so slow that it is evicted (U4).
const BACKOFF_RESET_AFTER: Duration = Duration::from_millis(50);

/// Hints about the keys of one server.
#[derive(Debug, Default)]
pub(crate) struct Hints {
    hasher: RandomState,
    /// The hints that this process has written, and when each must be refreshed.
    left: HashMap<Key, Instant>,
    left_purge: usize,
    /// The waiter hints of other processes.
    pub(super) waiter_hints: MarkerCache,
    /// The intents of writers that wait for readers.
    pub(super) intents: MarkerCache,
    /// The last read of each key that has a waiter.
    last_reads: HashMap<Key, LastRead>,
    reads_purge_at: usize,
    /// The keys to reread, by due time. Each key appears once.
    due: BTreeMap<(Instant, u64), Key>,
    numbers: u64,
    /// No key is read again before this time.
    rests_until: Instant,
}

/// A cache of one kind of marker that others wait for a key: waiter hints or writer intents.
#[derive(Debug, Default)]
pub(super) struct MarkerCache {
    known: HashMap<Key, Marker>,
    purge_at: usize,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Marker {
    /// A read is in flight.
    Asked,
    /// There was no marker. The server pushes an invalidation when one is written.
    Absent,
    /// There was a marker, which is cached until this time.
    Present(Instant),
}

#[derive(Clone, Copy, Debug)]
struct LastRead {
    /// A digest of the stored value.
    value: u64,
    /// The number of consecutive reads that found the value unchanged.
    futile_reads: u32,
    at: Instant,
    is_due: bool,
}

impl MarkerCache {
    /// Returns true if `key` has no marker, and the server will report a new one.
    pub(super) fn is_tracked_as_absent(&self, key: &Key) -> bool {
        self.known.get(key) == Some(&Marker::Absent)
    }

    /// Returns the cached state of `key`, and whether the caller must query the server.
    pub(super) fn interest(&mut self, key: &Key, now: Instant) -> (Interest, bool) {
        match self.known.get(key) {
            Some(Marker::Absent) => return (Interest::Nobody, false),
            Some(Marker::Asked) => return (Interest::Unknown, false),
            Some(Marker::Present(until)) if now < *until => return (Interest::Somebody, false),
            _ => {}
        }
        if self.known.len() >= self.purge_at {
            // Purged entries are read again on demand.
            self.known.retain(|_, sign| *sign == Marker::Asked);
            self.purge_at = 2 * self.known.len() + MIN_PURGE_SIZE;
        }
        self.known.insert(key.clone(), Marker::Asked);
        (Interest::Unknown, true)
    }

    /// Records whether the server has a marker for `key`. `None` means that the read failed.
    pub(super) fn answered(&mut self, key: Key, is_there: Option<bool>, now: Instant) {
        match is_there {
            Some(true) => self
                .known
                .insert(key, Marker::Present(now + WAITER_HINT_TTL / 2)),
            Some(false) => self.known.insert(key, Marker::Absent),
            None => self.known.remove(&key),
        };
    }

    /// Invalidates the cached state of `key`. Returns false if nothing was cached.
    pub(super) fn changed(&mut self, key: &Key) -> bool {
        // The reply to a read in flight is newer than this invalidation.
        self.known.get(key) == Some(&Marker::Asked) || self.known.remove(key).is_some()
    }
}

impl Hints {
    /// Returns true if the waiter hint for `key` is due, and records it as written.
    pub(crate) fn should_write_hint(&mut self, key: &Key, now: Instant) -> bool {
        if self.left.get(key).is_some_and(|&until| now < until) {
            return false;
        }
        if self.left.len() >= self.left_purge {
            self.left.retain(|_, until| now < *until);
            self.left_purge = 2 * self.left.len() + MIN_PURGE_SIZE;
        }
        self.left.insert(key.clone(), now + WAITER_HINT_TTL / 2);
        true
    }

    /// Records that a read found `key` held, with the value `stored`. Returns false if the read
    /// was futile.
    pub(crate) fn held(&mut self, key: &Key, stored: &[u8], now: Instant) -> bool {
        let value = self.hasher.hash_one(stored);
        let before = self
            .last_reads
            .get(key)
            .filter(|last_read| last_read.value == value);
        let last_read = LastRead {
            value,
            futile_reads: before.map_or(0, |last_read| last_read.futile_reads.saturating_add(1)),
            at: now,
            is_due: false,
        };
        self.last_reads.insert(key.clone(), last_read);
        last_read.futile_reads == 0
    }

    /// Records that a read found `key` free.
    pub(crate) fn free(&mut self, key: &Key) {
        self.last_reads.remove(key);
    }

    /// Handles an invalidation of `key`. Returns true if waiters should be notified. After a futile
    /// read the invalidation may be spurious, so this schedules a reread instead.
    pub(crate) fn changed(&mut self, key: &Key, now: Instant) -> bool {
        let Some(last_read) = self
            .last_reads
            .get_mut(key)
            .filter(|last_read| last_read.futile_reads > 0)
        else {
            return true;
        };
        if !last_read.is_due {
            last_read.is_due = true;
            if now >= last_read.at + BACKOFF_RESET_AFTER {
                last_read.futile_reads = 1;
            }
            let bound = Backoff::CONTENTION;
            let apart = bound.wait(last_read.futile_reads, u32::MAX) / 2
                + bound.wait(last_read.futile_reads, fastrand::u32(..)) / 2;
            self.due
                .insert(((last_read.at + apart).max(now), self.numbers), key.clone());
            self.numbers += 1;
        }
        false
    }

    /// Returns the time of the next reread, if one is scheduled.
    pub(crate) fn next_reread_at(&self) -> Option<Instant> {
        let (&(at, _), _) = self.due.first_key_value()?;
        Some(at.max(self.rests_until))
    }

    /// Removes and returns a batch of keys that are due for a reread and still have a waiter.
    pub(crate) fn take_due_rereads(
        &mut self,
        now: Instant,
        is_watched: impl Fn(&Key) -> bool,
    ) -> Vec<Key> {
        let mut keys = Vec::new();
        while keys.len() < MAX_REREAD_BATCH && self.next_reread_at().is_some_and(|at| at <= now) {
            let Some((_, key)) = self.due.pop_first() else {
                break;
            };
            if is_watched(&key) {
                keys.push(key);
            } else {
                self.last_reads.remove(&key);
            }
        }
        if keys.len() == MAX_REREAD_BATCH {
            self.rests_until = now + REREAD_BATCH_INTERVAL;
        }
        keys
    }

    /// Drops the recorded reads of keys without waiters, once the table has grown enough.
    pub(crate) fn purge(&mut self, is_watched: impl Fn(&Key) -> bool) {
        if self.last_reads.len() >= self.reads_purge_at {
            self.last_reads
                .retain(|key, last_read| last_read.is_due || is_watched(key));
            self.reads_purge_at = 2 * self.last_reads.len() + MIN_PURGE_SIZE;
        }
    }

    /// Clears everything that was read, because the server no longer tracks those keys.
    pub(crate) fn forget(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(name: &str) -> Key {
        Key::new(name).unwrap()
    }

    fn at(millis: u64) -> Instant {
        Instant::from_nanos(1) + Duration::from_millis(millis)
    }

    #[test]
    fn renewals_do_not_delay_the_read_after_a_release() {
        let (mut hints, key) = (Hints::default(), key("k"));
        for renewal in 0..=20 {
            let now = at(300 * renewal);
            hints.changed(&key, now);
            hints.take_due_rereads(now, |_| true);
            hints.held(&key, b"token", now);
        }
        assert!(!hints.changed(&key, at(6_001)));
        assert!(hints.next_reread_at().unwrap() < at(6_025));
    }

    #[test]
    fn a_waiter_hint_is_read_once_and_reported_from_then_on() {
        let mut notes = MarkerCache::default();
        let k = key("k");
        assert_eq!(notes.interest(&k, at(0)), (Interest::Unknown, true));
        assert_eq!(notes.interest(&k, at(0)), (Interest::Unknown, false));
        notes.answered(k.clone(), Some(false), at(1));
        assert_eq!(notes.interest(&k, at(99_999)), (Interest::Nobody, false));
        notes.changed(&k);
        assert_eq!(notes.interest(&k, at(99_999)), (Interest::Unknown, true));
        // The answer is newer than the change.
        notes.changed(&k);
        notes.answered(k.clone(), Some(true), at(99_999));
        assert_eq!(notes.interest(&k, at(99_999)), (Interest::Somebody, false));
        assert_eq!(notes.interest(&k, at(101_000)), (Interest::Unknown, true));
        notes.answered(k.clone(), None, at(101_000));
        assert_eq!(notes.interest(&k, at(101_000)), (Interest::Unknown, true));
    }

    #[test]
    fn a_waiter_hint_is_written_again_before_it_expires() {
        let mut hints = Hints::default();
        assert!(hints.should_write_hint(&key("k"), at(0)));
        assert!(!hints.should_write_hint(&key("k"), at(499)));
        assert!(hints.should_write_hint(&key("k"), at(500)));
        assert!(hints.should_write_hint(&key("other"), at(500)));
        for number in 0..10_000 {
            hints.should_write_hint(&key(&number.to_string()), at(1000 * number));
        }
        assert!(
            hints.left.len() <= 2 * MIN_PURGE_SIZE,
            "{}",
            hints.left.len()
        );
    }

    #[test]
    fn a_change_is_trusted_until_a_read_finds_nothing() {
        let mut hints = Hints::default();
        let k = key("k");
        assert!(hints.changed(&k, at(0)), "never looked at");
        hints.held(&k, b"one", at(0));
        assert!(hints.changed(&k, at(1)));
        hints.held(&k, b"two", at(1));
        assert!(hints.changed(&k, at(2)), "it passes from hand to hand");
        hints.held(&k, b"two", at(2));
        assert!(!hints.changed(&k, at(3)));
        assert!(!hints.changed(&k, at(3)), "it is due once");
        assert_eq!(hints.take_due_rereads(at(2), |_| true), []);
        assert_eq!(
            hints.take_due_rereads(at(10), |_| true),
            std::slice::from_ref(&k)
        );
        // After a quiet period, the next invalidation causes an immediate read.
        hints.held(&k, b"two", at(10));
        assert!(!hints.changed(&k, at(3000)));
        assert_eq!(
            hints.take_due_rereads(at(3000), |_| true),
            std::slice::from_ref(&k)
        );
        hints.free(&k);
        assert!(hints.changed(&k, at(3001)));
    }

    #[test]
    fn needless_reads_are_bounded_per_key_and_per_connection() {
        let mut hints = Hints::default();
        let keys: Vec<Key> = (0..1000).map(|number| key(&number.to_string())).collect();
        let mut last_reads = vec![0; keys.len()];
        for k in &keys {
            hints.held(k, b"one", at(0));
            hints.held(k, b"one", at(0));
            assert!(!hints.changed(k, at(0)));
        }
        for millis in 0..10_000 {
            for k in hints.take_due_rereads(at(millis), |_| true) {
                last_reads[k.to_string().parse::<usize>().unwrap()] += 1;
                hints.held(&k, b"one", at(millis));
                assert!(!hints.changed(&k, at(millis)));
            }
        }
        let total: usize = last_reads.iter().sum();
        assert!(total <= 3_200 * 10 + MAX_REREAD_BATCH, "{total} looks");
        let (min, max) = (last_reads.iter().min(), last_reads.iter().max());
        // At least every 256 ms if the connection had time for all.
        assert!(min > Some(&20) && max < Some(&90), "{min:?} {max:?}");
        // Keys that no longer have a waiter are forgotten.
        for millis in 10_000..20_000 {
            assert_eq!(hints.take_due_rereads(at(millis), |_| false), []);
        }
        hints.reads_purge_at = 0;
        hints.purge(|_| false);
        assert!(hints.last_reads.is_empty() && hints.due.is_empty());
    }
}
