//! Lets the leases of a set report their loss with one warning.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Shared by leases that are held as one.
#[derive(Clone, Debug, Default)]
pub(crate) struct SetWarning(Arc<AtomicBool>);

impl SetWarning {
    /// Returns true only once, for the loss that is to be reported.
    pub(crate) fn claim(&self) -> bool {
        !self.0.swap(true, Ordering::Relaxed)
    }
}
