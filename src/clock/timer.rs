//! Chooses the runtime that drives a timer.
//!
//! A multi-threaded runtime fires no timer while the worker that drove them last is blocked, even if
//! all others are idle. A caller would then miss its deadline, or the loss of its lease. So the timers
//! of such callers run on one of ringlock's threads.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;

use tokio::runtime::{Handle, RuntimeFlavor};

/// A thread whose runtime lasts as long as this handle.
pub(crate) type TimerThread = Arc<dyn AsRef<Handle> + Send + Sync>;

/// Returns one of ringlock's threads, if any is running. Set when the first one starts.
pub(crate) static FIND_THREAD: OnceLock<fn() -> Option<TimerThread>> = OnceLock::new();

/// Sleeps for `span`, or less if the task moves to another runtime, as when it outlives a test.
pub(super) async fn sleep(span: Duration) {
    let (runtime, thread) = {
        let runtime = Handle::current();
        let find = FIND_THREAD
            .get()
            .filter(|_| runtime.runtime_flavor() != RuntimeFlavor::CurrentThread);
        (runtime.id(), find.and_then(|find| find()))
    };
    let mut timer = pin!({
        let _entered = thread.as_deref().map(|thread| thread.as_ref().enter());
        tokio::time::sleep(span)
    });
    poll_fn(|context| match Handle::try_current() {
        Ok(current) if current.id() != runtime => Poll::Ready(()),
        _ => timer.as_mut().poll(context),
    })
    .await;
}
