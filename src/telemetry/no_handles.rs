//! Zero-sized, no-op replacements for `handles.rs`, used without the `metrics` feature.

use std::time::Duration;

use crate::telemetry::metric_names::Metric;

/// Whether metrics are compiled in.
pub(crate) const METRICS_ENABLED: bool = false;

macro_rules! handle {
    ($handle:ident) => {
        #[derive(Clone, Debug, Default)]
        pub(crate) struct $handle;

        impl $handle {
            pub(crate) fn new(_: &Metric, _: &[(&'static str, &str)]) -> Self {
                Self
            }
        }
    };
}

handle!(CounterHandle);
handle!(GaugeHandle);
handle!(HistogramHandle);

impl CounterHandle {
    pub(crate) fn increment(&self) {}
}

impl GaugeHandle {
    pub(crate) fn set(&self, _: u32) {}

    pub(crate) fn increment(&self) {}

    pub(crate) fn decrement(&self) {}
}

impl HistogramHandle {
    #[cfg(feature = "redis")]
    pub(crate) fn record(&self, _: u32) {}

    pub(crate) fn record_duration(&self, _: Duration) {}
}

pub(crate) fn describe() {}

pub(crate) fn report_after_call() {}

pub(crate) fn report_pending() {}
