//! The latest proof of a node's server, shared by the node's task and the router (Y1).

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use crate::clock;
use crate::proto::membership::proof::{Doubt, Times};
use crate::proto::time::Instant;

/// What the node's task and the router tell each other about proofs.
#[derive(Debug, Default)]
pub(crate) struct ProofState {
    proven_at: AtomicU64,
    /// From when that proof confirms nothing.
    lapses_at: AtomicU64,
    /// When the last connection that needed proofs ended.
    left_at: AtomicU64,
    /// Why the server has no recent proof.
    pub(crate) doubt: Mutex<Option<Doubt>>,
    /// The times under the router's view.
    pub(super) times: Mutex<Option<Times>>,
    /// Asks for a check now, because the view or the server's record has changed.
    pub(crate) changed: Notify,
    /// Receives the replies to the check in flight.
    pub(super) check: Mutex<Option<oneshot::Sender<Vec<u8>>>>,
}

impl ProofState {
    /// Returns the latest proof of the server that has answered a request from `sent_at`.
    pub(crate) fn proven_at(&self, sent_at: Instant) -> Instant {
        let proven_at = self.proven_at.load(Ordering::Acquire);
        // The answer may be an old primary's, and the proof its successor's.
        let times = self.left_at.load(Ordering::Relaxed)..self.lapses_at.load(Ordering::Relaxed);
        Instant::from_nanos(if times.contains(&sent_at.as_nanos()) {
            proven_at
        } else {
            0
        })
    }

    /// Publishes the proof of the current connection's server: [`Instant::MAX`] if it needs none.
    pub(super) fn publish(&self, proven_at: Instant, lapses_at: Instant) {
        (self.lapses_at).store(lapses_at.as_nanos(), Ordering::Relaxed);
        (self.proven_at).store(proven_at.as_nanos(), Ordering::Release);
    }

    /// Records the end of a connection that needed proofs.
    pub(super) fn leave(&self) {
        (self.left_at).store(clock::now().as_nanos(), Ordering::Relaxed);
        *self.doubt.lock() = None;
    }

    /// Records the times of the router's new view.
    pub(crate) fn set_times(&self, times: Times) {
        *self.times.lock() = Some(times);
        self.changed.notify_one();
    }
}
