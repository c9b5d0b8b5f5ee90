//! The only module that reads the clock.

#[cfg(any(target_os = "linux", target_os = "android"))]
mod corrections;
pub(crate) mod paused;
#[cfg_attr(
    not(feature = "redis"),
    allow(dead_code, reason = "only connections to servers record stalls")
)]
pub(crate) mod stall;
mod timeout;
pub(crate) mod timer;

use std::time::Duration;

#[cfg(unix)]
use rustix::time::{ClockId, Timespec, clock_gettime};

use crate::proto::time::Instant;

pub(crate) use timeout::StallAwareTimeout;

/// The longest time that a timer sleeps before the clock is read again: the
/// runtime's timers stop while the machine is suspended.
pub(crate) const MAX_SLEEP_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the current time of the monotonic clock that measures leases.
pub(crate) fn now() -> Instant {
    paused::now().unwrap_or_else(real)
}

/// Reads a clock that keeps running during a suspend, so that a lease that expired meanwhile does
/// not look valid afterward. `CLOCK_MONOTONIC` stops during a suspend on Linux, but not on macOS.
#[cfg(any(target_os = "linux", target_os = "android"))]
fn real() -> Instant {
    static CORRECTIONS: corrections::Corrections = corrections::Corrections::new();

    let now = nanos(clock_gettime(ClockId::Boottime));
    Instant::from_nanos(CORRECTIONS.adjust(now, total_slew))
}

/// Returns the total clock slew since boot in nanoseconds: `CLOCK_MONOTONIC` minus
/// `CLOCK_MONOTONIC_RAW`.
#[cfg(any(target_os = "linux", target_os = "android"))]
fn total_slew() -> i64 {
    /// The maximum time for three uninterrupted clock reads, in nanoseconds.
    const MAX_READ_NANOS: u64 = 2_000;
    const TRIES: usize = 8;

    let read = |clock| nanos(clock_gettime(clock));
    let mut before = read(ClockId::MonotonicRaw);
    let (mut shortest, mut sum) = (u64::MAX, 0);
    for _ in 0..TRIES {
        let corrected = read(ClockId::Monotonic);
        let after = read(ClockId::MonotonicRaw);
        let took = after - before;
        if took < shortest {
            shortest = took;
            sum = corrected.cast_signed() - (before + took / 2).cast_signed();
        }
        if took < MAX_READ_NANOS {
            break;
        }
        before = after;
    }
    sum
}

/// Reads the monotonic clock directly. These systems slew it by far less than
/// [`drift`](crate::proto::time::drift) allows.
#[cfg(all(unix, not(any(target_os = "linux", target_os = "android"))))]
fn real() -> Instant {
    Instant::from_nanos(nanos(clock_gettime(ClockId::Monotonic)))
}

/// On Windows the standard library reads `QueryPerformanceCounter`. Microsoft documents that this
/// counter is monotonic, ignores changes of the system time, and includes the time spent in
/// standby, hibernation and connected standby ("Acquiring high-resolution time stamps").
#[cfg(windows)]
fn real() -> Instant {
    /// The first reading. Readings near zero would be mistaken for `Instant::default()`, which
    /// stands for "long ago", and subtracting a duration from them would saturate.
    const FIRST_READING: Instant = Instant::from_nanos(365 * 24 * 3600 * 1_000_000_000);
    static START: std::sync::LazyLock<std::time::Instant> =
        std::sync::LazyLock::new(std::time::Instant::now);

    FIRST_READING + START.elapsed()
}

#[cfg(unix)]
fn nanos(Timespec { tv_sec, tv_nsec }: Timespec) -> u64 {
    tv_sec.cast_unsigned() * 1_000_000_000 + tv_nsec.cast_unsigned()
}

/// Returns the wall-clock time since the Unix epoch. Never use it to measure a lease.
pub(crate) fn wall() -> Duration {
    std::time::UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// Returns [`wall`] as a token stores it.
pub(crate) fn unix_seconds() -> u32 {
    u32::try_from(wall().as_secs()).unwrap_or(0)
}

/// Returns the whole seconds since the Unix `time`, which is of another machine's clock and may be ahead.
pub fn age(time: Duration) -> Duration {
    Duration::from_secs(wall().saturating_sub(time).as_secs())
}

/// Converts `remaining` to a deadline on tokio's clock. That clock is read before `remaining` is
/// called, so the deadline can be early but never late.
pub(crate) fn deadline(remaining: impl FnOnce() -> Duration) -> std::time::Instant {
    let now = tokio::time::Instant::now().into_std();
    now + remaining()
}

/// Sleeps until [`now`] reaches `deadline`.
pub(crate) async fn sleep_until(deadline: Instant) {
    loop {
        let Some(span) = next_sleep(deadline) else {
            return;
        };
        timer::sleep(span).await;
    }
}

/// Sleeps until `deadline`, but no longer than [`MAX_SLEEP_INTERVAL`].
pub(crate) async fn sleep_toward(deadline: Instant) {
    if let Some(span) = next_sleep(deadline) {
        timer::sleep(span).await;
    }
}

/// Returns how long to sleep before the clock is read again, or `None` at `deadline`. All long
/// sleeps are interrupted at the same moments, so that an idle thread wakes once for all of them.
fn next_sleep(deadline: Instant) -> Option<Duration> {
    let (now, interval) = (now(), MAX_SLEEP_INTERVAL.as_nanos() as u64);
    let left = deadline.saturating_since(now);
    if left <= MAX_SLEEP_INTERVAL {
        return (!left.is_zero()).then_some(left);
    }
    Some(Duration::from_nanos(interval - now.as_nanos() % interval))
}

/// Runs `future` with an optional deadline. Returns `None` on timeout.
///
/// The returned future has room for `future` twice, so pin a large one first.
pub(crate) async fn within<F: Future>(deadline: Option<Instant>, future: F) -> Option<F::Output> {
    let Some(deadline) = deadline else {
        return Some(future.await);
    };
    tokio::select! {
        biased;
        output = future => Some(output),
        () = sleep_until(deadline) => None,
    }
}
