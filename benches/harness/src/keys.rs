//! Benchmark keys and their distributions.

use rand::rngs::SmallRng;
use rand::{Rng, RngExt};

/// Digits of a key's number.
const DIGITS: usize = 8;

/// Keys of equal length, built up front so that drawing a key does not allocate.
#[derive(Debug)]
pub struct KeySpace {
    text: String,
    width: usize,
    hot_share: f64,
    zipf: Option<Zipf>,
}

/// A Zipf distribution: the key of rank `k` has weight `k^-exponent`. Uses rejection sampling, so a
/// million keys need no table.
#[derive(Clone, Copy, Debug)]
struct Zipf {
    exponent: f64,
    /// The area under the envelope curve.
    area: f64,
    /// The probability of the first key.
    hottest_share: f64,
}

/// A task's index and the total number of tasks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lane {
    pub(crate) index: usize,
    pub(crate) of: usize,
}

impl KeySpace {
    /// Creates `len` keys with `prefix`. The first key is drawn with probability `hot_share`.
    pub fn new(prefix: &str, len: usize, hot_share: f64) -> Self {
        let key = |index| format!("{prefix}{index:0DIGITS$}");
        Self {
            width: key(0).len(),
            text: (0..len.max(1)).map(key).collect(),
            hot_share,
            zipf: None,
        }
    }

    /// Switches to a Zipf distribution, in which all lanes draw from all keys.
    pub(crate) fn skewed(self, exponent: f64) -> Self {
        let zipf = Some(Zipf::new(self.len(), exponent));
        Self { zipf, ..self }
    }

    /// Returns the Zipf exponent, if the keys are skewed.
    pub(crate) fn exponent(&self) -> Option<f64> {
        Some(self.zipf?.exponent)
    }

    /// Returns the share of the draws that go to the most contended key, or 0 if `tasks` share no key.
    pub(crate) fn hottest_share(&self, tasks: usize) -> f64 {
        match self.zipf {
            Some(zipf) => zipf.hottest_share,
            None if self.len() < tasks => {
                self.hot_share + (1.0 - self.hot_share) / self.len() as f64
            }
            None => self.hot_share,
        }
    }

    /// Returns the common prefix of the keys.
    pub(crate) fn prefix(&self) -> &str {
        &self.text[..self.width - DIGITS]
    }

    /// The number of keys; at least one.
    pub(crate) fn len(&self) -> usize {
        self.text.len() / self.width
    }

    /// Returns the key at `index`.
    pub fn get(&self, index: usize) -> &str {
        &self.text[index * self.width..][..self.width]
    }

    /// Draws a key for `lane`. Each lane draws from its own keys, so that only
    /// the hot key is contended for, unless there are fewer keys than lanes.
    pub(crate) fn draw(&self, lane: Lane, random: &mut SmallRng) -> usize {
        if let Some(zipf) = self.zipf {
            return zipf.draw(random, self.len());
        }
        if self.hot_share > 0.0 && random.random_bool(self.hot_share) {
            return 0;
        }
        match self.len() / lane.of {
            0 => random.random_range(0..self.len()),
            own => lane.index + lane.of * random.random_range(0..own),
        }
    }
}

impl Zipf {
    fn new(len: usize, exponent: f64) -> Self {
        // The formulas divide by `1 - exponent`.
        let exponent = if (exponent - 1.0).abs() < 1e-6 {
            1.0 - 1e-6
        } else {
            exponent
        };
        let weights = (1..=len).map(|rank| (rank as f64).powf(-exponent));
        let area = ((len as f64).powf(1.0 - exponent) - exponent) / (1.0 - exponent);
        Self {
            exponent,
            area,
            hottest_share: weights.sum::<f64>().recip(),
        }
    }

    /// Draws a key index.
    fn draw(self, random: &mut impl Rng, len: usize) -> usize {
        let Self { exponent, area, .. } = self;
        loop {
            // The envelope is 1 up to x = 1, and x^-exponent after that.
            let below = random.random_range(0.0..area);
            let x = if below <= 1.0 {
                below
            } else {
                (below * (1.0 - exponent) + exponent).powf((1.0 - exponent).recip())
            };
            let rank = (x + 1.0).floor();
            let curve = if x <= 1.0 { 1.0 } else { x.powf(-exponent) };
            if random.random_range(0.0..1.0) * curve < rank.powf(-exponent) && rank <= len as f64 {
                return rank as usize - 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn random() -> SmallRng {
        rand::make_rng()
    }

    #[test]
    fn skewed_keys_follow_the_law() {
        const LEN: usize = 1000;
        const DRAWS: u32 = 200_000;
        let keys = KeySpace::new("k", LEN, 0.0).skewed(0.99);
        let (mut counts, mut random) = ([0_u32; LEN], random());
        for _ in 0..DRAWS {
            counts[keys.draw(Lane { index: 0, of: 1 }, &mut random)] += 1;
        }
        let weight = |rank: usize| (rank as f64).powf(-0.99);
        let all: f64 = (1..=LEN).map(weight).sum();
        // Of the first, the second, the first ten and the second half.
        for ranks in [1..=1, 2..=2, 1..=10, LEN / 2 + 1..=LEN] {
            let expected = ranks.clone().map(weight).sum::<f64>() / all;
            let drawn = counts[ranks.start() - 1..*ranks.end()].iter().sum::<u32>();
            let drawn = f64::from(drawn) / f64::from(DRAWS);
            // More than five standard deviations for the least likely range.
            let error = (drawn - expected).abs();
            assert!(error < 0.006, "{ranks:?}: {drawn} of {expected}");
        }
    }

    #[test]
    fn lanes_share_no_key_but_the_hot_one() {
        let keys = KeySpace::new("k", 100, 0.0);
        for index in 0..7 {
            let key = keys.draw(Lane { index, of: 7 }, &mut random());
            assert_eq!(key % 7, index);
            assert_eq!(keys.get(key), format!("{}{key:08}", keys.prefix()));
        }
        let hot = KeySpace::new("k", 100, 1.0);
        assert_eq!(hot.draw(Lane { index: 3, of: 7 }, &mut random()), 0);
    }

    #[test]
    fn few_keys_serve_many_lanes() {
        let keys = KeySpace::new("k", 3, 0.0);
        let mut random = random();
        assert!((0..100).all(|index| keys.draw(Lane { index, of: 100 }, &mut random) < 3));
    }
}
