//! Limits the effect of clock slewing, for example by an NTP daemon, on the lease clock.
//!
//! Linux slews `CLOCK_BOOTTIME` together with the wall clock. It can run 10% fast or slow for
//! minutes, which would distort leases and waits. `CLOCK_MONOTONIC_RAW` is never slewed, but it
//! drifts over days and stops during a suspend. The lease clock therefore follows `CLOCK_BOOTTIME`,
//! but limits the slew to half the rate that [`drift`](crate::proto::time::drift) allows. The
//! excess is withheld and applied later.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

/// The interval between slew measurements, in nanoseconds. The slew within one interval is
/// negligible, so only `CLOCK_BOOTTIME` is read in between.
const READ_INTERVAL: u64 = 1_000_000;

/// The divisor for the maximum slew rate: 1/200, or half the allowed drift of 1%.
const SLEW_DIVISOR: u64 = 200;

/// The slew that has not been applied to the lease clock yet. Times are in nanoseconds.
#[derive(Debug)]
pub(super) struct Corrections {
    /// A signed value, stored in two's complement.
    withheld: AtomicU64,
    read_again_at: AtomicU64,
    last: Mutex<Option<Reading>>,
}

#[derive(Clone, Copy, Debug)]
struct Reading {
    at: u64,
    followed: i64,
}

impl Corrections {
    pub(super) const fn new() -> Self {
        Self {
            withheld: AtomicU64::new(0),
            read_again_at: AtomicU64::new(0),
            last: Mutex::new(None),
        }
    }

    /// Converts the `CLOCK_BOOTTIME` reading `now` to the lease clock. `sum` returns the total slew
    /// since boot.
    #[inline]
    pub(super) fn adjust(&self, now: u64, sum: impl FnOnce() -> i64) -> u64 {
        if now >= self.read_again_at.load(Ordering::Relaxed) {
            self.read(now, sum);
        }
        now.wrapping_sub(self.withheld.load(Ordering::Relaxed))
    }

    #[cold]
    fn read(&self, now: u64, sum: impl FnOnce() -> i64) {
        // Skip the measurement if another thread is making it.
        let Some(mut last) = self.last.try_lock() else {
            return;
        };
        let sum = sum();
        let followed = last.map_or(sum, |last| {
            let max = (now.saturating_sub(last.at) / SLEW_DIVISOR).cast_signed();
            sum.clamp(last.followed - max, last.followed + max)
        });
        *last = Some(Reading { at: now, followed });
        let withheld = (sum - followed).cast_unsigned();
        self.withheld.store(withheld, Ordering::Relaxed);
        self.read_again_at
            .store(now + READ_INTERVAL, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;
    const SECOND: u64 = 1_000 * MS;

    /// Simulates a slew of `ppm` for `length`, starting at `since` with a total slew of `sum`, and
    /// returns the new total. `check` receives the true time, the system clock and the lease clock.
    fn run(
        own: &Corrections,
        (since, sum): (u64, i64),
        (length, ppm): (u64, i64),
        check: impl Fn(u64, u64, u64),
    ) -> i64 {
        let gained = |passed: u64| sum + passed.cast_signed() / 1_000_000 * ppm;
        for passed in (0..=length).step_by(5 * MS as usize) {
            let system = (since + passed).wrapping_add_signed(gained(passed));
            check(passed, system, own.adjust(system, || gained(passed)));
        }
        gained(length)
    }

    #[test]
    fn the_clock_follows_slow_corrections_at_once_and_fast_ones_later() {
        for ppm in [-100_000, -83_333, 83_333, 100_000] {
            let own = Corrections::new();
            let start = 900 * SECOND;
            let gained = run(&own, (start, 0), (30 * SECOND, 500), |_, system, own| {
                assert_eq!(own, system);
            });
            let since = start + 30 * SECOND;
            let begun = since.wrapping_add_signed(gained);
            let gained = run(
                &own,
                (since, gained),
                (30 * SECOND, ppm),
                |passed, _, own| {
                    let apart = (own - begun).abs_diff(passed);
                    assert!(apart <= passed / 180 + MS, "{ppm}: {apart} after {passed}");
                },
            );
            // The machine is suspended for an hour, and the slewing has stopped.
            let since = since + 3_630 * SECOND;
            run(&own, (since, gained), (SECOND, 0), |_, system, own| {
                assert_eq!(own, system);
            });
        }
    }
}
