//! Events, metrics and the dashboard, compared with the guide.

mod dashboard;
mod events;
#[cfg(feature = "metrics")]
mod metrics;
