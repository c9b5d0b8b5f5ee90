//! Tracks the scheduling latency of this process, so that a CPU-starved client does not mistake its
//! own delay for a slow server.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::clock;
use crate::proto::time::Instant;

/// The length of the sliding window in seconds, including the current second.
const WINDOW_SECS: usize = 5;

/// The smallest delay that can explain a timeout: the lower bound of the default node timeout.
const MIN_NOTABLE_DELAY: Duration = Duration::from_millis(50);

static WORST: MaxDelays = MaxDelays::new();

/// The maximum delay for each second of the window. With a single maximum, a later and smaller
/// delay would be lost when that maximum expired.
///
/// An entry has the second in its upper half, and the delay in microseconds in its lower half. A
/// mutex would not do, because a forked child could inherit it locked.
#[derive(Debug)]
struct MaxDelays([AtomicU64; WINDOW_SECS]);

impl MaxDelays {
    const fn new() -> Self {
        Self([const { AtomicU64::new(0) }; WINDOW_SECS])
    }

    fn record(&self, delay: Duration, now: Instant) {
        let micros = u32::try_from(delay.as_micros()).unwrap_or(u32::MAX);
        let entry = &self.0[second(now) as usize % WINDOW_SECS];
        entry.fetch_max(second(now) << 32 | u64::from(micros), Ordering::Relaxed);
    }

    fn recent(&self, now: Instant) -> Duration {
        let entries = self.0.iter().map(|entry| entry.load(Ordering::Relaxed));
        let recent = entries.filter(|entry| second(now) < (entry >> 32) + WINDOW_SECS as u64);
        Duration::from_micros(recent.map(|entry| entry as u32).max().unwrap_or(0).into())
    }
}

fn second(at: Instant) -> u64 {
    Duration::from_nanos(at.as_nanos()).as_secs()
}

/// Records that a task ran `delay` late at `now`.
pub(crate) fn record(delay: Duration, now: Instant) {
    WORST.record(delay, now);
}

/// Returns the maximum delay of the last five seconds.
pub(crate) fn recent() -> Duration {
    WORST.recent(clock::now())
}

/// Returns the recent maximum delay if it is long enough to explain a timeout.
pub(crate) fn notable() -> Option<Duration> {
    Some(recent()).filter(|&delay| delay >= MIN_NOTABLE_DELAY)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_recent_delay_counts() {
        let at = |seconds: u64| Instant::from_nanos(seconds * 1_000_000_000);
        let [short, long] = [10, 90].map(Duration::from_millis);
        let worst = MaxDelays::new();
        worst.record(long, at(100));
        worst.record(short, at(101));
        assert_eq!(worst.recent(at(104)), long);
        assert_eq!(worst.recent(at(105)), short);
        assert_eq!(worst.recent(at(106)), Duration::ZERO);
        worst.record(short, at(110));
        assert_eq!(worst.recent(at(111)), short);
    }
}
