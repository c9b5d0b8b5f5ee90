//! What ringlock knows about the worker of an application's runtime on which a caller waits.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::sync::{Arc, Weak};
use std::task::{Poll, RawWakerVTable, Waker};

use tokio::runtime::{self, Handle};
use tokio::task;

thread_local! {
    /// Recognizes the wakers of tokio's tasks. Set only on workers, which tokio does not tell from blocking threads.
    static TASK_WAKERS: Cell<Option<&'static RawWakerVTable>> = const { Cell::new(None) };

    /// The task of the last [`Nested`] caller here.
    static LAST_TASK: RefCell<Option<(task::Id, Arc<()>)>> = const { RefCell::new(None) };
}

/// Records that the current thread is a worker. Must be awaited directly by a task.
pub(super) async fn mark() {
    let wakers = poll_fn(|context| Poll::Ready(context.waker().vtable())).await;
    TASK_WAKERS.set(Some(wakers));
}

/// A caller's place on a worker.
#[derive(Debug)]
pub(super) struct Place {
    pub(super) runtime: runtime::Id,
    /// `None` if the caller has the waker of its task.
    pub(super) nested: Option<Nested>,
}

impl Place {
    /// Returns `None` unless `waker` belongs to a caller in a task on a worker.
    pub(super) fn current(waker: &Waker) -> Option<Self> {
        let (wakers, task) = (TASK_WAKERS.get()?, task::try_id()?);
        Some(Self {
            runtime: Handle::try_current().ok()?.id(),
            nested: (!std::ptr::eq(waker.vtable(), wakers)).then(|| Nested::new(task)),
        })
    }
}

/// A caller with a waker of its own. It is in a stream, or in another executor that blocks the worker.
#[derive(Debug, Default)]
pub(super) struct Nested(Weak<()>);

impl Nested {
    fn new(task: task::Id) -> Self {
        let join = |last: &RefCell<Option<(task::Id, Arc<()>)>>| {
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
}
