//! The token clock, which turns a time into a fence (O14). It starts at 2^62 in 2026, adds three fences
//! per nanosecond, and lasts until 2073.

use std::time::Duration;

/// The first reading. The views of formats 1 to 4 stay below it.
pub const ORIGIN: u64 = 1 << 62;

/// The last reading, which leaves room for the ranges of a cluster that starts there.
const LIMIT: u64 = (1 << 63) - (1 << 56);

/// The start of 2026 as Unix time.
const TIME_ORIGIN: Duration = Duration::from_secs(1_767_225_600);

const FENCES_PER_NANOSECOND: u64 = 3;

/// Returns how many fences the clock adds in `span`.
pub fn advance(span: Duration) -> u64 {
    let nanos = u64::try_from(span.as_nanos()).unwrap_or(u64::MAX);
    nanos.saturating_mul(FENCES_PER_NANOSECOND)
}

/// Returns the reading at the Unix time `time`.
pub fn reading(time: Duration) -> u64 {
    let added = advance(time.saturating_sub(TIME_ORIGIN));
    ORIGIN.saturating_add(added).min(LIMIT)
}

/// Returns the Unix time at which the clock reads `fence`.
pub fn time_of(fence: u64) -> Duration {
    TIME_ORIGIN + Duration::from_nanos(fence.saturating_sub(ORIGIN) / FENCES_PER_NANOSECOND)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_runs_from_2026_to_2073() {
        let year = Duration::from_secs(31_556_952);
        assert_eq!(reading(Duration::ZERO), ORIGIN);
        for years in [0, 1, 47] {
            let time = TIME_ORIGIN + year * years;
            assert_eq!(time_of(reading(time)), time);
        }
        assert_eq!(reading(TIME_ORIGIN + year * 48), reading(Duration::MAX));
    }
}
