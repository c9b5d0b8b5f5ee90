//! Lock libraries of other languages on one node, each in a process of its own.

use std::sync::Arc;

use super::throughput::best_against_best;
use crate::Fault;
use crate::contenders::foreign::{Foreign, PROGRAMS};
use crate::rounds::MeasurementId;
use crate::run::Run;

const FOREIGN: &str = "other languages";

pub(crate) async fn foreign(run: &mut Run<'_>) -> Result<(), Fault> {
    if run.stage.is_in_memory() {
        return Ok(());
    }
    let mut entries = Vec::new();
    for tasks in run.tasks.clone() {
        let load = run.load(tasks);
        entries.push(run.ringlock(FOREIGN, 1, 1, load).await?);
    }
    let owned = entries.len();
    for program in PROGRAMS {
        if !program.is_installed() {
            run.note(format!(
                "{} is not installed: scripts/peers.sh installs it",
                program.name
            ));
            continue;
        }
        let keys = run.stage.key_space(program.name);
        let contender = Arc::new(Foreign::new(program, &run.stage.deployment(1), keys));
        for &tasks in &run.tasks {
            let about = MeasurementId::new(FOREIGN, program.name, 1, 1);
            entries.push(run.entry(about, run.load(tasks), contender.clone())?);
        }
    }
    run.compete(run.plan, &mut entries).await?;
    let (own, others) = entries.split_at(owned);
    for program in PROGRAMS {
        best_against_best(run, "one node", own, others, program.name);
    }
    Ok(())
}
