//! A short, untimed test of mutual exclusion, for scenes whose timed turns may have no contention.

use std::sync::Arc;
use std::time::Duration;

use crate::Fault;
use crate::contenders::fleet::Fleet;
use crate::control::Wiring;
use crate::deployment::Deployment;
use crate::keys::KeySpace;
use crate::load::{Checked, Load};
use crate::rounds::{Entry, MeasurementId, Plan, compete};
use crate::run::{Run, mode_name};

/// Four tasks per key.
const KEYS: usize = 16;
const TASKS: usize = 64;
const HOLD: Duration = Duration::from_millis(5);
const TURN: Duration = Duration::from_secs(1);

/// Lets several routers contend for a few keys, and then runs the control.
pub(super) async fn test(
    run: &mut Run<'_>,
    scene: &'static str,
    deployment: &Deployment,
    replicas: usize,
) -> Result<(), Fault> {
    let entry = async |run: &Run<'_>, wiring| {
        let keys = Arc::new(KeySpace::new("lock:", KEYS, 0.0));
        let namespaces = run.stage.fleet_namespaces(scene, wiring);
        let fleet = Fleet::connect(deployment, &namespaces, &keys, |config| {
            config.router.replicas = replicas
        });
        let contender = Arc::new(Checked::new(fleet.await?, keys));
        let load = Load {
            hold: HOLD,
            ..Load::closed(TASKS, TURN)
        };
        let about = MeasurementId::new(scene, mode_name(replicas), deployment.len(), replicas);
        Entry::new(about, load, contender, &[])
    };
    let mut contended = [entry(run, Wiring::Shared).await?];
    run.progress.inc_length(1);
    let faults = compete(
        Plan {
            rounds: 1,
            ..run.plan
        },
        &mut contended,
        &run.progress,
    )
    .await?;
    run.report.faults.add(&faults);
    run.control(&contended[0], async |run: &Run<'_>| {
        entry(run, Wiring::Isolated).await
    })
    .await
}
