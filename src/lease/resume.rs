//! How every public future resumes its caller.
//!
//! A tokio worker keeps the task that it has woken last in its *LIFO slot*, from which no other worker
//! can steal. The slot may be full when a caller resumes: the call has woken another caller, or it was
//! itself woken from another thread and has overtaken the slot. If the caller then blocked, that task
//! would stall. So the call spawns an empty task, which pushes it out to a queue that others can reach.
//! Yielding would do too, but a ready result, such as the loss of a lease, must not be held back.
//!
//! A caller that is not one of several workers is typically `main` or a test. It may exit, or check
//! its telemetry, right after the call. So it first lets the log and the metrics catch up.
//!
//! A task that has yielded on the same worker can still stall: tokio wakes it only when that worker is idle.

use std::cell::Cell;
use std::fmt;
use std::future::poll_fn;
use std::mem::take;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::runtime::Handle;

use crate::runtime::fork::ProcessOrigin;
use crate::runtime::{helper, wake};
use crate::telemetry::handles;

thread_local! {
    /// Set while a public future is polled. Those inside it, as for each key of a set, leave the work to it.
    static IS_NESTED: Cell<bool> = const { Cell::new(false) };
}

/// Awaits `work`, and resumes the caller.
pub(crate) fn resume<F: Future + Unpin>(mut work: F) -> impl Future<Output = F::Output> {
    let mut resume = Resume::default();
    poll_fn(move |context| resume.poll(context, |it| Pin::new(&mut work).poll(it)))
}

/// Resumes the caller when a call completes, and when this value is dropped.
#[derive(Debug, Default)]
pub(crate) struct Resume {
    /// The call has waited, and may have been woken from another thread.
    has_waited: bool,
    has_woken: bool,
    /// The result must not wait for the log or the metrics.
    is_urgent: bool,
}

impl Resume {
    /// For a function that nearly always waits, and keeps the result until it returns.
    pub(crate) fn on_return() -> Self {
        Self {
            has_waited: true,
            has_woken: false,
            is_urgent: false,
        }
    }

    #[inline]
    pub(crate) fn poll<T>(
        &mut self,
        context: &mut Context<'_>,
        poll: impl FnOnce(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        let was_nested = scopeguard::guard(IS_NESTED.replace(true), |it| IS_NESTED.set(it));
        let is_outermost = !*was_nested;
        // A wake from inside the runtime overtakes nothing.
        self.has_waited = self.has_waited && !(is_outermost && wake::take_relayed(context.waker()));
        let polled = poll(context);
        drop(was_nested);
        if polled.is_ready() {
            self.return_to_caller();
        } else {
            self.has_waited = true;
            self.has_woken |= is_outermost && wake::take_wake();
        }
        polled
    }

    /// Prepares the current thread for the application's code, which may block it.
    #[inline]
    fn return_to_caller(&mut self) {
        let (has_waited, has_woken) = (take(&mut self.has_waited), take(&mut self.has_woken));
        if IS_NESTED.get() || helper::must_not_block() {
            return;
        }
        let has_woken = wake::take_wake() || has_woken;
        if !(has_waited || has_woken || helper::has_backlog() || handles::has_pending()) {
            return;
        }
        let runtime = tokio::task::try_id().and_then(|_| Handle::try_current().ok());
        if let Some(runtime) = runtime.filter(|it| it.metrics().num_workers() > 1) {
            // A second task pushes out the first, which always wakes an idle worker. That worker polls
            // the sockets, on which the woken caller depends with `on_current_runtime`.
            let tasks = if has_woken { 2 } else { has_waited.into() };
            (0..tasks).for_each(|_| drop(runtime.spawn(async {})));
        } else if !self.is_urgent {
            helper::catch_up();
            handles::report_pending();
        }
    }
}

impl Drop for Resume {
    fn drop(&mut self) {
        if self.has_waited {
            self.return_to_caller();
        }
    }
}

/// Resumes the caller of a function that is not async.
#[inline]
pub(crate) fn return_to_caller() {
    Resume::default().return_to_caller();
}

/// A public future that its caller can store. It runs only in the process that created it.
///
/// In a forked child it immediately returns a fallback value. The awaited event happens in the
/// parent, and the future's mutexes may be held by threads that do not exist in the child.
pub(crate) struct SameProcess<F: Future> {
    origin: ProcessOrigin,
    work: Option<F>,
    elsewhere: fn() -> F::Output,
    /// After `work`, so that a canceled call has passed its turn on by then.
    resume: Resume,
}

impl<F: Future> SameProcess<F> {
    #[inline]
    pub(crate) fn new(origin: &ProcessOrigin, work: F, elsewhere: fn() -> F::Output) -> Self {
        Self {
            origin: origin.clone(),
            work: Some(work),
            elsewhere,
            resume: Resume::default(),
        }
    }

    /// Delivers the result without waiting for the log or the metrics.
    pub(crate) fn urgent(mut self) -> Self {
        self.resume.is_urgent = true;
        self
    }
}

impl<F: Future + Unpin> Future for SameProcess<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        if self.origin.is_forked_child() {
            return Poll::Ready((self.elsewhere)());
        }
        let Self { work, resume, .. } = &mut *self;
        match work {
            Some(work) => resume.poll(context, |it| Pin::new(work).poll(it)),
            None => Poll::Pending,
        }
    }
}

impl<F: Future> Drop for SameProcess<F> {
    fn drop(&mut self) {
        if self.origin.is_forked_child() {
            std::mem::forget((self.work.take(), take(&mut self.resume)));
        }
    }
}

impl<F: Future> fmt::Debug for SameProcess<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SameProcess").finish_non_exhaustive()
    }
}
