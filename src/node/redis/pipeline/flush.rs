//! Decides when a small batch is sent after all.
//!
//! Normally a batch is held back until it is as large as what is in flight, or until a reply
//! arrives. With a distant server, that wait costs a second round trip. A *flush* sends the batch
//! anyway. Flushes are rate limited by a token bucket, so that a busy connection still batches.

use std::time::Duration;

use crate::proto::time::Instant;

/// The sustained rate: a request is held back for at most this fraction of a round trip.
const FLUSHES_PER_ROUND_TRIP: u32 = 8;

/// How many flushes may follow each other without a pause. On a multi-threaded runtime, the first
/// flush often happens while the caller is still submitting its requests.
const MAX_BURST: u32 = 4;

/// The flush state of one connection.
#[derive(Debug, Default)]
pub(crate) struct Flush {
    /// The next batch is sent however small it is.
    pub(crate) is_granted: bool,
    /// When the node's task must send what the rate limit has kept back.
    pub(crate) retry_at: Option<Instant>,
    /// When the bucket is full again.
    refilled_at: Instant,
}

impl Flush {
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
