//! Repeats an attempt whose failure says nothing about the key. Such a *restart* does not count
//! toward the call's attempts, or `try_acquire` would fail on a free key.

use crate::acquire::failure::FailedAttempt;
use crate::acquire::retry::Limits;
use crate::clock;
use crate::error::Error;
use crate::proto::operation::machine::Refusal;
use crate::proto::operation::split_vote::{SplitStep, SplitVotes};
use crate::proto::time::Instant;

/// The maximum number of times that a call restarts under a newer view (G10). The view is not
/// expected to change more often during one call.
const MAX_VIEW_RESTARTS: u32 = 16;

/// The restarts of one call.
pub(super) struct Restarts {
    limits: Limits,
    /// Until when the call restarts for a newer view or a new connection.
    deadline: Instant,
    views: u32,
    has_reconnected: bool,
    has_awaited_proofs: bool,
    splits: SplitVotes,
    /// The contention error of the split vote that the latest attempt has repeated.
    split_error: Option<Error>,
}

impl Restarts {
    pub(super) fn new(limits: Limits, deadline: Instant) -> Self {
        Self {
            limits,
            deadline,
            views: 0,
            has_reconnected: false,
            has_awaited_proofs: false,
            splits: SplitVotes::default(),
            split_error: None,
        }
    }

    /// Returns the limits of the next attempt.
    pub(super) fn next_limits(&self) -> Limits {
        let after_split = || self.splits.deadline(clock::now());
        Limits {
            deadline: self.limits.deadline.or_else(after_split),
            ..self.limits
        }
    }

    /// Returns until when the call may decide on an attempt beyond its limits (G12).
    pub(super) fn retry_until(&self) -> Instant {
        self.splits.retry_until().unwrap_or(Instant::MAX)
    }

    /// Returns true, possibly after a short wait, if the `failed` attempt must be repeated.
    /// `is_last` tells whether the call would otherwise give up.
    pub(super) async fn is_due(
        &mut self,
        failed: &mut FailedAttempt,
        is_last: bool,
    ) -> Result<bool, Error> {
        // A repetition that the deadline cut short says nothing about the nodes.
        if let Some(error) = self
            .split_error
            .take()
            .filter(|_| failed.is_less_specific(&self.limits))
        {
            failed.error = error;
        }
        if is_last {
            self.splits.count_from(failed.began);
        }
        if clock::now() < self.deadline {
            // B16: a renewal is a vote, for which a short TTL would leave a single attempt no time.
            let until = if failed.view_nodes.needs_renewal() {
                self.limits.deadline
            } else {
                Some(self.deadline)
            };
            if failed.is_outdated
                && self.views < MAX_VIEW_RESTARTS
                && failed.view_nodes.catch_up(until).await?
            {
                self.views += 1;
                return Ok(true);
            }
            // G13: a server closes idle connections, which a frozen process notices only now.
            if failed.is_disconnected && !std::mem::replace(&mut self.has_reconnected, true) {
                return Ok(true);
            }
            // Y3: its proofs are as old as the freeze, too.
            if matches!(failed.error, Error::Unconfirmed { .. })
                && !std::mem::replace(&mut self.has_awaited_proofs, true)
                && (failed.view_nodes)
                    .await_proofs(failed.began, self.deadline)
                    .await
            {
                return Ok(true);
            }
        }
        Ok(is_last && self.wait_after_split(failed).await)
    }

    /// Waits for a random time if the attempt may have lost to others that failed too (G12).
    async fn wait_after_split(&mut self, failed: &mut FailedAttempt) -> bool {
        let Some((key, denied)) = failed.split.take() else {
            return false;
        };
        let (nodes, times) = (&failed.view_nodes, (failed.began, clock::now()));
        let node_timeout = nodes.node_timeout(self.limits.ttl);
        // Another attempt must have time to finish.
        let latest = self.limits.answer_by().map_or(Instant::MAX, |limit| {
            limit.max(self.deadline) - failed.elapsed()
        });
        match self
            .splits
            .record(&denied, times, latest, node_timeout, fastrand::u32(..))
        {
            SplitStep::RetryAt(time) => {
                let is_in_time = time < latest;
                if is_in_time {
                    self.split_error = Some(failed.error.clone());
                    clock::sleep_until(time).await;
                }
                is_in_time
            }
            SplitStep::Held => false,
            // Only other callers were in the way.
            SplitStep::Undecided
                if denied
                    .refusals
                    .iter()
                    .all(|it| matches!(it.1, Refusal::Busy(_))) =>
            {
                false
            }
            SplitStep::Undecided => {
                let placement = nodes.view.place(&key);
                failed.error = nodes.no_quorum(&key, denied.granted, &placement, denied.refusals);
                false
            }
        }
    }
}
