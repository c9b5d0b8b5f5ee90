//! Background work that its waiting callers can also run.
//!
//! For in-memory nodes, such work is a task on the caller's single-threaded runtime, so that a test does not
//! race another thread. But a test may block that runtime, for example to join its threads. So whoever waits
//! for the work polls it too.

use std::collections::BTreeMap;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures_util::future::BoxFuture;
use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::runtime::{Handle, Id};
use tokio::task::coop;

use crate::clock::scheduler;

/// A future with one task and any number of helpers. It is empty unless the executor has shared the work.
pub(crate) struct SharedWork {
    /// The runtime of the task.
    runtime: Id,
    work: Mutex<Option<BoxFuture<'static, ()>>>,
    pollers: Arc<Pollers>,
}

/// The waker of the work.
#[derive(Default)]
struct Pollers {
    is_due: AtomicBool,
    task: AtomicWaker,
    helpers: Mutex<Helpers>,
}

#[derive(Default)]
struct Helpers {
    /// In the order of their last polls.
    wakers: BTreeMap<u64, Waker>,
    polls: u64,
}

impl Wake for Pollers {
    fn wake(self: Arc<Self>) {
        if !self.is_due.swap(true, Ordering::SeqCst) {
            self.notify();
        }
    }
}

impl Pollers {
    /// Wakes the task, and the helper that was polled last. Waking all would take quadratic time.
    fn notify(&self) {
        self.task.wake();
        let latest = self.helpers.lock().wakers.values().next_back().cloned();
        latest.into_iter().for_each(Waker::wake);
    }
}

impl SharedWork {
    pub(super) fn new(runtime: Id) -> Self {
        Self {
            runtime,
            work: Mutex::default(),
            pollers: Arc::default(),
        }
    }

    /// Shares `work`, and returns its task.
    pub(super) fn start(
        self: Arc<Self>,
        work: BoxFuture<'static, ()>,
    ) -> impl Future<Output = ()> + use<> {
        *self.work.lock() = Some(work);
        Arc::clone(&self.pollers).wake();
        std::future::poll_fn(move |context| {
            self.pollers.task.register(context.waker());
            self.poll_if_due()
        })
    }

    /// Drops the work, unless it is an ordinary task.
    pub(crate) fn cancel(&self) {
        let _work = self.work.lock().take();
        self.pollers.task.wake();
    }

    fn poll_if_due(&self) -> Poll<()> {
        let Some(mut slot) = self.work.try_lock() else {
            return Poll::Pending;
        };
        if self.pollers.is_due.swap(false, Ordering::SeqCst)
            && let Some(mut work) = slot.take()
        {
            let waker = Waker::from(Arc::clone(&self.pollers));
            let polled = work.as_mut().poll(&mut Context::from_waker(&waker));
            *slot = polled.is_pending().then_some(work);
        }
        let is_over = slot.is_none();
        drop(slot);
        if is_over {
            self.pollers.task.wake();
        }
        // Those who were woken meanwhile may have found the mutex locked.
        self.notify_if_due();
        if is_over {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }

    fn notify_if_due(&self) {
        if self.pollers.is_due.load(Ordering::SeqCst) {
            self.pollers.notify();
        }
    }
}

impl fmt::Debug for SharedWork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedWork").finish_non_exhaustive()
    }
}

/// Awaits `wait`, and runs `work` meanwhile.
pub(crate) fn help<F: Future + Unpin>(work: Option<&SharedWork>, wait: F) -> Helper<'_, F> {
    Helper {
        work,
        place: None,
        defers_to_task: false,
        wait,
    }
}

/// See [`help`].
pub(crate) struct Helper<'a, F> {
    work: Option<&'a SharedWork>,
    place: Option<u64>,
    defers_to_task: bool,
    wait: F,
}

impl<F> Helper<'_, F> {
    /// Leaves the work to its task while this thread is running that task's runtime. Help would only cost
    /// CPU time, and split the batches in which the task serves its callers.
    pub(crate) fn unless_running(mut self) -> Self {
        self.defers_to_task = true;
        self
    }

    /// Makes this the helper that is woken, or without a `waker` removes it.
    fn register(&mut self, work: &SharedWork, waker: Option<&Waker>) {
        let mut helpers = work.pollers.helpers.lock();
        if let Some(place) = self.place.take() {
            helpers.wakers.remove(&place);
        }
        if let Some(waker) = waker {
            helpers.polls += 1;
            let place = *self.place.insert(helpers.polls);
            helpers.wakers.insert(place, waker.clone());
        }
    }
}

impl<F: Future + Unpin> Future for Helper<'_, F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let polled = Pin::new(&mut self.wait).poll(context);
        // The work has timers, which need a runtime.
        if let Some(work) = self.work
            && polled.is_pending()
            && let Ok(runtime) = Handle::try_current().map(|it| it.id())
        {
            let is_new = self.place.is_none();
            if is_new && self.defers_to_task && runtime == work.runtime && scheduler::is_running() {
                return polled;
            }
            self.register(work, Some(context.waker()));
            if is_new {
                // The task gets its chance first, because it serves the callers in batches.
                work.notify_if_due();
            } else {
                // A runtime that is blocked would not wake work that has used up its budget.
                let mut step = coop::unconstrained(std::future::poll_fn(|_| work.poll_if_due()));
                let _ = Pin::new(&mut step).poll(context);
            }
        }
        polled
    }
}

impl<F> Drop for Helper<'_, F> {
    fn drop(&mut self) {
        if let Some(work) = self.work
            && self.place.is_some()
        {
            self.register(work, None);
            work.notify_if_due();
        }
    }
}
