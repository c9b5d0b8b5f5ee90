//! A router's telemetry: `tracing` events, metrics and statistics.

pub(crate) mod class;
mod emit;
pub(crate) mod events;
#[cfg(feature = "metrics")]
pub(crate) mod handles;
#[cfg(not(feature = "metrics"))]
#[path = "telemetry/no_handles.rs"]
pub(crate) mod handles;
pub(crate) mod hot_keys;
pub(crate) mod metric_names;
pub(crate) mod metrics;
pub(crate) mod notice;
pub(crate) mod span;
pub(crate) mod stats;

pub use hot_keys::HotKey;
#[cfg(feature = "metrics")]
pub use metric_names::histogram_buckets;
pub use stats::Stats;
