//! Acquires a renewing lease again if it expired while its call was not polled, as happens in a
//! buffered stream with a slow consumer.
//!
//! The first grant is not renewed until the caller takes it, or a future that is never polled again
//! would keep its key. A caller that has come back gets one attempt in a background task, so that
//! this lease is renewed however late the next poll is.

use std::time::Duration;

use tokio::sync::oneshot;

use crate::acquire::{Acquire, Acquiring};
use crate::runtime::executor::Executor;

impl Acquire {
    /// Returns the settings for a second try after [`TooSlow`](crate::Error::TooSlow), if the call gets one.
    pub(super) fn second_try(&self) -> Option<Self> {
        let is_due = self.keep_alive.is_some() && !self.rare().is_second_try;
        is_due.then(|| {
            let mut again = self.clone().wait(Duration::ZERO);
            again.rare_mut().is_second_try = true;
            again
        })
    }
}

/// Runs a second try. Returns its guard, unless the try has failed or the guard `is_lost` by now.
pub(super) async fn run<G: Send + 'static>(
    executor: &Executor,
    call: Acquiring<G>,
    is_lost: fn(&G) -> bool,
) -> Option<G> {
    let (sender, result) = oneshot::channel();
    executor.spawn(async { drop(sender.send(call.await)) });
    let guard = result.await.ok()?.ok()?;
    (!is_lost(&guard)).then_some(guard)
}
