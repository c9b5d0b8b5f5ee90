//! The futures of acquires.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_util::future::BoxFuture;

use crate::error::Error;
use crate::proto::lease::Fence;
use crate::runtime::fork::{ProcessOrigin, SameProcess};
use crate::telemetry::events;
use crate::telemetry::handles;
use crate::telemetry::span::CallSpan;

/// A running acquire: the future of [`Acquire`](crate::Acquire),
/// [`AcquireAll`](crate::AcquireAll) and [`AcquirePermit`](crate::AcquirePermit).
///
/// # Cancel safety
/// The same as for the acquire that it was made from.
#[must_use = "an acquire does nothing until it is awaited"]
pub struct Acquiring<T>(SameProcess<BoxFuture<'static, Result<T, Error>>>);

impl<T: 'static> Acquiring<T> {
    /// Wraps `work`, and records its result in `span` if the call is traced.
    pub(crate) fn new(
        origin: &ProcessOrigin,
        span: Option<CallSpan>,
        work: impl Future<Output = Result<T, Error>> + Send + 'static,
        fence: fn(&T) -> Option<Fence>,
    ) -> Self {
        let work: BoxFuture<'static, _> = match span {
            None => Box::pin(work),
            Some(span) => Box::pin(events::traced(span, work, fence)),
        };
        Self(SameProcess::new(origin, work, || Err(Error::Forked)))
    }
}

impl<T> Future for Acquiring<T> {
    type Output = Result<T, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let result = ready!(Pin::new(&mut self.0).poll(context));
        handles::report_after_call();
        Poll::Ready(result)
    }
}

impl<T> fmt::Debug for Acquiring<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Acquiring").finish_non_exhaustive()
    }
}
