//! Workers that read an entity, change it and write it back under its lock: the shape
//! of a public report, in which an upsert that took 11 ms alone took 449 ms on average,
//! and 1.78 s at the 95th percentile, among 64 workers. Two holders at once would lose
//! an update, and are a fault of the run. ringlock's workers are spread over several routers.

use std::sync::Arc;
use std::time::Duration;

use super::skew::format_medians;
use crate::Fault;
use crate::contenders::fleet::{Fleet, ROUTERS};
use crate::contenders::foreign::{Foreign, PROGRAMS};
use crate::control::Wiring;
use crate::keys::KeySpace;
use crate::load::{Checked, Contender, Load};
use crate::peers::{Kind, Site};
use crate::report::comparison::Comparison;
use crate::rounds::{Entry, Figure, MeasurementId};
use crate::run::{Run, mode_name};

const UPSERTS: &str = "upserts";

const WORKERS: usize = 64;
const ENTITIES: usize = 100_000;
const EXPONENT: f64 = 0.99;

/// How long an upsert takes without its lock.
const WORK: Duration = Duration::from_millis(10);

/// The lease retention time, in the mode that retains.
const RETAIN: Duration = Duration::from_secs(1);

pub(crate) async fn upserts(run: &mut Run<'_>) -> Result<(), Fault> {
    let most = run.stage.nodes.len();

    let mut modes = vec![(1, Duration::ZERO), (5, Duration::ZERO), (1, RETAIN)];
    modes.retain(|&(replicas, _)| replicas <= most);
    let mut entries = Vec::new();
    for &mode in &modes {
        entries.push(ringlock_entry(run, mode, Wiring::Shared).await?);
    }
    if !run.stage.is_in_memory() {
        others(run, &mut entries).await?;
    }
    run.compete(run.plan, &mut entries).await?;
    for (&mode, measured) in modes.iter().zip(&entries) {
        let control = async |run: &Run<'_>| ringlock_entry(run, mode, Wiring::Isolated).await;
        run.control(measured, control).await?;
    }
    let Some(first) = entries.first() else {
        return Ok(());
    };
    let figures: [(&str, Figure); 4] = [
        ("wait, p50 in ms", |round| round.acquire_p50_us / 1e3),
        ("wait, p95 in ms", |round| round.acquire_p95_us / 1e3),
        ("wait, p99 in ms", |round| round.acquire_p99_us / 1e3),
        ("commands an upsert", |round| {
            round.commands_per_pair.unwrap_or(f64::NAN)
        }),
    ];
    for (what, figure) in figures {
        run.compare(Comparison::lower_is_better(
            format!(
                "{WORKERS} workers, upserts of {} ms: {what}",
                WORK.as_millis()
            ),
            first.series(figure),
            format_medians(&entries[1..], |entry| entry.series(figure)),
        ));
    }
    Ok(())
}

async fn ringlock_entry(
    run: &Run<'_>,

    (replicas, retain): (usize, Duration),
    wiring: Wiring,
) -> Result<Entry, Fault> {
    // Sharded mode has one node, like the other libraries.
    let nodes = replicas;
    let mut name = mode_name(replicas);
    if !retain.is_zero() {
        name += ", retained";
    }
    let keys = Arc::new(KeySpace::new("entity:", ENTITIES, 0.0).skewed(EXPONENT));
    let namespaces = run.stage.fleet_namespaces(UPSERTS, wiring);
    let deployment = run.stage.deployment(nodes);
    let fleet = Fleet::connect(&deployment, &namespaces, &keys, |config| {
        config.router.replicas = replicas;
        config.router.retain = retain;
    });
    let contender = Arc::new(Checked::new(fleet.await?, keys));
    entry(run, name, (nodes, replicas), contender)
}

/// Adds the other libraries on a single node, their usual deployment.
async fn others(run: &Run<'_>, entries: &mut Vec<Entry>) -> Result<(), Fault> {
    let keys = |name: &str| {
        let prefix = format!("{}:", run.stage.namespace(name));
        Arc::new(KeySpace::new(&prefix, ENTITIES, 0.0).skewed(EXPONENT))
    };
    let libraries = run.peers.iter().filter(|peer| peer.kind == Kind::Library);
    for peer in libraries {
        let site = Site::fleet(run.stage.deployment(1), ROUTERS, keys(peer.name));
        let contender = (peer.make)(site).await?;
        entries.push(entry(run, peer.name.into(), (1, 1), contender)?);
    }
    for program in PROGRAMS
        .into_iter()
        .filter(|program| program.is_installed())
    {
        let deployment = run.stage.deployment(1);
        let contender = Arc::new(Foreign::new(program, &deployment, keys(program.name)));
        entries.push(entry(run, program.name.into(), (1, 1), contender)?);
    }
    Ok(())
}

fn entry(
    run: &Run<'_>,

    contender: String,
    (nodes, replicas): (usize, usize),
    locker: Arc<dyn Contender>,
) -> Result<Entry, Fault> {
    let about = MeasurementId::new(UPSERTS, contender, nodes, replicas);
    let load = Load {
        hold: WORK,

        ..run.load(WORKERS)
    };
    run.entry(about, load, locker)
}
