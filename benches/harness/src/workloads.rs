//! The lock sets of standard transaction benchmarks. FissLock (OSDI '24) and related papers replay
//! such locks from traces; this module generates them from the specifications.
//!
//! A lock service knows rows only by key, so a transaction locks each row that it looks up, whether
//! or not the row exists.

pub(crate) mod tatp;
pub(crate) mod tpcc;

use rand::{Rng, RngExt};

/// A benchmark.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Workload {
    pub(crate) name: &'static str,
    /// The number of rows, which are numbered from 0.
    pub(crate) rows: u32,
    /// Draws a transaction.
    pub(crate) draw: fn(&mut dyn Rng) -> Rows,
}

pub(crate) const ALL: [Workload; 2] = [tatp::WORKLOAD, tpcc::WORKLOAD];

/// The rows that one transaction locks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rows {
    pub(crate) read: Vec<u32>,
    pub(crate) written: Vec<u32>,
}

impl Rows {
    fn new(read: impl IntoIterator<Item = u32>, written: impl IntoIterator<Item = u32>) -> Self {
        let [mut read, mut written] = [read.into_iter().collect(), written.into_iter().collect()];
        for rows in [&mut read, &mut written] {
            let rows: &mut Vec<u32> = rows;
            rows.sort_unstable();
            rows.dedup();
        }
        read.retain(|row| written.binary_search(row).is_err());
        Self { read, written }
    }
}

/// A transaction type: its percentage of the mix, and its row generator.
type Kind = (u32, fn(&mut dyn Rng) -> Rows);

/// Draws a transaction of one of `kinds`, whose shares add up to 100.
fn drawn(kinds: &[Kind], random: &mut dyn Rng) -> Rows {
    let mut left = random.random_range(0..100);
    for &(share, rows) in kinds {
        if left < share {
            return rows(random);
        }
        left -= share;
    }
    Rows::default()
}

/// NURand, the non-uniform distribution of both specifications, over `0..count`. `mask` is one less
/// than a power of two and sets the skew. The constant C only shifts the values and is 0 here.
fn uneven(random: &mut dyn Rng, mask: u32, count: u32) -> u32 {
    (random.random_range(0..=mask) | random.random_range(0..count)) % count
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;

    const DRAWS: u32 = 100_000;

    /// How far the share of an outcome may be from its probability: five standard
    /// deviations of the binomial distribution.
    fn tolerance(probability: f64) -> f64 {
        5.0 * (probability * (1.0 - probability) / f64::from(DRAWS)).sqrt()
    }

    /// Draws transactions, and compares the share of each kind with its probability;
    /// `kind_of` tells them apart by their rows.
    pub(super) fn check_mix<const KINDS: usize>(
        workload: &Workload,
        expected: [(&str, f64); KINDS],
        kind_of: impl Fn(&Rows) -> &'static str,
    ) {
        let mut random = StdRng::seed_from_u64(7);
        let mut counts = [0_u32; KINDS];
        for _ in 0..DRAWS {
            let rows = (workload.draw)(&mut random);
            assert!(
                rows.read
                    .iter()
                    .chain(&rows.written)
                    .all(|&row| row < workload.rows)
            );
            let kind = kind_of(&rows);
            let index = expected.iter().position(|(name, _)| *name == kind);
            counts[index.unwrap()] += 1;
        }
        for ((name, expected), count) in expected.into_iter().zip(counts) {
            let share = f64::from(count) / f64::from(DRAWS);
            let error = (share - expected).abs();
            assert!(error < tolerance(expected), "{name}: {share}");
        }
    }

    #[test]
    fn numbers_are_as_uneven_as_specified() {
        const MASK: u32 = 255;
        const COUNT: u32 = 1000;
        let mut ways = vec![0_u32; COUNT as usize];
        for a in 0..=MASK {
            for b in 0..COUNT {
                ways[((a | b) % COUNT) as usize] += 1;
            }
        }
        let mut by_weight: Vec<usize> = (0..ways.len()).collect();
        by_weight.sort_unstable_by_key(|&number| std::cmp::Reverse(ways[number]));
        let hot = &by_weight[..10];
        let all = f64::from((MASK + 1) * COUNT);
        let expected = f64::from(hot.iter().map(|&number| ways[number]).sum::<u32>()) / all;
        assert!(expected > 0.05, "ten of a thousand get {expected}");

        let mut random = StdRng::seed_from_u64(7);
        let draws = (0..DRAWS).filter(|_| {
            let drawn = uneven(&mut random, MASK, COUNT);
            hot.contains(&(drawn as usize))
        });
        let share = draws.count() as f64 / f64::from(DRAWS);
        let error = (share - expected).abs();
        assert!(error < tolerance(expected), "{share} of {expected}");
    }

    #[test]
    fn a_row_is_locked_once() {
        let rows = Rows::new([3, 1, 2, 3], [2, 2]);
        assert_eq!(rows.read, [1, 3]);
        assert_eq!(rows.written, [2]);
    }
}
