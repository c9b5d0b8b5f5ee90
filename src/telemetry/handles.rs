//! Metric handles, each registered with the recorders that are installed when it is created.
//! `no_handles.rs` replaces this module without the `metrics` feature.
//!
//! Each version of the `metrics` crate has its own global recorder, and an exporter installs only
//! the one for its version. Every handle therefore reports to both supported versions. Without a
//! recorder, an update costs one branch.

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::runtime::application::ApplicationThread;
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
            /// Replaces this handle if the application's thread has its own recorders.
            local: Option<Arc<OnceLock<Self>>>,
        }

        impl $handle {
            /// Registers a handle under `metric` with these labels.
            pub(crate) fn new(metric: &Metric, labels: &[(&'static str, &str)]) -> Self {
                let mut handle = Self::register(metric.name, labels);
                if let Some(thread) = ApplicationThread::of_current_task() {
                    let local = Arc::clone(handle.local.get_or_insert_default());
                    let (name, used) = (metric.name, recorder_ids());
                    let labels: Vec<_> = labels.iter().map(|it| (it.0, it.1.to_owned())).collect();
                    thread.post(Box::new(move || {
                        if recorder_ids() != used {
                            let labels: Vec<_> = labels.iter().map(|it| (it.0, &*it.1)).collect();
                            local.get_or_init(|| Self::register(name, &labels));
                        }
                    }));
                }
                handle
            }

            fn target(&self) -> &Self {
                self.local.as_deref().and_then(OnceLock::get).unwrap_or(self)
            }

            fn register(metric: &'static str, labels: &[(&'static str, &str)]) -> Self {
                Self {
                    local: None,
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
                    local: None,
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
        self.target().newest.increment(1);
        self.target().previous.increment(1);
    }
}

impl GaugeHandle {
    pub(crate) fn set(&self, value: u32) {
        self.target().newest.set(value);
        self.target().previous.set(value);
    }

    pub(crate) fn increment(&self) {
        self.target().newest.increment(1);
        self.target().previous.increment(1);
    }

    pub(crate) fn decrement(&self) {
        self.target().newest.decrement(1);
        self.target().previous.decrement(1);
    }
}

impl HistogramHandle {
    #[cfg(feature = "redis")]
    pub(crate) fn record(&self, value: u32) {
        self.target().newest.record(value);
        self.target().previous.record(value);
    }

    pub(crate) fn record_duration(&self, span: Duration) {
        self.target().newest.record(span);
        self.target().previous.record(span);
    }
}

/// Defines the registration functions for one version of the `metrics` crate.
macro_rules! version {
    ($version:ident, $metrics:ident) => {
        mod $version {
            use $metrics::{Key, Label, Level, Metadata, Recorder, Unit, with_recorder};

            use crate::telemetry::metric_names::{ALL, Kind};

            pub(super) fn recorder_id() -> usize {
                with_recorder(|recorder| std::ptr::from_ref(recorder).addr())
            }

            pub(super) fn register<T>(
                metric: &'static str,
                labels: &[(&'static str, &str)],
                register: impl FnOnce(&dyn Recorder, &Key, &Metadata<'_>) -> T,
            ) -> T {
                let labels = labels
                    .iter()
                    .map(|(name, value)| Label::new(*name, (*value).to_owned()));
                let key = Key::from_parts(metric, labels.collect::<Vec<_>>());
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

/// Identifies the recorders of the current thread.
fn recorder_ids() -> (usize, usize) {
    (newest::recorder_id(), previous::recorder_id())
}

/// Describes every metric to the recorders.
pub(crate) fn describe() {
    newest::describe();
    previous::describe();
}
