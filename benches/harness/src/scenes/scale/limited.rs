//! Limits the servers' CPU during a contender's turns, and records how much of it they used.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::Fault;
use crate::cgroup::{Cgroups, MIN_QUOTA};
use crate::checker::Faults;
use crate::load::{Boxed, Contender, Load, Turn};
use crate::probe::Probe;
use crate::resources::now;
use crate::servers::Server;

/// How many times the servers' CPU time is read in the measured part of a turn.
const READINGS: u32 = 20;

/// Servers that are each in a cgroup of their own.
pub(super) struct LimitedServers {
    /// Declared before `cgroups`, so that the cgroups are empty when they are removed.
    pub(super) servers: Vec<Server>,
    cgroups: Cgroups,
    /// Each server's share of one core.
    pub(super) cpu_share: f64,
}

/// A time of [`now`], and each server's CPU time until then in nanoseconds.
type Reading = (u64, Vec<u64>);

impl LimitedServers {
    pub(super) fn start(count: usize, cpu_share: f64) -> Result<Self, Fault> {
        let servers = Server::start_all(count)?;
        let ids: Result<Vec<_>, _> = servers.iter().map(Server::process_id).collect();
        let limited = Self {
            cgroups: Cgroups::new(&ids?)?,
            servers,
            cpu_share,
        };
        limited.read()?;
        Ok(limited)
    }

    /// Limits all servers but the first `exempt` ones.
    fn limit(&self, exempt: usize) -> Result<(), Fault> {
        // The smallest quota gives the shortest period, and so the shortest stalls.
        let period = MIN_QUOTA.div_f64(self.cpu_share);
        self.cgroups.limit(MIN_QUOTA, period)?;
        self.cgroups.lift_limit(exempt)
    }

    fn lift_limit(&self) -> Result<(), Fault> {
        self.cgroups.lift_limit(self.servers.len())
    }

    /// Asks the kernel, because a throttled server would answer INFO late.
    fn read(&self) -> Result<Reading, Fault> {
        let cpu_time = |server: &Server| -> Result<u64, Fault> {
            let file = format!("/proc/{}/schedstat", server.process_id()?);
            let text =
                std::fs::read_to_string(&file).map_err(|error| format!("{file}: {error}"))?;
            Ok(text.split(' ').next().unwrap_or_default().parse()?)
        };
        Ok((
            now(),
            self.servers
                .iter()
                .map(cpu_time)
                .collect::<Result<_, _>>()?,
        ))
    }
}

/// How busy the busiest server was in one turn.
#[derive(Clone, Copy)]
pub(super) struct Usage {
    /// The share of the scheduler's periods in which it ran out of quota.
    pub(super) throttled_share: f64,
    /// Its CPU time as a share of its quota.
    pub(super) quota_used: f64,
    /// The pairs per second of one node of the [`Reference`] in the same time.
    pub(super) reference_rate: f64,
    /// The CPU time of the reference's servers as a share of their quota.
    pub(super) reference_quota_used: f64,
}

/// One-node clusters on the last of the servers, which show what one node can do during a turn.
pub(super) struct Reference {
    pub(super) contender: Box<dyn Contender>,
    pub(super) probes: Vec<Arc<Probe>>,
    pub(super) tasks: usize,
}

/// A contender whose servers are limited during its turns. Connecting and reading statistics happen
/// between turns, and use none of the quota.
pub(super) struct Limited {
    pub(super) contender: Arc<dyn Contender>,
    pub(super) servers: Arc<LimitedServers>,
    /// How many of the servers the contender uses.
    pub(super) nodes: usize,
    pub(super) reference: Arc<Reference>,
    pub(super) usage: Mutex<Vec<Usage>>,
}

impl Limited {
    /// Runs a turn of the contender, and one of the reference beside it.
    async fn both(&self, load: &Load) -> Result<(Turn, Turn), Fault> {
        let reference_load = Load {
            tasks: self.reference.tasks,
            ..*load
        };
        let reference = self.reference.contender.turn(&reference_load);
        tokio::try_join!(self.contender.turn(load), reference)
    }

    /// Runs a turn in which only the reference is limited, so that the client has the same other work.
    pub(super) async fn unlimited_turn(&self, load: &Load) -> Result<Turn, Fault> {
        self.servers.limit(self.nodes)?;
        let (turn, _) = self.both(load).await?;
        self.servers.lift_limit()?;
        Ok(turn)
    }

    async fn run(&self, load: &Load) -> Result<Turn, Fault> {
        let LimitedServers {
            cgroups, cpu_share, ..
        } = &*self.servers;
        self.servers.limit(0)?;
        let before = cgroups.throttling()?;
        let mut readings = Vec::new();
        let mut running = pin!(self.both(load));
        let (mut turn, reference) = loop {
            match tokio::time::timeout(load.span / READINGS, &mut running).await {
                Ok(turns) => break turns?,
                Err(_) => readings.push(self.servers.read()?),
            }
        };
        turn.failures += reference.failures;
        turn.first_failure = turn.first_failure.or(reference.first_failure.clone());
        // The process has worked for both.
        let own_share = turn.pairs() as f64 / (turn.pairs() + reference.pairs()).max(1) as f64;
        turn.cpu_time = turn.cpu_time.map(|time| time.mul_f64(own_share));
        let counters = cgroups.throttling()?.into_iter().zip(before);
        self.servers.lift_limit()?;
        let shares = counters.map(|(after, before)| after.share_since(before));
        let cores = align(&mut turn, readings);
        let reference_nodes = self.reference.probes.len();
        let reference_cores: f64 = cores.iter().rev().take(reference_nodes).sum();
        self.usage.lock().push(Usage {
            throttled_share: shares.take(self.nodes).fold(0.0, f64::max),
            quota_used: cores.into_iter().take(self.nodes).fold(0.0, f64::max) / cpu_share,
            reference_rate: reference.pairs_per_second() / reference_nodes as f64,
            reference_quota_used: reference_cores / reference_nodes as f64 / cpu_share,
        });
        Ok(turn)
    }
}

/// Narrows the measured part of `turn` to two readings, so that pairs and CPU time cover the same
/// time. Returns each server's share of a core in it.
fn align(turn: &mut Turn, mut readings: Vec<Reading>) -> Vec<f64> {
    let since_begin = |at: u64| Duration::from_nanos(at.saturating_sub(turn.begin));
    readings.retain(|(at, _)| turn.window.contains(&since_begin(*at)));
    let [(start, before), .., (end, after)] = &readings[..] else {
        return Vec::new();
    };
    turn.window = since_begin(*start)..since_begin(*end);
    let share = |(after, before): (&u64, &u64)| (after - before) as f64 / (end - start) as f64;
    after.iter().zip(before).map(share).collect()
}

impl Contender for Limited {
    fn turn<'a>(&'a self, load: &'a Load) -> Boxed<'a, Result<Turn, Fault>> {
        Box::pin(self.run(load))
    }

    fn faults(&self) -> Faults {
        self.contender.faults()
    }
}
