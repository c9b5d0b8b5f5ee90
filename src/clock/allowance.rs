//! Limits for what a server owes. Time in which this process does not run is no silence of
//! the server, and does not count.
//!
//! Never for a lease or for a caller's `wait`: those end by the clock.

use std::pin::pin;
use std::time::Duration;

use crate::clock;
use crate::proto::time::Instant;

/// How often a wait looks at whether this process runs. It may be late by as much again, so
/// a standstill uses up two of these, and a wait ends however late the process is.
const BEAT: Duration = Duration::from_millis(50);

/// The time that a server has left.
#[derive(Debug)]
pub(crate) struct Allowance {
    end: Instant,
}

impl Allowance {
    pub(crate) fn of(span: Duration) -> Self {
        Self::until(clock::now() + span)
    }

    /// It ends at `end` if this process is never late.
    pub(crate) fn until(end: Instant) -> Self {
        Self { end }
    }

    pub(crate) fn is_spent(&self) -> bool {
        clock::now() >= self.end
    }

    /// Leaves `span` at most.
    pub(crate) fn cut_to(&mut self, span: Duration) {
        self.end = self.end.min(clock::now() + span);
    }

    /// Runs `future` until the allowance is spent.
    pub(crate) async fn limit<F: Future>(&mut self, future: F) -> Option<F::Output> {
        let mut future = pin!(future);
        loop {
            let beat = clock::now() + BEAT;
            let output = clock::within(Some(beat.min(self.end)), &mut future).await;
            self.end = self.end + clock::now().saturating_since(beat + BEAT);
            if output.is_some() || self.is_spent() {
                return output;
            }
        }
    }

    /// Runs `future` to its end, at the cost of the allowance.
    pub(crate) async fn spend<F: Future>(&mut self, future: F) -> F::Output {
        let mut future = pin!(future);
        match self.limit(&mut future).await {
            Some(output) => output,
            None => future.await,
        }
    }
}
