//! Emits a `tracing` event without letting a subscriber block one of ringlock's threads.

use tracing::subscriber::NoSubscriber;
use tracing::{Dispatch, Span, dispatcher};

use crate::runtime::application::ApplicationThread;
use crate::runtime::output;

/// Like `tracing::event!`, with the level and the target first. On ringlock's threads, it copies the
/// fields so that another thread can emit the event.
macro_rules! emit {
    ($level:ident, $target:ident, $($fields:tt)+) => {
        if $crate::runtime::output::must_not_block()
            && tracing::Level::$level <= tracing::level_filters::LevelFilter::current()
            && (tracing::event_enabled!(target: $target, tracing::Level::$level)
                || $crate::telemetry::emit::fallback_thread().is_some())
        {
            emit!(@copy [target: $target, tracing::Level::$level,] $($fields)+)
        } else {
            tracing::event!(target: $target, tracing::Level::$level, $($fields)+)
        }
    };
    (@copy [$($copied:tt)+] $message:literal) => {{
        let message = std::fmt::format(format_args!($message));
        $crate::telemetry::emit::in_background(Box::new(move || tracing::event!($($copied)+ "{}", message)))
    }};
    (@copy $copied:tt %$name:ident, $($rest:tt)+) => { emit!(@copy $copied $name = %$name, $($rest)+) };
    (@copy $copied:tt $name:ident, $($rest:tt)+) => { emit!(@copy $copied $name = $name, $($rest)+) };
    (@copy [$($copied:tt)+] ?$name:ident, $($rest:tt)+) => { emit!(@copy [$($copied)+ ?$name,] $($rest)+) };
    (@copy [$($copied:tt)+] $name:ident = %$value:expr, $($rest:tt)+) => {{
        let text = $value.to_string();
        emit!(@copy [$($copied)+ $name = %text,] $($rest)+)
    }};
    (@copy [$($copied:tt)+] $name:ident = $value:expr, $($rest:tt)+) => {{
        let value = $value.to_owned();
        emit!(@copy [$($copied)+ $name = value,] $($rest)+)
    }};
}

pub(super) use emit;

/// If the current task has no subscriber, returns a thread that may have been given one since.
pub(super) fn fallback_thread() -> Option<ApplicationThread> {
    dispatcher::get_default(Dispatch::is::<NoSubscriber>)
        .then(ApplicationThread::of_current_task)?
}

/// Has another thread call `emit` with the current subscriber and span.
pub(super) fn in_background(emit: Box<dyn FnOnce() + Send>) {
    if let Some(thread) = fallback_thread() {
        return thread.post(emit);
    }
    let (subscriber, span) = (dispatcher::get_default(Dispatch::clone), Span::current());
    output::write(Box::new(move || {
        dispatcher::with_default(&subscriber, || span.in_scope(emit))
    }));
}
