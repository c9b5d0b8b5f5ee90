//! The span of an acquire call.
//!
//! The calls of a blocking router run on one of ringlock's threads, which must not call the subscriber.
//! There the log's helper creates, updates and closes the span, and enters it for each event.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, OnceLock};

use tracing::Span;

use crate::runtime::helper;

tokio::task_local! {
    static CURRENT: CallSpan;
}

/// A handle to a span, which the helper may have yet to create.
#[derive(Clone, Default)]
pub(crate) struct CallSpan(Option<Arc<OnceLock<Span>>>);

/// Returns the span of the call that is being polled.
pub(super) fn current() -> CallSpan {
    CURRENT.try_with(CallSpan::clone).unwrap_or_default()
}

impl CallSpan {
    pub(super) fn new(create: impl FnOnce() -> Span + Send + 'static) -> Self {
        let span = Self(Some(Arc::default()));
        span.clone().update(|span| _ = span.set(create()));
        span
    }

    /// Consumes this handle, because dropping the last one closes the span. So no update is dropped.
    fn update(self, update: impl FnOnce(&OnceLock<Span>) + Send + 'static) {
        let Some(span) = self.0 else { return };
        if helper::must_not_block() {
            helper::post_event(usize::MAX, 0, move || update(&span));
        } else {
            update(&span);
        }
    }

    pub(super) fn record(self, field: &'static str, value: impl tracing::Value + Send + 'static) {
        self.update(move |span| _ = span.get().map(|it| it.record(field, value)));
    }

    pub(super) fn in_scope<T>(&self, work: impl FnOnce() -> T) -> T {
        let span = self.0.as_deref().and_then(OnceLock::get);
        let _entered = span.filter(|_| !helper::must_not_block()).map(Span::enter);
        work()
    }

    /// Polls and drops `call` as the current call.
    pub(super) async fn run<T>(self, call: impl Future<Output = T>) -> T {
        let mut call = pin!(CURRENT.scope(self.clone(), call));
        poll_fn(|context| self.in_scope(|| call.as_mut().poll(context))).await
    }
}
