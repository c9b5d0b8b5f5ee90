//! The `renewals` preset: a slow server costs no lease that a plain renewal loop would keep. The
//! `ci` preset has one round of it.
//!
//! A round has a sharded trial and a quorum trial for each [`Slowdown`], side by side, each with new
//! servers and the default settings. Beside every few leases, a plain loop renews a key on each of
//! their servers. Its replies show whether the servers were fast enough for the leases to survive.

mod plain_loop;
mod slowdown;

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use ringlock::{Config, Init, Router};
use ringlock_test_support::{RedisServer, name};
use tokio::runtime::{Builder, Handle};
use tokio::time::timeout;

use self::plain_loop::PlainLoop;
pub(crate) use self::slowdown::Slowdown;
use self::slowdown::Target;
use crate::checker::{LeaseGroup, LeaseOutcome, RenewalReport, RenewalTrial};
use crate::service::locks::Kind;

/// The default TTL. No setting or call of a trial names one.
pub(crate) const TTL: Duration = Duration::from_secs(10);

/// The replicas of a key: sharded, and on a quorum.
pub(crate) const REPLICAS: [usize; 2] = [1, 3];

/// The leases of one group: the kinds that have the default TTL and need no router setting.
const KINDS: [Kind; 4] = [Kind::Exclusive, Kind::Permit, Kind::Set, Kind::Election];

const GROUPS: u32 = 8;

/// The time from the start of one group to the next. Half of them start under the slowdown.
const GROUP_INTERVAL: Duration = Duration::from_millis(600);

const SLOWDOWN_DELAY: Duration = Duration::from_secs(2);

/// Leaves even the last group more than a TTL to hold its leases.
const GRANT_TIMEOUT: Duration = Duration::from_secs(6);

/// When the slowdown ends and the leases are examined.
const TRIAL_TIME: Duration = Duration::from_secs(22);

/// Runs rounds with consecutive seeds for `length`, and at least one.
pub(crate) fn run(seed: u64, length: Duration) {
    let (started, mut report) = (Instant::now(), RenewalReport::default());
    for seed in (0..).map(|round| seed.wrapping_add(round)) {
        for trial in round(seed) {
            report.check(&trial);
        }
        println!("seed {seed}: round over after {:.1?}", started.elapsed());
        if started.elapsed() >= length {
            break;
        }
    }
    report.check_coverage();
    println!("{report}");
    let broken = BTreeSet::from_iter(report.broken_claims());
    assert!(broken.is_empty(), "broken claims: {broken:?}; seed {seed}");
}

fn round(seed: u64) -> Vec<RenewalTrial> {
    let mut runtime = Builder::new_multi_thread();
    let runtime = runtime.worker_threads(2).enable_all().build().unwrap();
    let mut random = StdRng::seed_from_u64(seed);
    // All clusters are connected first, because a connection attempt may give up on a busy process.
    let mut clusters = Vec::new();
    for slowdown in Slowdown::ALL {
        for replicas in REPLICAS {
            let nodes = if random.random() { replicas } else { 3 };
            let cluster = runtime.block_on(Cluster::start(nodes, replicas));
            clusters.push((cluster, slowdown, StdRng::from_rng(&mut random)));
        }
    }
    thread::scope(|scope| {
        let runtime = runtime.handle();
        let start = |(cluster, slowdown, random): (Cluster, _, _)| {
            scope.spawn(move || cluster.run_trial(runtime, seed, slowdown, random))
        };
        join_threads(clusters.into_iter().map(start))
    })
}

/// Starts all `threads`, and then waits for their results.
fn join_threads<'a, T>(threads: impl Iterator<Item = thread::ScopedJoinHandle<'a, T>>) -> Vec<T> {
    let threads: Vec<_> = threads.collect();
    threads.into_iter().map(|it| it.join().unwrap()).collect()
}

fn sleep_until(time: Instant) {
    thread::sleep(time.saturating_duration_since(Instant::now()));
}

struct Cluster {
    /// The router that holds the leases, and another one.
    routers: [Router; 2],
    servers: Vec<RedisServer>,
    replicas: usize,
}

impl Cluster {
    async fn start(nodes: usize, replicas: usize) -> Self {
        assert_eq!(Config::default().router.ttl, TTL);
        let arguments = ["--save", "", "--enable-debug-command", "local"];
        let start = |_| RedisServer::start_with(&arguments);
        let servers: Vec<_> = (0..nodes).map(start).collect();
        let connect = async || {
            let mut builder = Router::builder().init(Init::Now).replicas(replicas);
            for (index, server) in servers.iter().enumerate() {
                builder = builder.node(name(index), server.url());
            }
            builder.permits("Permit/", 1).connect().await.unwrap()
        };
        Self {
            routers: [connect().await, connect().await],
            servers,
            replicas,
        }
    }

    fn run_trial(
        &self,
        runtime: &Handle,
        seed: u64,
        slowdown: Slowdown,
        random: StdRng,
    ) -> RenewalTrial {
        let loops: Vec<_> = (0..GROUPS).map(|it| self.connect_loops(it)).collect();
        let start = Instant::now();
        let target = Target {
            runtime,
            routers: &self.routers,
            servers: &self.servers,
            replicas: self.replicas,
            end: start + TRIAL_TIME,
        };
        thread::scope(|scope| {
            let calls = scope.spawn(|| {
                sleep_until(start + SLOWDOWN_DELAY);
                slowdown.apply(&target, random)
            });
            let start_group = |(number, loops)| {
                let start = start + number * GROUP_INTERVAL;
                let target = &target;
                scope.spawn(move || self.run_group(number, loops, start, target))
            };
            RenewalTrial {
                seed,
                slowdown,
                replicas: self.replicas,
                groups: join_threads((0..).zip(loops).map(start_group)),
                answered_calls: calls.join().unwrap(),
            }
        })
    }

    /// Returns the indexes of the servers that store the leases of a group.
    fn servers_of_group(&self, number: u32) -> impl Iterator<Item = usize> {
        let indexes = (0..self.servers.len()).cycle();
        indexes.skip(number as usize).take(self.replicas)
    }

    fn connect_loops(&self, group: u32) -> Vec<PlainLoop> {
        let connect = |index: usize| PlainLoop::new(&self.servers[index], group);
        self.servers_of_group(group).map(connect).collect()
    }

    /// Holds one lease of each kind beside the `loops`, from `start` to the end of the trial.
    fn run_group(
        &self,
        number: u32,
        loops: Vec<PlainLoop>,
        start: Instant,
        &Target { runtime, end, .. }: &Target<'_>,
    ) -> LeaseGroup {
        sleep_until(start);
        thread::scope(|scope| {
            let start_loop = |it: PlainLoop| scope.spawn(move || it.run(start, end));
            let loops: Vec<_> = loops.into_iter().map(start_loop).collect();
            let leases = KINDS.map(|kind| self.hold(kind, self.key(number, kind), end));
            let leases = runtime.block_on(join_all(leases));
            LeaseGroup {
                slowest_reply: join_threads(loops.into_iter()).into_iter().max().unwrap(),
                leases,
            }
        })
    }

    /// Returns a key for which a lock of `kind` is stored only on the servers of the group.
    fn key(&self, group: u32, kind: Kind) -> String {
        let nodes: Vec<_> = self.servers_of_group(group).map(name).collect();
        let is_on_nodes = |key: &str| {
            let owner = self.routers[0].route(key).unwrap().owner;
            nodes.iter().any(|node| **node == *owner)
        };
        let mut keys = (0..1_000).map(|number| format!("{kind:?}/{group}/{number}"));
        let key = keys.find(|key| is_on_nodes(key) && is_on_nodes(&Kind::second_key(key)));
        key.unwrap()
    }

    async fn hold(&self, kind: Kind, key: String, end: Instant) -> LeaseOutcome {
        let call = kind.lock(&self.routers[0], &key, GRANT_TIMEOUT);
        // A campaign has no time limit of its own.
        let Ok(Ok(held)) = timeout(GRANT_TIMEOUT, call).await else {
            return LeaseOutcome::NotGranted;
        };
        let granted = Instant::now();
        tokio::time::sleep_until(end.into()).await;
        match held.loss() {
            Some(loss) => LeaseOutcome::Lost(format!("{key}: {loss}")),
            None => LeaseOutcome::Kept(granted.elapsed()),
        }
    }
}
