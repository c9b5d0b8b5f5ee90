//! Metric handles, each registered with the recorders that are installed when it is created.
//! `no_handles.rs` replaces this module without the `metrics` feature.
//!
//! Each version of the `metrics` crate has its own global recorder, and an exporter installs only
//! the one for its version. Every handle therefore reports to both supported versions. Without a
//! recorder, an update costs one branch.

use std::fmt;
use std::time::Duration;

use crate::telemetry::metric_names::Metric;

/// Whether metrics are compiled in. If not, measurements that only metrics need are skipped.
pub(crate) const METRICS_ENABLED: bool = true;

macro_rules! handle {
    ($(#[$doc:meta])* $handle:ident, $inner:ident, $register:ident) => {
        $(#[$doc])*
        #[derive(Clone)]
        pub(crate) struct $handle {
            newest: metrics::$inner,
            previous: metrics_0_24::$inner,
        }

        impl $handle {
            /// Registers a handle under `metric` with these labels.
            pub(crate) fn new(metric: &Metric, labels: &[(&'static str, &str)]) -> Self {
                Self {
                    newest: newest::register(metric, labels, |recorder, key, metadata| {
                        recorder.$register(key, metadata)
                    }),
                    previous: previous::register(metric, labels, |recorder, key, metadata| {
                        recorder.$register(key, metadata)
                    }),
                }
            }
        }

        impl Default for $handle {
            fn default() -> Self {
                Self {
                    newest: metrics::$inner::noop(),
                    previous: metrics_0_24::$inner::noop(),
                }
            }
        }

        impl fmt::Debug for $handle {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(stringify!($handle))
            }
        }
    };
}

handle!(
    /// A counter.
    CounterHandle, Counter, register_counter
);
handle!(
    /// A gauge.
    GaugeHandle, Gauge, register_gauge
);
handle!(
    /// A histogram.
    HistogramHandle, Histogram, register_histogram
);

impl CounterHandle {
    pub(crate) fn increment(&self) {
        self.newest.increment(1);
        self.previous.increment(1);
    }
}

impl GaugeHandle {
    pub(crate) fn set(&self, value: u32) {
        self.newest.set(value);
        self.previous.set(value);
    }

    pub(crate) fn increment(&self) {
        self.newest.increment(1);
        self.previous.increment(1);
    }

    pub(crate) fn decrement(&self) {
        self.newest.decrement(1);
        self.previous.decrement(1);
    }
}

impl HistogramHandle {
    #[cfg(feature = "redis")]
    pub(crate) fn record(&self, value: u32) {
        self.newest.record(value);
        self.previous.record(value);
    }

    pub(crate) fn record_duration(&self, span: Duration) {
        self.newest.record(span);
        self.previous.record(span);
    }
}

/// Defines the registration functions for one version of the `metrics` crate.
macro_rules! version {
    ($version:ident, $metrics:ident) => {
        mod $version {
            use $metrics::{Key, Label, Level, Metadata, Recorder, Unit, with_recorder};

            use crate::telemetry::metric_names::{ALL, Kind, Metric};

            pub(super) fn register<T>(
                metric: &Metric,
                labels: &[(&'static str, &str)],
                register: impl FnOnce(&dyn Recorder, &Key, &Metadata<'_>) -> T,
            ) -> T {
                let labels = labels
                    .iter()
                    .map(|(name, value)| Label::new(*name, (*value).to_owned()));
                let key = Key::from_parts(metric.name, labels.collect::<Vec<_>>());
                let metadata = Metadata::new("ringlock", Level::INFO, None);
                with_recorder(|recorder| register(recorder, &key, &metadata))
            }

            pub(super) fn describe() {
                with_recorder(|recorder| {
                    for metric in ALL {
                        let (name, text) = (metric.name.into(), metric.text.into());
                        let unit = if metric.is_in_seconds() {
                            Unit::Seconds
                        } else {
                            Unit::Count
                        };
                        match metric.kind {
                            Kind::Counter => recorder.describe_counter(name, Some(unit), text),
                            Kind::Gauge => recorder.describe_gauge(name, Some(unit), text),
                            Kind::Histogram => recorder.describe_histogram(name, Some(unit), text),
                        }
                    }
                });
            }
        }
    };
}

version!(newest, metrics);
version!(previous, metrics_0_24);

/// Describes every metric to the recorders.
pub(crate) fn describe() {
    newest::describe();
    previous::describe();
}
