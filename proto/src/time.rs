//! Time as a value: the protocol never reads a clock, the caller passes the time in.

use std::ops::{Add, Sub};
use std::time::Duration;

/// A reading of a monotonic clock that keeps running while the machine is suspended. On Linux this
/// is `CLOCK_BOOTTIME`, with fast time corrections spread over a longer period.
///
/// Nanoseconds since an origin that the clock defines; two readings compare only
/// within one process. Arithmetic saturates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instant(u64);

impl Instant {
    /// Later than any other reading.
    pub const MAX: Self = Self(u64::MAX);

    /// Creates an instant `nanos` nanoseconds after the clock's origin.
    #[inline]
    pub const fn from_nanos(nanos: u64) -> Self {
        Self(nanos)
    }

    /// Returns the nanoseconds since the clock's origin.
    #[inline]
    pub const fn as_nanos(self) -> u64 {
        self.0
    }

    /// Returns the time from `earlier` to `self`, or zero if `earlier` is later.
    #[inline]
    pub const fn saturating_since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Instant {
    type Output = Self;

    #[inline]
    fn add(self, span: Duration) -> Self {
        Self(self.0.saturating_add(nanos(span)))
    }
}

impl Sub<Duration> for Instant {
    type Output = Self;

    #[inline]
    fn sub(self, span: Duration) -> Self {
        Self(self.0.saturating_sub(nanos(span)))
    }
}

#[inline]
pub(crate) fn nanos(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)
}

/// The fixed part of [`drift`]: 1 ms for the granularity of server expiry, and 1 ms for the
/// caller's timer.
const MIN_DRIFT: Duration = Duration::from_millis(2);

/// Returns how far two clocks may diverge over `span`: 1% plus 2 ms, the customary Redlock
/// allowance.
#[inline]
pub fn drift(span: Duration) -> Duration {
    span / 100 + MIN_DRIFT
}

/// The reciprocal of the maximum rate at which a time service slews a server's clock. Linux allows
/// at most 10%, and chrony's default is 8.3%.
pub(crate) const MAX_SLEW_DIVISOR: u32 = 10;

/// Returns the server-side expiry for a lease of `ttl`. The extra 10% lets the entries outlast the
/// lease even while the server's clock is being slewed (N18).
#[inline]
pub fn with_slew_margin(ttl: Duration) -> Duration {
    ttl.saturating_add(ttl / MAX_SLEW_DIVISOR)
}

/// Work may use half of the time by which the entries outlast the TTL. The other half is left for the
/// server's clock.
const STOP_MARGIN_DIVISOR: u32 = 2 * MAX_SLEW_DIVISOR;

/// Returns how long work may go on after a lease of `ttl` is lost (R6).
pub fn stop_margin(ttl: Duration) -> Duration {
    ttl / STOP_MARGIN_DIVISOR
}

/// Returns when work must have stopped under entries that were requested at `t0`, and are valid until
/// `end` (R6). If a server loses them, the wait that replaces them covers only `max_ttl`.
#[inline]
pub(crate) fn stop_limit(t0: Instant, end: Instant, max_ttl: Duration) -> Instant {
    let validity = end.as_nanos().saturating_sub(t0.as_nanos());
    let margin = validity / u64::from(STOP_MARGIN_DIVISOR);
    Instant::from_nanos(end.as_nanos().saturating_add(margin)).min(t0 + max_ttl)
}

/// Converts an entry's remaining server-side expiry to the remaining TTL, by removing the slew
/// margin.
#[inline]
pub fn without_slew_margin(kept: Duration) -> Duration {
    kept - kept / (MAX_SLEW_DIVISOR + 1)
}

/// Returns how much a server's clock may gain on a client's over `span` before entries could expire
/// earlier than their lease.
#[inline]
pub fn server_drift(span: Duration) -> Duration {
    span / MAX_SLEW_DIVISOR + drift(span)
}

/// Returns the minimum time that has passed on every client's clock when a server has measured
/// `span`.
pub fn certainly_passed(span: Duration) -> Duration {
    let uncorrected = without_slew_margin(span);
    uncorrected.saturating_sub(drift(uncorrected))
}

/// Returns the instant up to which a lease requested at `t0` may be relied upon: the
/// server's entry, created no earlier than `t0`, outlives it even where the
/// clocks differ by [`drift`].
#[inline]
pub fn valid_until(t0: Instant, ttl: Duration) -> Instant {
    t0 + ttl.saturating_sub(drift(ttl))
}

/// Returns the expiry of a lease whose entries are valid until `end` and include `grace` in their
/// TTL. Only 99% of `grace` is subtracted, because `end` already allows for its drift.
pub fn subtract_grace(end: Instant, grace: Duration) -> Instant {
    end - (grace - grace / 100)
}

/// Returns how long to wait on the local clock so that `span` has passed on every clock: `span`
/// plus twice its drift allowance, which includes a margin for timers.
pub fn with_drift_margin(span: Duration) -> Duration {
    span.saturating_add(2 * drift(span))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validity_is_ttl_less_one_percent_and_two_milliseconds() {
        let t0 = Instant::from_nanos(5_000_000_000);
        let end = valid_until(t0, Duration::from_secs(10));
        assert_eq!(end.saturating_since(t0), Duration::from_millis(9_898));
    }

    #[test]
    fn a_ttl_below_its_drift_is_never_valid() {
        let t0 = Instant::from_nanos(7);
        assert_eq!(valid_until(t0, Duration::from_millis(2)), t0);
    }

    #[test]
    fn a_grace_adds_nothing_to_the_validity() {
        let t0 = Instant::from_nanos(1_000_000_000_000);
        for (ttl, grace) in [(13, 1), (999, 29_001), (10_000, 0), (30_000, 30_000)] {
            let [ttl, grace] = [ttl, grace].map(Duration::from_millis);
            let end = subtract_grace(valid_until(t0, ttl + grace), grace);
            let exact = valid_until(t0, ttl);
            let rounded = Duration::from_nanos(2);
            assert!(end <= exact && end + rounded >= exact, "{ttl:?} {grace:?}");
        }
    }

    /// Both clocks are wrong by as much as they may be.
    #[test]
    fn entries_outlast_their_lease_on_a_clock_that_is_corrected() {
        for millis in [13, 100, 3_000, 10_000, 3_600_000] {
            let ttl = Duration::from_millis(millis);
            let lease = valid_until(Instant::default(), ttl).saturating_since(Instant::default());
            assert!(
                lease + server_drift(lease) <= with_slew_margin(ttl),
                "{ttl:?}"
            );
            assert_eq!(without_slew_margin(with_slew_margin(ttl)), ttl);
        }
    }

    #[test]
    fn time_elapsed_on_a_slewed_clock_has_elapsed_on_all() {
        let hour = Duration::from_hours(1);
        let passed = certainly_passed(with_slew_margin(hour));
        assert_eq!(passed, hour - drift(hour));
        assert_eq!(certainly_passed(Duration::from_millis(1)), Duration::ZERO);
    }

    #[test]
    fn arithmetic_saturates() {
        assert_eq!(
            Instant::from_nanos(3) - Duration::from_secs(1),
            Instant::default()
        );
        assert_eq!(
            (Instant::from_nanos(1) + Duration::MAX).as_nanos(),
            u64::MAX
        );
        assert_eq!(Instant::MAX + Duration::from_nanos(1), Instant::MAX);
        assert_eq!(Instant::MAX - Duration::MAX, Instant::default());
        let since = Instant::default().saturating_since(Instant::MAX);
        assert_eq!(since, Duration::ZERO);
        assert_eq!(with_drift_margin(Duration::MAX), Duration::MAX);
        assert_eq!(
            valid_until(Instant::from_nanos(1), Duration::MAX),
            Instant::MAX
        );
    }
}
