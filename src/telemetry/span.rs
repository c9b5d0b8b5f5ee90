//! The span of an acquire call.
//!
//! The calls of a blocking router run on one of ringlock's threads, which must not call the subscriber.
//! There the log's helper creates, updates and closes the span, and enters it for each event.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, OnceLock};

use tracing::{Level, Span};

use crate::runtime::{helper, log};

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
    /// Returns `None` if the log's queue has no room for a span with `text` bytes.
    pub(super) fn new(text: usize, create: impl FnOnce() -> Span + Send + 'static) -> Option<Self> {
        let span = Self(Some(Arc::default()));
        let create = |span: &OnceLock<Span>| _ = span.set(create());
        (span.clone().update(Some(Level::DEBUG), text, create)).then_some(span)
    }

    /// Consumes this handle, because dropping the last one closes the span.
    fn update(
        self,
        level: Option<Level>,
        text: usize,
        update: impl FnOnce(&OnceLock<Span>) + Send + 'static,
    ) -> bool {
        match self.0 {
            Some(span) if helper::must_not_block() => {
                return log::post(level, text, move || update(&span));
            }
            Some(span) => update(&span),
            None => {}
        }
        true
    }

    /// Always finds room, because the span must be closed by the helper.
    pub(super) fn record(self, field: &'static str, value: impl tracing::Value + Send + 'static) {
        self.update(None, 0, move |span| {
            _ = span.get().map(|it| it.record(field, value))
        });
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
