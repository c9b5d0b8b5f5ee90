//! The most contended keys, in bounded memory (the space-saving sketch of
//! Metwally, Agrawal and El Abbadi, 2005).

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use serde::Serialize;

use crate::clock;
use crate::proto::lease::Key;
use crate::proto::time::Instant;

/// The capacity of a sketch. Any key with more than 1/128 of the recorded events is guaranteed to
/// be tracked. With keys of maximum length, the two sketches use 256 KiB.
const MAX_KEYS: usize = 128;

/// The length of a counting window. The previous window is kept too.
const ROTATION_INTERVAL: Duration = Duration::from_secs(60);

/// A key that callers of this router contended for; see
/// [`Router::hot_keys`](crate::Router::hot_keys).
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct HotKey {
    /// The contended key.
    pub key: Key,
    /// How often a call found the key locked, either queuing behind another call of this router or
    /// being rejected because of another holder. This may be an overestimate.
    pub times: u64,
    /// The maximum overestimate in `times`. A newly tracked key inherits the count of the key that
    /// it displaces.
    pub excess: u64,
}

/// The contention counts of the current and the previous window.
#[derive(Debug, Default)]
pub(crate) struct HotKeys(Mutex<Windows>);

#[derive(Debug, Default)]
struct Windows {
    now: Sketch,
    before: Sketch,
    ends: Instant,
}

#[derive(Debug, Default)]
struct Sketch(HashMap<Key, Tally>);

#[derive(Clone, Copy, Debug, Default)]
struct Tally {
    times: u64,
    excess: u64,
}

impl HotKeys {
    /// Records that a call found `key` locked.
    pub(crate) fn record(&self, key: &Key) {
        let now = clock::now();
        let mut spans = self.0.lock();
        spans.rotate(now);
        spans.now.record(key);
    }

    /// Returns the tracked keys, most contended first.
    pub(crate) fn list(&self) -> Vec<HotKey> {
        let now = clock::now();
        let mut spans = self.0.lock();
        spans.rotate(now);
        let mut sum = spans.before.0.clone();
        for (key, tally) in &spans.now.0 {
            let all = sum.entry(key.clone()).or_default();
            all.times += tally.times;
            all.excess += tally.excess;
        }
        drop(spans);
        let keys = sum.into_iter().map(|(key, tally)| HotKey {
            key,
            times: tally.times,
            excess: tally.excess,
        });
        let mut keys: Vec<HotKey> = keys.collect();
        keys.sort_by(|a, b| b.times.cmp(&a.times).then_with(|| a.key.cmp(&b.key)));
        keys.truncate(MAX_KEYS);
        keys
    }
}

impl Windows {
    /// Starts a new window if the current one has ended.
    fn rotate(&mut self, now: Instant) {
        if now < self.ends {
            return;
        }
        let last = std::mem::take(&mut self.now);
        // Discard a window that ended more than one window length ago.
        self.before = if now < self.ends + ROTATION_INTERVAL {
            last
        } else {
            Sketch::default()
        };
        self.ends = now + ROTATION_INTERVAL;
    }
}

impl Sketch {
    fn record(&mut self, key: &Key) {
        if let Some(tally) = self.0.get_mut(key) {
            tally.times += 1;
            return;
        }
        let mut excess = 0;
        if self.0.len() >= MAX_KEYS {
            let min = self.0.iter().min_by_key(|(_, tally)| tally.times);
            let min = min.map(|(key, tally)| (key.clone(), tally.times));
            if let Some((min, times)) = min {
                self.0.remove(&min);
                excess = times;
            }
        }
        let times = excess + 1;
        self.0.insert(key.clone(), Tally { times, excess });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(name: impl ToString) -> Key {
        Key::new(name.to_string()).unwrap()
    }

    #[test]
    fn hot_keys_are_found_among_very_many() {
        let mut sketch = Sketch::default();
        let mut total = 0;
        for round in 0..100 {
            for other in 0..1000 {
                sketch.record(&key(format!("{round}/{other}")));
                total += 1;
            }
            // Slightly more than 1/128 of all events.
            for _ in 0..10 {
                sketch.record(&key("hot"));
                total += 1;
            }
        }
        assert_eq!(sketch.0.len(), MAX_KEYS);
        let hot = sketch.0[&key("hot")];
        assert!(
            hot.times >= 1000 && hot.times - hot.excess <= 1000,
            "{hot:?}"
        );
        assert!(hot.excess <= total / MAX_KEYS as u64, "{hot:?}");
        let sum: u64 = sketch.0.values().map(|tally| tally.times).sum();
        assert_eq!(sum, total, "each occasion is counted once");
    }

    #[test]
    fn old_keys_are_forgotten() {
        let mut spans = Windows::default();
        let at = |span: u32| Instant::from_nanos(1) + ROTATION_INTERVAL * span;
        spans.rotate(at(1));
        spans.now.record(&key("k"));
        spans.rotate(at(1) + ROTATION_INTERVAL / 2);
        assert_eq!(spans.now.0.len(), 1);
        spans.rotate(at(2));
        assert_eq!((spans.now.0.len(), spans.before.0.len()), (0, 1));
        spans.now.record(&key("l"));
        spans.rotate(at(9));
        assert_eq!((spans.now.0.len(), spans.before.0.len()), (0, 0));
    }

    #[test]
    fn the_hottest_come_first() {
        let hot = HotKeys::default();
        for name in ["a", "b", "b", "c", "b", "c"] {
            hot.record(&key(name));
        }
        let list = hot.list();
        let reported: Vec<_> = list
            .iter()
            .map(|hot| (hot.key.to_string(), hot.times))
            .collect();
        assert_eq!(
            reported,
            [("b".into(), 3), ("c".into(), 2), ("a".into(), 1)]
        );
        assert!(list.iter().all(|hot| hot.excess == 0));
    }
}
