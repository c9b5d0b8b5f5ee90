//! An estimate of how long a node takes to reply, which tells a distant node from a hung one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;

use crate::config::timeouts::HANDSHAKE_ROUND_TRIPS;
use crate::proto::node::message::Answer;

/// The expected duration of a node's next control request. Clones share the estimate.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReplyTime(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    samples: Mutex<Samples>,
    /// Whether the reconciler knows that the node cannot grant, or has been woken for that.
    is_missed: AtomicBool,
    is_presumed_dead: AtomicBool,
}

#[derive(Debug, Default)]
struct Samples {
    estimate: Duration,
    shortest: Option<Duration>,
}

impl ReplyTime {
    /// Returns how long a request may take, which is zero before the first reply. An identity check
    /// can add a second round trip (B13).
    pub(crate) fn for_request(&self) -> Duration {
        self.0.samples.lock().estimate * 2
    }

    /// Returns the shortest reply time so far, which reflects the node's distance but not its load.
    pub(crate) fn shortest(&self) -> Duration {
        self.0.samples.lock().shortest.unwrap_or_default()
    }

    pub(crate) fn has_replied(&self) -> bool {
        self.0.samples.lock().shortest.is_some()
    }

    /// Records that a request has failed. Returns true if that is new to the reconciler.
    pub(crate) fn mark_missed(&self) -> bool {
        !self.0.is_missed.swap(true, Relaxed)
    }

    pub(crate) fn is_missed(&self) -> bool {
        self.0.is_missed.load(Relaxed)
    }

    /// Records the findings of the rules for automatic failover.
    pub(crate) fn set_silence(&self, is_missed: bool, is_presumed_dead: bool) {
        self.0.is_missed.store(is_missed, Relaxed);
        self.0.is_presumed_dead.store(is_presumed_dead, Relaxed);
    }

    pub(crate) fn is_presumed_dead(&self) -> bool {
        self.0.is_presumed_dead.load(Relaxed)
    }

    /// Returns how long a new connection to the node may take.
    pub(crate) fn for_handshake(&self) -> Duration {
        self.0.samples.lock().estimate * HANDSHAKE_ROUND_TRIPS
    }

    /// Records an `answer` that arrived after `elapsed`. A failure halves the estimate, so that it
    /// survives a reconnect, but a node that stays hung soon stops delaying polls.
    pub(crate) fn record(&self, answer: &Answer, elapsed: Duration) {
        let mut samples = self.0.samples.lock();
        if answer.is_ok() {
            samples.estimate = elapsed;
            samples.shortest = Some(samples.shortest.map_or(elapsed, |it| it.min(elapsed)));
        } else {
            samples.estimate /= 2;
        }
    }
}
