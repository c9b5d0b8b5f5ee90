//! Keeps a key locked after its lease ends: for a minimum hold time from the grant, for a grace
//! period after expiry (R5), and until the holder has stopped (R7).
//!
//! The TTL of the entries covers these periods, so they apply even if the process crashes. A running
//! process releases the entries when the periods end. No period counts toward the lease's validity.

use std::time::Duration;

use crate::lease::{Loss, Ttl, TtlError};
use crate::time::{Instant, subtract_grace, with_slew_margin};

/// The periods for which a lease's entries remain after the lease ends.
#[derive(Clone, Debug, Default)]
pub struct Reserve {
    /// The minimum hold time, measured from the grant.
    pub(super) at_least: Duration,
    /// The grace period, measured from expiry.
    grace: Duration,
    /// Like `grace`, but it ends when the holder has stopped, and never shortens the lease.
    stop_time: Duration,
    /// The time at which to release the entries. Set only while they outlast the lease.
    pub(super) until: Option<Instant>,
    /// The earlier time that replaces `until` when the holder stops. Set only until then.
    until_if_stopped: Option<Instant>,
}

impl Reserve {
    /// Creates a reserve with the minimum hold time `at_least` and the grace period `grace`.
    pub fn new(at_least: Duration, grace: Duration) -> Self {
        Self {
            at_least,
            grace,
            ..Self::default()
        }
    }

    /// Gives the holder `time` to stop after a loss, as far as the cluster's maximum TTL allows.
    #[must_use]
    pub fn with_stop_time(mut self, time: Duration) -> Self {
        self.stop_time = time;
        self
    }

    /// Returns how much more time than usual the holder wants to stop after a loss.
    pub(super) fn time_to_stop(&self) -> Duration {
        self.grace.max(self.stop_time)
    }

    /// Returns by how much the entries' TTL exceeds that of a lease of `ttl`, if the cluster's
    /// maximum TTL is `max`.
    pub(super) fn extra_ttl(&self, ttl: Ttl, max: Duration) -> Duration {
        let room = max.saturating_sub(ttl.get());
        self.grace.max(self.stop_time.min(room))
    }

    /// Checks that the cluster allows an entry TTL that covers this reserve and a lease of `ttl`, which may be renewed for
    /// `renewable`.
    ///
    /// # Errors
    /// Fails if the entry TTL would exceed `max`, the cluster's maximum.
    pub fn check(&self, ttl: Ttl, max: Duration, renewable: Duration) -> Result<(), TtlError> {
        let at_least = self.at_least;
        if at_least > max && at_least - max >= renewable {
            return Err(TtlError::MinHoldTooLong { at_least, max });
        }
        Ttl::new(ttl.get().saturating_add(self.grace), max).map(drop)
    }

    /// Returns the entry TTL for acquiring a lease of `ttl`. If the cluster's maximum TTL, `max`,
    /// was lowered after the call began, the lease is shortened.
    pub(super) fn first_ttl(&self, ttl: Ttl, max: Duration) -> Ttl {
        let relied_upon = ttl.get().saturating_add(self.extra_ttl(ttl, max));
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

    /// Returns the expiry of a lease that was requested until `wanted`, and whose entries are valid
    /// until `end`. If Y2 has cut that short, the grace period stays whole, and the stop time does not.
    pub(super) fn end_of_lease(&self, wanted: Instant, end: Instant) -> Instant {
        subtract_grace(end, self.grace).min(wanted)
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

    /// Delays the release that [`begin`](Self::begin) has set until the holder stops, or at the
    /// latest until `limit`.
    pub(super) fn await_holder(&mut self, limit: Instant, now: Instant) {
        let until = self.until.unwrap_or(now);
        if until < limit {
            (self.until, self.until_if_stopped) = (Some(limit), Some(until));
        }
    }

    /// Returns true if the release waits for the holder to stop.
    pub(super) fn awaits_holder(&self) -> bool {
        self.until_if_stopped.is_some()
    }

    /// Records that the holder has stopped. Returns true if that brings the release forward.
    pub(super) fn holder_stopped(&mut self) -> bool {
        let until = self.until_if_stopped.take();
        self.until = until.or(self.until);
        until.is_some()
    }

    /// Returns true, once, if the release is due at `now`.
    pub(super) fn take_due(&mut self, now: Instant) -> bool {
        let is_due = self.until.take_if(|until| now >= *until).is_some();
        self.until_if_stopped.take_if(|_| is_due);
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::valid_until;

    #[test]
    fn a_lease_counts_on_its_ttl_alone() {
        let t0 = Instant::from_nanos(1_000_000_000_000);
        let max = Duration::from_secs(60);
        let [ttl, less] = [10, 9].map(|secs| Ttl::new(Duration::from_secs(secs), max).unwrap());
        let second = Duration::from_secs(1);
        for (at_least, grace) in [(0, 0), (60, 0), (0, 50), (60, 50), (5, 1)] {
            let reserve = Reserve::new(at_least * second, grace * second);
            assert_eq!(reserve.check(ttl, max, Duration::ZERO), Ok(()));
            let entries = reserve.first_ttl(ttl, max);
            let exact = valid_until(t0, ttl.get());
            let end = reserve.end_of_lease(exact, valid_until(t0, entries.get()));
            assert!(end <= exact && end + second > exact, "{at_least} {grace}");
            // The longest TTL has shrunk: the grace stays, and the lease is shorter.
            let max = entries.get() - second;
            let entries = reserve.first_ttl(ttl, max);
            assert_eq!(entries.get(), max);
            let end = reserve.end_of_lease(exact, valid_until(t0, max));
            if at_least <= grace + 9 {
                assert!(end <= valid_until(t0, less.get()), "{at_least} {grace}");
            }
        }
    }

    #[test]
    fn a_stop_time_takes_only_the_room_that_the_ttl_leaves() {
        let secs = Duration::from_secs;
        let ttl = Ttl::new(secs(10), secs(10)).unwrap();
        for (grace, max, extra) in [(0, 30, 3), (5, 30, 5), (0, 12, 2), (0, 3, 0), (1, 10, 1)] {
            let reserve = Reserve::new(Duration::ZERO, secs(grace)).with_stop_time(secs(3));
            assert_eq!(
                reserve.extra_ttl(ttl, secs(max)),
                secs(extra),
                "{grace} {max}"
            );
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
