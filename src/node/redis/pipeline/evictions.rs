//! Whether evictions matter on a node's server, shared by the sending and the receiving end.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::proto::membership::data_loss::OnDataLoss;
use crate::proto::node::lossy::Lossy;

/// The eviction settings of a node's server and of its cluster. Both can change under an open
/// connection.
#[derive(Debug, Default)]
pub(crate) struct Evictions {
    are_possible: AtomicBool,
    are_ignored: AtomicBool,
    lossy: Mutex<Option<Lossy>>,
}

impl Evictions {
    /// Records whether the server can evict locks, by its latest INFO.
    pub(crate) fn set_possible(&self, are_possible: bool) {
        self.are_possible.store(are_possible, Ordering::Release);
    }

    /// Records whether the cluster continues after a data loss (A2).
    pub(crate) fn set_ignored(&self, are_ignored: bool) {
        self.are_ignored.store(are_ignored, Ordering::Release);
    }

    /// Records whether the latest connection leads to a lossy server (A4).
    pub(crate) fn set_lossy(&self, lossy: Option<Lossy>) {
        *self.lossy.lock() = lossy;
    }

    pub(crate) fn lossy(&self) -> Option<Lossy> {
        *self.lossy.lock()
    }

    /// Returns the cluster's setting, or the configured one until a view is known.
    pub(crate) fn on_data_loss(&self) -> OnDataLoss {
        if self.are_ignored() {
            OnDataLoss::Continue
        } else {
            OnDataLoss::Wait
        }
    }

    pub(crate) fn are_possible(&self) -> bool {
        self.are_possible.load(Ordering::Acquire)
    }

    pub(crate) fn are_ignored(&self) -> bool {
        self.are_ignored.load(Ordering::Acquire)
    }

    /// Returns true if a reply counts only after a check that the server ran behind it (C14). A
    /// server pushes nothing when it evicts a lock, and may grant that key in the next command.
    pub(crate) fn need_check_behind(&self) -> bool {
        self.are_possible() && !self.are_ignored()
    }
}
