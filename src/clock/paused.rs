//! Makes leases on in-memory nodes follow tokio's clock when a test calls `tokio::time::pause`.
//!
//! Requires the `test-util` feature. A Redis server has its own clock, so a runtime that is
//! connected to one keeps using real time.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::runtime::{Handle, Id, RuntimeFlavor};

use crate::proto::time::Instant;

/// Whether this process has ever had an in-memory node.
static HAS_MEMORY_NODES: AtomicBool = AtomicBool::new(false);

/// The runtimes that have Redis nodes, with one entry per node.
#[cfg(feature = "redis")]
static REAL: parking_lot::Mutex<Vec<Id>> = parking_lot::Mutex::new(Vec::new());

/// Makes leases follow paused clocks from now on.
pub(crate) fn follow() {
    HAS_MEMORY_NODES.store(true, Ordering::Relaxed);
}

/// A guard that keeps a runtime's leases on real time until it is dropped.
#[cfg(feature = "redis")]
#[derive(Debug)]
pub(crate) struct RealTime(Option<Id>);

#[cfg(feature = "redis")]
impl RealTime {
    /// Keeps real time in `runtime`.
    pub(crate) fn on(runtime: Option<&Handle>) -> Self {
        let id = runtime.filter(|_| can_pause()).map(Handle::id);
        if let Some(id) = id {
            REAL.lock().push(id);
        }
        Self(id)
    }
}

#[cfg(feature = "redis")]
impl Drop for RealTime {
    fn drop(&mut self) {
        if let Some(own) = self.0 {
            let mut real = REAL.lock();
            let index = real.iter().position(|&id| id == own);
            index.map(|index| real.swap_remove(index));
        }
    }
}

/// Returns true if a new router must use the current runtime's timers, because a test has paused
/// them or may do so. `is_embedded` tells whether all of the router's nodes are in memory.
pub(crate) fn is_test_clock(is_embedded: bool) -> bool {
    Handle::try_current().is_ok_and(|runtime| {
        // Only this flavor can be paused.
        runtime.runtime_flavor() == RuntimeFlavor::CurrentThread
            && if can_pause() {
                is_embedded || HAS_MEMORY_NODES.load(Ordering::Relaxed) && !is_real(runtime.id())
            } else {
                is_embedded && simulated_time().is_some()
            }
    })
}

/// Returns the time of tokio's clock, if that has ever been paused.
fn simulated_time() -> Option<std::time::Instant> {
    let before = std::time::Instant::now();
    let own = tokio::time::Instant::now().into_std();
    // A clock that was never paused shows a time between the two readings.
    (!(before..=std::time::Instant::now()).contains(&own)).then_some(own)
}

/// Returns the current runtime's simulated time, or `None` if the runtime uses real time.
#[inline]
pub(super) fn now() -> Option<Instant> {
    if can_pause() && HAS_MEMORY_NODES.load(Ordering::Relaxed) {
        shifted()
    } else {
        None
    }
}

#[cold]
fn shifted() -> Option<Instant> {
    /// The same instant on the timer clock and on the lease clock, for converting between them.
    static ORIGIN: OnceLock<(std::time::Instant, Instant)> = OnceLock::new();

    let runtime = Handle::try_current().ok()?.id();
    let own = simulated_time().filter(|_| !is_real(runtime))?;
    let (timers, leases) = *ORIGIN.get_or_init(|| (std::time::Instant::now(), super::real()));
    Some(match own.checked_duration_since(timers) {
        Some(since) => leases + since,
        None => leases - timers.saturating_duration_since(own),
    })
}

#[cfg(feature = "redis")]
fn is_real(runtime: Id) -> bool {
    REAL.lock().contains(&runtime)
}

#[cfg(not(feature = "redis"))]
fn is_real(_: Id) -> bool {
    false
}

/// Returns true with the `test-util` feature. Other builds avoid the extra clock reads.
#[inline]
fn can_pause() -> bool {
    cfg!(feature = "test-util")
}
