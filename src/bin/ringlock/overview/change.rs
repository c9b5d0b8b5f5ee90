//! Derives the progress of a membership change from the nodes' reports.

use std::sync::Arc;
use std::time::Duration;

use ringlock::rebalancer::Phase;
use ringlock_proto::membership::topology::Topology;
use ringlock_proto::membership::transition::{Action, Goal, Transition, WaitReason};
use ringlock_proto::membership::view::View;
use ringlock_proto::time::Instant;
use serde::Serialize;

use crate::cluster::ClusterSnapshot;
use crate::commands::status::Joint;
use crate::progress::describe_phase;

/// The stage shown once all waits have ended.
const NEXT: &str =
    "the next view can be committed: if no process does so, `ringlock resume` finishes the change";

/// A membership change in progress.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Change {
    #[serde(flatten)]
    pub(crate) joint: Joint,
    /// A description of the current stage.
    pub(crate) stage: String,
    /// An upper bound on the time until the next step: the change may have begun before it was
    /// observed.
    pub(crate) remaining_ms: Option<u64>,
    /// The elapsed fraction of that wait, from 0 to 1.
    pub(crate) progress: Option<f64>,
}

/// Tracks a change with the coordinator's state machine, but sends no requests.
pub(super) struct ChangeObserver {
    joint: Joint,
    transition: Transition,
    begun: std::time::Instant,
    /// The longest wait so far.
    whole: Duration,
}

impl ChangeObserver {
    /// Returns `None` if the view is stable.
    pub(super) fn new(view: &Arc<View>) -> Option<Self> {
        let reach = |to: &Topology| Goal::Reach {
            from: view.topology().clone(),
            to: to.clone(),
        };
        let mut transition = Transition::new(
            view.planned_next().map_or(Goal::Keep, reach),
            Arc::clone(view),
        );
        transition.set_wanted_out(Some(view.target_out().clone()));
        Some(Self {
            joint: Joint::from_view(view)?,
            transition,
            begun: std::time::Instant::now(),
            whole: Duration::ZERO,
        })
    }

    pub(super) fn observe(&mut self, snapshot: &ClusterSnapshot<'_>) -> Change {
        let elapsed = self.begun.elapsed().as_nanos();
        let now = Instant::from_nanos(u64::try_from(elapsed).unwrap_or(u64::MAX));
        for report in &snapshot.server_reports {
            let status = report.seen.as_ref().ok().map(|seen| seen.status.clone());
            self.transition.on_status(now, &report.name, status);
        }
        // The step's requests are never sent, so their nonces need not be unique.
        let step = self.transition.next(now, || "observer".into());
        let (stage, remaining) = match step {
            Ok(Action::Wait { until, reason }) => {
                let phase = match reason {
                    WaitReason::Quarantine => Phase::Quarantine,
                    WaitReason::Leases if self.transition.view().is_automatic_change() => {
                        Phase::Failover
                    }
                    WaitReason::Leases => Phase::Joint,
                };
                (describe_phase(&phase), Some(until.saturating_since(now)))
            }
            Ok(Action::Blocked(nodes)) => (describe_phase(&Phase::Blocked(nodes)), None),
            Ok(Action::Send(_)) => (describe_phase(&Phase::Settling), None),
            _ => (NEXT.into(), None),
        };
        // A failover has one countdown: that of its nodes.
        let (outlook, view) = (snapshot.failover_outlook(), self.transition.view());
        let moving = view.members().filter(|it| view.is_moving(&it.name));
        let left = moving.filter_map(|it| outlook.time_left(&it.name)).max();
        let remaining = left
            .map(|it| Duration::from_secs(it.as_secs() + 1))
            .or(remaining);
        self.whole = self.whole.max(remaining.unwrap_or_default());
        let progress = |left: Duration| 1.0 - left.as_secs_f64() / self.whole.as_secs_f64();
        Change {
            joint: self.joint.clone(),
            stage,
            remaining_ms: remaining.map(|left| u64::try_from(left.as_millis()).unwrap_or(u64::MAX)),
            progress: remaining.filter(|_| !self.whole.is_zero()).map(progress),
        }
    }
}
