//! What ringlock knows about the application's current thread; see `lease/resume.rs` for its use.

use std::cell::Cell;

use tokio::task::{Id, try_id};

thread_local! {
    pub(crate) static THREAD: Worker = Worker::default();
}

#[derive(Default)]
pub(crate) struct Worker {
    /// Set by ringlock's tasks when they run here. tokio does not tell a worker from a blocking thread.
    pub(crate) runs_tasks: Cell<bool>,
    /// The present call has waited, and may have been woken from another thread.
    pub(crate) has_overtaken: Cell<bool>,
    /// The last task in which a call has woken another caller.
    pub(crate) waking_task: Cell<Option<Id>>,
}

/// Records that the current thread runs its runtime's tasks.
pub(crate) fn mark() {
    THREAD.with(|it| it.runs_tasks.set(true));
}

/// Records that the current call has woken another caller, which may now wait for this thread.
#[inline]
pub(crate) fn record_wake() {
    THREAD.with(|it| it.waking_task.set(try_id()));
}
