//! An estimate of how long a node takes to reply, which tells a distant node from a hung one.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::proto::node::message::Answer;

/// The round trips of a handshake with a Sentinel lookup, TLS and a login.
const HANDSHAKE_ROUND_TRIPS: u32 = 10;

/// The expected duration of a node's next control request. Clones share the estimate.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReplyTime(Arc<Mutex<Samples>>);

#[derive(Debug, Default)]
struct Samples {
    estimate: Duration,
    shortest: Option<Duration>,
}

impl ReplyTime {
    /// Returns how long a request may take, which is zero before the first reply. An identity check
    /// can add a second round trip (B13).
    pub(crate) fn for_request(&self) -> Duration {
        self.0.lock().estimate * 2
    }

    /// Returns the shortest reply time so far, which reflects the node's distance but not its load.
    pub(crate) fn shortest(&self) -> Duration {
        self.0.lock().shortest.unwrap_or_default()
    }

    /// Returns how long a new connection to the node may take.
    pub(crate) fn for_handshake(&self) -> Duration {
        self.0.lock().estimate * HANDSHAKE_ROUND_TRIPS
    }

    /// Records an `answer` that arrived after `elapsed`. A failure halves the estimate, so that it
    /// survives a reconnect, but a node that stays hung soon stops delaying polls.
    pub(crate) fn record(&self, answer: &Answer, elapsed: Duration) {
        let mut samples = self.0.lock();
        if answer.is_ok() {
            samples.estimate = elapsed;
            samples.shortest = Some(samples.shortest.map_or(elapsed, |it| it.min(elapsed)));
        } else {
            samples.estimate /= 2;
        }
    }
}
