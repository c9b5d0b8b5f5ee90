//! One server restarts empty, and no process remembers its last epoch (T12). Every pair of bootstrap
//! times on a grid is checked, with the most counts that the server can have used in between.

use std::time::Duration;

use ringlock_proto::lease::{EPOCH_RENEWAL_THRESHOLD, Fence};
use ringlock_proto::membership::recovery::{counter_floor, epoch_from_time};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mutant {
    /// Counters start at zero.
    NoFloor,
    /// The floor ignores fractions of a second.
    WholeSeconds,
}

/// Counts per millisecond.
pub(crate) const BUSY_SERVER: u64 = 31_000;

fn fences_rise(mutant: Option<Mutant>, rate: u64) -> bool {
    let fence = |millis, count| {
        let time = Duration::from_secs(1_800_000_000) + Duration::from_millis(millis);
        let epoch = epoch_from_time(time);
        let floor = match mutant {
            None => counter_floor(epoch, time),
            Some(Mutant::NoFloor) => 0,
            Some(Mutant::WholeSeconds) => counter_floor(epoch, Duration::from_secs(time.as_secs())),
        };
        assert!(floor < EPOCH_RENEWAL_THRESHOLD);
        Fence::new(epoch, floor + count).unwrap()
    };
    let gaps = [1, 100, 30_000, 3_599_999, 3_600_000, 86_400_000];
    (0..7_200_000).step_by(499).all(|first| {
        gaps.iter()
            .all(|gap| fence(first, gap * rate) < fence(first + gap, 1))
    })
}

pub(crate) fn is_caught(mutant: Mutant, rate: u64) {
    assert!(!fences_rise(Some(mutant), rate));
}

#[test]
fn fences_rise_across_an_empty_restart() {
    assert!(fences_rise(None, BUSY_SERVER));
}
