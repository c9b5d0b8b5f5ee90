//! Bounds the time of the library's decisions, which a worker that is short of CPU records much later.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use crate::history::Time;
use crate::log::now;

tokio::task_local! {
    static POLLED_AT: Cell<Time>;
}

/// Runs a task that can ask for [`polled_at`].
pub(crate) async fn with_poll_times(task: impl Future<Output = ()>) {
    let mut task = pin!(task);
    let polled = poll_fn(|context| {
        POLLED_AT.with(|it| it.set(now()));
        task.as_mut().poll(context)
    });
    POLLED_AT.scope(Cell::new(0), polled).await;
}

/// Returns when the task's current poll began. A call that has just returned a grant checked it since.
pub(crate) fn polled_at() -> Time {
    POLLED_AT.with(Cell::get)
}

/// A future that also returns the last time at which its event had not happened yet.
pub(crate) struct Watched<F> {
    event: Pin<Box<F>>,
    pending_at: Time,
}

impl<F> Watched<F> {
    pub(crate) fn new(event: F, pending_at: Time) -> Self {
        let event = Box::pin(event);
        Self { event, pending_at }
    }
}

impl<F: Future> Future for Watched<F> {
    type Output = (F::Output, Time);

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let began = now();
        let polled = self.event.as_mut().poll(context);
        if polled.is_pending() {
            self.pending_at = began;
        }
        polled.map(|output| (output, self.pending_at))
    }
}
