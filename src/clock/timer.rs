//! Chooses the runtime that drives a timer.
//!
//! A multi-threaded runtime fires no timer while the worker that drove them last is blocked, even if
//! all others are idle. A caller would then miss its deadline, or the loss of its lease. So the timers
//! of such callers run on one of ringlock's threads, as do those of callers outside tokio.
//!
//! A single-threaded runtime keeps its timers, in order with the application's.

use std::future::poll_fn;
use std::mem::DropGuard;
use std::pin::pin;
use std::sync::{Arc, OnceLock, Weak};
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

type SharedThread = Arc<dyn TimerThread>;

/// Not a mutex, which a fork could leave locked.
static THREADS: ArcSwapOption<Vec<Weak<dyn TimerThread>>> = ArcSwapOption::const_empty();

/// Returns one of ringlock's threads, and starts it if necessary. Set with the first router.
pub(crate) static START_THREAD: OnceLock<fn() -> Option<SharedThread>> = OnceLock::new();

/// Sets the threads that may drive timers.
pub(crate) fn set_threads(threads: Vec<Weak<dyn TimerThread>>) {
    THREADS.store(Some(Arc::new(threads)));
}

/// Returns the running thread with the fewest users.
fn find_thread() -> Option<SharedThread> {
    let threads = THREADS.load();
    let running = threads.as_ref()?.iter().filter_map(Weak::upgrade);
    running.min_by_key(Arc::strong_count)
}

/// Creates a timer on `thread`, or else on the current runtime.
fn timer_on(thread: Option<&dyn TimerThread>, span: Duration) -> Sleep {
    let _entered = thread.and_then(TimerThread::runtime).map(Handle::enter);
    tokio::time::sleep(span)
}

/// Sleeps on one of ringlock's threads. It does not enter that runtime, which a thread that is ending cannot do.
async fn sleep_in_task(span: Duration) {
    let thread = START_THREAD.get().and_then(|start| start());
    if let Some(runtime) = thread.as_deref().and_then(TimerThread::runtime) {
        let task = runtime.spawn(async move { tokio::time::sleep(span).await });
        let _ = (&mut *DropGuard::new(task, |task| task.abort())).await;
    }
}

/// Sleeps for `span`, or less if the task moves to another runtime, as when it outlives a test.
pub(super) async fn sleep(span: Duration) {
    let Ok((runtime, flavor)) = Handle::try_current().map(|it| (it.id(), it.runtime_flavor()))
    else {
        return sleep_in_task(span).await;
    };
    let has_workers = flavor != RuntimeFlavor::CurrentThread;
    let thread = has_workers.then(find_thread).flatten();
    let mut timer = pin!(timer_on(thread.as_deref(), span));
    poll_fn(|context| match Handle::try_current() {
        Ok(current) if current.id() != runtime => Poll::Ready(()),
        _ => timer.as_mut().poll(context),
    })
    .await;
}
