//! Eight processes take turns on one key with the default wait settings. Served in arrival order,
//! each waits for seven holds. A process that is starved waits until its call times out.

use std::sync::Arc;
use std::time::Duration;

use super::processes;
use crate::Fault;
use crate::contenders::routed::Routed;
use crate::control::{Control, Wiring};
use crate::keys::KeySpace;
use crate::report::comparison::Comparison;
use crate::resources::{nanos, now};
use crate::run::Run;
use crate::waiter_group::{Log, WaiterStats};
use crate::worker::{Protocol, Task, Worker};

const STARVATION: &str = "starvation";

const PROCESSES: usize = 8;
const HOLD: Duration = Duration::from_millis(50);

/// The scene has one long turn, because a call times out only after 10 s. This factor makes the
/// default turn last 30 s.
const TURN_FACTOR: u32 = 15;

pub(crate) async fn starvation(run: &mut Run<'_>) -> Result<(), Fault> {
    if run.stage.is_in_memory() {
        run.note("starvation: skipped, because processes cannot share in-memory nodes");
        return Ok(());
    }
    run.progress.inc_length(1);
    run.progress.set_message(STARVATION);
    // Initializes the cluster before the workers connect.
    let keys = Arc::new(KeySpace::new("hot:", 1, 0.0));
    let namespace = run.stage.namespace(STARVATION);
    let _first = Routed::connect(&run.stage.deployment(1), 1, &namespace, &keys).await?;
    let duration = run.plan.span * TURN_FACTOR;
    let (log, stats) = turn(&mut start(run, Wiring::Shared)?, duration)?;
    if log.history.is_empty() {
        return Err("starvation: no lock was granted".into());
    }
    run.report.faults.add(&stats.faults);
    processes::record(run, "ringlock", PROCESSES, 1, &[stats]);
    let what = format!("{PROCESSES} processes holding {} ms", HOLD.as_millis());
    let fair_wait = HOLD.as_secs_f64() * (PROCESSES - 1) as f64;
    run.compare(Comparison::lower_is_better(
        format!("{what}: longest wait in seconds"),
        vec![log.longest_wait().as_secs_f64()],
        format!("includes calls that timed out; first come, first served: {fair_wait:.2}"),
    ));
    run.compare(Comparison::lower_is_better(
        format!("{what}: timeouts in {} s", duration.as_secs_f64()),
        vec![log.timeouts.len() as f64],
        format!("{} grants", log.history.len()),
    ));
    let mut isolated = start(run, Wiring::Isolated)?;
    let control = Control::run(STARVATION, "ringlock".into(), async || {
        let (log, stats) = turn(&mut isolated, run.plan.span)?;
        Ok((log.history.len() as u64, stats.faults.overlaps))
    })
    .await?;
    run.report.controls.push(control);
    run.progress.inc(1);
    Ok(())
}

fn start(run: &Run<'_>, wiring: Wiring) -> Result<Vec<Worker>, Fault> {
    let deployment = run.stage.deployment(1);
    let url = deployment.urls()?.remove(0);
    Worker::start_all((0..PROCESSES).map(|process| Task {
        protocol: Protocol::Ringlock,
        url: url.clone(),
        tls: deployment.config.tls.clone(),
        namespace: match wiring {
            Wiring::Shared => run.stage.namespace(STARVATION),
            Wiring::Isolated => run.stage.own_namespace(STARVATION),
        },
        first: process,
        waiters: 1,
        hold_us: nanos(HOLD) / 1000,
    }))
}

fn turn(workers: &mut [Worker], duration: Duration) -> Result<(Log, WaiterStats), Fault> {
    let begin = now();
    let end = begin + nanos(duration);
    for worker in workers.iter_mut() {
        worker.order(begin, end)?;
    }
    let mut log = Worker::collect(workers)?;
    let stats = WaiterStats::new(&mut log.history, begin, end);
    Ok((log, stats))
}
