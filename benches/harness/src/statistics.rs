//! Summary statistics.

use serde::Serialize;

/// Returns the median, or NaN if `values` is empty.
pub fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_unstable_by(f64::total_cmp);
    match sorted.len() {
        0 => f64::NAN,
        count => sorted[(count - 1) / 2].midpoint(sorted[count / 2]),
    }
}

/// A confidence interval for the median.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Interval {
    /// The lower bound.
    pub low: f64,
    /// The upper bound.
    pub high: f64,
    /// The confidence level, from 0 to 1.
    pub confidence: f64,
}

/// Returns the narrowest 95% confidence interval for the median, by the sign test. With fewer than
/// six values, returns their range at a lower confidence. Returns `None` for fewer than two.
pub fn interval(values: &[f64]) -> Option<Interval> {
    let mut sorted = values.to_vec();
    sorted.sort_unstable_by(f64::total_cmp);
    let count = sorted.len();
    // The probability that at most `cut` values are below the median.
    let mut tail = 0.5_f64.powi(i32::try_from(count).ok()?);
    let (mut term, mut cut) = (tail, 0);
    let mut confidence = 1.0 - 2.0 * tail;
    loop {
        term *= (count - cut) as f64 / (cut + 1) as f64;
        tail += term;
        if 1.0 - 2.0 * tail < 0.95 || 2 * (cut + 1) >= count {
            break;
        }
        cut += 1;
        confidence = 1.0 - 2.0 * tail;
    }
    (count > 1).then(|| Interval {
        low: sorted[cut],
        high: sorted[count - 1 - cut],
        confidence,
    })
}

/// The ratio of `own` to `other`, round by round.
pub fn ratios(own: &[f64], other: &[f64]) -> Vec<f64> {
    own.iter().zip(other).map(|(a, b)| a / b).collect()
}

/// Sorts `values` and returns the quantile `share` (0 to 1), or the default value if empty.
pub fn percentile<T: Copy + Default + Ord>(values: &mut [T], share: f64) -> T {
    values.sort_unstable();
    let index = (values.len() as f64 * share) as usize;
    let last = values.len().saturating_sub(1);
    values.get(index.min(last)).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_are_taken_round_by_round() {
        assert_eq!(median(&[3.0, 1.0, 2.0]), 2.0);
        // The machine became ten times slower: the ratio is the same.
        let ratios = ratios(&[20.0, 2.0, 20.0], &[10.0, 1.0, 10.0]);
        assert_eq!(ratios, [2.0, 2.0, 2.0]);
        assert!(median(&[]).is_nan());
    }

    #[test]
    fn an_interval_is_as_wide_as_it_must_be() {
        let of = |count: u32| {
            let values: Vec<f64> = (1..=count).rev().map(f64::from).collect();
            interval(&values).map(|it| (it.low, it.high, (it.confidence * 1e3).round()))
        };
        assert_eq!(of(0), None);
        assert_eq!(of(1), None);
        assert_eq!(of(3), Some((1.0, 3.0, 750.0)));
        assert_eq!(of(6), Some((1.0, 6.0, 969.0)));
        // From the tables of the binomial distribution.
        assert_eq!(of(9), Some((2.0, 8.0, 961.0)));
        assert_eq!(of(20), Some((6.0, 15.0, 959.0)));
    }

    #[test]
    fn percentiles_are_values() {
        let mut values: Vec<u64> = (1..=100).rev().collect();
        let shares = [0.0, 0.5, 0.99, 1.0];
        let found = shares.map(|share| percentile(&mut values, share));
        assert_eq!(found, [1, 51, 100, 100]);
        assert_eq!(percentile::<u64>(&mut [], 0.5), 0);
    }
}
