//! Helpers for the futures that callers poll.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use crate::runtime::fork::ProcessOrigin;

pub(crate) type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Moves the current task to the back of its worker's queue. Unlike after `yield_now`, another worker
/// can take it from there if the next task blocks.
pub(crate) async fn requeue() {
    let mut has_yielded = false;
    std::future::poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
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
