//! Records when a worker's threads are ready to run, but the kernel gives them no CPU.
//!
//! The stall detectors miss this. On a saturated machine, the kernel still runs their mostly sleeping
//! threads on time, while a busy thread waits. A thread that is blocked or busy does not wait for a CPU,
//! so these records excuse no fault of ringlock.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use crate::history::{Action, MS, Time};
use crate::log::{Log, now};

const INTERVAL: Duration = Duration::from_millis(10);

/// Shorter waits within one interval are ordinary.
const MIN_WAIT: Time = 5 * MS;

/// Watches the threads that exist now. Records nothing if the kernel keeps no scheduler statistics.
pub(crate) fn watch(log: Arc<Log>) {
    let tasks = std::fs::read_dir("/proc/self/task").expect("the threads of this process");
    let mut threads: Vec<_> = tasks
        .filter_map(|task| File::open(task.ok()?.path().join("schedstat")).ok())
        .filter_map(|file| Some((total_wait(&file)?, file)))
        .collect();
    std::thread::spawn(move || {
        loop {
            std::thread::sleep(INTERVAL);
            let at = now();
            let waits = threads.iter_mut().filter_map(|(before, file)| {
                let total = total_wait(file)?;
                total.checked_sub(std::mem::replace(before, total))
            });
            if let Some(longest) = waits.max().filter(|&wait| wait >= MIN_WAIT) {
                log.write_at(at, Action::WaitedForCpu { from: at - longest });
            }
        }
    });
}

/// Returns how long a thread has waited for a CPU in all, or `None` if it has ended.
fn total_wait(schedstat: &File) -> Option<Time> {
    let mut buffer = [0; 64];
    let length = schedstat.read_at(&mut buffer, 0).ok()?;
    let text = std::str::from_utf8(&buffer[..length]).ok()?;
    text.split(' ').nth(1)?.parse().ok()
}
