//! The queue for the events of threads that must not block. A helper writes them in order.
//!
//! Each event has a position in the queue, counted from 1. Only an exit waits for the queue.

use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use crate::runtime::fork::PerProcess;

/// How long an exit waits for one event, unless a warning is queued.
const EVENT_TIMEOUT: Duration = Duration::from_millis(200);

/// How long an exit waits for the log. If a single event takes that long, the log is stuck.
pub(super) const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// An event is dropped if the queue has reached the limit for its level, in bytes.
pub(crate) const DEBUG_LIMIT: usize = 3 << 20;
pub(crate) const INFO_LIMIT: usize = 4 << 20;
pub(crate) const WARN_LIMIT: usize = 6 << 20;
pub(crate) const ERROR_LIMIT: usize = 7 << 20;

/// The memory of a queued event, without its texts.
const EVENT_BYTES: usize = 400;

static QUEUE: PerProcess<(Mutex<Queue>, Condvar)> = PerProcess::new();

#[derive(Default)]
struct Queue {
    posted: u64,
    written: u64,
    last_warning: u64,
    bytes: usize,
    dropped: u64,
    /// When the helper began its present event.
    began: Option<Instant>,
}

/// Adds an event with `text` bytes, unless the queue has reached `limit`. `send` passes it to the helper.
pub(crate) fn push(limit: usize, text: usize, send: impl FnOnce(u64, Written)) -> bool {
    let (shared, bytes) = (QUEUE.get(), EVENT_BYTES + text);
    let mut queue = shared.0.lock();
    if queue.bytes >= limit {
        return false;
    }
    if queue.written == queue.posted {
        queue.began = Some(Instant::now());
    }
    (queue.posted, queue.bytes) = (queue.posted + 1, queue.bytes + bytes);
    if let WARN_LIMIT | ERROR_LIMIT = limit {
        queue.last_warning = queue.posted;
    }
    send(queue.posted, Written(bytes));
    true
}

/// Counts an event as written when it is dropped. Has the event's size.
pub(crate) struct Written(usize);

impl Drop for Written {
    fn drop(&mut self) {
        let shared = QUEUE.get();
        let mut queue = shared.0.lock();
        (queue.written, queue.bytes) = (queue.written + 1, queue.bytes - self.0);
        queue.began = Some(Instant::now());
        shared.1.notify_all();
    }
}

/// Counts an event for which there was no room. Returns true for the first since [`take_dropped`].
pub(crate) fn count_dropped() -> bool {
    let shared = QUEUE.get();
    let mut queue = shared.0.lock();
    queue.dropped += 1;
    queue.dropped == 1
}

pub(crate) fn take_dropped() -> u64 {
    std::mem::take(&mut QUEUE.get().0.lock().dropped)
}

/// Gives warnings more time than other events, for which a locked standard output must not delay a tool.
pub(crate) fn wait_at_exit(position: u64, deadline: Instant) {
    let last_warning = QUEUE.get().0.lock().last_warning;
    wait_for(position.min(last_warning), EXIT_TIMEOUT, deadline);
    wait_for(position, EVENT_TIMEOUT, deadline);
}

/// Waits for the event at `position`, until the `deadline` or until one event has taken `timeout`.
fn wait_for(position: u64, timeout: Duration, deadline: Instant) {
    let shared = QUEUE.get();
    let mut queue = shared.0.lock();
    while let Some(began) = queue.began
        && queue.written < position.min(queue.posted)
    {
        let limit = deadline.min(began + timeout);
        if shared.1.wait_until(&mut queue, limit).timed_out() {
            return;
        }
    }
}
