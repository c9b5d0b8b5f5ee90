//! Recalls of retained leases (I4): a waiter publishes the key on the Pub/Sub channel of the router
//! that retains the lease.
//!
//! Recalls are best effort. A router whose Redis user may not subscribe retains no leases. A waiter
//! that may not publish waits until the lease is released anyway.

use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::node::RecallSink;
use crate::proto::lease::RecallId;
use crate::proto::time::Instant;

/// The retry delay after a server has refused the subscription.
const REFUSAL_RETRY_DELAY: Duration = Duration::from_secs(60);

/// The subscription of a router to its own recalls.
#[derive(Debug, Default)]
pub(crate) struct Subscription {
    /// Who has asked for recalls, on this connection or an earlier one.
    subscriber: Option<(RecallId, Weak<dyn RecallSink>)>,
    stage: Stage,
    was_refused: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    /// The server has not been asked, or the connection has ended.
    #[default]
    None,
    Asked,
    Live,
    /// The server refused, and is asked again at this time.
    Refused(Instant),
}

impl Subscription {
    /// Returns true if SUBSCRIBE must be sent now, and marks the subscription as requested.
    pub(crate) fn begin(
        &mut self,
        owner: RecallId,
        sink: &Weak<dyn RecallSink>,
        now: Instant,
    ) -> bool {
        let is_due = match self.stage {
            Stage::None => true,
            Stage::Refused(until) => now >= until,
            Stage::Asked | Stage::Live => false,
        };
        if is_due {
            self.subscriber = Some((owner, Weak::clone(sink)));
            self.stage = Stage::Asked;
        }
        is_due
    }

    /// Like [`Self::begin`], for the last subscriber. Returns its ID if SUBSCRIBE must be sent.
    pub(crate) fn resume(&mut self, now: Instant) -> Option<RecallId> {
        let (owner, sink) = self.subscriber.clone()?;
        self.begin(owner, &sink, now).then_some(owner)
    }

    pub(crate) fn is_live(&self) -> bool {
        self.stage == Stage::Live
    }

    /// Records that the server confirmed the subscription.
    pub(crate) fn confirmed(&mut self) {
        self.stage = Stage::Live;
    }

    /// Records that the server refused the subscription. Returns false if it has before.
    pub(crate) fn refused(&mut self, now: Instant) -> bool {
        let was_refused = std::mem::replace(&mut self.was_refused, true);
        self.stage = Stage::Refused(now + REFUSAL_RETRY_DELAY);
        !was_refused
    }

    /// Records that the connection has ended.
    pub(crate) fn lost(&mut self) {
        if !matches!(self.stage, Stage::Refused(_)) {
            self.stage = Stage::None;
        }
    }

    /// Returns the receiver of recalls.
    pub(crate) fn sink(&self) -> Option<Arc<dyn RecallSink>> {
        self.subscriber.as_ref()?.1.upgrade()
    }
}

/// Returns the name of the recall channel of `owner`.
pub(crate) fn channel(prefix: &[u8], owner: RecallId) -> Vec<u8> {
    [prefix, owner.to_string().as_bytes()].concat()
}
