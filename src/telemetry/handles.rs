//! Metric handles, each registered with the recorders that are installed when it is created.
//! `no_handles.rs` replaces this module without the `metrics` feature.
//!
//! Each version of the `metrics` crate has its own global recorder, and an exporter installs only
//! the one for its version. Every handle therefore reports to both supported versions. Without a
//! recorder, an update does nothing.
//!
//! A thread that must not block calls no recorder. It adds its updates to the handle, and a helper
//! reports them a moment later, unless a caller does so first (`lease/resume.rs`).

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::runtime::Handle;

use crate::runtime::application::ApplicationContext;
use crate::runtime::fork::PerProcess;
use crate::runtime::helper::{self, Helper, Slot};
use crate::telemetry::metric_names::Metric;

/// Whether metrics are compiled in. If not, measurements that only metrics need are skipped.
pub(crate) const METRICS_ENABLED: bool = true;

/// How long the helper collects updates before it reports them.
const REPORT_DELAY: Duration = Duration::from_millis(20);

/// How long a caller waits for another thread's report, and how long its own may take. What is left
/// for a slow recorder stays with the helper.
const CALLER_TIMEOUT: Duration = Duration::from_millis(4);

/// The most that one update counts toward that time, because the thread may have been preempted.
const MAX_UPDATE_TIME: Duration = Duration::from_millis(1);

/// The most samples that a histogram keeps while its recorder blocks. Counters and gauges lose nothing.
const MAX_PENDING_SAMPLES: usize = 1 << 18;

/// The updates for which a buffer keeps its memory after a burst.
const KEPT_CAPACITY: usize = 64;

/// Not the helper of the log, which may be slow.
static HELPER: Slot = Slot::new();

static BACKLOG: PerProcess<Backlog> = PerProcess::new();

/// Set from an update until it has been reported.
static HAS_PENDING: AtomicBool = AtomicBool::new(false);

macro_rules! handle {
    ($handle:ident) => {
        #[derive(Clone, Default)]
        pub(crate) struct $handle(Option<Arc<Series>>);

        impl $handle {
            /// Registers a handle under `metric` with these labels.
            pub(crate) fn new(metric: &Metric, labels: &[(&'static str, &str)]) -> Self {
                Self(Some(Series::new(metric, labels)))
            }

            fn update(&self, update: Update) {
                if let Some(series) = &self.0 {
                    series.update(update);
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

handle!(CounterHandle);
handle!(GaugeHandle);
handle!(HistogramHandle);

impl CounterHandle {
    pub(crate) fn increment(&self) {
        self.update(Update::Add(1));
    }
}

impl GaugeHandle {
    pub(crate) fn set(&self, value: u32) {
        self.update(Update::Set(value));
    }

    pub(crate) fn increment(&self) {
        self.update(Update::Add(1));
    }

    pub(crate) fn decrement(&self) {
        self.update(Update::Add(-1));
    }
}

impl HistogramHandle {
    #[cfg(feature = "redis")]
    pub(crate) fn record(&self, value: u32) {
        self.update(Update::Record(value.into()));
    }

    pub(crate) fn record_duration(&self, span: Duration) {
        self.update(Update::Record(span.as_secs_f64()));
    }
}

#[derive(Clone, Copy)]
enum Update {
    Add(i64),
    Set(u32),
    Record(f64),
}

/// One metric with one set of labels.
struct Series {
    recorders: OnceLock<Recorders>,
    /// The application's runtime, which a recorder may use.
    runtime: Option<Handle>,
    /// `None` in a process without ringlock's threads, where every update is reported at once.
    helper: Option<Arc<Helper>>,
    /// The updates that have yet to be reported. Not empty only if the series is in the backlog.
    pending: Mutex<Vec<Update>>,
}

struct Recorders(newest::Handle, previous::Handle);

impl Recorders {
    fn apply(&self, update: Update) {
        self.0.apply(update);
        self.1.apply(update);
    }
}

impl Series {
    fn new(metric: &Metric, labels: &[(&'static str, &str)]) -> Arc<Self> {
        let (name, kind) = (metric.name, metric.kind);
        let labels: Vec<_> = labels.iter().map(|it| (it.0, it.1.to_owned())).collect();
        let register = move || {
            Recorders(
                newest::Handle::register(name, kind, &labels),
                previous::Handle::register(name, kind, &labels),
            )
        };
        let series = Arc::new(Self {
            recorders: OnceLock::new(),
            runtime: ApplicationContext::current().runtime,
            helper: (helper::SHARED.running()).map(|log| HELPER.running_or_start().unwrap_or(log)),
            pending: Mutex::default(),
        });
        let Some(helper) = series.helper.clone().filter(|_| helper::must_not_block()) else {
            series.recorders.get_or_init(register);
            return series;
        };
        let (own, application) = (Arc::clone(&series), ApplicationContext::current());
        helper.post(move || {
            application.with_signals(|| own.recorders.get_or_init(register));
            own.add_to_backlog();
        });
        series
    }

    fn update(self: &Arc<Self>, update: Update) {
        // A `Set` always takes the way of the earlier ones, so that it cannot overtake them.
        let is_deferred =
            (helper::must_not_block() || matches!(update, Update::Set(_))) && self.helper.is_some();
        if let Some(recorders) = self.recorders.get().filter(|_| !is_deferred) {
            return recorders.apply(update);
        }
        let mut pending = self.pending.lock();
        let count = pending.len();
        match (pending.last_mut(), update) {
            (Some(Update::Add(sum)), Update::Add(more)) => *sum += more,
            (Some(last), Update::Set(_)) => *last = update,
            _ if count < MAX_PENDING_SAMPLES => pending.push(update),
            _ => {}
        }
        drop(pending);
        if count == 0 {
            Arc::clone(self).add_to_backlog();
        }
    }

    fn add_to_backlog(self: Arc<Self>) {
        let (backlog, helper) = (BACKLOG.get(), self.helper.clone());
        let mut series = backlog.series.lock();
        series.push(self);
        HAS_PENDING.store(true, Ordering::Release);
        drop(series);
        if let Some(helper) = helper
            && !backlog.is_report_due.swap(true, Ordering::AcqRel)
        {
            // Signals stay blocked. These reports are so frequent that the helper would otherwise take
            // a signal that the application has blocked since it connected.
            #[expect(clippy::disallowed_methods, reason = "runs on a helper")]
            helper.post(move || {
                std::thread::sleep(REPORT_DELAY);
                backlog.is_report_due.store(false, Ordering::Release);
                backlog.report(&mut backlog.buffers.lock(), || true);
            });
        }
    }
}

/// The series of a process that have pending updates.
#[derive(Default)]
struct Backlog {
    series: Mutex<Vec<Arc<Series>>>,
    /// Whether the helper is about to report.
    is_report_due: AtomicBool,
    /// Held during a report, which keeps the updates of a series in order.
    buffers: Mutex<Buffers>,
}

/// The series and updates that a report has taken.
#[derive(Default)]
struct Buffers {
    series: Vec<Arc<Series>>,
    /// The rest of the last series' updates, newest first.
    updates: Vec<Update>,
}

impl Backlog {
    /// Reports the pending updates for as long as `may_go_on` returns true after each.
    fn report(&self, buffers: &mut Buffers, mut may_go_on: impl FnMut() -> bool) {
        let Buffers { series, updates } = buffers;
        series.splice(..0, self.series.lock().drain(..));
        while let Some(last) = series.last() {
            // A series returns to the backlog when it has been registered.
            if let Some(recorders) = last.recorders.get() {
                if updates.is_empty() {
                    let mut pending = last.pending.lock();
                    updates.extend(pending.drain(..).rev());
                    pending.shrink_to(KEPT_CAPACITY);
                }
                let _entered = last.runtime.as_ref().map(Handle::enter);
                while let Some(update) = updates.pop() {
                    recorders.apply(update);
                    if !may_go_on() {
                        return;
                    }
                }
            }
            series.pop();
        }
        updates.shrink_to(KEPT_CAPACITY);
        let series = self.series.lock();
        HAS_PENDING.store(!series.is_empty(), Ordering::Release);
    }
}

/// Reports the pending updates unless the caller is one of several workers. Any other caller is typically
/// `main` or a test, which may read its metrics right after a call.
#[inline]
pub(crate) fn report_after_call() {
    let is_one_of_several = || {
        let runtime = tokio::task::try_id().and_then(|_| Handle::try_current().ok());
        runtime.is_some_and(|it| it.metrics().num_workers() > 1)
    };
    if has_pending() && !is_one_of_several() {
        report_pending();
    }
}

#[inline]
fn has_pending() -> bool {
    HAS_PENDING.load(Ordering::Acquire)
}

/// Reports the pending updates on this thread, if it may block and the recorders are fast.
pub(crate) fn report_pending() {
    // A thread that is ending can no longer enter a runtime.
    let is_ending = || Handle::try_current().is_err_and(|it| it.is_thread_local_destroyed());
    if !has_pending() || helper::must_not_block() || is_ending() {
        return;
    }
    let backlog = BACKLOG.get();
    if let Some(mut buffers) = backlog.buffers.try_lock_for(CALLER_TIMEOUT) {
        let (mut spent, mut before) = (Duration::ZERO, Instant::now());
        let has_time = || {
            let now = Instant::now();
            spent += (now - std::mem::replace(&mut before, now)).min(MAX_UPDATE_TIME);
            spent < CALLER_TIMEOUT
        };
        // A router may be dropped with a thread-local, after those of the recorder. A panic would abort.
        let _ = catch_unwind(AssertUnwindSafe(|| backlog.report(&mut buffers, has_time)));
    }
}

/// Defines the registration functions for one version of the `metrics` crate.
macro_rules! version {
    ($version:ident, $metrics:ident) => {
        mod $version {
            use $metrics::{
                Counter, Gauge, Histogram, Key, Label, Level, Metadata, Unit, with_recorder,
            };

            use super::Update;
            use crate::telemetry::metric_names::{ALL, Kind};

            pub(super) enum Handle {
                Counter(Counter),
                Gauge(Gauge),
                Histogram(Histogram),
            }

            impl Handle {
                pub(super) fn register(
                    name: &'static str,
                    kind: Kind,
                    labels: &[(&'static str, String)],
                ) -> Self {
                    let labels = labels.iter().map(|it| Label::new(it.0, it.1.clone()));
                    let key = &Key::from_parts(name, labels.collect::<Vec<_>>());
                    let metadata = &Metadata::new("ringlock", Level::INFO, None);
                    with_recorder(|it| match kind {
                        Kind::Counter => Self::Counter(it.register_counter(key, metadata)),
                        Kind::Gauge => Self::Gauge(it.register_gauge(key, metadata)),
                        Kind::Histogram => Self::Histogram(it.register_histogram(key, metadata)),
                    })
                }

                pub(super) fn apply(&self, update: Update) {
                    match (self, update) {
                        (Self::Counter(it), Update::Add(more)) => it.increment(more.unsigned_abs()),
                        (Self::Gauge(it), Update::Add(less @ ..0)) => it.decrement(-less as f64),
                        (Self::Gauge(it), Update::Add(more)) => it.increment(more as f64),
                        (Self::Gauge(it), Update::Set(value)) => it.set(value),
                        (Self::Histogram(it), Update::Record(value)) => it.record(value),
                        _ => debug_assert!(false, "a handle's type matches its metric"),
                    }
                }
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
