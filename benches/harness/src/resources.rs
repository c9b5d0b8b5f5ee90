//! What this process uses, and the clock that it shares with others.

use std::time::Duration;

use rustix::process::{Resource, getrlimit, setrlimit};
use rustix::time::{ClockId, clock_gettime};

/// Nanoseconds of a clock that all processes of the machine share: the one that
/// [`ringlock::Instant`] counts by.
pub fn now() -> u64 {
    let time = clock_gettime(ClockId::Boottime);
    time.tv_sec.cast_unsigned() * 1_000_000_000 + time.tv_nsec.cast_unsigned()
}

/// The nanoseconds in `time`, as far as 64 bits can count them.
pub(crate) fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// Processor time of this process so far.
pub fn processor_time() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec.cast_unsigned(), time.tv_nsec as u32)
}

/// Processor time of everything on this machine so far, with what its hypervisor gave
/// to others; `None` where the system does not report it.
pub fn machine_time() -> Option<Duration> {
    let stat = std::fs::read_to_string("/proc/stat").ok()?;
    let mut times = stat.lines().next()?.split_ascii_whitespace().skip(1);
    let mut at = |index: usize| times.nth(index)?.parse::<u64>().ok();
    // User, nice and system; steal is the fifth after these.
    let ticks = at(0)? + at(0)? + at(0)? + at(4)?;
    let each = rustix::param::clock_ticks_per_second();
    Some(Duration::from_secs_f64(ticks as f64 / each as f64))
}

/// Raises this process's soft limit on open files to `minimum`, if it is lower.
pub(crate) fn raise_open_file_limit(minimum: u64) -> std::io::Result<()> {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.current.map(|current| current.max(minimum));
    Ok(setrlimit(Resource::Nofile, limit)?)
}

/// Bytes of memory that this process has in use; 0 where that is unknown.
pub fn memory() -> u64 {
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages = statm.split(' ').nth(1).and_then(|pages| pages.parse().ok());
    pages.unwrap_or(0_u64) * 4096
}
