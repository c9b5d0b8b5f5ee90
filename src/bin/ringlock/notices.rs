//! Controls the library's notices, which go to stderr when a program has no `tracing` subscriber,
//! as is the case for the CLI.

use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber, subscriber};

/// Suppresses the notices, for when stderr carries JSON or YAML.
pub(crate) fn suppress() {
    // There is no other subscriber, so this cannot fail.
    let _ = subscriber::set_global_default(NullSubscriber);
}

/// A subscriber that discards all events, which keeps notices off stderr.
struct NullSubscriber;

impl Subscriber for NullSubscriber {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        false
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::OFF)
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, _: &Event<'_>) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
