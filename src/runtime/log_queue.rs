//! The queue for the events of threads that must not block. A helper writes them in order.
//!
//! Each event has a position in the queue, counted from 1. A call waits for the queued events, so that a
//! test finds them right after it. It never waits for long, nor for a log that is already late. Once the
//! process has used up [`OTHERS_ALLOWANCE`], a call waits only for its own events.

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use crate::runtime::fork::PerProcess;

/// How long a call waits for its events.
const CALL_TIMEOUT: Duration = Duration::from_millis(200);

/// How long the calls of a process wait, in all, for events that are not their own. That is ample for tests
/// and short jobs, and keeps a slow log from stalling a service again and again.
const OTHERS_ALLOWANCE: Duration = Duration::from_secs(1);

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

/// See [`awaits_others`]. Every call reads this, so it is outside of the mutex.
static AWAITS_OTHERS: AtomicBool = AtomicBool::new(false);

thread_local! {
    /// The position of the current call's last event, or 0.
    static OWN_EVENT: Cell<u64> = const { Cell::new(0) };
}

#[derive(Default)]
struct Queue {
    posted: u64,
    written: u64,
    last_warning: u64,
    bytes: usize,
    dropped: u64,
    /// When the helper began its present event, and how long the one before had waited.
    progress: Option<(Instant, Duration)>,
    waited_for_others: Duration,
}

impl Queue {
    fn publish(&self) {
        let awaits = self.written < self.posted && self.waited_for_others < OTHERS_ALLOWANCE;
        AWAITS_OTHERS.store(awaits, Ordering::Release);
    }
}

/// Adds an event with `text` bytes, unless the queue has reached `limit`. `send` passes it to the helper.
pub(crate) fn push(limit: usize, text: usize, send: impl FnOnce(u64, Written)) -> bool {
    let (shared, now, bytes) = (QUEUE.get(), Instant::now(), EVENT_BYTES + text);
    let mut queue = shared.0.lock();
    if queue.bytes >= limit {
        return false;
    }
    if queue.written == queue.posted {
        queue.progress = Some((now, Duration::ZERO));
    }
    (queue.posted, queue.bytes) = (queue.posted + 1, queue.bytes + bytes);
    if let WARN_LIMIT | ERROR_LIMIT = limit {
        queue.last_warning = queue.posted;
    }
    queue.publish();
    OWN_EVENT.set(queue.posted);
    send(queue.posted, Written(now, bytes));
    true
}

/// Counts an event as written when it is dropped. Has the event's time and size.
pub(crate) struct Written(Instant, usize);

impl Drop for Written {
    fn drop(&mut self) {
        let shared = QUEUE.get();
        let mut queue = shared.0.lock();
        (queue.written, queue.bytes) = (queue.written + 1, queue.bytes - self.1);
        queue.progress = Some((Instant::now(), self.0.elapsed()));
        queue.publish();
        shared.1.notify_all();
    }
}

pub(crate) fn has_room_for_span() -> bool {
    QUEUE.get().0.lock().bytes < DEBUG_LIMIT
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

/// Returns the position of the newest event.
pub(crate) fn newest() -> u64 {
    QUEUE.get().0.lock().posted
}

/// Makes the event at `position` one of the current call's.
pub(crate) fn add_own(position: u64) {
    OWN_EVENT.set(OWN_EVENT.get().max(position));
}

/// Makes all queued events the current call's. They may explain why it has failed.
pub(crate) fn add_all() {
    add_own(newest());
}

/// Runs `work`, and also returns the position of the last event that it has queued, or 0.
pub(crate) fn track<T>(work: impl FnOnce() -> T) -> (T, u64) {
    let earlier = take_own();
    let tracked = (work(), OWN_EVENT.get());
    add_own(earlier);
    tracked
}

/// Returns the position of the current call's last event, and starts the next call.
#[inline]
pub(crate) fn take_own() -> u64 {
    OWN_EVENT.take()
}

/// Returns true if events are queued, and calls still wait for those of others.
#[inline]
pub(crate) fn awaits_others() -> bool {
    AWAITS_OTHERS.load(Ordering::Acquire)
}

/// Waits for the call's `own` event and then for those of others, unless the log is already late.
pub(crate) fn wait_in_call(own: u64) {
    let keeps_up = || (QUEUE.get().0.lock().progress).is_some_and(|it| it.1 < CALL_TIMEOUT);
    if !((own > 0 || awaits_others()) && keeps_up()) {
        return;
    }
    let (newest, deadline) = (newest(), Instant::now() + CALL_TIMEOUT);
    wait_for(own.min(newest), CALL_TIMEOUT, deadline);
    if awaits_others() {
        let (shared, began) = (QUEUE.get(), Instant::now());
        wait_for(newest, CALL_TIMEOUT, deadline);
        let mut queue = shared.0.lock();
        queue.waited_for_others += began.elapsed();
        queue.publish();
    }
}

/// Gives warnings more time than other events, for which a locked standard output must not delay a tool.
pub(crate) fn wait_at_exit(position: u64, deadline: Instant) {
    let last_warning = QUEUE.get().0.lock().last_warning;
    wait_for(position.min(last_warning), EXIT_TIMEOUT, deadline);
    wait_for(position, CALL_TIMEOUT, deadline);
}

/// Waits for the event at `position`, until the `deadline` or until one event has taken `timeout`.
fn wait_for(position: u64, timeout: Duration, deadline: Instant) {
    let shared = QUEUE.get();
    let mut queue = shared.0.lock();
    while let Some((began, _)) = queue.progress
        && queue.written < position.min(queue.posted)
    {
        let limit = deadline.min(began + timeout);
        if shared.1.wait_until(&mut queue, limit).timed_out() {
            return;
        }
    }
}
