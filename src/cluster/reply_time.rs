//! An estimate of how long a node takes to reply, which tells a distant node from a hung one.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::proto::node::message::Answer;

/// The expected duration of a node's next control request. Clones share the estimate.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReplyTime(Arc<Mutex<Duration>>);

impl ReplyTime {
    /// Returns the estimate, which is zero before the first reply.
    pub(super) fn get(&self) -> Duration {
        *self.0.lock()
    }

    /// Records an `answer` that arrived after `elapsed`. A failure halves the estimate, so that it
    /// survives a reconnect, but a node that stays hung soon stops delaying polls.
    pub(super) fn record(&self, answer: &Answer, elapsed: Duration) {
        let mut estimate = self.0.lock();
        *estimate = if answer.is_ok() {
            elapsed
        } else {
            *estimate / 2
        };
    }
}
