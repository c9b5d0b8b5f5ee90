//! Keeps a key locked after its lease ends: for a minimum hold time from the grant, and for a grace
//! period after expiry (R5).
//!
//! The TTL of the entries covers both periods, so they apply even if the process crashes. A running
//! process releases the entries when the periods end. Neither period counts toward the lease's
//! validity.

use std::time::Duration;

use crate::lease::{Loss, Ttl, TtlError};
use crate::time::{Instant, subtract_grace, valid_until, with_slew_margin};

/// The periods for which a lease's entries remain after the lease ends.
#[derive(Clone, Debug)]
pub struct Reserve {
    /// The minimum hold time, measured from the grant.
    at_least: Duration,
    /// The grace period, measured from expiry.
    grace: Duration,
    /// The time at which to release the entries. Set only while they outlast the lease.
    pub(super) until: Option<Instant>,
}

impl Reserve {
    /// Creates a reserve with the minimum hold time `at_least` and the grace period `grace`.
    pub fn new(at_least: Duration, grace: Duration) -> Self {
        Self {
            at_least,
            grace,
            until: None,
        }
    }

    /// Checks that the cluster allows an entry TTL that covers this reserve and a lease of `ttl`.
    ///
    /// # Errors
    /// Fails if the entry TTL would exceed `max`, the cluster's maximum.
    pub fn check(&self, ttl: Ttl, max: Duration) -> Result<(), TtlError> {
        let at_least = self.at_least;
        if at_least > max {
            return Err(TtlError::MinHoldTooLong { at_least, max });
        }
        Ttl::new(ttl.get().saturating_add(self.grace), max).map(drop)
    }

    /// Returns the entry TTL for acquiring a lease of `ttl`. If the cluster's maximum TTL, `max`,
    /// was lowered after the call began, the lease is shortened.
    pub(super) fn first_ttl(&self, ttl: Ttl, max: Duration) -> Ttl {
        let relied_upon = ttl.get().saturating_add(self.grace);
        let whole = relied_upon.max(self.at_least).min(max);
        let entries = Ttl::new(whole, max).unwrap_or(ttl);
        // N18: an entry that already outlasts its lease by the margin for clock corrections needs
        // no further margin, which would only lengthen the minimum hold time.
        if whole >= with_slew_margin(relied_upon) {
            entries.outlasting()
        } else {
            entries
        }
    }

    /// Returns the entry TTL for an extend. The initial TTL already covers the minimum hold time,
    /// and no extend shortens an entry (N6).
    pub(super) fn next_ttl(&self, ttl: Ttl, max: Duration) -> Ttl {
        let whole = ttl.get().saturating_add(self.grace);
        Ttl::new(whole.min(max), max).unwrap_or(ttl)
    }

    /// Returns the expiry of a lease requested for `ttl` at `t0`, whose entries are valid until
    /// `end`.
    pub(super) fn end_of_grant(&self, t0: Instant, ttl: Ttl, end: Instant) -> Instant {
        subtract_grace(end, self.grace).min(valid_until(t0, ttl.get()))
    }

    /// Returns the expiry of an extended lease whose entries are valid until `end`.
    pub(super) fn end_of_extend(&self, end: Instant) -> Instant {
        subtract_grace(end, self.grace)
    }

    /// Sets the release time for a lease that was granted at `granted_at` and ended at `now`
    /// because of `loss`.
    pub(super) fn begin(&mut self, granted_at: Instant, loss: Loss, now: Instant) {
        let min = granted_at + self.at_least;
        let until = match loss {
            Loss::Expired | Loss::MaxHold | Loss::Shutdown => min.max(now + self.grace),
            // The entries now belong to the process that adopts the lease.
            Loss::HandedOver => now,
            _ => min,
        };
        self.until = (now < until).then_some(until);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_counts_on_its_ttl_alone() {
        let t0 = Instant::from_nanos(1_000_000_000_000);
        let max = Duration::from_secs(60);
        let [ttl, less] = [10, 9].map(|secs| Ttl::new(Duration::from_secs(secs), max).unwrap());
        let second = Duration::from_secs(1);
        for (at_least, grace) in [(0, 0), (60, 0), (0, 50), (60, 50), (5, 1)] {
            let reserve = Reserve::new(at_least * second, grace * second);
            assert_eq!(reserve.check(ttl, max), Ok(()));
            let entries = reserve.first_ttl(ttl, max);
            let end = reserve.end_of_grant(t0, ttl, valid_until(t0, entries.get()));
            let exact = valid_until(t0, ttl.get());
            assert!(end <= exact && end + second > exact, "{at_least} {grace}");
            // The longest TTL has shrunk: the grace stays, and the lease is shorter.
            let max = entries.get() - second;
            let entries = reserve.first_ttl(ttl, max);
            assert_eq!(entries.get(), max);
            let end = reserve.end_of_grant(t0, ttl, valid_until(t0, max));
            if at_least <= grace + 9 {
                assert!(end <= valid_until(t0, less.get()), "{at_least} {grace}");
            }
        }
    }

    #[test]
    fn the_reservation_ends_at_the_later_of_both_times() {
        let at = |secs: u64| Instant::from_nanos(secs * 1_000_000_000);
        for (loss, ended_at, until) in [
            (Loss::Released, 8, Some(10)),
            (Loss::Released, 10, None),
            (Loss::HandedOver, 8, None),
            (Loss::Expired, 1, Some(10)),
            (Loss::Expired, 8, Some(13)),
            (Loss::MaxHold, 8, Some(13)),
            (Loss::Shutdown, 8, Some(13)),
        ] {
            let mut reserve = Reserve::new(Duration::from_secs(10), Duration::from_secs(5));
            reserve.begin(at(0), loss, at(ended_at));
            assert_eq!(reserve.until, until.map(at), "{loss:?} at {ended_at}");
        }
    }
}
