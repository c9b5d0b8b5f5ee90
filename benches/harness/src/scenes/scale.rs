//! Throughput by cluster size when the servers are the bottleneck.
//!
//! Unlimited servers on one machine compete with the client for the same cores, so more nodes add
//! no capacity. This scene gives each server a small fixed share of a core instead.
//!
//! What a server gets done with that share varies by a fifth from turn to turn, with the machine's
//! speed and its other load. So one-node clusters run beside the cluster in every turn, and its
//! speedup is the ratio within that turn.
//!
//! Without cgroups, capacity is derived from two measurements: the server CPU time per lock on each
//! mode's smallest cluster, and the busiest node's share of the keys at each size. CPU time on the
//! larger clusters would mislead: their mostly idle servers get small batches, which cost several
//! times as much per lock as the batches of a saturated server.

mod limited;

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use self::limited::{Limited, LimitedServers, Reference, Usage};
use super::exclusion;
use crate::Fault;
use crate::contenders::fleet::Fleet;
use crate::contenders::routed::Routed;
use crate::deployment::Deployment;
use crate::keys::KeySpace;
use crate::load::{Checked, Contender, Load};
use crate::probe::Probe;
use crate::report::scale::{Bottleneck, Method, Point, Scale};
use crate::rounds::{Entry, MeasurementId, Plan};
use crate::run::{Run, mode_name};
use crate::servers::Server;
use crate::statistics::median;

const SCALE: &str = "scale";

const LOCAL_NODES: usize = 10;

/// The further servers that run as one-node clusters beside every turn.
const REFERENCE_NODES: usize = 3;

const KEYS: usize = 100_000;

/// Each local server's share of one core, unless the user gives another.
const DEFAULT_CPU_SHARE: f64 = 0.03;

/// The same at every cluster size, so that all sizes can batch equally well.
const IN_FLIGHT_PER_SERVER: usize = 256;

/// In a large cluster, the tasks pile up at the busiest node, and make its batches cheaper. One-node
/// clusters get a queue as deep, or they would be too easy a baseline.
const IN_FLIGHT_PER_LONE_SERVER: usize = 1024;

/// Turns are this much longer than in other scenes, because throttled servers work in bursts. The
/// warm-up must also let the tasks pile up at the busiest node.
const TURN_FACTOR: f64 = 2.5;

pub(crate) async fn scale(run: &mut Run<'_>) -> Result<(), Fault> {
    if run.stage.is_in_memory() {
        run.note("scale: skipped, because it needs servers");
        return Ok(());
    }
    let limited = start_in_cgroups(run);
    let needs_servers = limited.is_err() && run.stage.owns_servers();
    let unlimited = Server::start_all(if needs_servers { LOCAL_NODES } else { 0 })?;
    let nodes = Nodes::new(
        run,
        limited
            .as_ref()
            .map_or(&unlimited[..], |limited| &limited.servers[..LOCAL_NODES]),
    )?;
    let scale = match &limited {
        Ok(servers) => measure(run, &nodes, servers).await?,
        Err(reason) => {
            run.note(format!(
                "scale: capacity is derived, not measured: {reason}"
            ));
            derive(run, &nodes).await?
        }
    };
    run.report.comparisons.extend(scale.comparisons());
    run.report.scale = Some(scale);
    // An earlier scene may have tested this.
    if run.report.controls.is_empty() {
        for replicas in nodes.modes(run) {
            exclusion::test(run, SCALE, &nodes.deployment, replicas).await?;
        }
    }
    Ok(())
}

fn start_in_cgroups(run: &Run<'_>) -> Result<Arc<LimitedServers>, Fault> {
    if run.stage.has_user_servers() {
        return Err("your own servers are never limited".into());
    }
    if !run.uses_cgroups {
        return Err("--no-cgroups was given".into());
    }
    let cpu_share = run.server_cpu.unwrap_or(DEFAULT_CPU_SHARE);
    let servers = LimitedServers::start(LOCAL_NODES + REFERENCE_NODES, cpu_share)?;
    Ok(Arc::new(servers))
}

async fn measure(
    run: &mut Run<'_>,
    nodes: &Nodes,
    servers: &Arc<LimitedServers>,
) -> Result<Scale, Fault> {
    let reference = reference(run, servers).await?;
    let (mut entries, mut clusters) = (Vec::new(), Vec::new());
    for replicas in nodes.modes(run) {
        for size in nodes.sizes(replicas) {
            let (parts, name) = match size {
                1 => (
                    nodes.deployment.split(),
                    "ringlock, separate one-node clusters".into(),
                ),
                _ => (vec![nodes.deployment.slice(0..size)], mode_name(replicas)),
            };
            let mut routers = Vec::new();
            for part in &parts {
                routers.push(nodes.connect(run, part, replicas).await?);
            }
            let share = busiest_share(&routers[0])?;
            let cluster = Arc::new(Limited {
                contender: Arc::new(Checked::new(Fleet::new(routers), Arc::clone(&nodes.keys))),
                servers: Arc::clone(servers),
                nodes: size * parts.len(),
                reference: Arc::clone(&reference),
                usage: Mutex::default(),
            });
            let about = MeasurementId::new(SCALE, name, size * parts.len(), replicas);
            let mut entry = nodes.entry(run, about, cluster.clone())?;
            entry.bystanders.clone_from(&reference.probes);
            if size == 1 {
                entry.load.tasks = IN_FLIGHT_PER_LONE_SERVER * parts.len();
            }
            entries.push(entry);
            clusters.push((cluster, size, share));
        }
    }
    run.compete(plan(run), &mut entries).await?;

    run.report.faults.add(&reference.contender.faults());
    let one_node = median(&entries[0].throughput()) / LOCAL_NODES as f64;

    run.progress.set_message("scale: without the CPU limit");
    let mut points = Vec::new();
    for (entry, (cluster, size, share)) in entries.iter().zip(clusters) {
        // If a turn without the limit is no faster, the limit was not the bottleneck.
        let before = cluster.faults();
        let load = Load::closed(entry.load.tasks, run.plan.span / 2);
        let unlimited = cluster.unlimited_turn(&load).await?;
        run.report.faults.add(&cluster.faults().since(&before));
        let gain = unlimited.pairs_per_second() / median(&entry.throughput());
        let usage = cluster.usage.lock();
        let bottleneck = bottleneck(&usage, gain);
        // Every rate is stated for the machine's speed in the turns of the one-node clusters.
        let rates = entry.throughput().into_iter().zip(usage.iter());
        let speedups = rates.map(|(rate, turn)| match size {
            1 => 1.0,
            _ => rate / turn.reference_rate,
        });
        let rounds = speedups.map(|speedup| speedup * one_node).collect();
        points.push(Point {
            bottleneck: Some(bottleneck),
            ..point(entry, size, share, rounds)
        });
    }
    Ok(Scale {
        method: Method::Measured,
        server_cpu: servers.cpu_share,
        points,
    })
}

fn bottleneck(usage: &[Usage], unlimited_gain: f64) -> Bottleneck {
    let typical = |figure: fn(&Usage) -> f64| median(&Vec::from_iter(usage.iter().map(figure)));
    Bottleneck::new(
        typical(|turn| turn.throttled_share),
        typical(|turn| turn.quota_used),
        unlimited_gain,
    )
    .with_reference(typical(|turn| turn.reference_quota_used))
}

async fn reference(run: &Run<'_>, limited: &LimitedServers) -> Result<Arc<Reference>, Fault> {
    let nodes = Nodes::new(run, &limited.servers[LOCAL_NODES..])?;
    let mut routers = Vec::new();
    for part in nodes.deployment.split() {
        routers.push(nodes.connect(run, &part, 1).await?);
    }
    Ok(Arc::new(Reference {
        contender: Box::new(Checked::new(Fleet::new(routers), nodes.keys)),
        probes: nodes.probes,
        tasks: IN_FLIGHT_PER_LONE_SERVER * REFERENCE_NODES,
    }))
}

async fn derive(run: &mut Run<'_>, nodes: &Nodes) -> Result<Scale, Fault> {
    let server_cpu = run.server_cpu.unwrap_or(1.0);
    let mut entries = Vec::new();
    for replicas in nodes.modes(run) {
        let routed = nodes
            .connect(run, &nodes.deployment.slice(0..replicas), replicas)
            .await?;
        let contender = Arc::new(Checked::new(routed, Arc::clone(&nodes.keys)));
        let about = MeasurementId::new(SCALE, mode_name(replicas), replicas, replicas);
        entries.push(nodes.entry(run, about, contender)?);
    }
    run.compete(plan(run), &mut entries).await?;
    let mut points = Vec::new();
    for entry in &entries {
        let replicas = entry.about.replicas;
        // Every server of the smallest cluster takes part in every lock. Zero makes the point invalid.
        let capacity = |micros: f64| server_cpu * 1e6 / (micros / replicas as f64);
        let per_server = entry.series(|round| round.server_us_per_pair.map_or(0.0, capacity));
        for size in nodes.sizes(replicas) {
            let share = busiest_share(
                &nodes
                    .connect(run, &nodes.deployment.slice(0..size), replicas)
                    .await?,
            )?;
            let rounds = per_server.iter().map(|capacity| capacity / share);
            points.push(point(entry, size, share, rounds.collect()));
        }
    }
    Ok(Scale {
        method: Method::Derived,
        server_cpu,
        points,
    })
}

/// The turns are long, so a quick run has fewer.
fn plan(run: &Run<'_>) -> Plan {
    let rounds = if run.is_full {
        run.plan.rounds
    } else {
        run.plan.rounds / 2 + 1
    };
    Plan { rounds, ..run.plan }
}

/// Returns the largest share of the keys that any one node serves.
fn busiest_share(routed: &Routed) -> Result<f64, Fault> {
    let mut counts = BTreeMap::<_, u32>::new();
    for key in 0..KEYS {
        for node in routed.router.route(routed.key(key))?.replicas {
            *counts.entry(node).or_default() += 1;
        }
    }
    let busiest = counts.into_values().max().ok_or("no key has a node")?;
    Ok(f64::from(busiest) / KEYS as f64)
}

fn point(entry: &Entry, nodes: usize, busiest_share: f64, rounds: Vec<f64>) -> Point {
    Point {
        nodes,
        replicas: entry.about.replicas,
        busiest_share,
        pairs_per_s: median(&rounds),
        rounds,
        failures: entry.measurement().failures,
        bottleneck: None,
    }
}

/// The servers of this scene. A cluster of size `n` uses the first `n`.
struct Nodes {
    deployment: Deployment,
    probes: Vec<Arc<Probe>>,
    keys: Arc<KeySpace>,
}

impl Nodes {
    /// Uses `servers`, or the user's if there are none.
    fn new(run: &Run<'_>, servers: &[Server]) -> Result<Self, Fault> {
        let keys = Arc::new(KeySpace::new("lock:", KEYS, 0.0));
        if servers.is_empty() {
            return Ok(Self {
                deployment: run.stage.deployment(usize::MAX),
                probes: run.stage.probes(usize::MAX),
                keys,
            });
        }
        let probes = servers
            .iter()
            .map(|server| Probe::connect(&server.url()).map(Arc::new));
        Ok(Self {
            deployment: Deployment::from_urls(servers.iter().map(Server::url)),
            probes: probes.collect::<Result<_, _>>()?,
            keys,
        })
    }

    /// Returns the replica counts to measure.
    fn modes(&self, run: &Run<'_>) -> Vec<usize> {
        let nodes = self.deployment.len();
        if run.is_full {
            [1, 3, 5]
                .into_iter()
                .filter(|&replicas| replicas <= nodes)
                .collect()
        } else {
            [1].into_iter().chain(run.workload.quorum(nodes)).collect()
        }
    }

    /// Returns the cluster sizes to plot for one mode.
    fn sizes(&self, replicas: usize) -> Vec<usize> {
        let largest = self.deployment.len();
        let smaller = (replicas..largest).filter(|size| [1, 2, 3, 5].contains(size));
        smaller.chain([largest]).collect()
    }

    async fn connect(
        &self,
        run: &Run<'_>,
        deployment: &Deployment,
        replicas: usize,
    ) -> Result<Routed, Fault> {
        Routed::connect(
            deployment,
            replicas,
            &run.stage.own_namespace(SCALE),
            &self.keys,
        )
        .await
    }

    fn entry(
        &self,
        run: &Run<'_>,
        about: MeasurementId,
        contender: Arc<dyn Contender>,
    ) -> Result<Entry, Fault> {
        let tasks = IN_FLIGHT_PER_SERVER * about.nodes / about.replicas;
        let span = run.plan.span.mul_f64(TURN_FACTOR);
        let load = Load {
            warm_up: span / 2,
            ..Load::closed(tasks, span)
        };
        let probes = &self.probes[..about.nodes];
        Entry::new(about, load, contender, probes)
    }
}
