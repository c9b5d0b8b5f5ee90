//! Serves calls from the destructor of a thread-local, where tokio's own thread-local may be gone. Much of tokio
//! panics then, and a panic in such a destructor aborts the process.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::thread;

use tokio::runtime::Handle;

use crate::error::Error;

/// Returns true if this thread can no longer use tokio.
#[inline]
pub(crate) fn is_ending() -> bool {
    // The first test is cheaper.
    tokio::task::try_id().is_none()
        && Handle::try_current().is_err_and(|error| error.is_thread_local_destroyed())
}

#[cold]
pub(crate) fn on_new_thread<T: Send>(run: impl FnOnce() -> T + Send) -> Result<T, Error> {
    thread::scope(|scope| {
        let thread = thread::Builder::new().spawn_scoped(scope, run);
        let thread = thread.map_err(|error| Error::Thread(Arc::new(error)))?;
        thread.join().map_err(|_| Error::Closed)
    })
}

/// Polls `future`, on a new thread if this one is ending.
#[inline]
pub(crate) fn poll<F>(future: Pin<&mut F>, context: &mut Context<'_>) -> Poll<F::Output>
where
    F: Future<Output: Send> + Send,
{
    if !is_ending() {
        return future.poll(context);
    }
    let waker = context.waker();
    on_new_thread(|| future.poll(&mut Context::from_waker(waker))).unwrap_or_else(|_| {
        waker.wake_by_ref();
        Poll::Pending
    })
}
