//! The effect of overload on callers and on lock holders.
//!
//! ```sh
//! cargo bench --bench overload
//! cargo bench --bench overload -- --times 10 --replicas 3
//! cargo bench --bench overload -- --routers 10 --seconds 300
//! ```
//!
//! Real servers behind proxies with little bandwidth. First, a crowd that just
//! keeps them busy measures what they can serve. Then callers come at a
//! multiple of that rate for some seconds, each for its own key, while other
//! leases are kept alive. Then all callers stop at once. Fails if a lease that
//! is kept alive is lost, if the served rate collapses, if an error comes late,
//! or if the nodes stay slow for longer than their backlog explains.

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
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use ringlock::{Guard, Router};
use ringlock_bench::contenders::routed::run_turn;
use ringlock_bench::keys::KeySpace;
use ringlock_bench::load::Load;
use ringlock_bench::proxy::{self, Proxy};
use ringlock_bench::resources::memory;
use ringlock_bench::servers::Server;
use ringlock_bench::statistics::percentile;
use ringlock_bench::{arguments, cluster};
use tokio::task::JoinSet;

const NODES: usize = 5;

/// The TTL of all leases. Renewals happen every third of the TTL.
const TTL: Duration = Duration::from_secs(6);

/// How long a caller waits for its lock.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(2);

/// Tasks that keep the nodes busy without overloading them.
const BUSY: usize = 200;

/// The capacity is measured for at most this long.
const LONGEST_CALIBRATION: Duration = Duration::from_secs(10);

/// How long after the timeout an error may arrive, at the 99th percentile.
const LATE_MARGIN: Duration = Duration::from_millis(100);

/// The acquires that all routers together should have queued inside one slow server at most: five batches.
const QUEUED_PER_NODE: usize = 5 * 64;

/// The measurement of the recovery gives up after this time.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug)]
struct Plan {
    replicas: usize,
    /// How many routers share the callers and the leases.
    routers: usize,
    /// The offered load as a multiple of capacity.
    times: f64,
    leases: usize,
    /// The bandwidth of each node's proxy.
    bytes_per_second: u32,
    span: Duration,
    /// The minimum throughput under overload, as a share of capacity.
    least_served: f64,
}

impl Plan {
    fn from_arguments() -> Self {
        let [
            replicas,
            routers,
            times,
            leases,
            bytes,
            seconds,
            least_served,
        ] = arguments::parse([
            ("replicas", "Replicas per key", 1.0, 1.0),
            ("routers", "Routers that share the load", 1.0, 1.0),
            ("times", "Load as a multiple of capacity", 10.0, 4.0),
            ("leases", "Leases to keep alive", 500.0, 50.0),
            (
                "bytes",
                "Bytes per second to each node",
                100_000.0,
                60_000.0,
            ),
            ("seconds", "Length of the overload", 15.0, 2.0),
            // A debug build is its own bottleneck.
            ("least-served", "Required share of capacity", 0.5, 0.1),
        ]);
        assert!(routers >= 1.0, "--routers must be at least 1");
        Self {
            replicas: replicas as usize,
            routers: routers as usize,
            times,
            leases: leases as usize,
            bytes_per_second: bytes as u32,
            span: Duration::from_secs_f64(seconds),
            least_served,
        }
    }

    /// Returns the time that the nodes need for what remains when all callers have stopped: the acquires
    /// that can no longer be canceled, their releases, and one renewal of each lease.
    fn backlog_time(&self, capacity: f64) -> Duration {
        let locks = NODES * QUEUED_PER_NODE / self.replicas + self.leases;
        Duration::from_secs_f64(locks as f64 / capacity)
    }
}

/// The results of some callers.
#[derive(Debug, Default)]
struct Tally {
    began: AtomicU64,
    served: AtomicU64,
    refused: AtomicU64,
    /// How long after the timeout each error arrived.
    late: Mutex<Vec<Duration>>,
    /// How long until a lock was granted.
    waits: Mutex<Vec<Duration>>,
}

impl Tally {
    async fn call(&self, router: &Router, key: u64) {
        self.began.fetch_add(1, Ordering::Relaxed);
        let start = Instant::now();
        let acquired = router
            .acquire(format!("crowd-{key}"))
            .wait(ACQUIRE_TIMEOUT)
            .await;
        let took = start.elapsed();
        match acquired {
            Ok(guard) => {
                self.waits.lock().push(took);
                if guard.release().await.is_ok() {
                    self.served.fetch_add(1, Ordering::Relaxed);
                }
            }
            Err(_) => {
                self.refused.fetch_add(1, Ordering::Relaxed);
                self.late.lock().push(took.saturating_sub(ACQUIRE_TIMEOUT));
            }
        }
    }
}

/// Leases that are kept alive, and the intervals of their renewals.
#[derive(Debug)]
struct Keep {
    guards: Arc<Vec<Guard>>,
    gaps: Arc<Mutex<Vec<Duration>>>,
    watch: tokio::task::JoinHandle<()>,
}

impl Keep {
    async fn hold(routers: &[Router], leases: usize) -> Self {
        let mut guards = Vec::new();
        for (lease, router) in (0..leases).zip(routers.iter().cycle()) {
            let acquire = router.acquire(format!("kept-{lease}"));
            guards.push(
                acquire
                    .wait(4 * ACQUIRE_TIMEOUT)
                    .keep_alive()
                    .await
                    .expect("a lease"),
            );
        }
        let (guards, gaps) = (Arc::new(guards), Arc::new(Mutex::new(Vec::new())));
        let watch = tokio::spawn({
            let (guards, gaps) = (Arc::clone(&guards), Arc::clone(&gaps));
            async move {
                let mut known: Vec<_> = guards
                    .iter()
                    .map(|guard| (guard.valid_until(), Instant::now()))
                    .collect();
                loop {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                    for (guard, (until, since)) in guards.iter().zip(&mut known) {
                        if guard.valid_until() != *until {
                            *until = guard.valid_until();
                            gaps.lock().push(since.elapsed());
                            *since = Instant::now();
                        }
                    }
                }
            }
        });
        Self {
            guards,
            gaps,
            watch,
        }
    }

    fn lost(&self) -> usize {
        let lost = self.guards.iter().filter(|guard| guard.loss().is_some());
        lost.count()
    }

    /// Renewals since the last call, and their intervals: the 50th and 99th
    /// percentile, and the maximum.
    fn renewals(&self) -> (usize, [Duration; 3]) {
        let mut gaps = std::mem::take(&mut *self.gaps.lock());
        let shares = [0.5, 0.99, 1.0].map(|share| percentile(&mut gaps, share));
        (gaps.len(), shares)
    }
}

impl Drop for Keep {
    fn drop(&mut self) {
        self.watch.abort();
    }
}

/// Lets [`BUSY`] tasks take locks for `span`; returns the locks per second and
/// the median wait.
async fn busy(router: &Router, span: Duration) -> (f64, Duration) {
    let keys = Arc::new(KeySpace::new("calm-", 100_000, 0.0));
    let turn = run_turn(router, &keys, &Load::closed(BUSY, span))
        .await
        .expect("a turn");
    (
        turn.pairs_per_second(),
        percentile(&mut Vec::from_iter(turn.latencies()), 0.5),
    )
}

/// Callers that come at `rate` for `span` and then stop; returns the peak of
/// memory.
async fn flood(
    routers: &[Router],
    rate: f64,
    span: Duration,
    tally: &Arc<Tally>,
    keys: &Arc<AtomicU64>,
) -> u64 {
    let (start, mut came, mut most) = (Instant::now(), 0_u64, 0);
    let mut tasks = JoinSet::new();
    while start.elapsed() < span {
        let due = (start.elapsed().as_secs_f64() * rate) as u64;
        for caller in came..due {
            let router = routers[caller as usize % routers.len()].clone();
            let tally = Arc::clone(tally);
            let key = keys.fetch_add(1, Ordering::Relaxed);
            tasks.spawn(async move { tally.call(&router, key).await });
        }
        came = due;
        while tasks.try_join_next().is_some() {}
        most = most.max(memory());
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    tasks.abort_all();
    while tasks.join_next().await.is_some() {}
    most
}

/// Returns the time until the first of ten calls in a row that get a free key as quickly as before.
async fn recovery(router: &Router, usual: Duration, keys: &Arc<AtomicU64>) -> Duration {
    let overload_ended_at = Instant::now();
    let (mut in_a_row, mut recovered) = (0, Duration::ZERO);
    while in_a_row < 10 && recovered < RECOVERY_TIMEOUT {
        let key = keys.fetch_add(1, Ordering::Relaxed);
        let start = Instant::now();
        let acquired = router
            .acquire(format!("crowd-{key}"))
            .wait(ACQUIRE_TIMEOUT)
            .await;
        if acquired.is_ok() && start.elapsed() <= usual {
            in_a_row += 1;
        } else {
            (in_a_row, recovered) = (0, overload_ended_at.elapsed());
        }
        if let Ok(guard) = acquired {
            let _ = guard.release().await;
        }
    }
    recovered
}

fn attempts_and_grants(routers: &[Router]) -> (u64, u64) {
    let stats = routers.iter().map(Router::stats);
    stats.fold((0, 0), |(attempts, grants), stats| {
        (attempts + stats.attempts, grants + stats.granted)
    })
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> ExitCode {
    let plan = Plan::from_arguments();
    let servers = Server::start_all(NODES).expect("servers");
    let throttled = |server: &Server| {
        Proxy::tcp(
            &server.address(),
            proxy::Mode::Throttled(plan.bytes_per_second),
        )
        .expect("a proxy")
    };
    let proxies: Vec<Proxy> = servers.iter().map(throttled).collect();
    let mut routers = Vec::new();
    for _ in 0..plan.routers {
        let builder = cluster::builder(proxies.iter().map(Proxy::url))
            .replicas(plan.replicas)
            .ttl(TTL);
        routers.push(builder.connect().await.expect("a router"));
    }
    let router = &routers[0];
    let keys = Arc::new(AtomicU64::new(0));
    let keep = Keep::hold(&routers, plan.leases).await;

    let (capacity, usual) = busy(router, (plan.span / 2).min(LONGEST_CALIBRATION)).await;
    let (renewals, calm) = keep.renewals();
    println!(
        "{NODES} nodes, n = {}, {} bytes/s each; {} routers keep {} leases alive, ttl {TTL:?}",
        plan.replicas, plan.bytes_per_second, plan.routers, plan.leases
    );
    println!("{BUSY} callers at a time: {capacity:.0} locks/s, had after {usual:.1?} (p50)");
    println!("renewals: {renewals}, apart by p50, p99, most: {calm:.2?}");

    let earlier = attempts_and_grants(&routers);
    let (before, tally) = (memory(), Arc::new(Tally::default()));
    let rate = capacity * plan.times;
    let most = flood(&routers, rate, plan.span, &tally, &keys).await;
    let recovered = recovery(router, usual.max(Duration::from_millis(20)), &keys).await;
    let (renewals, kept) = keep.renewals();
    let began = tally.began.load(Ordering::Relaxed);
    let served = tally.served.load(Ordering::Relaxed) as f64 / plan.span.as_secs_f64();
    let late = [0.5, 0.99, 1.0].map(|share| percentile(&mut tally.late.lock(), share));
    let waits = [0.5, 0.99].map(|share| percentile(&mut tally.waits.lock(), share));
    let lost = keep.lost();
    println!("\n{} times as many, for {:?}:", plan.times, plan.span);
    println!(
        "offered {:.0}/s, served {served:.0}/s: {:.2} of what can be; had after p50, p99: {waits:.1?}",
        began as f64 / plan.span.as_secs_f64(),
        served / capacity,
    );
    println!(
        "refused {}, after their wait by p50, p99, most: {late:.1?}",
        tally.refused.load(Ordering::Relaxed)
    );
    println!("renewals: {renewals}, apart by p50, p99, most: {kept:.2?}; leases lost: {lost}");
    println!(
        "memory: {} MB before, {} MB at the most: {} bytes for each caller that came within a wait",
        before >> 20,
        most >> 20,
        most.saturating_sub(before) / ((rate * ACQUIRE_TIMEOUT.as_secs_f64()) as u64).max(1),
    );
    let (latest, per) = (attempts_and_grants(&routers), plan.span.as_secs_f64());
    println!(
        "attempts: {:.0}/s, of which granted {:.0}/s",
        (latest.0 - earlier.0) as f64 / per,
        (latest.1 - earlier.1) as f64 / per,
    );
    let bound = plan.backlog_time(capacity).min(RECOVERY_TIMEOUT);
    println!("as before after {recovered:.2?}; the largest backlog takes {bound:.2?}");
    let is_good = lost == 0
        && served >= plan.least_served * capacity
        && late[1] <= LATE_MARGIN
        && recovered < bound
        && renewals > 0;
    arguments::verdict(is_good)
}
