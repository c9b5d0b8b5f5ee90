//! Half an hour of ordinary work with ordinary faults, and the memory that
//! remains in use.
//!
//! ```sh
//! cargo bench --bench soak
//! cargo bench --bench soak -- --minutes 120
//! ```
//!
//! Four routers on five real servers, three replicas per key: tasks that acquire
//! and release ever new keys and a few contended ones, leases that are kept
//! alive, waiters that give up, futures that are dropped. From time to time
//! connections are killed, and a server comes back empty. Fails if two tasks
//! hold a key at once, a fence goes back, a kept lease is lost, a router gets no
//! contended key for a twelfth of the run, or the process grows after its first
//! third.
//!
//! A control comes first: the same tasks on routers that do not exclude each
//! other. The benchmark fails unless the control finds an overlap.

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
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use ringlock::{Guard, Router};
use ringlock_bench::resources::memory;
use ringlock_bench::servers::Server;
use ringlock_bench::{arguments, cluster};
use tokio::task::JoinSet;

const NODES: usize = 5;

/// A router queues its own tasks in front of each key, so only tasks of different routers can
/// overlap.
const ROUTERS: usize = 4;
const TASKS: usize = 48;
const KEPT: usize = 1_000;

/// Keys that are contended for.
const HOT: usize = 16;

/// The pause between two calls of a task: it leaves the machine time for
/// others.
const CALL_INTERVAL: Duration = Duration::from_millis(20);

/// How often connections are killed, and a server loses everything.
const KILL_INTERVAL: Duration = Duration::from_secs(10);
const DATA_LOSS_INTERVAL: Duration = Duration::from_secs(120);

/// By how much the process may grow after its first third: allocators keep some
/// memory that they no longer need.
const GROWTH: f64 = 0.10;

/// How long the control may take to find an overlap.
const CONTROL_TIMEOUT: Duration = Duration::from_secs(20);

/// The run is reported, and checked for progress, in this many intervals.
const INTERVALS: u32 = 12;

/// The shortest time without a grant that counts as a stall. Short runs have shorter intervals.
const MIN_STALL: Duration = Duration::from_secs(2);

/// The checker's state for one hot key.
#[derive(Debug, Default)]
struct Hot {
    holders: AtomicU64,
    fence: AtomicU64,
}

#[derive(Debug, Default)]
struct Record {
    granted: AtomicU64,
    /// Grants of hot keys, by router.
    hot_grants: [AtomicU64; ROUTERS],
    refused: AtomicU64,
    dropped: AtomicU64,
    overlaps: AtomicU64,
    reversals: AtomicU64,
    hot: [Hot; HOT],
    is_over: AtomicBool,
}

impl Record {
    /// Holds a hot key for a moment, and checks whether another task does.
    async fn hold(&self, key: usize, guard: Guard, pause: Duration) {
        let hot = &self.hot[key];
        if hot.holders.fetch_add(1, Ordering::SeqCst) > 0 {
            self.overlaps.fetch_add(1, Ordering::SeqCst);
        }
        if hot.fence.fetch_max(guard.fence().get(), Ordering::SeqCst) >= guard.fence().get() {
            self.reversals.fetch_add(1, Ordering::SeqCst);
        }
        tokio::time::sleep(pause.min(guard.remaining() / 2)).await;
        hot.holders.fetch_sub(1, Ordering::SeqCst);
        drop(guard);
    }

    async fn work(&self, index: usize, router: Router, mut random: StdRng) {
        while !self.is_over.load(Ordering::Relaxed) {
            tokio::time::sleep(CALL_INTERVAL.mul_f64(2.0 * random.random::<f64>())).await;
            let key = random.random_range(0..HOT);
            let is_hot = random.random_bool(0.3);
            let name = if is_hot {
                format!("hot-{key}")
            } else {
                format!("cold-{}", random.random::<u64>())
            };
            let acquire = router.acquire(name).wait(Duration::from_millis(500));
            let patience = Duration::from_micros(random.random_range(0..40_000));
            let is_dropped = random.random_bool(0.1);
            let acquired = if is_dropped {
                match tokio::time::timeout(patience, acquire.into_future()).await {
                    Ok(acquired) => acquired,
                    Err(_) => {
                        self.dropped.fetch_add(1, Ordering::Relaxed);
                        continue;
                    }
                }
            } else {
                acquire.await
            };
            let Ok(guard) = acquired else {
                self.refused.fetch_add(1, Ordering::Relaxed);
                continue;
            };
            self.granted.fetch_add(1, Ordering::Relaxed);
            if is_hot {
                self.hot_grants[index].fetch_add(1, Ordering::Relaxed);
                self.hold(key, guard, patience / 10).await;
            } else if random.random_bool(0.5) {
                let _ = guard.release().await;
            }
        }
    }
}

/// Kills connections and data until the run is over; returns how often.
fn node_fault(servers: &Mutex<Vec<Server>>, record: &Record, span: Duration) -> (u32, u32) {
    let (start, mut kills, mut losses) = (Instant::now(), 0, 0);
    while !record.is_over.load(Ordering::Relaxed) {
        std::thread::sleep(Duration::from_millis(50));
        let spent = start.elapsed();
        let mut servers = servers.lock();
        if spent >= KILL_INTERVAL * (kills + 1) {
            let server = &servers[kills as usize % NODES];
            let mut kill = redis::cmd("CLIENT");
            kill.arg("KILL").arg("TYPE").arg("normal");
            kill.exec(&mut server.client().expect("a connection"))
                .expect("CLIENT KILL");
            kills += 1;
        }
        // A server that is lost near the end would not be back in time.
        if spent >= DATA_LOSS_INTERVAL * (losses + 1) && spent + DATA_LOSS_INTERVAL < span {
            servers[losses as usize % NODES]
                .restart()
                .expect("a restart");
            losses += 1;
        }
    }
    (kills, losses)
}

async fn connect(servers: &[Server], is_control: bool) -> Vec<Router> {
    let mut routers = Vec::new();
    for index in 0..ROUTERS {
        let mut builder = cluster::builder(servers.iter().map(Server::socket_url)).replicas(3);
        if is_control {
            builder = cluster::isolate(builder, index);
        }
        routers.push(builder.connect().await.expect("a router"));
    }
    routers
}

/// Spreads the tasks over `routers`.
fn spawn_tasks(routers: &[Router], random: &mut StdRng) -> (Arc<Record>, JoinSet<()>) {
    let record = Arc::new(Record::default());
    let mut tasks = JoinSet::new();
    for index in (0..ROUTERS).cycle().take(TASKS) {
        let (record, router) = (Arc::clone(&record), routers[index].clone());
        let random = StdRng::seed_from_u64(random.random());
        tasks.spawn(async move { record.work(index, router, random).await });
    }
    (record, tasks)
}

/// Returns true if the tasks overlap on routers that do not exclude each other.
async fn control_finds_overlaps(servers: &[Server], random: &mut StdRng) -> bool {
    let routers = connect(servers, true).await;
    let (record, tasks) = spawn_tasks(&routers, random);
    let deadline = Instant::now() + CONTROL_TIMEOUT;
    while record.overlaps.load(Ordering::SeqCst) == 0 && Instant::now() < deadline {
        tokio::time::sleep(10 * CALL_INTERVAL).await;
    }
    record.is_over.store(true, Ordering::Relaxed);
    tasks.join_all().await;
    for router in routers {
        router.shutdown().await;
    }
    let overlaps = record.overlaps.load(Ordering::SeqCst);
    let granted = record.granted.load(Ordering::Relaxed);
    println!("control without exclusion: {overlaps} overlaps in {granted} grants");
    overlaps > 0
}

/// Prints a row per interval. Returns the megabytes in use at each row, and whether a router
/// went without a hot key for too long.
async fn observe(record: &Record, span: Duration) -> (Vec<f64>, bool) {
    println!(
        "{:>9} {:>10} {:>9} {:>9} {:>6}",
        "minutes", "granted", "refused", "dropped", "MB"
    );
    let interval = span / INTERVALS;
    let (mut megabytes, mut has_stalled) = (Vec::new(), false);
    // Per router: its hot grants, and the time of the row at which they last grew.
    let mut progress = [(0, Duration::ZERO); ROUTERS];
    for row in 0..=INTERVALS {
        if row > 0 {
            tokio::time::sleep(interval).await;
        }
        let elapsed = interval * row;
        let in_use = memory() as f64 / f64::from(1 << 20);
        megabytes.push(in_use);
        println!(
            "{:>9.1} {:>10} {:>9} {:>9} {in_use:>6.1}",
            elapsed.as_secs_f64() / 60.0,
            record.granted.load(Ordering::Relaxed),
            record.refused.load(Ordering::Relaxed),
            record.dropped.load(Ordering::Relaxed),
        );
        for (index, (known, since)) in progress.iter_mut().enumerate() {
            let grants = record.hot_grants[index].load(Ordering::Relaxed);
            if grants > *known {
                (*known, *since) = (grants, elapsed);
            } else if elapsed - *since >= MIN_STALL || row == INTERVALS && grants == 0 {
                println!(
                    "router {index} got no contended key for {:?}",
                    elapsed - *since
                );
                has_stalled = true;
            }
        }
    }
    (megabytes, has_stalled)
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> ExitCode {
    let is_bench = arguments::is_measurement();
    let [minutes] = arguments::parse([("minutes", "Length of the run", 30.0, 0.05)]);
    let span = Duration::from_secs_f64(60.0 * minutes);

    let servers = Server::start_all(NODES).expect("servers");
    let mut random = StdRng::seed_from_u64(arguments::seed());
    if !control_finds_overlaps(&servers, &mut random).await {
        return arguments::verdict(false);
    }
    let routers = connect(&servers, false).await;
    let mut kept = Vec::new();
    for (lease, router) in (0..KEPT).zip(routers.iter().cycle()) {
        let acquire = router.acquire(format!("kept-{lease}")).keep_alive();
        kept.push(acquire.await.expect("a lease"));
    }
    let servers = Arc::new(Mutex::new(servers));
    let (record, tasks) = spawn_tasks(&routers, &mut random);
    let troubling = std::thread::spawn({
        let (record, servers) = (Arc::clone(&record), Arc::clone(&servers));
        move || node_fault(&servers, &record, span)
    });

    let (megabytes, has_stalled) = observe(&record, span).await;
    record.is_over.store(true, Ordering::Relaxed);
    tasks.join_all().await;
    let (kills, losses) = troubling.join().expect("whoever makes trouble");
    let lost = kept.iter().filter(|guard| guard.loss().is_some()).count();
    let overlaps = record.overlaps.load(Ordering::SeqCst);
    let reversals = record.reversals.load(Ordering::SeqCst);
    println!(
        "{kills} times connections killed, {losses} times a server came back empty: {overlaps} overlaps, {reversals} reversals, {lost} of {KEPT} kept leases lost"
    );
    let (third, end) = (megabytes[4], megabytes[12]);
    println!(
        "memory: {:.1} MB at first, {third:.1} after a third, {:.1} at half, {end:.1} at the end",
        megabytes[0], megabytes[6]
    );
    let has_grown = is_bench && end > third * (1.0 + GROWTH);
    arguments::verdict(!has_grown && !has_stalled && overlaps + reversals == 0 && lost == 0)
}
