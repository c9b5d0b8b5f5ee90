//! Fork detection. A forked child inherits a copy of all its parent's state, including connections
//! and locked mutexes.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use arc_swap::ArcSwapOption;
#[cfg(unix)]
use forkguard::atfork::Guard;
// Windows has no fork.
#[cfg(windows)]
use forkguard::noop::Guard;

use crate::runtime::ending;

/// Identifies the process that created an object.
///
/// A fork handler in the C library detects forks, so a check costs one load. Comparing PIDs is not
/// enough, because a child in a new PID namespace can have its parent's PID. A child created by the
/// raw system call, bypassing the C library, is not detected.
#[derive(Clone, Debug)]
pub(crate) struct ProcessOrigin(Mark);

#[derive(Clone, Debug)]
enum Mark {
    Handler(Guard),
    /// The PID, as a fallback if the fork handler cannot be registered.
    Number(u32),
}

impl ProcessOrigin {
    /// Returns the identity of the current process.
    pub(crate) fn current() -> Self {
        Self(match Guard::try_new() {
            Ok(handler) => Mark::Handler(handler),
            Err(_) => Mark::Number(std::process::id()),
        })
    }

    /// Returns true if the current process is a forked child of the one that created the object.
    #[inline]
    pub(crate) fn is_forked_child(&self) -> bool {
        match &self.0 {
            Mark::Handler(handler) => handler.clone().detected_fork(),
            Mark::Number(number) => std::process::id() != *number,
        }
    }
}

impl Default for ProcessOrigin {
    fn default() -> Self {
        Self::current()
    }
}

/// A global value that a forked child creates anew, because the parent's may be locked.
pub(crate) struct PerProcess<T>(ArcSwapOption<(ProcessOrigin, Arc<T>)>);

impl<T: Default> PerProcess<T> {
    pub(crate) const fn new() -> Self {
        Self(ArcSwapOption::const_empty())
    }

    pub(crate) fn get(&self) -> Arc<T> {
        loop {
            let current = self.0.load_full();
            if let Some((origin, value)) = current.as_deref()
                && !origin.is_forked_child()
            {
                return Arc::clone(value);
            }
            self.0.compare_and_swap(&current, Some(Arc::default()));
            // The fork may have interrupted an update of the parent's value.
            std::mem::forget(current);
        }
    }
}

/// A public future that its caller can store. It runs only in the process that created it.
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

impl<F: Future<Output: Send> + Send + Unpin> Future for SameProcess<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        if self.origin.is_forked_child() {
            return Poll::Ready((self.elsewhere)());
        }
        (self.work.as_mut()).map_or(Poll::Pending, |it| ending::poll(Pin::new(it), context))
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
