//! A background task that is polled by the thread that has news for it, where that is possible.
//!
//! A hop to another thread costs a system call, and keeps requests and replies from forming batches. So the task is
//! spawned only when something wakes it that cannot poll it, such as a timer.

use std::cell::RefCell;
use std::future::poll_fn;
use std::mem::DropGuard;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::coop::unconstrained;

use crate::runtime::cork::corked;
use crate::runtime::executor::Executor;
use crate::runtime::fork::ProcessOrigin;
use crate::runtime::{ending, helper};

thread_local! {
    /// Inside [`polling_woken`], the tasks that have been woken.
    static WOKEN: RefCell<Option<Vec<Arc<InlineTask>>>> = const { RefCell::new(None) };
}

/// Runs `notify`, and then polls the tasks that it has woken. Call it outside of all mutexes.
#[cfg_attr(
    not(feature = "redis"),
    allow(dead_code, reason = "in-memory nodes have no thread")
)]
pub(crate) fn polling_woken<T>(notify: impl FnOnce() -> T) -> T {
    let _poll = DropGuard::new(WOKEN.replace(Some(Vec::new())), |outer| {
        let woken = WOKEN.replace(outer).filter(|it| !it.is_empty());
        woken.inspect(|tasks| corked(|| tasks.iter().for_each(InlineTask::poll_here)));
    });
    notify()
}

pub(crate) struct InlineTask {
    executor: Executor,
    origin: ProcessOrigin,
    /// `None` before the start, and after the work has finished or panicked.
    work: Mutex<Option<BoxFuture<'static, ()>>>,
    spawned: Mutex<Spawned>,
}

enum Spawned {
    /// The work has not been set yet, or the spawned task has yet to run. Either way it will be polled.
    Soon,
    No,
    Yes(Waker),
}

impl InlineTask {
    pub(crate) fn new(executor: Executor) -> Arc<Self> {
        Arc::new(Self {
            executor,
            origin: ProcessOrigin::current(),
            work: Mutex::new(None),
            spawned: Mutex::new(Spawned::Soon),
        })
    }

    /// Sets the work, which must then be polled or woken.
    pub(crate) fn start(self: &Arc<Self>, work: impl Future<Output = ()> + Send + 'static) {
        *self.work.lock() = Some(self.executor.application.attach(work));
        match self.executor.blockable_runtime() {
            // The application may end its runtime, and the work must then end too.
            Some(_) => self.spawn(),
            None => *self.spawned.lock() = Spawned::No,
        }
    }

    /// Polls the work on this thread if that is possible, and otherwise on the executor. Call it outside of all
    /// mutexes.
    pub(crate) fn poll_here(self: &Arc<Self>) {
        // Another runtime of the application may have ended, and would then refuse timers.
        let is_current = |id| Handle::try_current().is_ok_and(|it| it.id() == id);
        let may_enter = !self.origin.is_forked_child()
            && !ending::is_ending()
            && self.executor.blockable_runtime().is_none_or(is_current);
        let Some(mut work) = self.work.try_lock().filter(|_| may_enter) else {
            return self.poll_on_executor();
        };
        let _entered = self.executor.runtime().enter();
        // The executor's thread may be waiting for the mutex.
        let poll = poll_fn(|_| helper::without_blocking(|| self.poll(&mut work)));
        // A task that has used up its budget would put off the work's wake-ups until it yields.
        if unconstrained(poll).now_or_never().is_some()
            && let Spawned::Yes(waker) = &*self.spawned.lock()
        {
            waker.wake_by_ref();
        }
    }

    pub(crate) fn poll_on_executor(self: &Arc<Self>) {
        if self.origin.is_forked_child() {
            return;
        }
        let mut spawned = self.spawned.lock();
        match &*spawned {
            Spawned::Soon => {}
            Spawned::Yes(waker) => waker.wake_by_ref(),
            Spawned::No => {
                *spawned = Spawned::Soon;
                drop(spawned);
                self.spawn();
            }
        }
    }

    fn spawn(self: &Arc<Self>) {
        let task = DropGuard::new(Arc::clone(self), |task| _ = task.work.lock().take());
        self.executor.spawn(poll_fn(move |context| {
            *task.spawned.lock() = Spawned::Yes(context.waker().clone());
            task.poll(&mut task.work.lock())
        }));
    }

    fn poll(self: &Arc<Self>, slot: &mut Option<BoxFuture<'static, ()>>) -> Poll<()> {
        let Some(mut work) = slot.take() else {
            return Poll::Ready(());
        };
        let waker = Waker::from(Arc::clone(self));
        let polled = work.as_mut().poll(&mut Context::from_waker(&waker));
        *slot = polled.is_pending().then_some(work);
        polled
    }
}

impl Wake for InlineTask {
    fn wake(self: Arc<Self>) {
        let defer = |woken: &RefCell<Option<Vec<_>>>| {
            woken
                .borrow_mut()
                .as_mut()
                .map(|it| it.push(Arc::clone(&self)))
        };
        if !matches!(WOKEN.try_with(defer), Ok(Some(()))) {
            self.poll_on_executor();
        }
    }
}
