//! The clock on which `exec` gives deadlines to its supervisor.

use std::time::Duration;

use ringlock_proto::time::Instant;
use rustix::time::{ClockId, Timespec, clock_gettime};

/// A clock that keeps running during system suspend, like the lease clock.
#[cfg(any(target_os = "linux", target_os = "android"))]
const CLOCK: ClockId = ClockId::Boottime;
#[cfg(not(any(target_os = "linux", target_os = "android")))]
const CLOCK: ClockId = ClockId::Monotonic;

/// The maximum sleep between clock readings, because runtime timers pause during system suspend.
const MAX_SLEEP_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn now() -> Instant {
    let Timespec { tv_sec, tv_nsec } = clock_gettime(CLOCK);
    Instant::from_nanos(tv_sec.cast_unsigned() * 1_000_000_000 + tv_nsec.cast_unsigned())
}

pub(super) async fn sleep_until(deadline: Instant) {
    loop {
        let left = deadline.saturating_since(now());
        if left.is_zero() {
            return;
        }
        tokio::time::sleep(left.min(MAX_SLEEP_INTERVAL)).await;
    }
}
