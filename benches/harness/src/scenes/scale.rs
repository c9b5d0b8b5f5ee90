//! Throughput by cluster size when the servers are the bottleneck.
//!
//! Unlimited servers on one machine compete with the client for the same cores, so more nodes add
//! no capacity. This scene gives each server a small fixed share of a core instead. Without
//! cgroups, it derives the capacity at that share from the busiest server's CPU time per lock.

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
use crate::rounds::{About, Entry, Plan, compete};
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
    let largest = nodes.urls.len();
    let smaller: &[usize] = if run.is_full {
        &[1, 2, 3, 5, 7]
    } else {
        &[1, 5]
    };
    let sizes = smaller.iter().copied().filter(|&size| size < largest);
    let sizes = sizes.chain([largest]);
    let keys = Arc::new(KeySpace::new("lock:", KEYS, 0.0));
    let (mut entries, mut clusters) = (Vec::new(), Vec::new());
    for replicas in REPLICAS {
        for size in sizes.clone().filter(|&size| size >= replicas) {
            let namespace = run.stage.own_namespace(SCALE);
            let routed = Routed::connect(&nodes.urls[..size], replicas, &namespace, &keys).await?;
            let cluster = Limited::new(Checked::new(routed, Arc::clone(&keys)), &nodes, size);
            let load = Load {
                hold: Duration::ZERO,
                span: run.plan.span * TURN_FACTOR,
                ..run.load(IN_FLIGHT_PER_SERVER * size / replicas)
            };
            let about = About::new(SCALE, mode_name(replicas), size, replicas);
            entries.push(Entry::new(
                about,
                load,
                cluster.clone(),
                &nodes.probes[..size],
            )?);
            clusters.push(cluster);
        }
    }
    run.compete(run.plan, &mut entries).await?;
    let mut points = Vec::new();
    for (entry, cluster) in entries.iter().zip(&clusters) {
        points.push(point(run, entry, cluster).await?);
    }
    let scale = Scale {
        method: match nodes.cgroups {
            Some(_) => Method::Measured,
            None => Method::Derived,
        },
        server_cpu: nodes.cpu_share,
        points,
    };
    run.report.comparisons.extend(scale.comparisons());
    run.report.scale = Some(scale);
    for replicas in REPLICAS.into_iter().filter(|&replicas| replicas <= largest) {
        test_exclusion(run, &nodes, replicas).await?;
    }
    Ok(())
}

/// Summarizes the rounds of one cluster. With cgroups, one more turn runs without the limit: if
/// that turn is no faster, the limit was not what held the cluster back.
async fn point(run: &mut Run, entry: &Entry, cluster: &Limited) -> Result<Point, Fault> {
    let About {
        nodes, replicas, ..
    } = entry.about;
    let readings = cluster.readings.lock().clone();
    let (rounds, bottleneck) = if cluster.nodes.cgroups.is_some() {
        run.progress.set_message("scale: without the CPU limit");
        let before = cluster.faults();
        let unlimited = cluster.contender.turn(&entry.load).await?;
        run.report.faults.add(&cluster.faults().since(&before));
        let gain = unlimited.pairs_per_second() / median(&entry.throughput());
        let bottleneck = Bottleneck::new(median(&readings.throttled_shares), gain);
        (entry.throughput(), Some(bottleneck))
    } else {
        (readings.derived_capacities, None)
    };
    Ok(Point {
        nodes,
        replicas,
        pairs_per_s: median(&rounds),
        rounds,
        failures: entry.measurement().failures,
        bottleneck,
    })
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
        let about = About::new(SCALE, mode_name(replicas), size, replicas);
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
            cpu_share: run.server_cpu,
            _servers: servers,
            cgroups,
        })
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

/// A contender whose servers are limited during its turns. Connecting and reading statistics
/// happen between turns and use none of the quota.
struct Limited {
    contender: Box<dyn Contender>,
    nodes: Arc<Nodes>,
    size: usize,
    readings: Mutex<Readings>,
}

/// One value per turn, taken from the busiest server.
#[derive(Clone, Default)]
struct Readings {
    /// With cgroups: the share of scheduler periods in which the server ran out of quota.
    throttled_shares: Vec<f64>,
    /// Without cgroups: the pairs per second at which the server would reach its CPU share.
    derived_capacities: Vec<f64>,
}

impl Limited {
    fn new(contender: impl Contender + 'static, nodes: &Arc<Nodes>, size: usize) -> Arc<Self> {
        Arc::new(Self {
            contender: Box::new(contender),
            nodes: Arc::clone(nodes),
            size,
            readings: Mutex::default(),
        })
    }

    async fn measure(&self, cgroups: &Cgroups, load: &Load) -> Result<Turn, Fault> {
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
        self.readings.lock().throttled_shares.push(busiest);
        Ok(turn)
    }

    async fn derive(&self, load: &Load) -> Result<Turn, Fault> {
        let cpu_seconds = || -> Result<Vec<f64>, Fault> {
            let probes = self.nodes.probes[..self.size].iter();
            probes.map(|probe| Ok(probe.info()?.cpu_time())).collect()
        };
        let before = cpu_seconds()?;
        let turn = self.contender.turn(load).await?;
        let times = cpu_seconds()?.into_iter().zip(before);
        let busiest = times
            .map(|(after, before)| after - before)
            .fold(0.0, f64::max);
        // Some hosted servers do not report CPU time. A capacity of 0 makes the point invalid.
        let capacity = if busiest > 0.0 {
            self.nodes.cpu_share * turn.pairs() as f64 / busiest
        } else {
            0.0
        };
        self.readings.lock().derived_capacities.push(capacity);
        Ok(turn)
    }
}

impl Contender for Limited {
    fn turn<'a>(&'a self, load: &'a Load) -> Boxed<'a, Result<Turn, Fault>> {
        match &self.nodes.cgroups {
            Some(cgroups) => Box::pin(self.measure(cgroups, load)),
            None => Box::pin(self.derive(load)),
        }
    }

    fn faults(&self) -> Faults {
        self.contender.faults()
    }
}
