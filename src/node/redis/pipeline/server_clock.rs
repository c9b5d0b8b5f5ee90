//! The readings of the server's clock that the node's task shares with callers.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use crate::clock;
use crate::proto::time::Instant;

/// The server's wall clock and its observed steps, readable without a lock.
#[derive(Debug, Default)]
pub(crate) struct ServerClock {
    /// The server's wall clock at zero of the local clock, in nanoseconds. 0 until it is first read.
    wall_origin: AtomicU64,
    /// The local time since which no forward step of the server's clock was seen, in nanoseconds. 0
    /// until that clock is first read.
    watched_since: AtomicU64,
    /// Whether a step of the server's clock was ever seen.
    pub(crate) was_stepped: AtomicBool,
}

impl ServerClock {
    /// Records that the server's wall clock had reached `time` by the local time `at`.
    pub(crate) fn set_wall_clock(&self, at: Instant, time: Duration) {
        let origin = time.saturating_sub(Duration::from_nanos(at.as_nanos()));
        let nanos = u64::try_from(origin.as_nanos()).unwrap_or(u64::MAX);
        self.wall_origin.store(nanos, Ordering::Relaxed);
    }

    /// Returns the server's wall clock, which lags by at most a handshake, once it has been read.
    pub(crate) fn wall_clock(&self) -> Option<Duration> {
        match self.wall_origin.load(Ordering::Relaxed) {
            0 => None,
            origin => {
                Some(Duration::from_nanos(origin) + Duration::from_nanos(clock::now().as_nanos()))
            }
        }
    }

    /// Records since when no forward step of the server's clock was seen.
    pub(crate) fn set_watched_since(&self, since: Option<Instant>) {
        let nanos = since.map_or(0, Instant::as_nanos);
        self.watched_since.store(nanos, Ordering::Relaxed);
    }

    /// Returns since when no forward step was seen, or `None` before the first reading.
    pub(crate) fn watched_since(&self) -> Option<Instant> {
        let nanos = self.watched_since.load(Ordering::Relaxed);
        (nanos > 0).then(|| Instant::from_nanos(nanos))
    }
}
