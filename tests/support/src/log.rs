//! A `tracing` subscriber that is a closure.

use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::{Dispatch, Event, Level, Metadata, Subscriber};

/// Returns a subscriber that calls `write` with the name and the key of each event up to `level`.
pub fn log_to(level: Level, write: impl Fn(String) + Send + Sync + 'static) -> Dispatch {
    crate::share_callsites();
    Dispatch::new(Log(level, write))
}

struct Log<F>(Level, F);

impl<F: Fn(String) + 'static> Subscriber for Log<F> {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= self.0
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(self.0.into())
    }

    fn event(&self, event: &Event<'_>) {
        let mut words = Vec::new();
        event.record(
            &mut |field: &tracing::field::Field, value: &dyn std::fmt::Debug| {
                if ["event", "key"].contains(&field.name()) {
                    words.push(format!("{value:?}").replace('"', ""));
                }
            },
        );
        self.1(words.join(" "));
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
