//! What a bootstrap knows about one server.

use std::time::Duration;

use crate::membership::recovery::quarantine_record::{
    QuarantineRecord, Requirements, is_for_new_cluster, skipped_time,
};
use crate::membership::servers::former_primary::was_stopped;
use crate::node::message::{NodeState, NodeStatus, Nonce, PriorState};
use crate::time::{Instant, certainly_passed};

/// One server's answers in one observation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// Must be requested before `status`, which then confirms the quarantine it describes.
    pub history: Option<History>,
    /// The answer to STATUS.
    pub status: NodeStatus,
    /// The server's time since 1970, if known.
    pub wall_clock: Option<Duration>,
}

/// What a server knows about its past.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct History {
    /// The answer to PAST.
    pub prior: PriorState,
    /// For how long the server can show that it has lost no data (T8). Only a first start
    /// uses this.
    pub data_age: Option<Duration>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Server {
    pub(super) name: String,
    pub(super) status: NodeStatus,
    /// When `status` was first seen. A quarantined server has granted nothing since then.
    pub(super) unchanged_since: Instant,
    /// The highest epoch that the server is known to have served or accepted, even before a data loss.
    pub(super) served_epoch: u32,
    pub(super) is_vote_checked: bool,
    /// Whether `status` has this process's nonce.
    is_own: bool,
    /// The history of the current quarantine, and when it was received.
    history: Option<(Instant, History)>,
    /// A time since which the server is known to be quarantined, and how much counted before.
    /// Survives this process's own quarantines, so that its own clock keeps counting.
    idle: Option<(Instant, Duration)>,
    must_restart_wait: bool,
}

impl Server {
    pub(super) fn new(name: String, status: NodeStatus, now: Instant) -> Self {
        Self {
            name,
            served_epoch: status.serving.map_or(0, |view| view.epoch),
            must_restart_wait: may_be_new_to_node(&status),
            status,
            unchanged_since: now,
            is_vote_checked: false,
            is_own: false,
            history: None,
            idle: None,
        }
    }

    pub(super) fn is_quarantined(&self) -> bool {
        self.status.standing() == NodeState::Quarantined
    }

    pub(super) fn is_own(&self) -> bool {
        self.is_own
    }

    /// Returns true if the server still has data from a view that it served.
    pub(super) fn remembers_serving(&self) -> bool {
        self.history.is_some_and(|(_, it)| it.prior.epoch > 0)
    }

    pub(super) fn record(&self) -> Option<QuarantineRecord> {
        QuarantineRecord::from_status(&self.status)
    }

    pub(super) fn has_unknown_cluster(&self) -> bool {
        self.is_quarantined() && self.record().is_none() && !is_for_new_cluster(&self.status)
    }

    /// Returns true if the server has this process's nonce with all of `required` in it.
    pub(super) fn is_claimed(&self, required: Requirements) -> bool {
        let covers = |record: QuarantineRecord| {
            let members = if record.is_abandoned() {
                0
            } else {
                required.members
            };
            record.requirements.covers(Requirements {
                members,
                ..required
            })
        };
        self.is_own && !self.must_restart_wait && self.record().is_some_and(covers)
    }

    pub(super) fn needs_history(&self) -> bool {
        self.is_quarantined() && self.history.is_none()
    }

    /// Returns when the history was read, and for how long the server had been quarantined by then.
    pub(super) fn quarantine_age(&self) -> Option<(Instant, Duration)> {
        let (read_at, history) = self.history?;
        Some((read_at, history.prior.quarantined_for.unwrap_or_default()))
    }

    pub(super) fn must_restart_wait(&self) -> bool {
        self.must_restart_wait
    }

    pub(super) fn restart_wait(&mut self) {
        (self.history, self.idle, self.must_restart_wait) = (None, None, true);
    }

    /// Returns the time to skip in the server's next record. `None` until the history is read.
    pub(super) fn skipped(&self) -> Option<Duration> {
        if !(self.must_restart_wait && self.is_quarantined()) {
            return skipped_time(&self.status);
        }
        self.quarantine_age().map(|(_, age)| age)
    }

    /// Returns true if `status` shows a view that the server did not have before.
    pub(super) fn has_adopted(&self, status: &NodeStatus) -> bool {
        let is_new = |now: Option<_>, before| now.is_some() && now != before;
        is_new(status.serving, self.status.serving) || is_new(status.served(), self.status.served())
    }

    /// Returns true if `status` shows that a process which may know a later view has quarantined the
    /// server since the last observation. A view with more members may be later despite its epoch
    /// (T11).
    pub(super) fn has_later_record(&self, status: &NodeStatus, own: Requirements) -> bool {
        let is_later = |other: Requirements| {
            other.epoch > own.epoch || other.epoch > 0 && other.members > own.members
        };
        let record = QuarantineRecord::from_status(status);
        status.nonce != self.status.nonce && record.is_some_and(|it| is_later(it.requirements))
    }

    pub(super) fn observe(&mut self, now: Instant, report: Report) {
        if report.status != self.status {
            // The server may have served in between, and the history may describe either side
            // of the change.
            *self = Self {
                served_epoch: self.served_epoch,
                must_restart_wait: self.must_restart_wait || may_be_new_to_node(&report.status),
                ..Self::new(std::mem::take(&mut self.name), report.status, now)
            };
        } else if let Some(history) = report.history.filter(|_| self.needs_history()) {
            self.served_epoch = self.served_epoch.max(history.prior.epoch);
            self.history = Some((now, history));
            let quarantined = history.prior.quarantined_for.unwrap_or_default();
            let skipped = self.skipped().unwrap_or_default();
            let counted = certainly_passed(quarantined.saturating_sub(skipped));
            self.idle = self
                .idle
                .into_iter()
                .chain([(now, counted)])
                .min_by_key(idle_start);
        }
    }

    /// Records that this process has quarantined the server. The next observation shows whether the
    /// incarnation was still the same.
    pub(super) fn on_quarantined(&mut self, now: Instant, nonce: &Nonce) {
        if self.must_restart_wait || !self.is_quarantined() {
            self.idle = None;
        }
        self.status.serving = None;
        self.status.nonce = Some(nonce.clone());
        self.status.stamped = Some(self.status.incarnation.clone());
        (self.is_own, self.must_restart_wait) = (true, false);
        (self.history, self.unchanged_since) = (None, now);
    }

    /// Returns when the server will have granted nothing for `wait`.
    pub(super) fn idle_until(&self, wait: Duration, is_first: bool) -> Option<Instant> {
        let ((read_at, history), idle) = self.history.zip(self.idle)?;
        let by_quarantine = end_of_wait(idle, wait);
        // T8: had the server served while it lost no data, it would remember a view.
        let data_age = history.data_age.filter(|_| is_first);
        let by_data_age = data_age.map(|age| end_of_wait((read_at, certainly_passed(age)), wait));
        Some(by_data_age.map_or(by_quarantine, |due| due.min(by_quarantine)))
    }
}

/// Returns true if another server may have served as the node during this one's quarantine (T2, C16).
fn may_be_new_to_node(status: &NodeStatus) -> bool {
    was_stopped(status) || skipped_time(status).is_none()
}

/// Returns `at - counted`, the start of a server's idle period, in nanoseconds. The result is
/// negative if the period began before the origin of this process's clock.
fn idle_start(&(at, counted): &(Instant, Duration)) -> i128 {
    i128::from(at.as_nanos()) - counted.as_nanos() as i128
}

/// Returns when a server that had been idle for `counted` at `at` will have been idle for `wait`.
pub(super) fn end_of_wait((at, counted): (Instant, Duration), wait: Duration) -> Instant {
    wait.checked_sub(counted)
        .map_or(Instant::default(), |left| at + left)
}
