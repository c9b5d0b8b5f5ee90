//! Emits a `tracing` event. A thread that must not block calls no subscriber and no `log` logger, not
//! even their filters. It copies the fields, and the log's helper emits the event.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};

use tracing::level_filters::LevelFilter;
use tracing::subscriber::NoSubscriber;
use tracing::{Dispatch, Level, Metadata, Span, dispatcher};
use tracing_core::callsite::{Callsite, DefaultCallsite};

use crate::runtime::{helper, log_queue};
use crate::telemetry::span;

/// Like `tracing::event!`, with the level and the target first.
macro_rules! emit {
    ($level:ident, $target:ident, $($fields:tt)+) => {{
        let site = $crate::telemetry::emit::site!($level, $target);
        if site.may_be_wanted() {
            let write = || tracing::event!(target: $target, tracing::Level::$level, $($fields)+);
            if $crate::telemetry::emit::on_this_thread(write).is_none() {
                emit!(@copy site (0) [target: $target, tracing::Level::$level,] $($fields)+)
            }
        }
    }};
    (@copy $site:ident $bytes:tt [$($copied:tt)+] $message:literal) => {{
        let message = std::fmt::format(format_args!($message));
        let bytes = $bytes + message.len();
        let is_posted = $site.post(bytes, Box::new(move || tracing::event!($($copied)+ "{}", message)));
        if !is_posted && log_queue::count_dropped() {
            helper::post_event(usize::MAX, 0, events_dropped);
        }
    }};
    (@copy $site:ident $bytes:tt $copied:tt %$name:ident, $($rest:tt)+) => { emit!(@copy $site $bytes $copied $name = %$name, $($rest)+) };
    (@copy $site:ident $bytes:tt $copied:tt $name:ident, $($rest:tt)+) => { emit!(@copy $site $bytes $copied $name = $name, $($rest)+) };
    (@copy $site:ident $bytes:tt [$($copied:tt)+] ?$name:ident, $($rest:tt)+) => { emit!(@copy $site $bytes [$($copied)+ ?$name,] $($rest)+) };
    (@copy $site:ident $bytes:tt [$($copied:tt)+] $name:ident = %$value:expr, $($rest:tt)+) => {{
        let text = $value.to_string();
        emit!(@copy $site ($bytes + text.capacity()) [$($copied)+ $name = %text,] $($rest)+)
    }};
    (@copy $site:ident $bytes:tt [$($copied:tt)+] $name:ident = $value:expr, $($rest:tt)+) => {{
        let value = $value.to_owned();
        emit!(@copy $site $bytes [$($copied)+ $name = value,] $($rest)+)
    }};
}

/// Declares a [`Site`] for an event.
macro_rules! site {
    ($level:ident, $target:ident) => {{
        use $crate::telemetry::emit::Site;
        static SITE: Site = Site::new(&METADATA);
        static METADATA: tracing::Metadata<'_> = tracing_core::metadata! {
            name: "ringlock",
            target: $target,
            level: tracing::Level::$level,
            fields: &["event", "key", "node", "message"],
            callsite: &SITE.callsite,
            kind: tracing::metadata::Kind::EVENT.hint(),
        };
        &SITE
    }};
}

pub(super) use {emit, site};

/// A place that emits events. `tracing` keeps a record there of whether any subscriber wants them.
pub(super) struct Site {
    pub(super) callsite: DefaultCallsite,
    /// Registering the callsite calls the subscribers, so that is left to the helper too.
    is_registered: AtomicBool,
}

impl Site {
    pub(super) const fn new(metadata: &'static Metadata<'static>) -> Self {
        Self {
            callsite: DefaultCallsite::new(metadata),
            is_registered: AtomicBool::new(false),
        }
    }

    /// Returns false if nobody wants these events.
    #[inline]
    pub(super) fn may_be_wanted(&'static self) -> bool {
        let level = *self.callsite.metadata().level();
        let is_known = || !helper::must_not_block() || self.is_registered.load(Ordering::Acquire);
        let is_for_subscriber =
            level <= LevelFilter::current() && !(is_known() && self.callsite.interest().is_never());
        // A logger rarely gets events beside a subscriber, and debug events are too many to pass on in vain.
        is_for_subscriber
            || level < Level::DEBUG && log::max_level() > log::LevelFilter::Off
            || log::max_level() >= log::Level::Debug && has_no_subscriber()
    }

    fn register(&'static self) {
        self.callsite.interest();
        self.is_registered.store(true, Ordering::Release);
    }

    /// Has another thread call `emit`, in the span of the current call. Returns false if there is no room.
    pub(super) fn post(&'static self, text: usize, emit: Box<dyn FnOnce() + Send>) -> bool {
        let span = span::current();
        let job = move || {
            self.register();
            let _entered = span.as_deref().map(Span::enter);
            emit();
        };
        let limit = match *self.callsite.metadata().level() {
            Level::ERROR => log_queue::ERROR_LIMIT,
            Level::WARN => log_queue::WARN_LIMIT,
            Level::INFO => log_queue::INFO_LIMIT,
            _ => log_queue::DEBUG_LIMIT,
        };
        helper::post_event(limit, text, job)
    }
}

pub(super) fn has_no_subscriber() -> bool {
    dispatcher::get_default(Dispatch::is::<NoSubscriber>)
}

/// Runs `call`, which calls the subscriber, unless this thread must not block or is ending.
///
/// The thread-locals of a subscriber may be destroyed before one of the application that holds a guard, and a panic
/// in a destructor aborts the process. Thread-locals are destroyed in the reverse order of their first use, so one
/// that is first used after a call shows whether the subscriber's still exist. Nothing shows that for a thread's
/// first call.
pub(super) fn on_this_thread<T>(call: impl FnOnce() -> T) -> Option<T> {
    struct Witness;
    impl Drop for Witness {
        fn drop(&mut self) {
            IS_ENDING.set(true);
        }
    }
    thread_local! {
        static IS_ENDING: Cell<bool> = const { Cell::new(false) };
        static WITNESS: Witness = const { Witness };
    }
    if helper::must_not_block() || IS_ENDING.get() {
        return None;
    }
    let output = catch_unwind(AssertUnwindSafe(call)).ok();
    let _ = WITNESS.try_with(|_| ());
    output
}
