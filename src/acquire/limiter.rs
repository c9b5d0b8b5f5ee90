//! Limits the concurrent attempts that a call for many keys sends to one node, and gives the keys
//! whose turn comes late enough time for theirs.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::Semaphore;

use crate::acquire::call::AcquireCall;
use crate::proto::time::Instant;

/// The maximum number of attempts in flight per owner node. The limit is per node so that an
/// unresponsive node does not delay the others.
const WINDOW_PER_OWNER: usize = 512;

#[derive(Debug)]
pub(crate) struct AttemptLimiter {
    pub(super) window: Semaphore,
    is_silent: AtomicBool,
}

impl Default for AttemptLimiter {
    fn default() -> Self {
        Self {
            window: Semaphore::new(WINDOW_PER_OWNER),
            is_silent: AtomicBool::new(false),
        }
    }
}

impl AttemptLimiter {
    /// Records whether the latest attempt has timed out.
    pub(super) fn set_silent(&self, is_silent: bool) {
        self.is_silent.store(is_silent, Ordering::Relaxed);
    }

    /// Returns true if the latest attempt has timed out. Further keys then get no time beyond the
    /// call's deadline, or each window of them would add a timeout.
    pub(super) fn is_silent(&self) -> bool {
        self.is_silent.load(Ordering::Relaxed)
    }
}

impl AcquireCall<'_> {
    /// Postpones `limit` for a key of `acquire_many`, which may reach the nodes only after the call's
    /// deadline: behind many other keys, or because the consumer is slow.
    pub(super) fn with_full_attempt(&self, limit: Instant, now: Instant) -> Instant {
        match &self.call.rare().attempt_limiter {
            Some(pace) if !pace.is_silent() => {
                // A key that is on time keeps its deadline.
                let delay = self
                    .call
                    .rare()
                    .start_delay
                    .max(now.saturating_since(limit));
                limit.max(now + delay.min(self.node_timeout()))
            }
            _ => limit,
        }
    }
}
