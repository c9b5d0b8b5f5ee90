//! The steps that every acquire call has, whatever kind of lock it takes.

use std::time::Duration;

use tokio::sync::oneshot;
use tokio::task::coop;

use crate::acquire::{Acquire, Acquiring};
use crate::error::Error;
use crate::proto::lease::{Fence, Key};
use crate::telemetry::events;
use crate::telemetry::metrics::LockKind;
use crate::telemetry::span::CallSpan;
use crate::telemetry::stats::CallMetrics;

/// The builder of one kind of lock.
pub(super) trait Call: Clone + IntoFuture<IntoFuture = Acquiring<Self::Held>> {
    type Held: Send + 'static;

    fn settings(&self) -> &Acquire;

    fn kind(&self) -> LockKind {
        self.settings().kind()
    }

    fn settings_mut(&mut self) -> &mut Acquire;

    /// Returns `None` if the call will fail for its keys, and so need not wait for a connection.
    fn first_key(&self) -> Option<&Key>;

    /// Takes the lock on a connected router, and records the grant in `metrics`.
    fn take(
        &self,
        metrics: &mut CallMetrics,
    ) -> impl Future<Output = Result<Self::Held, Error>> + Send;

    fn is_lost(held: &Self::Held) -> bool;

    /// Returns true if the call failed because a lease ended before its caller could get it.
    fn was_too_slow(error: &Error) -> bool {
        matches!(error, Error::TooSlow { .. })
    }
}

/// Returns the future of `call`, which records its result in `span` if the call is traced.
#[inline]
pub(super) fn start<C: Call + Send + Sync + 'static>(
    call: C,
    span: Option<CallSpan>,
    fence: fn(&C::Held) -> Option<Fence>,
) -> Acquiring<C::Held> {
    let origin = call.settings().leases.lifecycle().origin.clone();
    let skips = call.settings().retry.skips();
    match span {
        None => Acquiring::new(&origin, Box::pin(run(call))),
        Some(span) => {
            let traced = events::traced(span, skips, run(call), fence);
            Acquiring::new(&origin, Box::pin(traced))
        }
    }
}

/// Runs `call` to completion.
#[allow(
    clippy::manual_async_fn,
    reason = "an async fn would store `call` twice"
)]
fn run<C: Call>(mut call: C) -> impl Future<Output = Result<C::Held, Error>> {
    async move {
        // With retained leases or in-memory nodes, a call may never wait. Without this yield point,
        // a task that acquires in a loop would starve other tasks.
        coop::consume_budget().await;
        call.settings().leases.flush_at_exit();
        let mut metrics = call.settings().begin_metrics(call.kind());
        if !call.settings().leases.readiness.is_connected() && call.first_key().is_some() {
            let connected = Box::pin(async {
                let key = call.first_key().cloned();
                call.settings_mut().await_connect(key).await
            })
            .await;
            connected.map_err(|error| metrics.failed(error, false))?;
        }
        let _active = call.settings().leases.active_calls.enter();
        // The box keeps the error out of this future, which every waiter has.
        let failure = match call.take(&mut metrics).await {
            Ok(held) => return Ok(held),
            Err(error) => {
                let error = metrics.failed(error, call.settings().retry.skips());
                Box::pin(second_try(&call, error))
            }
        };
        failure.await
    }
}

/// Acquires a renewing lease again if it expired while its call was not polled, as happens in a
/// buffered stream with a slow consumer. Otherwise returns `error`.
///
/// The first grant is not renewed until the caller takes it, or a future that is never polled again
/// would keep its key. A caller that has come back gets one attempt in a background task, so that
/// this lease is renewed however late the next poll is.
async fn second_try<C: Call>(call: &C, error: Error) -> Result<C::Held, Error> {
    let first = call.settings();
    if !C::was_too_slow(&error) || first.renewal().is_none() || first.rare().is_second_try {
        return Err(error);
    }
    let mut again = call.clone();
    *again.settings_mut() = first.clone().wait(Duration::ZERO);
    again.settings_mut().rare_mut().is_second_try = true;
    let (again, (sender, result)) = (again.into_future(), oneshot::channel());
    (first.leases.executor).spawn(async { drop(sender.send(again.await)) });
    match result.await {
        Ok(Ok(held)) if !C::is_lost(&held) => Ok(held),
        _ => Err(error),
    }
}
