//! Fork-aware futures: background tasks that report when they end, and calls that do not run in a
//! forked child.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use crate::runtime::fork::ProcessOrigin;
use crate::runtime::watchdog;

/// Spawns `work` on the current runtime, and calls `over` once it has ended: done,
/// panicked, or dropped with its runtime. A blocked worker does not stop it: see [`watchdog`].
///
/// A forked child neither polls nor drops `work`. Both would act on the parent's
/// resources: polling reads answers that belong to the parent, and dropping a
/// socket shuts it down.
pub(crate) fn spawn(
    work: impl Future<Output = ()> + Send + 'static,
    over: impl FnOnce() + Send + 'static,
) {
    watchdog::spawn(Box::pin(Task {
        work: Box::pin(work),
        _over: OnDrop(Some(Box::new(over))),
    }));
}

/// Stores the waker of `context` in `waker`, avoiding a clone if it is unchanged.
pub(crate) fn keep_waker(waker: &mut Option<Waker>, context: &Context<'_>) {
    match waker {
        Some(waker) => waker.clone_from(context.waker()),
        none => *none = Some(context.waker().clone()),
    }
}

/// The fields are dropped in order, so the callback runs when the work is gone.
struct Task {
    work: Boxed<()>,
    _over: OnDrop,
}

struct OnDrop(Option<Box<dyn FnOnce() + Send>>);

pub(crate) type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;

impl Future for Task {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        self.work.as_mut().poll(context)
    }
}

impl Drop for OnDrop {
    fn drop(&mut self) {
        if let Some(over) = self.0.take() {
            over();
        }
    }
}

/// A future that runs only in the process that created it.
///
/// In a forked child it immediately returns a fallback value. The awaited event happens in the
/// parent, and the future's mutexes may be held by threads that do not exist in the child.
pub(crate) struct SameProcess<F: Future> {
    origin: ProcessOrigin,
    work: Option<F>,
    elsewhere: fn() -> F::Output,
}

impl<F: Future> SameProcess<F> {
    #[inline]
    pub(crate) fn new(origin: &ProcessOrigin, work: F, elsewhere: fn() -> F::Output) -> Self {
        Self {
            origin: origin.clone(),
            work: Some(work),
            elsewhere,
        }
    }
}

impl<F: Future + Unpin> Future for SameProcess<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        if self.origin.is_forked_child() {
            return Poll::Ready((self.elsewhere)());
        }
        match &mut self.work {
            Some(work) => Pin::new(work).poll(context),
            None => Poll::Pending,
        }
    }
}

impl<F: Future> Drop for SameProcess<F> {
    fn drop(&mut self) {
        if self.origin.is_forked_child() {
            std::mem::forget(self.work.take());
        }
    }
}

impl<F: Future> fmt::Debug for SameProcess<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SameProcess").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test panics where it fails")]

    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    /// The callback runs exactly once, however the task ends.
    #[test]
    fn the_end_of_a_task_is_reported_once() {
        type Work = fn() -> Boxed<()>;
        let ways: [(&str, Work, bool); 4] = [
            ("done", || Box::pin(std::future::ready(())), false),
            (
                "panicked",
                || Box::pin(async { panic!("on purpose") }),
                false,
            ),
            ("aborted", || Box::pin(std::future::pending()), true),
            (
                "dropped with its runtime",
                || Box::pin(std::future::pending()),
                false,
            ),
        ];
        for (way, work, is_aborted) in ways {
            let reported = Arc::new(AtomicUsize::new(0));
            let runtime = tokio::runtime::Builder::new_current_thread()
                .build()
                .unwrap();
            runtime.block_on(async {
                let over = Arc::clone(&reported);
                let (work, task) = futures_util::future::abortable(work());
                spawn(async { _ = work.await }, move || {
                    over.fetch_add(1, Ordering::Relaxed);
                });
                tokio::task::yield_now().await;
                if is_aborted {
                    task.abort();
                }
            });
            drop(runtime);
            assert_eq!(reported.load(Ordering::Relaxed), 1, "{way}");
        }
    }
}
