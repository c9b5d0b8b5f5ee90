//! Throughput of a sharded cluster and of a quorum when a node dies under load.

use std::sync::Arc;
use std::time::Duration;

use crate::Fault;
use crate::contenders::routed::Routed;
use crate::contenders::rslock::RSLOCK;
use crate::deployment::Deployment;
use crate::keys::KeySpace;
use crate::load::{Checked, Contender, Load, Pace, Turn};
use crate::peers::Site;
use crate::report::Timeline;
use crate::run::Run;
use crate::servers::Server;

const NODES: usize = 5;

/// Points of the timeline.
const BUCKETS: usize = 40;

/// How many times longer the turns of this scene are than those of others.
const STRETCH: u32 = 2;

/// The acquire timeout, which keys of the dead node run into.
const ACQUIRE_TIMEOUT: Duration = Duration::from_millis(200);

/// More tasks than arrivals during [`ACQUIRE_TIMEOUT`], so that no arrival lacks a task.
const TASKS: usize = 1024;

/// Arrivals per second.
const RATE: f64 = 2000.0;

pub(crate) async fn loss(run: &mut Run<'_>) -> Result<(), Fault> {
    run.note_local_servers("loss");
    let mut modes = vec![("sharded".to_owned(), Some(1))];
    if let Some(replicas) = run
        .workload
        .quorum(NODES)
        .filter(|&replicas| replicas <= NODES)
    {
        modes.push((format!("quorum of {replicas}"), Some(replicas)));
    }
    modes.push((format!("{} on all five", RSLOCK.name), None));
    for (name, replicas) in modes {
        // Separate servers: those of the stage must stay alive.
        let mut servers = Vec::new();
        while servers.len() < NODES {
            match Server::start()? {
                Some(server) => servers.push(server),
                None => return Ok(()),
            }
        }
        run.progress.inc_length(1);
        run.progress.set_message(format!("node loss: {name}"));
        let deployment = Deployment::from_urls(servers.iter().map(Server::url));
        let keys = Arc::new(KeySpace::new("lock:", 100 * TASKS, 0.0));
        let checked: Arc<dyn Contender> = match replicas {
            Some(replicas) => {
                let routed = Routed::connect_with(
                    &deployment,
                    replicas,
                    "loss",
                    &keys,
                    Some(ACQUIRE_TIMEOUT),
                );
                Arc::new(Checked::new(routed.await?, keys))
            }
            None => (RSLOCK.make)(Site::together(deployment, keys)).await?,
        };
        let load = Load {
            warm_up: run.plan.warm_up,
            pace: Pace::Open(RATE),
            // rslock has no timeout of its own.
            limit: replicas.is_none().then_some(ACQUIRE_TIMEOUT),
            ..Load::closed(TASKS, run.plan.span * STRETCH)
        };
        let dies = load.warm_up + load.span / 2;
        let kill = async {
            tokio::time::sleep(dies).await;
            servers[0].kill();
        };
        let (turn, ()) = tokio::join!(checked.turn(&load), kill);
        let turn = turn?;
        if turn.samples.is_empty() {
            return Err(format!("loss, {name}: no lock was granted").into());
        }
        run.report.faults.add(&checked.faults());
        run.report
            .timelines
            .push(timeline(&name, &turn, &load, dies));
        run.progress.inc(1);
    }
    Ok(())
}

fn timeline(name: &str, turn: &Turn, load: &Load, dies: Duration) -> Timeline {
    let whole = load.warm_up + load.span;
    let width = whole / BUCKETS as u32;
    let mut counts = [0u32; BUCKETS];
    for sample in &turn.samples {
        let bucket = (sample.done.as_secs_f64() / width.as_secs_f64()) as usize;
        if let Some(count) = counts.get_mut(bucket) {
            *count += 1;
        }
    }
    let rate = |from: Duration, to: Duration| {
        let within = turn
            .samples
            .iter()
            .filter(|sample| (from..to).contains(&sample.done));
        within.count() as f64 / (to - from).as_secs_f64()
    };
    let mut after: Vec<Duration> = turn
        .samples
        .iter()
        .map(|sample| sample.done)
        .filter(|done| (dies..whole).contains(done))
        .collect();
    after.sort_unstable();
    let ends = std::iter::once(dies).chain(after.iter().copied());
    let gaps = ends.zip(after.iter().copied().chain([whole]));
    Timeline {
        name: name.into(),
        rate: RATE,
        dies_s: dies.as_secs_f64(),
        before_per_s: rate(load.warm_up, dies),
        after_per_s: rate(dies, whole),
        longest_gap_ms: gaps
            .map(|(a, b)| (b - a).as_secs_f64() * 1e3)
            .fold(0.0, f64::max),
        failures: turn.failures,
        first_failure: turn.first_failure.clone(),
        points: counts
            .iter()
            .enumerate()
            .map(|(index, &count)| {
                let at = width.as_secs_f64() * (index as f64 + 0.5);
                (at, f64::from(count) / width.as_secs_f64())
            })
            .collect(),
    }
}
