//! Where a caller awaits its outcome.
//!
//! Unlike a channel, a mailbox wakes the callers of one batch of replies together, and tells whether its caller is polled.

use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use crate::clock;
use crate::error::Error;
use crate::proto::time::Instant;
use crate::runtime::{wake, worker};

/// A caller's attempts so far, and its error. Without one, it collects its grant or comes again.
pub(super) type Outcome = (u32, Result<(), Error>);

#[derive(Default)]
pub(super) struct Mailbox(Mutex<State>);

#[derive(Default)]
struct State {
    outcome: Option<Outcome>,
    caller: wake::Caller,
    /// When the caller was first woken since its last poll.
    called_at: Option<Instant>,
    is_task: bool,
}

impl Mailbox {
    pub(super) fn send(&self, outcome: Outcome) {
        let mut state = self.0.lock();
        state.outcome = Some(outcome);
        wake_caller(state, clock::now());
    }

    /// Wakes the caller without an outcome.
    pub(super) fn call(&self, now: Instant) {
        wake_caller(self.0.lock(), now);
    }

    /// Returns for how long the caller has been awake without being polled.
    pub(super) fn unread_for(&self, now: Instant) -> Duration {
        now.saturating_since(self.0.lock().called_at.unwrap_or(now))
    }

    /// Returns true if the caller has the waker of its task. Such a caller is almost always polled when that task runs.
    pub(super) fn is_task(&self) -> bool {
        self.0.lock().is_task
    }

    /// Returns the outcome, and when the caller was woken.
    pub(super) fn poll(&self, context: &Context<'_>) -> Poll<(Outcome, Instant)> {
        let mut state = self.0.lock();
        if let (Some(outcome), Some(called_at)) = (state.outcome.take(), state.called_at.take()) {
            return Poll::Ready((outcome, called_at));
        }
        state.caller.register(context);
        state.is_task = worker::is_task_waker(context.waker());
        Poll::Pending
    }
}

fn wake_caller(mut state: MutexGuard<'_, State>, now: Instant) {
    state.called_at.get_or_insert(now);
    let waker = state.caller.answer();
    drop(state);
    waker.into_iter().for_each(Waker::wake);
}
