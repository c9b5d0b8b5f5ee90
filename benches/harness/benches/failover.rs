//! Automatic failover: what it costs a healthy cluster, and how a fleet reacts to one death.
//!
//! ```sh
//! cargo bench --bench failover
//! ```
//!
//! Fails if the death takes more than one change each way, if the return loses a lease, or if the
//! setting adds idle traffic.

#![allow(missing_docs, reason = "a program")]
#![allow(clippy::print_stdout, reason = "it reports")]
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a failed bench stops"
)]

use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ringlock::Router;
use ringlock_bench::contenders::routed::run_turn;
use ringlock_bench::keys::KeySpace;
use ringlock_bench::load::Load;
use ringlock_bench::probe::Probe;
use ringlock_bench::servers::Server;
use ringlock_bench::statistics::{interval, median, ratios};
use ringlock_bench::{arguments, cluster};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const NODES: usize = 10;

/// Two views each to go out, to be readmitted and to return.
const EXPECTED_EPOCHS: u32 = 6;

const MAX_IDLE_RATIO: f64 = 1.03;

#[derive(Clone, Copy)]
struct Setup {
    routers: usize,
    max_ttl: Duration,
    view_lease: Duration,
}

impl Setup {
    async fn connect(self, servers: &[Server], has_failover: bool) -> Vec<Router> {
        let mut routers = Vec::new();
        for _ in 0..self.routers {
            let builder = cluster::builder(servers.iter().map(Server::url)).configure(|config| {
                let router = &mut config.router;
                (router.max_ttl, router.view_lease) = (self.max_ttl, self.view_lease);
                (router.ttl, router.failover) = (router.ttl.min(self.max_ttl), has_failover);
            });
            routers.push(
                cluster::isolate(builder, has_failover.into())
                    .connect()
                    .await
                    .unwrap(),
            );
        }
        routers
    }

    async fn compare_throughput(self, rounds: usize) {
        let (servers, one) = (Server::start_all(3).unwrap(), Self { routers: 1, ..self });
        let (keys, load) = (
            Arc::new(KeySpace::new("lock:", 100_000, 0.0)),
            Load::closed(256, Duration::from_millis(500)),
        );
        let mut rates = [Vec::new(), Vec::new()];
        for round in 0..rounds {
            for side in [round % 2, 1 - round % 2] {
                let router = &one.connect(&servers, side == 1).await[0];
                let turn = run_turn(router, &keys, &load).await.unwrap();
                assert_eq!(turn.first_failure, None);
                rates[side].push(turn.pairs_per_second());
            }
        }
        let ratios = ratios(&rates[1], &rates[0]);
        let range = interval(&ratios).expect("at least two rounds");
        println!(
            "throughput, on against off: {:.3} ({:.3} to {:.3})",
            median(&ratios),
            range.low,
            range.high
        );
    }

    async fn idle_commands(self, has_failover: bool) -> f64 {
        let servers = Server::start_all(3).unwrap();
        let _routers = self.connect(&servers, has_failover).await;
        let count = |server: &Server| {
            Probe::connect(&server.url())
                .unwrap()
                .info()
                .unwrap()
                .all_calls()
                .into_values()
                .sum::<u64>()
        };
        let before: u64 = servers.iter().map(count).sum();
        sleep(10 * self.view_lease).await;
        (servers.iter().map(count).sum::<u64>() - before) as f64
    }

    /// Every router waits for a key of the dead node, and holds it until the key is back.
    async fn lose_a_node(self) -> bool {
        let (mut servers, dead) = (Server::start_all(NODES).unwrap(), cluster::name(0));
        let routers = self.connect(&servers, true).await;
        let (first, limit) = (
            routers[0].view().id().epoch,
            5 * (self.max_ttl + self.view_lease),
        );
        let keys = (0..)
            .map(|number| format!("lock:{number}"))
            .filter(|key| *routers[0].route(&**key).unwrap().owner == *dead);
        let calls: Vec<_> = routers
            .iter()
            .zip(keys)
            .map(|(router, key)| router.acquire(key).wait(limit).keep_alive())
            .collect();
        servers[0].kill();
        let (died, calls) = (
            Instant::now(),
            calls.into_iter().map(IntoFuture::into_future),
        );
        let guards: Vec<_> = JoinSet::from_iter(calls)
            .join_all()
            .await
            .into_iter()
            .map(Result::unwrap)
            .collect();
        let pause = died.elapsed();
        servers[0].restart().unwrap();
        let back = async {
            while routers.iter().any(|it| !it.view().out().is_empty()) {
                sleep(Duration::from_millis(100)).await;
            }
        };
        timeout(limit, back).await.expect("the keys move back");
        let mut lost = 0;
        for guard in &guards {
            lost += usize::from(guard.extend().await.is_err());
        }
        let epochs = routers[0].view().id().epoch - first;
        println!(
            "{} routers, {NODES} nodes: longest pause {pause:.1?}, {epochs} epochs, {lost} leases lost in the return",
            self.routers
        );
        epochs == EXPECTED_EPOCHS && lost == 0
    }
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> ExitCode {
    let [routers, max_ttl, view_lease, rounds] = arguments::parse([
        ("routers", "Number of routers", 200.0, 20.0),
        ("max-ttl", "max_ttl in seconds", 10.0, 3.0),
        ("view-lease", "view_lease in seconds", 3.0, 1.0),
        ("rounds", "Rounds of the throughput comparison", 60.0, 2.0),
    ]);
    let setup = Setup {
        routers: routers as usize,
        max_ttl: Duration::from_secs_f64(max_ttl),
        view_lease: Duration::from_secs_f64(view_lease),
    };
    ringlock_bench::resources::raise_open_file_limit((256 + 4 * NODES * setup.routers) as u64)
        .unwrap();
    setup.compare_throughput(rounds as usize).await;
    let (on, off) = tokio::join!(setup.idle_commands(true), setup.idle_commands(false));
    println!("idle commands, on against off: {:.3}", on / off);
    arguments::verdict(setup.lose_a_node().await && on / off <= MAX_IDLE_RATIO)
}
