//! Tracks whether retaining a key's leases has paid off, and backs off if it has not.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};

/// The number of hash buckets. Keys in the same bucket share one history.
const BUCKETS: usize = 1 << 14;

/// The number of holders at which the saved requests outweigh a recall, which costs two requests
/// and delays another process.
pub(super) const MIN_HOLDERS_PER_RECALL: u32 = 4;

/// The minimum and maximum number of attempts that skip retention after an early recall, as powers
/// of two.
const MIN_BACKOFF_EXPONENT: u8 = 3;
const MAX_BACKOFF_EXPONENT: u8 = 10;

/// The histories of a router's keys. They are only a heuristic, so concurrent updates may be lost.
#[derive(Debug, Default)]
pub(super) struct ReuseHistory(OnceLock<Box<[AtomicU32]>>);

/// The history of one key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct KeyHistory {
    /// The number of attempts that still skip retention.
    skipped: u16,
    /// How many times that number has been doubled.
    backoff_exponent: u8,
}

impl KeyHistory {
    fn packed(self) -> u32 {
        u32::from(self.skipped) << 8 | u32::from(self.backoff_exponent)
    }

    fn from_packed(packed: u32) -> Self {
        Self {
            skipped: (packed >> 8) as u16,
            backoff_exponent: packed as u8,
        }
    }
}

impl ReuseHistory {
    /// Counts an attempt, and returns true if its lease should be retained.
    pub(super) fn is_next_retained(&self, hash: u64) -> bool {
        let mut is_retained = true;
        self.change(hash, |history| {
            if let Some(left) = history.skipped.checked_sub(1) {
                (history.skipped, is_retained) = (left, false);
            }
        });
        is_retained
    }

    /// Records the end of a retained lease. `was_worth_it` is false if another process recalled the
    /// lease before enough callers had used it.
    pub(super) fn ended(&self, hash: u64, was_worth_it: bool) {
        self.change(hash, |history| {
            if was_worth_it {
                history.backoff_exponent = history.backoff_exponent.saturating_sub(1);
            } else {
                history.skipped = 1 << (MIN_BACKOFF_EXPONENT + history.backoff_exponent);
                history.backoff_exponent =
                    (history.backoff_exponent + 1).min(MAX_BACKOFF_EXPONENT - MIN_BACKOFF_EXPONENT);
            }
        });
    }

    fn change(&self, hash: u64, change: impl FnOnce(&mut KeyHistory)) {
        let places = self.0.get_or_init(|| {
            let places = (0..BUCKETS).map(|_| AtomicU32::default());
            places.collect()
        });
        let queue_id = &places[hash as usize % BUCKETS];
        let before = queue_id.load(Ordering::Relaxed);
        let mut history = KeyHistory::from_packed(before);
        change(&mut history);
        if history.packed() != before {
            queue_id.store(history.packed(), Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_others_want_is_retained_with_backoff() {
        let history = ReuseHistory::default();
        for skipped in [8, 16, 32, 64] {
            assert!(history.is_next_retained(7));
            history.ended(7, false);
            for _ in 0..skipped {
                assert!(!history.is_next_retained(7), "after {skipped}");
            }
        }
        // The backoff is bounded, and other keys are unaffected.
        for _ in 0..20 {
            history.ended(7, false);
        }
        let skipped = || (0..).take_while(|_| !history.is_next_retained(7)).count();
        assert_eq!(skipped(), 1 << MAX_BACKOFF_EXPONENT);
        assert!(history.is_next_retained(8));
        // Leases that were reused often enough reduce the backoff again.
        for _ in 0..=MAX_BACKOFF_EXPONENT {
            history.ended(7, true);
        }
        history.ended(7, false);
        assert_eq!(skipped(), 1 << MIN_BACKOFF_EXPONENT);
    }

    #[test]
    fn a_history_fits_in_one_word() {
        let history = KeyHistory {
            skipped: 1024,
            backoff_exponent: 10,
        };
        assert_eq!(KeyHistory::from_packed(history.packed()), history);
    }
}
