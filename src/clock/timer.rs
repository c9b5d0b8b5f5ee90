//! Chooses the runtime that drives a timer.
//!
//! A multi-threaded runtime fires no timer while the worker that drove them last is blocked, even if
//! all others are idle. A caller would then miss its deadline, or the loss of its lease. So the timers
//! of such callers run on one of ringlock's threads.
//!
//! A single-threaded runtime keeps its timers, in order with the application's.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::time::Sleep;

/// One of ringlock's threads, whose runtime lasts as long as this value.
pub(crate) trait TimerThread: Send + Sync {
    /// Returns `None` in a forked child, which has no copy of the thread.
    fn runtime(&self) -> Option<&Handle>;
}

/// Not a mutex, which a fork could leave locked.
static THREADS: ArcSwapOption<Vec<Weak<dyn TimerThread>>> = ArcSwapOption::const_empty();

/// Sets the threads that may drive timers.
pub(crate) fn set_threads(threads: Vec<Weak<dyn TimerThread>>) {
    THREADS.store(Some(Arc::new(threads)));
}

/// Returns the running thread with the fewest users.
fn find_thread() -> Option<Arc<dyn TimerThread>> {
    let threads = THREADS.load();
    let running = threads.as_ref()?.iter().filter_map(Weak::upgrade);
    running.min_by_key(Arc::strong_count)
}

/// Creates a timer on `thread`, or else on the current runtime.
fn timer_on(thread: Option<&dyn TimerThread>, span: Duration) -> Sleep {
    let _entered = thread.and_then(TimerThread::runtime).map(Handle::enter);
    tokio::time::sleep(span)
}

/// Sleeps for `span`, or less if the task moves to another runtime, as when it outlives a test.
pub(super) async fn sleep(span: Duration) {
    let (runtime, thread) = {
        let runtime = Handle::current();
        let has_workers = runtime.runtime_flavor() != RuntimeFlavor::CurrentThread;
        (runtime.id(), has_workers.then(find_thread).flatten())
    };
    let mut timer = pin!(timer_on(thread.as_deref(), span));
    poll_fn(|context| match Handle::try_current() {
        Ok(current) if current.id() != runtime => Poll::Ready(()),
        _ => timer.as_mut().poll(context),
    })
    .await;
}
