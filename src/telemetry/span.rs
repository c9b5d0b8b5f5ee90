//! The span of an acquire call.

use std::sync::Arc;

use tracing::{Instrument, Span};

tokio::task_local! {
    static CURRENT: CallSpan;
}

/// A handle to a span. Unlike a `Span`, it is cloned without calling the subscriber.
pub(crate) type CallSpan = Arc<Span>;

/// Returns the span of the call that is being polled.
pub(super) fn current() -> Option<CallSpan> {
    CURRENT.try_with(Arc::clone).ok()
}

/// Polls and drops `call` as the current call.
pub(super) fn run<F: Future>(span: &CallSpan, call: F) -> impl Future<Output = F::Output> + use<F> {
    let call = CURRENT.scope(Arc::clone(span), call);
    call.instrument(Span::clone(span))
}
