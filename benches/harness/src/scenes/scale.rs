//! Throughput by cluster size when the servers are the bottleneck.
//!
//! Unlimited servers on one machine compete with the client for the same cores, so more nodes add
//! no capacity. This scene gives each server a small fixed share of a core instead.
//!
//! Without cgroups, capacity is derived from two measurements: the server CPU time per lock on each
//! mode's smallest cluster, and the busiest node's share of the keys at each size. CPU time on the
//! larger clusters would mislead: their mostly idle servers get small batches, which cost several
//! times as much per lock as the batches of a saturated server.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::Fault;
use crate::cgroup::{Cgroups, MIN_QUOTA};
use crate::checker::Faults;
use crate::contenders::fleet::Fleet;
use crate::contenders::routed::Routed;
use crate::control::Wiring;
use crate::keys::KeySpace;
use crate::load::{Boxed, Checked, Contender, Load, Turn};
use crate::probe::Probe;
use crate::report::scale::{Bottleneck, Method, Point, Scale};
use crate::rounds::{Entry, MeasurementId, Plan, compete};
use crate::run::{Run, mode_name};
use crate::servers::Server;
use crate::statistics::median;

const SCALE: &str = "scale";

const MAX_NODES: usize = 10;
const REPLICAS: [usize; 3] = [1, 3, 5];
const KEYS: usize = 100_000;

/// The same at every cluster size, so that all sizes can batch equally well.
const IN_FLIGHT_PER_SERVER: usize = 256;

/// Turns are this much longer than in other scenes, because throttled servers work in bursts.
const TURN_FACTOR: u32 = 3;

/// The load of the mutual exclusion test: four tasks per key.
const CONTENDED_KEYS: usize = 16;
const CONTENDING_TASKS: usize = 64;
const CONTENDED_HOLD: Duration = Duration::from_millis(5);

pub(crate) async fn scale(run: &mut Run) -> Result<(), Fault> {
    if run.stage.is_in_memory() {
        run.note("scale: skipped, because it needs servers");
        return Ok(());
    }
    let nodes = Arc::new(Nodes::new(run)?);
    let (method, points) = match nodes.cgroups {
        Some(_) => (Method::Measured, measure(run, &nodes).await?),
        None => (Method::Derived, derive(run, &nodes).await?),
    };
    let scale = Scale {
        method,
        server_cpu: nodes.cpu_share,
        points,
    };
    run.report.comparisons.extend(scale.comparisons());
    run.report.scale = Some(scale);
    for replicas in nodes.modes() {
        test_exclusion(run, &nodes, replicas).await?;
    }
    Ok(())
}

async fn measure(run: &mut Run, nodes: &Arc<Nodes>) -> Result<Vec<Point>, Fault> {
    let (mut entries, mut clusters) = (Vec::new(), Vec::new());
    for replicas in nodes.modes() {
        for size in nodes.sizes(run, replicas) {
            let (entry, cluster) = timed_entry(run, nodes, size, replicas).await?;
            entries.push(entry);
            clusters.push(cluster);
        }
    }
    run.compete(run.plan, &mut entries).await?;
    run.progress.set_message("scale: without the CPU limit");
    let mut points = Vec::new();
    for (entry, cluster) in entries.iter().zip(&clusters) {
        // If a turn without the limit is no faster, the limit was not the bottleneck.
        let before = cluster.faults();
        let unlimited = cluster.contender.turn(&entry.load).await?;
        run.report.faults.add(&cluster.faults().since(&before));
        let gain = unlimited.pairs_per_second() / median(&entry.throughput());
        let throttled = median(&cluster.throttled_shares.lock());
        points.push(Point {
            bottleneck: Some(Bottleneck::new(throttled, gain)),
            ..point(entry, entry.about.nodes, entry.throughput())
        });
    }
    Ok(points)
}

async fn derive(run: &mut Run, nodes: &Arc<Nodes>) -> Result<Vec<Point>, Fault> {
    let mut entries = Vec::new();
    for replicas in nodes.modes() {
        entries.push(timed_entry(run, nodes, replicas, replicas).await?.0);
    }
    run.compete(run.plan, &mut entries).await?;
    let mut points = Vec::new();
    for entry in &entries {
        let replicas = entry.about.replicas;
        // Every server of the smallest cluster takes part in every lock.
        let per_server = entry.series(|round| match round.server_us_per_pair {
            Some(micros) if micros > 0.0 => nodes.cpu_share * 1e6 / (micros / replicas as f64),
            // Some hosted servers do not report CPU time. Zero makes the point invalid.
            _ => 0.0,
        });
        for size in nodes.sizes(run, replicas) {
            let share = busiest_share(&nodes.connect(run, size, replicas).await?)?;
            let rounds = per_server.iter().map(|capacity| capacity / share);
            points.push(point(entry, size, rounds.collect()));
        }
    }
    Ok(points)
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

async fn timed_entry(
    run: &Run,
    nodes: &Arc<Nodes>,
    size: usize,
    replicas: usize,
) -> Result<(Entry, Arc<Limited>), Fault> {
    let routed = nodes.connect(run, size, replicas).await?;
    let cluster = Limited::new(Checked::new(routed, Arc::clone(&nodes.keys)), nodes, size);
    let load = Load {
        hold: Duration::ZERO,
        warm_up: run.plan.warm_up * TURN_FACTOR,
        span: run.plan.span * TURN_FACTOR,
        ..run.load(IN_FLIGHT_PER_SERVER * size / replicas)
    };
    let about = MeasurementId::new(SCALE, mode_name(replicas), size, replicas);
    let entry = Entry::new(about, load, cluster.clone(), &nodes.probes[..size])?;
    Ok((entry, cluster))
}

fn point(entry: &Entry, nodes: usize, rounds: Vec<f64>) -> Point {
    Point {
        nodes,
        replicas: entry.about.replicas,
        pairs_per_s: median(&rounds),
        rounds,
        failures: entry.measurement().failures,
        bottleneck: None,
    }
}

/// The timed turns use one router and separate keys per task, so their holders cannot overlap.
/// This untimed turn lets several routers contend on the same limited servers, with a control run.
async fn test_exclusion(run: &mut Run, nodes: &Arc<Nodes>, replicas: usize) -> Result<(), Fault> {
    let entry = async |run: &Run, wiring| {
        let keys = Arc::new(KeySpace::new("lock:", CONTENDED_KEYS, 0.0));
        let namespaces = run.stage.fleet_namespaces(SCALE, wiring);
        let fleet = Fleet::connect(&nodes.urls, &namespaces, &keys, |config| {
            config.router.replicas = replicas;
        });
        let size = nodes.urls.len();
        let cluster = Limited::new(Checked::new(fleet.await?, keys), nodes, size);
        let load = Load {
            hold: CONTENDED_HOLD,
            ..run.load(CONTENDING_TASKS)
        };
        let about = MeasurementId::new(SCALE, mode_name(replicas), size, replicas);
        Entry::new(about, load, cluster, &[])
    };
    let mut contended = [entry(run, Wiring::Shared).await?];
    let once = Plan {
        rounds: 1,
        ..run.plan
    };
    run.progress.inc_length(1);
    let faults = compete(once, &mut contended, &run.progress).await?;
    run.report.faults.add(&faults);
    let isolated = async |run: &Run| entry(run, Wiring::Isolated).await;
    run.control(&contended[0], isolated).await
}

/// The servers of this scene. A cluster of size `n` uses the first `n`.
struct Nodes {
    urls: Vec<String>,
    probes: Vec<Arc<Probe>>,
    keys: Arc<KeySpace>,
    /// Each server's share of one core.
    cpu_share: f64,
    /// Declared before `cgroups`, so that the cgroups are empty when they are removed.
    _servers: Vec<Server>,
    cgroups: Option<Cgroups>,
}

impl Nodes {
    fn new(run: &mut Run) -> Result<Self, Fault> {
        let (servers, cgroups) = match Self::start_in_cgroups(run) {
            Ok((servers, cgroups)) => (servers, Some(cgroups)),
            Err(reason) => {
                run.note(format!(
                    "scale: capacity is derived, not measured: {reason}"
                ));
                let count = if run.stage.owns_servers() {
                    MAX_NODES
                } else {
                    0
                };
                (Server::start_all(count)?, None)
            }
        };
        let urls = if servers.is_empty() {
            run.stage.urls(MAX_NODES)
        } else {
            servers.iter().map(Server::url).collect()
        };
        let probes = urls.iter().map(|url| Probe::connect(url).map(Arc::new));
        Ok(Self {
            probes: probes.collect::<Result<_, _>>()?,
            urls,
            keys: Arc::new(KeySpace::new("lock:", KEYS, 0.0)),
            cpu_share: run.server_cpu,
            _servers: servers,
            cgroups,
        })
    }

    /// Returns the replica counts for which there are enough nodes.
    fn modes(&self) -> impl Iterator<Item = usize> {
        REPLICAS
            .into_iter()
            .filter(|&replicas| replicas <= self.urls.len())
    }

    /// Returns the cluster sizes to plot for one mode.
    fn sizes(&self, run: &Run, replicas: usize) -> Vec<usize> {
        let sizes: &[usize] = if run.is_full {
            &[1, 2, 3, 5, 7]
        } else {
            &[1, 5]
        };
        let largest = self.urls.len();
        let smaller = (replicas..largest).filter(|size| sizes.contains(size));
        smaller.chain([largest]).collect()
    }

    async fn connect(&self, run: &Run, size: usize, replicas: usize) -> Result<Routed, Fault> {
        let namespace = run.stage.own_namespace(SCALE);
        Routed::connect(&self.urls[..size], replicas, &namespace, &self.keys).await
    }

    fn start_in_cgroups(run: &Run) -> Result<(Vec<Server>, Cgroups), Fault> {
        if !run.stage.owns_servers() {
            return Err("servers named by --nodes are never limited".into());
        }
        if !run.uses_cgroups {
            return Err("--no-cgroups was given".into());
        }
        let servers = Server::start_all(MAX_NODES)?;
        let ids: Result<Vec<_>, _> = servers.iter().map(Server::process_id).collect();
        Ok((servers, Cgroups::new(&ids?)?))
    }
}

/// A contender whose servers are limited during its turns, if cgroups are available. Connecting and
/// reading statistics happen between turns and use none of the quota.
struct Limited {
    contender: Box<dyn Contender>,
    nodes: Arc<Nodes>,
    size: usize,
    /// Per turn, the share of scheduler periods in which the busiest server ran out of quota.
    throttled_shares: Mutex<Vec<f64>>,
}

impl Limited {
    fn new(contender: impl Contender + 'static, nodes: &Arc<Nodes>, size: usize) -> Arc<Self> {
        Arc::new(Self {
            contender: Box::new(contender),
            nodes: Arc::clone(nodes),
            size,
            throttled_shares: Mutex::default(),
        })
    }

    async fn limited_turn(&self, cgroups: &Cgroups, load: &Load) -> Result<Turn, Fault> {
        // The smallest quota gives the shortest period, and so the shortest stalls.
        cgroups.limit(MIN_QUOTA, MIN_QUOTA.div_f64(self.nodes.cpu_share))?;
        let before = cgroups.throttling()?;
        let turn = self.contender.turn(load).await?;
        let counters = cgroups
            .throttling()?
            .into_iter()
            .zip(before)
            .take(self.size);
        cgroups.lift_limit()?;
        let shares = counters.map(|(after, before)| after.share_since(before));
        let busiest = shares.fold(0.0, f64::max);
        self.throttled_shares.lock().push(busiest);
        Ok(turn)
    }
}

impl Contender for Limited {
    fn turn<'a>(&'a self, load: &'a Load) -> Boxed<'a, Result<Turn, Fault>> {
        match &self.nodes.cgroups {
            Some(cgroups) => Box::pin(self.limited_turn(cgroups, load)),
            None => self.contender.turn(load),
        }
    }

    fn faults(&self) -> Faults {
        self.contender.faults()
    }
}
