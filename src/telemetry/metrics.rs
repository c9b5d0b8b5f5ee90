//! The metrics of routers and nodes. Handles are registered once, with the recorder
//! installed at that time, and kept.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::error::Error;
use crate::proto::node::message::{Answer, NodeState, NodeStatus, Request, ViewId};
use crate::proto::time::Instant;
use crate::runtime::fork::PerProcess;
use crate::telemetry::class::{Class, MAX_CLASSES};
use crate::telemetry::handles::{
    CounterHandle, GaugeHandle, HistogramHandle, METRICS_ENABLED, describe,
};
use crate::telemetry::metric_names::{self, Metric};

/// For each [`Series`], the [`rank`] of the oldest lease that any router of this process has renewed, or 0.
static OLDEST: PerProcess<[[AtomicU64; MAX_CLASSES]; 4]> = PerProcess::new();

/// Returns a number that is higher for an older lease.
fn rank(granted_at: Instant) -> u64 {
    !granted_at.as_nanos()
}

/// What a call or a lease is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LockKind {
    Lock,
    Reader,
    Permit,
    Election,
}

/// The labels under which a call or a lease is counted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Series {
    pub(crate) kind: LockKind,
    pub(crate) class: Class,
}

/// Registers one handle for each value of the last label of `metric`. `first` are the labels before it.
fn each<T, const N: usize>(
    metric: &Metric,
    first: &[(&'static str, &str)],
    new: impl Fn(&Metric, &[(&'static str, &str)]) -> T,
) -> [T; N] {
    let (name, values) = metric.labels.last().copied().unwrap_or_default();
    std::array::from_fn(|at| {
        let mut labels = first.to_vec();
        labels.extend(values.get(at).map(|value| (name, *value)));
        new(metric, &labels)
    })
}

/// The metrics of one [`Series`].
#[derive(Debug)]
pub(crate) struct SeriesMeter {
    /// One for each [`Outcome`].
    pub(super) acquires: [CounterHandle; 6],
    pub(super) wait: HistogramHandle,
    hold: HistogramHandle,
    pub(super) held: GaugeHandle,
    oldest: GaugeHandle,
}

impl SeriesMeter {
    #[cold]
    fn new(Series { kind, class }: Series) -> Self {
        let (name, kinds) = metric_names::KIND;
        let mut labels = vec![(name, kinds[kind as usize])];
        labels.extend(class.name().map(|it| (metric_names::CLASS.0, it)));
        Self {
            acquires: each(&metric_names::ACQUIRES, &labels, CounterHandle::new),
            wait: HistogramHandle::new(&metric_names::ACQUIRE_WAIT, &labels),
            hold: HistogramHandle::new(&metric_names::HOLD, &labels),
            held: GaugeHandle::new(&metric_names::HELD, &labels),
            oldest: GaugeHandle::new(&metric_names::OLDEST, &labels),
        }
    }
}

/// The router metrics that have no counterpart in `Stats`.
#[derive(Debug)]
pub(crate) struct RouterMeter {
    /// By kind and class. A class is registered at its first use.
    series: Box<[[OnceLock<Box<SeriesMeter>>; MAX_CLASSES]; 4]>,
    oldest_ranks: Arc<[[AtomicU64; MAX_CLASSES]; 4]>,
    epoch: GaugeHandle,
    joint: GaugeHandle,
}

impl Default for RouterMeter {
    fn default() -> Self {
        use LockKind::{Election, Lock, Permit, Reader};
        describe();
        let meter = Self {
            series: Box::default(),
            oldest_ranks: OLDEST.get(),
            epoch: GaugeHandle::new(&metric_names::EPOCH, &[]),
            joint: GaugeHandle::new(&metric_names::VIEW_JOINT, &[]),
        };
        for kind in [Lock, Reader, Permit, Election] {
            let class = Class::NONE;
            meter.update(Series { kind, class }, |_| {});
        }
        meter
    }
}

impl RouterMeter {
    /// Calls `update` with the metrics of `series`, if metrics are enabled.
    #[inline]
    pub(super) fn update(&self, series: Series, update: impl FnOnce(&SeriesMeter)) {
        if !METRICS_ENABLED {
            return;
        }
        let cell = &self.series[series.kind as usize][series.class.index()];
        // Not `get_or_init`, in which one of ringlock's threads could wait for a caller's slow recorder.
        if cell.get().is_none() {
            let _ = cell.set(Box::new(SeriesMeter::new(series)));
        }
        cell.get().map(|meter| &**meter).map(update);
    }

    fn oldest_rank(&self, series: Series) -> &AtomicU64 {
        &self.oldest_ranks[series.kind as usize][series.class.index()]
    }

    /// Records that a lease from `granted_at` is being renewed.
    #[inline]
    pub(crate) fn renewing(&self, series: Series, granted_at: Instant, now: Instant) {
        self.update(series, |meter| {
            let (oldest, own) = (self.oldest_rank(series), rank(granted_at));
            if own >= oldest.load(Relaxed) && own >= oldest.fetch_max(own, Relaxed) {
                let age = now.saturating_since(granted_at).as_secs();
                meter.oldest.set(u32::try_from(age).unwrap_or(u32::MAX));
            }
        });
    }

    /// Records the end of a lease from `granted_at`.
    #[inline]
    pub(crate) fn ended(&self, series: Series, granted_at: Instant, held: Duration) {
        self.update(series, |meter| {
            meter.hold.record_duration(held);
            let (oldest, own) = (self.oldest_rank(series), rank(granted_at));
            if own == oldest.load(Relaxed)
                && oldest.compare_exchange(own, 0, Relaxed, Relaxed).is_ok()
            {
                meter.oldest.set(0);
            }
        });
    }

    /// Records a switch to `view`.
    pub(crate) fn moved(&self, view: ViewId, is_joint: bool) {
        self.epoch.set(view.epoch);
        self.joint.set(u32::from(is_joint));
    }
}

/// The outcome of an acquire call, in the order of the label values of [`metric_names::ACQUIRES`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Granted,
    Contended,
    TimedOut,
    NoQuorum,
    Refused,
    Abandoned,
}

impl Outcome {
    /// Returns the outcome's label value.
    pub(crate) fn label(self) -> &'static str {
        let (_, words) = metric_names::ACQUIRES.labels[2];
        words[self as usize]
    }

    /// Classifies a failed call. An outage never counts as contention, however long the call
    /// waited. A call that `skips` a busy key, because it makes only one attempt, has not timed out.
    pub(crate) fn from_error(error: &Error, skips: bool) -> Self {
        match error {
            _ if error.is_contention() && skips => Self::Contended,
            _ if error.is_contention() => Self::TimedOut,
            _ if error.is_transient() => Self::NoQuorum,
            _ => Self::Refused,
        }
    }
}

/// The metrics of a node of any kind.
#[derive(Clone, Debug)]
pub(crate) struct NodeMeter {
    parts: Option<Arc<NodeParts>>,
}

#[derive(Debug)]
struct NodeParts {
    states: [GaugeHandle; 5],
    failed_over: GaugeHandle,
    requests: [CounterHandle; 3],
    errors: [CounterHandle; 12],
    round_trip: HistogramHandle,
}

impl NodeMeter {
    /// Registers the metrics of the named node.
    pub(crate) fn new(node: &str) -> Self {
        let label = ("node", node);
        let parts = || NodeParts {
            states: each(&metric_names::NODE_STATE, &[label], GaugeHandle::new),
            failed_over: GaugeHandle::new(&metric_names::NODE_FAILED_OVER, &[label]),
            requests: each(&metric_names::NODE_REQUESTS, &[label], CounterHandle::new),
            errors: each(&metric_names::NODE_ERRORS, &[label], CounterHandle::new),
            round_trip: HistogramHandle::new(&metric_names::ROUND_TRIP, &[label]),
        };
        Self {
            parts: METRICS_ENABLED.then(parts).map(Arc::new),
        }
    }

    fn parts(&self) -> Option<&NodeParts> {
        self.parts.as_deref().filter(|_| METRICS_ENABLED)
    }

    /// Counts a lock request that is submitted to the node.
    pub(crate) fn on_request(&self, request: &Request) {
        let Some(parts) = self.parts() else { return };
        let at = match request {
            Request::Acquire { .. } | Request::AcquireAny(_) | Request::Swap(_) => 0,
            Request::Extend { .. } => 1,
            Request::Release { .. } => 2,
            _ => return,
        };
        parts.requests[at].increment();
    }

    /// Records the round-trip time of a reply, if known, or counts an error.
    pub(crate) fn on_reply(&self, answer: &Answer, took: Option<Duration>) {
        let Some(parts) = self.parts() else { return };
        match (answer, took) {
            (Ok(_), Some(took)) => parts.round_trip.record_duration(took),
            (Ok(_), None) => {}
            (Err(error), _) => parts.errors[error.kind().metric_index()].increment(),
        }
    }

    /// Sets the node's state gauge from a status poll. `None` means that the node did not reply.
    pub(crate) fn on_status(&self, status: Option<&NodeStatus>, view: ViewId) {
        self.set_state(match status.map(NodeStatus::standing) {
            Some(NodeState::Serving(served)) if served == view => Some(0),
            Some(NodeState::Serving(_)) => Some(1),
            Some(NodeState::Quarantined) => Some(2),
            Some(NodeState::Absent) => Some(3),
            None => Some(4),
        });
    }

    /// Marks the node as serving, because it recently replied under the router's view.
    pub(crate) fn serves(&self) {
        self.set_state(Some(0));
    }

    /// Clears the state gauge of a node that is no longer a member.
    pub(crate) fn left(&self) {
        self.set_state(None);
        self.set_out(false);
    }

    pub(crate) fn set_out(&self, is_out: bool) {
        if let Some(parts) = self.parts() {
            parts.failed_over.set(u32::from(is_out));
        }
    }

    fn set_state(&self, state: Option<usize>) {
        let Some(parts) = self.parts() else { return };
        for (at, level) in parts.states.iter().enumerate() {
            level.set(u32::from(state == Some(at)));
        }
    }
}

/// The metrics of the connection to a server.
#[cfg(feature = "redis")]
#[derive(Clone, Debug, Default)]
pub(crate) struct PipelineMeter {
    pub(crate) connected: GaugeHandle,
    pub(crate) lost: CounterHandle,
    pub(crate) batch: HistogramHandle,
    pub(crate) queue: GaugeHandle,
    pub(crate) delay: HistogramHandle,
}

#[cfg(feature = "redis")]
impl PipelineMeter {
    /// Registers the connection metrics of the named node.
    pub(crate) fn new(node: &str) -> Self {
        let labels = [("node", node)];
        Self {
            connected: GaugeHandle::new(&metric_names::NODE_CONNECTED, &labels),
            lost: CounterHandle::new(&metric_names::CONNECTIONS_LOST, &labels),
            batch: HistogramHandle::new(&metric_names::BATCH_SIZE, &labels),
            queue: GaugeHandle::new(&metric_names::QUEUE, &labels),
            delay: HistogramHandle::new(&metric_names::DELAY, &[]),
        }
    }
}
