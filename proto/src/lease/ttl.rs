//! The time to live (TTL) of a lease and its entries.

use std::time::Duration;

use crate::time::{Instant, MAX_SLEW_DIVISOR, drift};

/// The minimum validity after subtracting clock drift. A shorter lease would expire before its
/// caller could use it.
const MIN_VALIDITY: Duration = Duration::from_millis(10);

/// The time to live of an entry, in whole milliseconds. It must cover its drift allowance plus 10
/// ms.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ttl {
    millis: u32,
    outlasts: bool,
}

/// Why a duration is not a valid TTL.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TtlError {
    /// Too little of the TTL would remain after subtracting clock drift.
    #[error(
        "a ttl of {ttl:?} is too short: the clock drift margin takes {drift:?} of it and 10ms must remain; use at least 13ms"
    )]
    TooShort {
        /// The TTL that was refused.
        ttl: Duration,
        /// The clock drift allowed for over that TTL.
        drift: Duration,
    },
    /// The TTL exceeds `max_ttl`, the time that a membership change waits for leases to expire.
    #[error(
        "a ttl of {ttl:?} (including any grace period) is above max_ttl = {max:?}: keep the default ttl, and let `scope` or `keep_alive` renew the lease while the work runs, as `ringlock exec` does; with a higher max_ttl, every server restart would stop locking for that long"
    )]
    TooLong {
        /// The TTL that was refused.
        ttl: Duration,
        /// The cluster's max_ttl.
        max: Duration,
    },
    /// The minimum hold time exceeds `max_ttl`, and the lease would not be renewed for that long.
    #[error(
        "at_least = {at_least:?} is above max_ttl = {max:?}: the lease must be renewed for the difference, so allow that with a longer max_hold, or in code with keep_alive"
    )]
    MinHoldTooLong {
        /// The minimum hold time that was refused.
        at_least: Duration,
        /// The cluster's max_ttl.
        max: Duration,
    },
}

impl Ttl {
    /// Returns the same result as [`valid_until`](crate::time::valid_until) with a single
    /// multiplication. This matters when a lease is reused locally, which does little other work.
    #[inline]
    pub fn valid_until(self, t0: Instant) -> Instant {
        let millis = u64::from(self.millis);
        let validity = (millis * 990_000).saturating_sub(2_000_000);
        Instant::from_nanos(t0.as_nanos().saturating_add(validity))
    }

    /// Checks `ttl` against its drift and the cluster's `max`; fractions of a
    /// millisecond are truncated.
    ///
    /// # Errors
    /// [`TtlError::TooShort`] and [`TtlError::TooLong`].
    pub fn new(ttl: Duration, max: Duration) -> Result<Self, TtlError> {
        let drift = drift(ttl);
        if ttl < drift + MIN_VALIDITY {
            return Err(TtlError::TooShort { ttl, drift });
        }
        match u32::try_from(ttl.as_millis()) {
            Ok(millis) if ttl <= max => Ok(Self {
                millis,
                outlasts: false,
            }),
            _ => Err(TtlError::TooLong { ttl, max }),
        }
    }

    /// Returns the TTL, capped at `max` where the cluster's limit has become shorter.
    #[must_use]
    #[inline]
    pub fn at_most(self, max: Duration) -> Self {
        let max = u32::try_from(max.as_millis()).unwrap_or(u32::MAX);
        Self {
            millis: self.millis.min(max),
            ..self
        }
    }

    /// Marks the TTL as already much longer than its lease, so that no margin for server clock
    /// corrections is added (N18).
    #[must_use]
    pub const fn outlasting(self) -> Self {
        Self {
            outlasts: true,
            ..self
        }
    }

    /// Returns the expiry to set on the server in milliseconds, including any margin for clock
    /// corrections (N18).
    #[inline]
    pub fn kept_millis(self) -> u64 {
        let corrected = if self.outlasts {
            0
        } else {
            self.millis.div_ceil(MAX_SLEW_DIVISOR)
        };
        u64::from(self.millis) + u64::from(corrected)
    }

    /// Returns the TTL in milliseconds.
    pub const fn as_millis(self) -> u32 {
        self.millis
    }

    /// Returns the TTL as a `Duration`.
    pub const fn get(self) -> Duration {
        Duration::from_millis(self.millis as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::{valid_until, with_slew_margin};

    #[test]
    fn a_ttl_knows_its_validity() {
        for millis in [13, 14, 999, 1001, 30_000, u32::MAX] {
            let ttl = Ttl {
                millis,
                outlasts: false,
            };
            for t0 in [0, 7, u64::MAX - 5].map(Instant::from_nanos) {
                assert_eq!(ttl.valid_until(t0), valid_until(t0, ttl.get()), "{millis}");
            }
        }
    }

    #[test]
    fn ttl_bounds() {
        let max = Duration::from_secs(30);
        assert!(matches!(
            Ttl::new(Duration::ZERO, max),
            Err(TtlError::TooShort { .. })
        ));
        assert!(matches!(
            Ttl::new(Duration::from_millis(12), max),
            Err(TtlError::TooShort { .. })
        ));
        assert!(Ttl::new(Duration::from_millis(13), max).is_ok());
        assert!(Ttl::new(max, max).is_ok());
        let over = max + Duration::from_nanos(1);
        assert!(matches!(Ttl::new(over, max), Err(TtlError::TooLong { .. })));
        assert!(matches!(
            Ttl::new(Duration::MAX, Duration::MAX),
            Err(TtlError::TooLong { .. })
        ));
    }

    #[test]
    fn servers_keep_an_entry_for_longer_unless_it_outlasts_its_lease() {
        for millis in [13, 999, 10_000, 3_600_000] {
            let ttl = Ttl::new(Duration::from_millis(millis), Duration::MAX).unwrap();
            let kept = Duration::from_millis(ttl.kept_millis());
            let exact = with_slew_margin(ttl.get());
            assert!(exact <= kept && kept < exact + Duration::from_millis(1));
            assert_eq!(ttl.outlasting().kept_millis(), millis);
        }
    }
}
