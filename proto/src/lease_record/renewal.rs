//! Schedules the renewals of a lease with keep-alive.
//!
//! A renewal is either scheduled or in flight. One that is in flight is repeated only after it
//! fails or the view changes (X10). Repeating slow renewals would multiply the load until no lease
//! is extended in time.

use std::time::Duration;

use ringlock_ring::NodeIndex;

use crate::operation::machine::Refusal;
use crate::time::{Instant, nanos};

/// Renewals that fall due within this time are sent together.
const BATCH_INTERVAL: Duration = Duration::from_millis(10);

/// The renewal schedule of one lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RenewalSchedule {
    at: Instant,
    /// The last extend failed because it needs a newer view.
    awaits_view: bool,
    /// Whether a renewal is in flight.
    is_in_flight: bool,
    /// Whether an extend has failed since the last success. A node may still execute it.
    pub(super) has_failed: bool,
    /// Whether replies to the acquire attempt may still arrive.
    is_new: bool,
}

impl RenewalSchedule {
    /// Creates the schedule for a lease whose validity counts from `now`, and which is renewed every `interval`.
    ///
    /// Leases are often acquired in bursts, so the first renewal falls at a random point in the
    /// second half of the interval. `random` must be uniform in [0, 1).
    pub fn new(interval: Duration, now: Instant, random: f64) -> Self {
        Self {
            at: early_deadline(now, nanos(interval), random / 2.0),
            awaits_view: false,
            is_in_flight: false,
            has_failed: false,
            is_new: true,
        }
    }

    /// Gives the holder of a grant that arrives at `now` a moment before the first renewal, out of the time
    /// that is `left`. An overloaded server grants late, and would otherwise get a renewal for every short job.
    pub fn after_grant(mut self, now: Instant, left: Duration) -> Self {
        self.at = self.at.max(now + Duration::from_nanos(nanos(left) / 16));
        self
    }

    /// Records the success of an extend that began at `t0`, in a view that grants `max_ttl`. The lease counts from
    /// then, so a slow reply must not postpone the next renewal (X10).
    /// The next one is up to a tenth of the interval early, so that renewals that
    /// started together spread out.
    pub fn extended(&mut self, t0: Instant, interval: Duration, max_ttl: Duration, random: f64) {
        let interval = nanos(interval).min(nanos(max_ttl) / 3);
        self.at = early_deadline(t0, interval, random / 10.0);
        (self.awaits_view, self.is_in_flight, self.has_failed) = (false, false, false);
    }

    /// Records an extend that failed with these answers.
    pub fn failed(&mut self, refusals: &[(NodeIndex, Refusal)]) {
        self.awaits_view |= refusals.iter().any(|(_, refusal)| refusal.is_stale());
        (self.is_in_flight, self.has_failed) = (false, true);
    }

    /// Records that every node has had time to reply to the attempt. If some node does not vouch,
    /// the first call makes a renewal due at `now`, because one more node failure could end the
    /// lease (X9).
    pub fn answered(&mut self, now: Instant, is_vouched_by_all: bool) {
        if std::mem::take(&mut self.is_new) && !is_vouched_by_all {
            self.confirm(now);
        }
    }

    /// Schedules a renewal no later than `at`, for an entry that needs one more extend to vouch
    /// (X9).
    pub fn confirm(&mut self, at: Instant) {
        self.at = self.at.min(at);
    }

    /// Returns true if a renewal should start at `now`, and marks it as in flight. The next one is
    /// then due at `retry`, unless this one succeeds. Returns false while a renewal is in flight
    /// (X10).
    pub fn take_due(&mut self, now: Instant, retry: Instant) -> bool {
        let is_due = self.at <= now;
        if is_due {
            self.at = retry;
        }
        is_due && !std::mem::replace(&mut self.is_in_flight, true)
    }

    /// Handles a newer view. If an extend failed on a stale view or is still in flight under the
    /// old view, makes a renewal due at `now` and returns true.
    pub fn view_changed(&mut self, now: Instant) -> bool {
        let is_due = std::mem::take(&mut self.is_in_flight) || self.awaits_view;
        if is_due {
            self.at = now;
        }
        is_due
    }

    /// Returns the time at which the next renewal is due.
    pub fn next(&self) -> Instant {
        self.at
    }
}

/// Returns `now + interval`, rounded down so that renewals due at nearly the same time are batched.
#[inline]
pub fn batched_deadline(now: Instant, interval: Duration) -> Instant {
    early_deadline(now, nanos(interval), 0.0)
}

/// Like [`batched_deadline`], and early by this `share` of the interval. Every lease computes this, and
/// nanoseconds cost a fraction of what `Duration` does.
#[inline]
fn early_deadline(now: Instant, interval: u64, share: f64) -> Instant {
    let interval = interval - (interval as f64 * share) as u64;
    let grid = (interval / 64).clamp(1, nanos(BATCH_INTERVAL));
    Instant::from_nanos(now.as_nanos().saturating_add(interval) / grid * grid)
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_secs(10);
    const T0: Instant = Instant::from_nanos(1_000_000_000_000);

    fn secs(schedule: &RenewalSchedule) -> f64 {
        schedule.next().saturating_since(T0).as_secs_f64()
    }

    #[test]
    fn renewals_spread_out_and_stay_on_the_grid() {
        for (random, first, later) in [(0.0, 10.0, 10.0), (0.5, 7.5, 9.5), (0.999_9, 5.0, 9.0)] {
            let mut schedule = RenewalSchedule::new(INTERVAL, T0, random);
            assert!((secs(&schedule) - first).abs() <= 0.011, "{schedule:?}");
            schedule.extended(T0, INTERVAL, Duration::from_secs(60), random);
            assert!((secs(&schedule) - later).abs() <= 0.011, "{schedule:?}");
            assert_eq!(
                schedule.next().as_nanos() % BATCH_INTERVAL.as_nanos() as u64,
                0
            );
        }
    }

    #[test]
    fn a_late_grant_is_renewed_soon_but_not_at_once() {
        let after =
            |delay| RenewalSchedule::new(INTERVAL, T0, 0.0).after_grant(T0 + delay, INTERVAL);
        assert_eq!(secs(&after(INTERVAL / 2)), 10.0);
        assert_eq!(secs(&after(INTERVAL)), 10.625);
    }

    #[test]
    fn a_view_with_shorter_leases_is_renewed_more_often() {
        let mut schedule = RenewalSchedule::new(INTERVAL, T0, 0.0);
        schedule.extended(T0, INTERVAL, Duration::from_secs(9), 0.0);
        assert!((secs(&schedule) - 3.0).abs() <= 0.011, "{schedule:?}");
    }

    #[test]
    fn a_renewal_is_taken_once_until_its_retry() {
        let mut schedule = RenewalSchedule::new(INTERVAL, T0, 0.0);
        let (due, retry) = (schedule.next(), T0 + 2 * INTERVAL);
        assert!(!schedule.take_due(T0, retry));
        assert!(schedule.take_due(due, retry));
        schedule.failed(&[]);
        assert!(!schedule.take_due(due, retry));
        assert!(schedule.take_due(retry, retry + INTERVAL));
    }

    #[test]
    fn an_extend_that_is_in_flight_is_not_repeated() {
        let mut schedule = RenewalSchedule::new(INTERVAL, T0, 0.0);
        let take_next = |schedule: &mut RenewalSchedule| {
            let now = schedule.next();
            let is_taken = schedule.take_due(now, now + INTERVAL);
            assert!(schedule.next() > now);
            is_taken
        };
        assert!(take_next(&mut schedule));
        assert!(!take_next(&mut schedule) && !take_next(&mut schedule));
        schedule.failed(&[]);
        assert!(take_next(&mut schedule) && !take_next(&mut schedule));
        // An extend in flight under the old view will fail.
        assert!(schedule.view_changed(schedule.next()));
        assert!(take_next(&mut schedule));
        schedule.extended(schedule.next(), INTERVAL, 3 * INTERVAL, 0.0);
        assert!(take_next(&mut schedule));
    }

    #[test]
    fn an_entry_is_confirmed_ahead_of_the_next_renewal() {
        let mut schedule = RenewalSchedule::new(INTERVAL, T0, 0.0);
        schedule.confirm(T0);
        assert!(schedule.take_due(T0, T0 + INTERVAL));
        // A node that did not reply to the attempt also causes an early renewal, but only once.
        let late = T0 + INTERVAL / 2;
        let mut new = RenewalSchedule::new(INTERVAL, T0, 0.0);
        new.answered(late, false);
        assert_eq!(new.next(), late);
        new.extended(late, INTERVAL, 3 * INTERVAL, 0.0);
        new.answered(late, false);
        assert!(new.next() > late);
        // An earlier renewal is not postponed.
        schedule.confirm(T0 + 2 * INTERVAL);
        assert_eq!(schedule.next(), T0 + INTERVAL);
    }

    #[test]
    fn only_an_extend_that_needs_a_newer_view_is_repeated_with_the_view() {
        let node = NodeIndex::new(0);
        for (refusal, is_repeated) in [(Refusal::Busy(None), false), (Refusal::Stale(None), true)] {
            let mut schedule = RenewalSchedule::new(INTERVAL, T0, 0.0);
            schedule.failed(&[(node, refusal)]);
            assert_eq!(schedule.view_changed(T0), is_repeated);
            assert_eq!(schedule.next() == T0, is_repeated);
            schedule.extended(T0, INTERVAL, 3 * INTERVAL, 0.0);
            assert!(!schedule.view_changed(T0));
        }
    }
}
