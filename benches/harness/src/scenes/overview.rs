//! Sharded or quorum? Both modes and rslock run the user's workload on the same servers: first as fast
//! as they can, in separate tasks and in one stream, and then at a fixed rate, which shows the latency without saturation.

use std::sync::Arc;
use std::time::Duration;

use super::exclusion;
use crate::Fault;
use crate::contenders::fleet::Fleet;
use crate::contenders::in_stream::InStream;
use crate::contenders::rslock::RSLOCK;
use crate::keys::KeySpace;
use crate::load::{Checked, Contender, Load, Pace};
use crate::peers::{Peer, Site};
use crate::report::comparison::Comparison;
use crate::report::overview::{FIXED_RATE, FULL_SPEED, STREAM};
use crate::resources::raise_open_file_limit;
use crate::rounds::{Entry, Figure, MeasurementId, Plan, tasks_of};
use crate::run::{Run, mode_name};
use crate::statistics::{median, ratios};
use crate::steady;

const OVERVIEW: &str = "overview";

/// The fixed rate, unless the user gives one or a contender is too slow for it.
const DEFAULT_RATE: f64 = 1000.0;

/// The latency for which an open loop has enough tasks. Further arrivals wait, and that is counted.
const OPEN_LATENCY: Duration = Duration::from_millis(50);
const MAX_OPEN_TASKS: usize = 100_000;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

type Named = (MeasurementId, Arc<dyn Contender>);

/// Only the fixed rate, which spares servers that have other work.
pub(crate) async fn rate(run: &mut Run<'_>) -> Result<(), Fault> {
    let contenders = prepare(run).await?;
    at_fixed_rates(run, &contenders, DEFAULT_RATE).await
}

async fn prepare(run: &mut Run<'_>) -> Result<Vec<Named>, Fault> {
    let nodes = run.stage.nodes.len();
    if run.stage.owns_servers() {
        run.note(
            "Local nodes share this machine's cores, so only CPU-limited ones show scale-out.",
        );
    }
    if nodes < 3 {
        run.note("No quorum was measured, because that needs three nodes.");
    }
    run.report.workload = Some(describe(run));
    // Five contenders, whose routers have up to two connections per node.
    let sockets = (256 + 10 * run.workload.routers * nodes) as u64;
    raise_open_file_limit(sockets)
        .map_err(|error| format!("the routers need {sockets} open files: {error}"))?;
    contenders(run, run.workload.quorum(nodes)).await
}

pub(crate) async fn overview(run: &mut Run<'_>) -> Result<(), Fault> {
    let (nodes, contenders) = (run.stage.nodes.len(), prepare(run).await?);
    let quorum = run.workload.quorum(nodes);
    // Only in separate tasks: redissun's locks are reentrant, so the calls of one stream could overlap.
    let with_peers = [contenders.clone(), other_peers(run).await].concat();
    let mut slowest = f64::INFINITY;
    let mut bottleneck = None;
    let tasks = run.workload.tasks.clone();
    for &count in &tasks {
        let mut entries = entries(run, &with_peers, FULL_SPEED, run.load(count))?;
        // A stream of one call is a plain task.
        if count > 1 && Some(&count) == tasks.last() {
            entries.extend(streams(run, &contenders, count)?);
        }
        run.compete(run.plan, &mut entries).await?;
        let suffix = if tasks.len() > 1 {
            format!(", {}", tasks_of(count))
        } else {
            String::new()
        };
        compare(run, &entries, quorum, &suffix);
        // The task counts ascend, so the last one decides.
        bottleneck = entries.iter().find_map(|entry| {
            steady::bottleneck(
                median(&entry.throughput()),
                &entry.load,
                entry.contender.hottest_share(count),
            )
        });
        slowest = entries
            .iter()
            .map(|entry| median(&entry.throughput()))
            .fold(f64::INFINITY, f64::min);
    }

    run.report.notes.extend(bottleneck.map(Into::into));

    at_fixed_rates(run, &contenders, DEFAULT_RATE.min(slowest / 2.0).ceil()).await?;
    for replicas in [1].into_iter().chain(quorum) {
        exclusion::test(run, OVERVIEW, &run.stage.deployment(nodes), replicas).await?;
    }
    Ok(())
}

async fn at_fixed_rates(
    run: &mut Run<'_>,
    contenders: &[Named],
    default: f64,
) -> Result<(), Fault> {
    let mut rates = run.workload.rates.clone();
    if rates.is_empty() {
        rates.push(default);
    }
    for rate in rates {
        let in_flight = (rate * (run.hold + OPEN_LATENCY).as_secs_f64()).ceil() as usize;
        let tasks = run
            .workload
            .tasks
            .iter()
            .copied()
            .fold(in_flight.min(MAX_OPEN_TASKS), usize::max);
        let load = Load {
            pace: Pace::Open(rate),
            ..run.load(tasks)
        };
        let mut entries = entries(run, contenders, FIXED_RATE, load)?;
        let rounds = run.plan.rounds / 2 + 1;
        run.compete(Plan { rounds, ..run.plan }, &mut entries)
            .await?;
        compare_costs(run, &entries, rate);
    }
    Ok(())
}

/// Compares the wait and the server cost with rslock's. A low rate leaves nothing to batch.
fn compare_costs(run: &mut Run<'_>, entries: &[Entry], rate: f64) {
    for peer in entries
        .iter()
        .filter(|it| it.about.contender == RSLOCK.name)
    {
        let replicas = peer.about.replicas;
        let Some(own) = entries
            .iter()
            .find(|it| it.about.contender == mode_name(replicas))
        else {
            continue;
        };
        let mode = match replicas {
            1 => "one node".into(),
            _ => format!("quorum of {replicas}"),
        };
        let (ours, theirs) = (own.measurement(), peer.measurement());
        let mut compare = |what, of: Figure, figure| {
            let (what, rounds) = (
                format!("{what} at {rate}/s, {mode} against rslock"),
                ratios(&own.series(of), &peer.series(of)),
            );
            let comparison = Comparison::lower_is_better(what, rounds, "").with_figure(figure);
            run.compare(comparison.between("ringlock", RSLOCK.name));
        };
        compare(
            "median wait",
            |it| it.acquire_p50_us,
            ours.acquire_p50_us / theirs.acquire_p50_us,
        );
        if let Some((ours, theirs)) = ours.server_us_per_pair.zip(theirs.server_us_per_pair) {
            compare(
                "server CPU",
                |it| it.server_us_per_pair.unwrap_or(f64::NAN),
                ours / theirs,
            );
        }
    }
}

fn describe(run: &Run<'_>) -> String {
    let spread = match (run.workload.zipf, run.stage.hot_share) {
        (Some(exponent), _) => format!(" (Zipf {exponent})"),
        (None, 0.0) => String::new(),
        (None, share) => format!(" (hot share {share})"),
    };
    let [ttl, hold] = [run.stage.deployment(1).ttl(), run.hold].map(humantime::format_duration);
    format!(
        "call: scope, routers: {}, keys: {}{spread}, TTL: {ttl}, hold: {hold}",
        run.workload.routers, run.stage.keys
    )
}

/// Connects the contenders, in an order in which those that are compared are neighbors.
async fn contenders(run: &mut Run<'_>, quorum: Option<usize>) -> Result<Vec<Named>, Fault> {
    let nodes = run.stage.nodes.len();
    let mut all = vec![ringlock(run, 1, 1).await?];
    if nodes > 1 {
        all.push(ringlock(run, nodes, 1).await?);
    }
    if let Some(replicas) = quorum {
        all.push(ringlock(run, nodes, replicas).await?);
    }
    if let Err(reason) = check_rslock(run, quorum.unwrap_or(1)) {
        run.note(format!("rslock was not measured: {reason}"));
        return Ok(all);
    }
    all.insert(0, peer(run, &RSLOCK, 1).await?);
    if let Some(replicas) = quorum {
        all.push(peer(run, &RSLOCK, replicas).await?);
    }
    Ok(all)
}

async fn ringlock(run: &Run<'_>, nodes: usize, replicas: usize) -> Result<Named, Fault> {
    let keys = keys(run, "lock:");
    // Routers cannot share nodes in memory.
    let routers = if run.stage.is_in_memory() {
        1
    } else {
        run.workload.routers
    };
    let namespaces = vec![run.stage.own_namespace("modes"); routers];
    let deployment = run.stage.deployment(nodes);
    let fleet = Fleet::connect(&deployment, &namespaces, &keys, |config| {
        config.router.replicas = replicas
    })
    .await?;
    let about = MeasurementId::new(FULL_SPEED, mode_name(replicas), nodes, replicas);
    Ok((about, Arc::new(Checked::new(fleet, keys))))
}

/// Connects the timed peers besides rslock to one node.
async fn other_peers(run: &mut Run<'_>) -> Vec<Named> {
    let mut all = Vec::new();
    for other in run.other_peers() {
        match peer(run, other, 1).await {
            Ok(named) => all.push(named),
            Err(reason) => run.note(format!("{} was not measured: {reason}", other.name)),
        }
    }
    all
}

/// Connects another library, which locks every key on all of its nodes.
async fn peer(run: &Run<'_>, peer: &Peer, nodes: usize) -> Result<Named, Fault> {
    // As long as ringlock's keys with their prefix.
    let keys = keys(run, &format!("{}:lock:", run.stage.own_namespace("modes")));
    let site = Site::fleet(run.stage.deployment(nodes), run.workload.routers, keys);
    let about = MeasurementId::new(FULL_SPEED, peer.name, nodes, nodes);
    Ok((about, (peer.make)(site).await?))
}

/// Fails if rslock cannot run the workload on the first `nodes` nodes.
fn check_rslock(run: &Run<'_>, nodes: usize) -> Result<(), Fault> {
    let deployment = run.stage.deployment(nodes);
    if run.hold > deployment.ttl() / 2 {
        return Err("it does not renew its locks, and the hold is more than half the TTL".into());
    }
    for client in deployment.clients()? {
        client.get_connection_with_timeout(CONNECT_TIMEOUT)?;
    }
    Ok(())
}

fn keys(run: &Run<'_>, prefix: &str) -> Arc<KeySpace> {
    let keys = KeySpace::new(prefix, run.stage.keys, run.stage.hot_share);
    Arc::new(match run.workload.zipf {
        Some(exponent) => keys.skewed(exponent),
        None => keys,
    })
}

fn entries(
    run: &Run<'_>,
    contenders: &[Named],
    scene: &'static str,
    load: Load,
) -> Result<Vec<Entry>, Fault> {
    let entry = |(about, contender): &Named| {
        run.entry(
            MeasurementId {
                scene,
                ..about.clone()
            },
            load,
            Arc::clone(contender),
        )
    };
    contenders.iter().map(entry).collect()
}

/// Returns entries for the contenders on one node, each with `calls` in one stream.
fn streams(run: &Run<'_>, contenders: &[Named], calls: usize) -> Result<Vec<Entry>, Fault> {
    let on_one_node = contenders.iter().filter(|it| it.0.nodes == 1).cloned();
    let streams: Vec<Named> = on_one_node
        .map(|(about, contender)| (about, Arc::new(InStream(contender)) as _))
        .collect();
    entries(run, &streams, STREAM, run.load(calls))
}

fn compare(run: &mut Run<'_>, entries: &[Entry], quorum: Option<usize>, suffix: &str) {
    let nodes = run.stage.nodes.len();
    let find_in = |scene, name: &str, nodes| {
        entries.iter().find(|entry| {
            let about = &entry.about;
            (about.scene, &*about.contender, about.nodes) == (scene, name, nodes)
        })
    };
    let find = |name: &str, nodes| find_in(FULL_SPEED, name, nodes);
    let own = |nodes, replicas| find(&mode_name(replicas), nodes);
    let libraries = ["ringlock", RSLOCK.name];
    let mut pairs = Vec::from_iter(run.peers.iter().map(|&Peer { name, .. }| {
        let what = format!("one node against {name}");
        (what, ["ringlock", name], own(1, 1), find(name, 1))
    }));
    if let Some(replicas) = quorum {
        let quorum = own(nodes, replicas);
        pairs.push((
            format!("quorum of {replicas} against rslock"),
            libraries,
            quorum,
            find(RSLOCK.name, replicas),
        ));
        pairs.push((
            format!("sharded against a quorum of {replicas}"),
            ["sharded", "the quorum"],
            own(nodes, 1),
            quorum,
        ));
    }
    // Local servers share their cores, so only the scene `scale` can show what more of them add.
    if nodes > 1 && run.stage.has_user_servers() {
        pairs.push((
            format!("sharded on {nodes} nodes against one node"),
            ["the cluster", "one node"],
            own(nodes, 1),
            own(1, 1),
        ));
    }
    let stream = find_in(STREAM, &mode_name(1), 1);
    pairs.push((
        "a stream against rslock's".to_owned(),
        libraries,
        stream,
        find_in(STREAM, RSLOCK.name, 1),
    ));
    pairs.push((
        "a stream against separate tasks".to_owned(),
        ["the stream", "the set of tasks"],
        stream,
        own(1, 1),
    ));
    for (what, [name, other_name], own, other) in pairs {
        if let Some((own, other)) = own.zip(other) {
            let rounds = ratios(&own.throughput(), &other.throughput());
            run.compare(
                Comparison::higher_is_better(format!("throughput, {what}{suffix}"), rounds, "")
                    .with_figure(median(&own.throughput()) / median(&other.throughput()))
                    .between(name, other_name),
            );
        }
    }
}
