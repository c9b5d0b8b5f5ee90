//! The futures of acquires.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_util::future::BoxFuture;

use crate::error::Error;
use crate::runtime::fork::{ProcessOrigin, SameProcess};
use crate::telemetry::handles;

/// A running acquire: the future of [`Acquire`](crate::Acquire),
/// [`AcquireAll`](crate::AcquireAll), [`AcquireSome`](crate::AcquireSome) and [`AcquirePermit`](crate::AcquirePermit).
///
/// # Cancel safety
/// The same as for the acquire that it was made from.
#[must_use = "an acquire does nothing until it is awaited"]
pub struct Acquiring<T> {
    work: Work<T>,
    /// Polling needs `T: Send`, which generic callers should not have to state.
    poll: PollWork<T>,
}

type Work<T> = SameProcess<BoxFuture<'static, Result<T, Error>>>;
type PollWork<T> = fn(Pin<&mut Work<T>>, &mut Context<'_>) -> Poll<Result<T, Error>>;

impl<T: Send> Acquiring<T> {
    pub(crate) fn new(origin: &ProcessOrigin, work: BoxFuture<'static, Result<T, Error>>) -> Self {
        Self {
            work: SameProcess::new(origin, work, || Err(Error::Forked)),
            poll: Work::poll,
        }
    }
}

impl<T> Future for Acquiring<T> {
    type Output = Result<T, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let result = ready!((self.poll)(Pin::new(&mut self.work), context));
        handles::report_after_call();
        Poll::Ready(result)
    }
}

impl<T> fmt::Debug for Acquiring<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Acquiring").finish_non_exhaustive()
    }
}
