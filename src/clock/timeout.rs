//! Timeouts for server replies that exclude the time in which this process is stalled, so that a
//! paused client does not blame the server.
//!
//! Never use these for a lease or a caller's `wait`, which must end in real time.

use std::pin::pin;
use std::time::Duration;

use crate::clock;
use crate::proto::time::Instant;

/// The interval at which a timeout checks for a stall. If two checks are more than two intervals
/// apart, the deadline is postponed by the excess. The first two intervals still count, so the
/// timeout expires even if the process stalls repeatedly.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A timeout whose deadline is postponed when this process stalls.
#[derive(Debug)]
pub(crate) struct StallAwareTimeout {
    end: Instant,
}

impl StallAwareTimeout {
    pub(crate) fn new(span: Duration) -> Self {
        Self::until(clock::now() + span)
    }

    /// Creates a timeout that expires at `end` if this process never stalls.
    pub(crate) fn until(end: Instant) -> Self {
        Self { end }
    }

    pub(crate) fn is_expired(&self) -> bool {
        clock::now() >= self.end
    }

    /// Shortens the remaining time to at most `span`.
    pub(crate) fn shorten_to(&mut self, span: Duration) {
        self.end = self.end.min(clock::now() + span);
    }

    /// Runs `future`, and returns `None` if the timeout expires first.
    pub(crate) async fn limit<F: Future>(&mut self, future: F) -> Option<F::Output> {
        let mut future = pin!(future);
        loop {
            let beat = clock::now() + STALL_CHECK_INTERVAL;
            let output = clock::within(Some(beat.min(self.end)), &mut future).await;
            self.end = self.end + clock::now().saturating_since(beat + STALL_CHECK_INTERVAL);
            if output.is_some() || self.is_expired() {
                return output;
            }
        }
    }

    /// Runs `future` to completion, even past the deadline, and counts its time against the
    /// timeout.
    pub(crate) async fn spend<F: Future>(&mut self, future: F) -> F::Output {
        let mut future = pin!(future);
        match self.limit(&mut future).await {
            Some(output) => output,
            None => future.await,
        }
    }
}
