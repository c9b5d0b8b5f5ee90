//! Notification by the server when a key may have become free.
//!
//! A separate RESP3 connection uses client tracking: after a GET of a held key, the server pushes
//! one *invalidation* when the key expires, or any client deletes or changes it. Notifications
//! decide when to try, never who holds the lock, so the server's identity is not checked here.
//!
//! The same connection carries the FIFO queues of waiting processes (`queues`), waiter hints
//! (`hints`), and recalls of retained leases in both directions (`recalls`).

mod absent_keys;
pub(crate) mod hints;
pub(crate) mod queues;
mod recalls;
mod session;
mod tracker;

use std::sync::Arc;

use crate::clock;
use crate::node::redis::connection::attempt::Attempt;
use crate::node::redis::tracking::session::TrackingConnection;
use crate::node::redis::tracking::tracker::REPLY_TIMEOUT;
use crate::proto::backoff::Backoff;
use crate::proto::node::message::NodeError;

pub(crate) use self::tracker::Tracker;

impl Tracker {
    /// Runs until the tracker is closed. Connects when there is a command to send, and after a failure:
    /// until then the router would not see the server's queues, or receive recalls.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut failures = 0;
        while self.is_wanted(failures).await {
            failures = failures.saturating_add(1);
            let ended = match self.connect().await {
                Ok(session) => {
                    failures = 0;
                    self.state.lock().on_connect();
                    session.listen().await
                }
                Err(error) => Err(error),
            };
            match ended {
                Ok(()) => self.state.lock().on_disconnect(),
                Err(error) => self.mark_unavailable(&error),
            }
        }
    }

    /// Connects. During a slow connect, periodically resolves all watches as lost, so that their
    /// waiters fall back to polling.
    async fn connect(&self) -> Result<TrackingConnection<'_>, NodeError> {
        let attempt = Attempt::begin(self.connect_timeout);
        let connecting = TrackingConnection::open(self, &attempt);
        tokio::pin!(connecting);
        loop {
            let now = clock::now();
            let wait_until = (now + REPLY_TIMEOUT).min(attempt.deadline);
            let is_last = wait_until == attempt.deadline;
            match clock::within(Some(wait_until), &mut connecting).await {
                Some(connected) => return connected,
                None if is_last || self.state.lock().is_closed => {
                    return Err(attempt.timeout_error(&self.address));
                }
                None => self.mark_unavailable(&attempt.timeout_error(&self.address)),
            }
        }
    }

    /// Waits for a command to send, or for the retry after this many failed connects. Returns false if the
    /// tracker is closed.
    async fn is_wanted(&self, failures: u32) -> bool {
        let backoff = Backoff::RECONNECT.wait(failures, fastrand::u32(..));
        loop {
            let retry_at = {
                let state = self.state.lock();
                if state.is_closed || !state.unsent.is_empty() || !state.queues.outbox.is_empty() {
                    return !state.is_closed;
                }
                (state.is_unreachable).then_some(state.unavailable_until + backoff)
            };
            if clock::within(retry_at, self.changed.notified())
                .await
                .is_none()
            {
                return true;
            }
        }
    }
}
