//! Decides when a small batch is sent after all.
//!
//! Normally a batch is held back until it is as large as what is in flight, or until a reply
//! arrives. With a distant server, that wait costs a second round trip. A *flush* sends the batch
//! anyway. Flushes are rate limited by a token bucket, so that a busy connection still batches.
//!
//! While the application's runtime is busy, a *hold* keeps even an idle connection from sending small
//! batches (`runtime/wake.rs`). Gathering cannot replace it: that starts only once batches are large,
//! and runs on a thread that does not know which callers are about to run.

use std::time::Duration;

use crate::proto::time::Instant;

/// The sustained rate: a request is held back for at most this fraction of a round trip.
const FLUSHES_PER_ROUND_TRIP: u32 = 8;

/// How many flushes may follow each other without a pause. On a multi-threaded runtime, the first
/// flush often happens while the caller is still submitting its requests.
const MAX_BURST: u32 = 4;

/// How long a blocked runtime can delay the requests that are held for its callers. The timer adds up to 2 ms.
const MAX_HOLD: Duration = Duration::from_millis(1);

/// The flush state of one connection.
#[derive(Debug, Default)]
pub(crate) struct Flush {
    /// The next batch is sent however small it is.
    pub(crate) is_granted: bool,
    /// Callers send only full batches, until `retry_at` at the latest.
    is_held: bool,
    /// Whether a release has passed that hold.
    has_released: bool,
    /// When the node's task must send what a hold or the rate limit has kept back.
    pub(crate) retry_at: Option<Instant>,
    /// When the bucket is full again.
    refilled_at: Instant,
}

impl Flush {
    /// Must be called by the node's task, which sets its timer afterward.
    pub(crate) fn hold(&mut self, now: Instant) {
        self.is_held = true;
        self.retry_by(now + MAX_HOLD);
    }

    /// Returns true if a new request must wait for the end of a hold. The first release does not, because its
    /// caller may be about to block or exit.
    pub(crate) fn holds(&mut self, is_release: bool) -> bool {
        self.is_held && (!is_release || std::mem::replace(&mut self.has_released, true))
    }

    /// Ends a hold and stops the timer.
    pub(crate) fn stop_waiting(&mut self) {
        (self.retry_at, self.is_held, self.has_released) = (None, false, false);
    }

    /// Returns true if the timer of the node's task must be moved forward to `time`.
    pub(crate) fn retry_by(&mut self, time: Instant) -> bool {
        let is_sooner = self.retry_at.is_none_or(|it| time < it);
        if is_sooner {
            self.retry_at = Some(time);
        }
        is_sooner
    }

    /// Returns how long the next flush must wait.
    pub(crate) fn delay(&self, now: Instant, rtt: Duration) -> Duration {
        let credit = rtt / FLUSHES_PER_ROUND_TRIP * (MAX_BURST - 1);
        self.refilled_at.saturating_since(now + credit)
    }

    /// Grants a flush if the rate limit allows one.
    pub(crate) fn try_grant(&mut self, now: Instant, rtt: Duration) {
        if self.delay(now, rtt).is_zero() {
            self.refilled_at = self.refilled_at.max(now) + rtt / FLUSHES_PER_ROUND_TRIP;
            self.is_granted = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hold_lets_one_release_pass_and_is_never_prolonged() {
        let (mut flush, now) = (Flush::default(), Instant::default());
        for _ in 0..2 {
            assert!(!flush.holds(false) && !flush.holds(true));
            flush.hold(now);
            assert!(flush.holds(false) && !flush.holds(true));
            flush.hold(now + MAX_HOLD / 2);
            assert!(flush.holds(true));
            assert_eq!(flush.retry_at, Some(now + MAX_HOLD));
            flush.stop_waiting();
        }
    }

    #[test]
    fn a_short_burst_is_followed_by_eight_flushes_per_round_trip() {
        let mut flush = Flush::default();
        let granted = (1_000..1_040).filter(|&millis| {
            let now = Instant::default() + Duration::from_millis(millis);
            flush.try_grant(now, Duration::from_millis(80));
            std::mem::take(&mut flush.is_granted)
        });
        let expected = [1_000, 1_001, 1_002, 1_003, 1_010, 1_020, 1_030];
        assert_eq!(granted.collect::<Vec<_>>(), expected);
    }
}
