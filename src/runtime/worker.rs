//! Tells a runtime's workers from its blocking threads, which tokio does not.

use std::cell::Cell;

thread_local! {
    static RUNS_TASKS: Cell<bool> = const { Cell::new(false) };
}

/// Called by ringlock's tasks on an application's runtime.
pub(super) fn mark() {
    RUNS_TASKS.set(true);
}

/// Returns true if the current thread is known to run its runtime's tasks.
pub(super) fn is_current() -> bool {
    RUNS_TASKS.get()
}
