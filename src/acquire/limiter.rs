//! Limits the concurrent attempts that a call for many keys sends to one node.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::Semaphore;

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
