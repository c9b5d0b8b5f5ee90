//! Tracks the scheduling latency of this process, so that a CPU-starved client does not mistake its
//! own delay for a slow server.

use std::time::Duration;

use parking_lot::Mutex;

use crate::clock;
use crate::proto::time::Instant;

/// The length of the sliding window in seconds, including the current second.
const WINDOW_SECS: usize = 5;

/// The smallest delay that can explain a timeout: the lower bound of the default node timeout.
const MIN_NOTABLE_DELAY: Duration = Duration::from_millis(50);

static WORST: Mutex<MaxDelays> = Mutex::new(MaxDelays::NONE);

/// The maximum delay for each second of the window. With a single maximum, a later and smaller
/// delay would be lost when that maximum expired.
#[derive(Debug)]
struct MaxDelays([(usize, Duration); WINDOW_SECS]);

impl MaxDelays {
    const NONE: Self = Self([(0, Duration::ZERO); WINDOW_SECS]);

    fn record(&mut self, delay: Duration, now: Instant) {
        let now = second(now);
        let place = &mut self.0[now % WINDOW_SECS];
        *place = (now, delay).max(*place);
    }

    fn recent(&self, now: Instant) -> Duration {
        let recent = self
            .0
            .iter()
            .filter(|(at, _)| second(now) < at + WINDOW_SECS);
        recent.map(|&(_, delay)| delay).max().unwrap_or_default()
    }
}

fn second(at: Instant) -> usize {
    Duration::from_nanos(at.as_nanos()).as_secs() as usize
}

/// Records that a task ran `delay` late at `now`.
pub(crate) fn record(delay: Duration, now: Instant) {
    WORST.lock().record(delay, now);
}

/// Returns the maximum delay of the last five seconds.
pub(crate) fn recent() -> Duration {
    WORST.lock().recent(clock::now())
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
        let mut worst = MaxDelays::NONE;
        worst.record(long, at(100));
        worst.record(short, at(101));
        assert_eq!(worst.recent(at(104)), long);
        assert_eq!(worst.recent(at(105)), short);
        assert_eq!(worst.recent(at(106)), Duration::ZERO);
        worst.record(short, at(110));
        assert_eq!(worst.recent(at(111)), short);
    }
}
