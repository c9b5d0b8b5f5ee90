//! Chooses the runtime that drives a timer.
//!
//! A multi-threaded runtime fires no timer while the worker that drove them last is blocked, even if
//! all others are idle. A caller would then miss its deadline, or the loss of its lease. So the timers
//! of such callers run on one of ringlock's threads.
//!
//! A single-threaded runtime keeps its timers, in order with the application's. With in-memory nodes, a thread
//! stands by for a caller that only uses the runtime's handle, because a test may block the runtime to join it.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use futures_util::future::{FutureExt, OptionFuture};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::time::Sleep;

use crate::clock::{paused, scheduler};

/// How long a single-threaded runtime gets to fire a timer that is due.
pub(crate) const STANDBY_DELAY: Duration = Duration::from_millis(10);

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

/// Returns the thread that stands by for `runtime`, if it needs one.
pub(crate) fn standby_for(runtime: &Handle) -> Option<Arc<dyn TimerThread>> {
    let is_needed = runtime.runtime_flavor() == RuntimeFlavor::CurrentThread
        // A task runs only while its runtime does.
        && tokio::task::try_id().is_none()
        && paused::has_memory_nodes_in_real_time()
        && !scheduler::is_running();
    is_needed.then(find_thread).flatten()
}

/// Creates a timer on `thread`, or else on the current runtime.
fn timer_on(thread: Option<&dyn TimerThread>, span: Duration) -> Sleep {
    let _entered = thread.and_then(TimerThread::runtime).map(Handle::enter);
    tokio::time::sleep(span)
}

async fn stand_by(thread: Arc<dyn TimerThread>, span: Duration) {
    for span in [span, STANDBY_DELAY] {
        timer_on(Some(&*thread), span).await;
    }
}

/// Sleeps for `span`, or less if the task moves to another runtime, as when it outlives a test.
pub(super) async fn sleep(span: Duration) {
    let (runtime, thread, mut standby) = {
        let runtime = Handle::current();
        let has_workers = runtime.runtime_flavor() != RuntimeFlavor::CurrentThread;
        let standby = standby_for(&runtime);
        let standby = OptionFuture::from(standby.map(|it| Box::pin(stand_by(it, span))));
        (
            runtime.id(),
            has_workers.then(find_thread).flatten(),
            standby,
        )
    };
    let mut timer = pin!(timer_on(thread.as_deref(), span));
    poll_fn(|context| match Handle::try_current() {
        Ok(current) if current.id() != runtime => Poll::Ready(()),
        _ if standby.poll_unpin(context) == Poll::Ready(Some(())) => Poll::Ready(()),
        _ => timer.as_mut().poll(context),
    })
    .await;
}
