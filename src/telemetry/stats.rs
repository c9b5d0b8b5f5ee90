//! Counts of a router's operations, and the most contended keys.

use std::mem::DropGuard;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde::Serialize;

use crate::clock::stall;
use crate::error::{Error, Loss};
use crate::runtime::stripes::Striped;
use crate::telemetry::handles::{CounterHandle, GaugeHandle, METRICS_ENABLED};
use crate::telemetry::hot_keys::HotKeys;
use crate::telemetry::metric_names::{self, Metric};
use crate::telemetry::metrics::{Outcome, RouterMeter, Series};

/// A router's statistics since its creation; see [`Router::stats`](crate::Router::stats).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Stats {
    /// Attempts started.
    pub attempts: u64,
    /// Leases granted.
    pub granted: u64,
    /// Attempts that found the key held.
    pub contended: u64,
    /// Attempts that failed because too few nodes were available.
    pub failed: u64,
    /// Grants that needed a second round trip for the replicas to agree on the fencing token.
    pub write_backs: u64,
    /// Retained leases that the next caller in the process reused without a request. These are not
    /// included in `granted`.
    pub reused: u64,
    /// Idle retained leases that were released at another process's request.
    pub recalled: u64,
    /// Extends that succeeded, including those that only confirm a lease on its replicas.
    pub extended: u64,
    /// Extends that failed to prolong their lease.
    pub extend_failures: u64,
    /// Leases that were lost while they were held.
    pub lost: u64,
    /// Leases released.
    pub released: u64,
    /// Releases that were abandoned: the entry's ttl expired before its node came back.
    pub release_failures: u64,
    /// Leases that are held now. An expired one counts until its guard is checked
    /// or dropped.
    pub held: u64,
    /// Calls that are waiting now, either queued in this router or for another holder.
    pub waiting: u64,
    /// The maximum scheduling latency of ringlock's background tasks in the last five seconds, in
    /// milliseconds. More than a few tens means that the process is short of CPU.
    pub late_ms: u64,
}

/// A router's live counters, hot keys and metrics.
#[derive(Debug)]
pub(crate) struct Counters {
    pub(crate) attempts: Counter,
    pub(crate) granted: Counter,
    pub(crate) contended: Counter,
    pub(crate) failed: Counter,
    pub(crate) write_backs: Counter,
    pub(crate) reused: Counter,
    pub(crate) recalled: Counter,
    pub(crate) idle_released: Counter,
    pub(crate) extended: Counter,
    pub(crate) extend_unchanged: Counter,
    pub(crate) extend_lost: Counter,
    /// One for each reason.
    lost: [Counter; 4],
    pub(crate) released_in_time: Counter,
    pub(crate) released_too_late: Counter,
    /// Releases that were on time but found their entries missing from the nodes.
    pub(crate) gone: Counter,
    pub(crate) release_failures: Counter,
    pub(crate) held: LiveCount,
    /// Lost leases whose keys stay locked until their holders have stopped (R7).
    pub(crate) stopping: AtomicU64,
    pub(crate) waiting: LiveCount,
    pub(crate) hot: HotKeys,
    pub(crate) meter: RouterMeter,
}

impl Default for Counters {
    fn default() -> Self {
        let meter = RouterMeter::default();
        let attempts = |outcome| Counter::new(&metric_names::ATTEMPTS, &[("outcome", outcome)]);
        let extends = |outcome| Counter::new(&metric_names::EXTENDS, &[("outcome", outcome)]);
        let losses = |reason| Counter::new(&metric_names::LOST, &[("reason", reason)]);
        let retained = |end| Counter::new(&metric_names::RETAINED, &[("end", end)]);
        let releases = |outcome| Counter::new(&metric_names::RELEASES, &[("outcome", outcome)]);
        Self {
            attempts: Counter::default(),
            granted: attempts("granted"),
            contended: attempts("contended"),
            failed: attempts("failed"),
            write_backs: Counter::new(&metric_names::WRITE_BACKS, &[]),
            reused: retained("reused"),
            recalled: retained("recalled"),
            idle_released: retained("released"),
            extended: extends("extended"),
            extend_unchanged: extends("unchanged"),
            extend_lost: extends("lost"),
            lost: ["expired", "taken_over", "gone", "max_hold"].map(losses),
            released_in_time: releases("in_time"),
            released_too_late: releases("too_late"),
            gone: Counter::new(&metric_names::GONE, &[]),
            release_failures: Counter::new(&metric_names::GIVEN_UP, &[]),
            held: LiveCount::default(),
            stopping: AtomicU64::new(0),
            waiting: LiveCount::new(&metric_names::WAITING),
            hot: HotKeys::default(),
            meter,
        }
    }
}

impl Counters {
    pub(crate) fn begin_hold(&self, series: Series) {
        self.held.increment();
        self.meter.update(series, |it| it.held.increment());
    }

    pub(crate) fn end_hold(&self, series: Series) {
        self.held.decrement();
        self.meter.update(series, |it| it.held.decrement());
    }

    /// Counts a lease that was lost while held.
    pub(crate) fn lost(&self, loss: Loss) {
        let reasons = [Loss::Expired, Loss::TakenOver, Loss::Gone, Loss::MaxHold];
        if let Some(index) = reasons.iter().position(|it| *it == loss) {
            self.lost[index].increment();
        }
    }

    pub(crate) fn snapshot(&self) -> Stats {
        Stats {
            attempts: self.attempts.sum(),
            granted: self.granted.sum(),
            contended: self.contended.sum(),
            failed: self.failed.sum(),
            write_backs: self.write_backs.sum(),
            reused: self.reused.sum(),
            recalled: self.recalled.sum(),
            extended: self.extended.sum(),
            extend_failures: self.extend_unchanged.sum() + self.extend_lost.sum(),
            lost: self.lost.iter().map(Counter::sum).sum(),
            released: self.released_in_time.sum() + self.released_too_late.sum(),
            release_failures: self.release_failures.sum(),
            held: self.held.level(),
            waiting: self.waiting.level(),
            late_ms: u64::try_from(stall::recent().as_millis()).unwrap_or(u64::MAX),
        }
    }
}

/// Records the outcome of an acquire call on drop. The call counts as abandoned unless a result was
/// set.
#[derive(Debug, Default)]
pub(crate) struct CallMetrics {
    /// `None` if metrics are disabled.
    call: Option<(Arc<Counters>, Series, Outcome)>,
}

impl CallMetrics {
    pub(crate) fn begin(counters: &Arc<Counters>, series: Series) -> Self {
        // Registers a new class on the caller's thread, whose recorder may be a local one.
        counters.meter.update(series, |_| {});
        Self {
            call: METRICS_ENABLED.then(|| (Arc::clone(counters), series, Outcome::Abandoned)),
        }
    }

    /// Records that the call succeeded, and how long it waited.
    pub(crate) fn granted(&mut self, waited: impl FnOnce() -> Duration) {
        if let Some((counters, series, outcome)) = &mut self.call {
            *outcome = Outcome::Granted;
            (counters.meter).update(*series, |it| it.wait.record_duration(waited()));
        }
    }

    /// Records that the call failed, and returns `error`. See [`Outcome::from_error`].
    #[cold]
    pub(crate) fn failed(&mut self, error: Error, skips: bool) -> Error {
        if let Some((.., outcome)) = &mut self.call {
            *outcome = Outcome::from_error(&error, skips);
        }
        error
    }
}

impl Drop for CallMetrics {
    fn drop(&mut self) {
        if let Some((counters, series, outcome)) = &self.call {
            (counters.meter).update(*series, |it| it.acquires[*outcome as usize].increment());
        }
    }
}

/// A striped counter that also updates a metric.
#[derive(Debug, Default)]
pub(crate) struct Counter {
    stripes: Striped<AtomicU64>,
    metric: CounterHandle,
}

impl Counter {
    fn new(metric: &Metric, labels: &[(&'static str, &str)]) -> Self {
        Self {
            stripes: Striped::default(),
            metric: CounterHandle::new(metric, labels),
        }
    }

    pub(crate) fn increment(&self) {
        self.stripes.local().fetch_add(1, Ordering::Relaxed);
        self.metric.increment();
    }

    fn sum(&self) -> u64 {
        let stripes = self.stripes.iter();
        stripes.map(|it| it.load(Ordering::Relaxed)).sum()
    }
}

/// A gauge, computed as the difference between a count of increments and a count of decrements.
#[derive(Debug, Default)]
pub(crate) struct LiveCount {
    increments: Counter,
    decrements: Counter,
    metric: GaugeHandle,
}

impl LiveCount {
    fn new(metric: &Metric) -> Self {
        Self {
            metric: GaugeHandle::new(metric, &[]),
            ..Self::default()
        }
    }

    pub(crate) fn increment(&self) {
        self.increments.increment();
        self.metric.increment();
    }

    pub(crate) fn decrement(&self) {
        self.decrements.increment();
        self.metric.decrement();
    }

    /// Increments the gauge until the returned guard is dropped.
    pub(crate) fn enter(&self) -> impl Drop {
        self.increment();
        DropGuard::new(self, Self::decrement)
    }

    pub(crate) fn level(&self) -> u64 {
        // Read the decrements first, so that none is seen without its earlier increment.
        let decrements = self.decrements.sum();
        self.increments.sum().saturating_sub(decrements)
    }
}
