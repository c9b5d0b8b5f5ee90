//! Recalls of leases that their router keeps without a caller: a waiter publishes the
//! key on that router's channel, and the router is subscribed to it.
//!
//! Recalls are advice. Where a user may not subscribe, its router keeps nothing; where
//! one may not publish, it waits until the router that keeps the key releases it.

use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::node::RecallSink;
use crate::proto::lease::RecallId;
use crate::proto::time::Instant;

/// How long a server that refused the subscription is not asked again.
const REFUSAL_PAUSE: Duration = Duration::from_secs(60);

/// The subscription of a router to its own recalls.
#[derive(Debug, Default)]
pub(crate) struct Subscription {
    sink: Option<Weak<dyn RecallSink>>,
    stage: Stage,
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
    /// Whether to ask for it now; the answer follows.
    pub(crate) fn begin(&mut self, sink: &Weak<dyn RecallSink>, now: Instant) -> bool {
        let is_due = match self.stage {
            Stage::None => true,
            Stage::Refused(until) => now >= until,
            Stage::Asked | Stage::Live => false,
        };
        if is_due {
            self.sink = Some(Weak::clone(sink));
            self.stage = Stage::Asked;
        }
        is_due
    }

    pub(crate) fn is_live(&self) -> bool {
        self.stage == Stage::Live
    }

    /// The server has confirmed it.
    pub(crate) fn confirmed(&mut self) {
        self.stage = Stage::Live;
    }

    /// The server has refused it. Returns whether that is news.
    pub(crate) fn refused(&mut self, now: Instant) -> bool {
        let was_refused = matches!(self.stage, Stage::Refused(_));
        self.stage = Stage::Refused(now + REFUSAL_PAUSE);
        !was_refused
    }

    /// The connection has ended.
    pub(crate) fn lost(&mut self) {
        if !matches!(self.stage, Stage::Refused(_)) {
            self.stage = Stage::None;
        }
    }

    /// The receiver of recalls.
    pub(crate) fn sink(&self) -> Option<Arc<dyn RecallSink>> {
        self.sink.as_ref()?.upgrade()
    }
}

/// The channel of a router, below this prefix.
pub(crate) fn channel(prefix: &[u8], owner: RecallId) -> Vec<u8> {
    [prefix, owner.to_string().as_bytes()].concat()
}
