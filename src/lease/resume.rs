//! How every public future resumes its caller.
//!
//! A tokio worker keeps the task that it has woken last in its *LIFO slot*, from which no other worker
//! can steal. The slot may be full when a caller resumes: the call has woken another caller, or it was
//! itself woken from another thread and has overtaken the slot. If the caller blocked now, that task
//! would stall. So the call spawns an empty task, which pushes it out to a queue that others can reach.
//! Yielding would do too, but a ready result, such as the loss of a lease, must not be held back.
//!
//! A caller that is not one of several workers is typically `main` or a test. It may exit, or check
//! its telemetry, right after the call. So it first waits for the log, and reports the metrics.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::runtime::Handle;

use crate::runtime::fork::ProcessOrigin;
use crate::runtime::helper;
use crate::runtime::worker::{self, THREAD};
use crate::telemetry::handles;

/// Prepares the current thread for the application's code, which may block it.
#[inline]
pub(crate) fn return_to_caller() {
    prepare_thread(true);
}

fn prepare_thread(may_wait: bool) {
    if helper::must_not_block() {
        return;
    }
    let (has_overtaken, waking_task) =
        THREAD.with(|it| (it.has_overtaken.take(), it.waking_task.take()));
    if !(has_overtaken || waking_task.is_some() || handles::has_pending()) {
        return;
    }
    let task = tokio::task::try_id();
    let runtime = task.and_then(|_| Handle::try_current().ok());
    match runtime.filter(|it| it.metrics().num_workers() > 1) {
        Some(runtime) => {
            let has_woken = waking_task == task;
            // A second task pushes out the first, which always wakes an idle worker. That worker polls
            // the sockets, on which the woken caller depends with `on_current_runtime`.
            let tasks = if has_woken { 2 } else { has_overtaken.into() };
            (0..tasks).for_each(|_| drop(runtime.spawn(async { worker::mark() })));
        }
        None if may_wait => {
            handles::report_pending();
        }
        None => {}
    }
}

/// Polls a call, and resumes its caller if it is ready.
#[inline]
fn resume<T>(is_waiting: &mut bool, may_wait: bool, poll: impl FnOnce() -> Poll<T>) -> Poll<T> {
    if *is_waiting {
        THREAD.with(|it| it.has_overtaken.set(true));
    }
    let polled = poll();
    *is_waiting = polled.is_pending();
    match polled {
        Poll::Ready(_) => prepare_thread(may_wait),
        Poll::Pending => THREAD.with(|it| it.has_overtaken.set(false)),
    }
    polled
}

/// Awaits `work`, and resumes the caller.
pub(crate) fn resumed<F: Future + Unpin>(mut work: F) -> impl Future<Output = F::Output> {
    let mut is_waiting = false;
    poll_fn(move |it| resume(&mut is_waiting, true, || Pin::new(&mut work).poll(it)))
}

/// Resumes the caller when it is dropped. This is for a call that the router's tasks carry out and
/// report, such as a connect, or that may be the last before an exit. So all queued events count as its own.
pub(crate) fn resume_on_drop() -> impl Drop {
    scopeguard::guard((), |()| {
        THREAD.with(|it| it.has_overtaken.set(true));
        return_to_caller();
    })
}

/// A public future that its caller can store. It runs only in the process that created it.
///
/// In a forked child it immediately returns a fallback value. The awaited event happens in the
/// parent, and the future's mutexes may be held by threads that do not exist in the child.
pub(crate) struct SameProcess<F: Future> {
    origin: ProcessOrigin,
    work: Option<F>,
    elsewhere: fn() -> F::Output,
    is_waiting: bool,
    /// Whether the result may wait for the log and the metrics.
    may_wait: bool,
}

impl<F: Future> SameProcess<F> {
    #[inline]
    pub(crate) fn new(origin: &ProcessOrigin, work: F, elsewhere: fn() -> F::Output) -> Self {
        Self {
            origin: origin.clone(),
            work: Some(work),
            elsewhere,
            is_waiting: false,
            may_wait: true,
        }
    }

    pub(crate) fn urgent(mut self) -> Self {
        self.may_wait = false;
        self
    }
}

impl<F: Future + Unpin> Future for SameProcess<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        if self.origin.is_forked_child() {
            return Poll::Ready((self.elsewhere)());
        }
        let this = &mut *self;
        let poll = || (this.work.as_mut()).map_or(Poll::Pending, |it| Pin::new(it).poll(context));
        resume(&mut this.is_waiting, this.may_wait, poll)
    }
}

impl<F: Future> Drop for SameProcess<F> {
    fn drop(&mut self) {
        if self.origin.is_forked_child() {
            std::mem::forget(self.work.take());
        } else if self.is_waiting {
            // A canceled call passes its turn on.
            self.work = None;
            prepare_thread(self.may_wait);
        }
    }
}

impl<F: Future> fmt::Debug for SameProcess<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SameProcess").finish_non_exhaustive()
    }
}
