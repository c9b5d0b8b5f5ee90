//! What ringlock knows about the worker of an application's runtime on which a caller waits.

use std::cell::{Cell, RefCell};
use std::sync::{Arc, OnceLock, Weak};
use std::task::{RawWakerVTable, Waker};

use tokio::runtime::{self, Handle};
use tokio::task;

/// A task, or `None` for `block_on`, and what its [`Nested`] callers refer to.
type Turn = (Option<task::Id>, Arc<()>);

/// Recognizes the wakers of tokio's tasks, once one of ringlock's has run.
static TASK_WAKERS: OnceLock<&'static RawWakerVTable> = OnceLock::new();

thread_local! {
    /// tokio does not tell workers from blocking threads.
    static IS_WORKER: Cell<bool> = const { Cell::new(false) };

    /// The task of the last [`Nested`] caller here.
    static LAST_TASK: RefCell<Option<Turn>> = const { RefCell::new(None) };
}

/// Records that the current thread is a worker. Must be called by a task.
pub(super) fn mark() {
    IS_WORKER.set(true);
}

/// Must be called with the waker that tokio has given a task.
pub(super) fn note_task_waker(waker: &Waker) {
    TASK_WAKERS.get_or_init(|| waker.vtable());
}

/// Returns true if `waker` is that of a task, and not of a stream or of `block_on`.
pub(crate) fn is_task_waker(waker: &Waker) -> bool {
    (TASK_WAKERS.get()).is_some_and(|&it| std::ptr::eq(waker.vtable(), it))
}

/// A caller's place in a runtime.
#[derive(Debug)]
pub(super) struct Place {
    pub(super) runtime: runtime::Id,
    /// `None` if the caller has the waker of its task.
    pub(super) nested: Option<Nested>,
    /// False in `block_on`, such as that of `main`.
    pub(super) is_task: bool,
}

impl Place {
    /// Returns `None` outside a runtime, and for a task on a thread that is not a worker.
    pub(super) fn current(waker: &Waker) -> Option<Self> {
        let task = task::try_id();
        if task.is_some() && !IS_WORKER.get() {
            return None;
        }
        let is_nested = task.is_none() || !is_task_waker(waker);
        Some(Self {
            runtime: Handle::try_current().ok()?.id(),
            nested: is_nested.then(|| Nested::new(task)),
            is_task: task.is_some(),
        })
    }
}

/// A caller with a waker of its own. It is in a stream, or in another executor that blocks the worker.
#[derive(Debug, Default)]
pub(super) struct Nested(Weak<()>);

impl Nested {
    fn new(task: Option<task::Id>) -> Self {
        let join = |last: &RefCell<Option<Turn>>| {
            let mut last = last.borrow_mut();
            last.take_if(|it| it.0 != task);
            let (_, turn) = last.get_or_insert_with(|| (task, Arc::default()));
            Self(Arc::downgrade(turn))
        };
        LAST_TASK.try_with(join).unwrap_or_default()
    }

    /// Returns true if another task has run on the worker since, so that the caller did not block it.
    pub(super) fn has_yielded(&self) -> bool {
        self.0.strong_count() == 0
    }

    /// Returns how many callers wait in the same task or `block_on`.
    pub(super) fn callers(&self) -> usize {
        self.0.weak_count()
    }
}

/// Returns true if a worker of `runtime` is parked.
pub(super) fn is_any_idle(runtime: &Handle) -> bool {
    let metrics = runtime.metrics();
    (0..metrics.num_workers()).any(|it| metrics.worker_park_unpark_count(it) % 2 == 1)
}
