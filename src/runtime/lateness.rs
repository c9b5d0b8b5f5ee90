//! How late this process does what is due. Where it gets too little processor time, it
//! would otherwise take its own delay for a server's.

use std::time::Duration;

use parking_lot::Mutex;

use crate::clock;
use crate::proto::time::Instant;

/// For how many seconds a delay describes the process, the present one included.
const RECENT: usize = 5;

/// As long as the shortest wait for a node: a smaller delay explains no error.
const NOTABLE: Duration = Duration::from_millis(50);

static WORST: Mutex<Worst> = Mutex::new(Worst::NONE);

/// Each of the last seconds, and its longest delay. With only the longest of all, a shorter one
/// that came later would be forgotten with it.
#[derive(Debug)]
struct Worst([(usize, Duration); RECENT]);

impl Worst {
    const NONE: Self = Self([(0, Duration::ZERO); RECENT]);

    fn note(&mut self, delay: Duration, now: Instant) {
        let now = second(now);
        let place = &mut self.0[now % RECENT];
        *place = (now, delay).max(*place);
    }

    fn recent(&self, now: Instant) -> Duration {
        let recent = self.0.iter().filter(|(at, _)| second(now) < at + RECENT);
        recent.map(|&(_, delay)| delay).max().unwrap_or_default()
    }
}

fn second(at: Instant) -> usize {
    Duration::from_nanos(at.as_nanos()).as_secs() as usize
}

/// Something that was due was done this much later, at `now`.
pub(crate) fn note(delay: Duration, now: Instant) {
    WORST.lock().note(delay, now);
}

/// The longest delay of the last seconds.
pub(crate) fn recent() -> Duration {
    WORST.lock().recent(clock::now())
}

/// The same if it may be why an answer is missing.
pub(crate) fn notable() -> Option<Duration> {
    Some(recent()).filter(|&delay| delay >= NOTABLE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_delay_of_late_counts() {
        let at = |seconds: u64| Instant::from_nanos(seconds * 1_000_000_000);
        let [short, long] = [10, 90].map(Duration::from_millis);
        let mut worst = Worst::NONE;
        worst.note(long, at(100));
        worst.note(short, at(101));
        assert_eq!(worst.recent(at(104)), long);
        assert_eq!(worst.recent(at(105)), short);
        assert_eq!(worst.recent(at(106)), Duration::ZERO);
        worst.note(short, at(110));
        assert_eq!(worst.recent(at(111)), short);
    }
}
