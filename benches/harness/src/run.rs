//! A run of the bench, to which each scene adds its results.

use std::sync::Arc;
use std::time::Duration;

use indicatif::ProgressBar;

use crate::Fault;
use crate::contenders::rslock::RSLOCK;
use crate::control::Control;
use crate::load::{Contender, Load, Pace};
use crate::peers::Peer;
use crate::report::Report;
use crate::report::comparison::Comparison;
use crate::rounds::{Entry, MeasurementId, Plan, compete};
use crate::stage::Stage;
use crate::steady;

/// The options that describe the user's workload in the scene `overview`.
#[derive(Clone, Debug)]
pub(crate) struct Workload {
    /// Numbers of concurrent tasks, in ascending order.
    pub(crate) tasks: Vec<usize>,
    /// Arrivals per second. Empty if the scene chooses.
    pub(crate) rates: Vec<f64>,
    pub(crate) replicas: Option<usize>,
    pub(crate) routers: usize,
    pub(crate) zipf: Option<f64>,
}

impl Workload {
    /// Returns the size of the quorum to measure on this many nodes, if any.
    pub(crate) fn quorum(&self, nodes: usize) -> Option<usize> {
        let largest = [5, 3].into_iter().find(|&replicas| replicas <= nodes);
        self.replicas.or(largest).filter(|&replicas| replicas > 1)
    }
}

/// State shared by all scenes of a run.
pub(crate) struct Run<'s> {
    pub(crate) workload: Workload,
    pub(crate) plan: Plan,
    /// Numbers of concurrent tasks.
    pub(crate) tasks: Vec<usize>,
    pub(crate) hold: Duration,
    /// How long the hot key is held.
    pub(crate) hot_hold: Duration,
    /// Overrides `max_ttl` in the scenes that restart servers.
    pub(crate) max_ttl: Option<Duration>,
    /// Each server's share of one core in the `scale` scene.
    pub(crate) server_cpu: Option<f64>,
    pub(crate) uses_cgroups: bool,
    /// Whether every size of cluster is measured.
    pub(crate) is_full: bool,
    pub(crate) stage: &'s mut Stage,
    pub(crate) peers: &'static [Peer],
    pub(crate) report: Report,
    pub(crate) progress: ProgressBar,
}

impl Run<'_> {
    pub(crate) fn load(&self, tasks: usize) -> Load {
        Load {
            tasks,
            hold: self.hold,
            warm_up: self.plan.warm_up,
            span: self.plan.span,
            pace: Pace::Closed,
            limit: None,
        }
    }

    /// Returns the timed peers besides rslock, which is the baseline.
    pub(crate) fn other_peers(&self) -> impl Iterator<Item = &'static Peer> + use<> {
        self.peers
            .iter()
            .filter(|peer| peer.is_timed && peer.name != RSLOCK.name)
    }

    /// Creates an entry for `contender` on the first `about.nodes` nodes.
    pub(crate) fn entry(
        &self,
        about: MeasurementId,
        load: Load,
        contender: Arc<dyn Contender>,
    ) -> Result<Entry, Fault> {
        let probes = self.stage.probes(about.nodes);
        let load = steady::lengthen(load, contender.hottest_share(load.tasks));
        Entry::new(about, load, contender, &probes)
    }

    /// Lets `entries` compete under `plan`, and records the results.
    pub(crate) async fn compete(&mut self, plan: Plan, entries: &mut [Entry]) -> Result<(), Fault> {
        self.progress
            .inc_length((plan.rounds * entries.len()) as u64);
        let faults = compete(plan, entries, &self.progress).await?;
        self.report.faults.add(&faults);
        let measurements = entries.iter().map(Entry::measurement);
        self.report.measurements.extend(measurements);
        Ok(())
    }

    /// Runs the control for `measured`, which has had its turns. `control` makes the same entry
    /// with isolated routers. Does nothing in memory, where routers cannot share nodes.
    pub(crate) async fn control(
        &mut self,
        measured: &Entry,
        control: impl AsyncFnOnce(&Self) -> Result<Entry, Fault>,
    ) -> Result<(), Fault> {
        if self.stage.is_in_memory() {
            return Ok(());
        }
        let name = format!("{}, {}", measured.about.scene, measured.about.contender);

        self.progress.set_message(format!("{name}: control"));
        let before = measured.contender.faults();
        let control = Control::compare(measured, control(self).await?).await?;
        self.report
            .faults
            .add(&measured.contender.faults().since(&before));
        self.report.controls.push(control);
        Ok(())
    }

    /// Notes that `scene` does not use the user's servers, if there are any.
    pub(crate) fn note_local_servers(&mut self, scene: &str) {
        if self.stage.has_user_servers() {
            self.note(format!(
                "{scene}: this benchmark kills servers, so it runs on local ones instead of yours"
            ));
        }
    }

    pub(crate) fn compare(&mut self, comparison: Comparison) {
        self.report.comparisons.push(comparison);
    }

    pub(crate) fn note(&mut self, note: impl Into<String>) {
        self.report.notes.push(note.into());
    }
}

pub(crate) fn mode_name(replicas: usize) -> String {
    match replicas {
        1 => "ringlock sharded".into(),
        replicas => format!("ringlock quorum of {replicas}"),
    }
}
