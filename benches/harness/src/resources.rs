//! Resource usage of this process, and a clock shared between processes.

use std::time::Duration;

use rustix::process::{Resource, getrlimit, setrlimit};
use rustix::time::{ClockId, clock_gettime};

/// Returns nanoseconds on the system-wide clock that [`ringlock::Instant`] also uses.
pub fn now() -> u64 {
    let time = clock_gettime(ClockId::Boottime);
    time.tv_sec.cast_unsigned() * 1_000_000_000 + time.tv_nsec.cast_unsigned()
}

/// Converts `time` to nanoseconds, saturating at `u64::MAX`.
pub(crate) fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// CPU time of this process so far.
pub fn cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec.cast_unsigned(), time.tv_nsec as u32)
}

/// Returns the machine's total CPU time including steal time, if the system reports it.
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
pub fn raise_open_file_limit(minimum: u64) -> std::io::Result<()> {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.current.map(|current| current.max(minimum));
    Ok(setrlimit(Resource::Nofile, limit)?)
}

/// Returns this process's resident memory in bytes, or 0 if unknown.
pub fn memory() -> u64 {
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages = statm.split(' ').nth(1).and_then(|pages| pages.parse().ok());
    pages.unwrap_or(0_u64) * 4096
}
