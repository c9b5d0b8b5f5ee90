//! A client that is short of CPU time: next to busy processes, or in a cgroup with a quota.
//!
//! ```sh
//! cargo bench --bench busy                   # every row, five minutes
//! cargo bench --bench busy -- --loops 8      # idle and beside eight busy loops
//! cargo bench --bench busy -- --quota 0.1    # idle and with 10 % of one core
//! ```
//!
//! The rows take turns of `--seconds`, in `--rounds` rounds: the speed of a machine drifts by
//! more than they differ. Rates and ratios are the medians of the rounds.
//!
//! The client is a process of its own; the servers, which starve beside busy loops as it
//! does, have no quota. Fails if a call does, if a renewed lease is lost, or if 4,096 tasks get
//! much less than 256 do, or much less for their CPU time than on the idle machine.

#![allow(missing_docs, reason = "a program")]
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "it reports")]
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

use ringlock::{Guard, Released};
use ringlock_bench::cgroup::Cgroups;
use ringlock_bench::process::Process;
use ringlock_bench::resources::cpu_time;
use ringlock_bench::servers::Server;
use ringlock_bench::statistics::median;
use ringlock_bench::{arguments, cluster};
use tokio::task::JoinSet;

/// Marks the arguments of the client's process.
const CLIENT: &str = "--client";

/// Marks the argument of a busy loop: how many seconds it lasts at most.
const LOOP: &str = "--spin";

/// Sharded over one server, and a quorum of five.
const REPLICAS: [usize; 2] = [1, 5];

const TASKS: [usize; 3] = [16, 256, 4096];

/// The key space is large enough that calls rarely collide.
const KEYS: u64 = 1 << 40;

/// How long a call may wait for its lock.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(10);

/// The TTL of the renewed leases.
const TTL: Duration = Duration::from_secs(10);

/// The most keys that one call takes.
const CALL: usize = 16_384;

/// The minimum throughput of 4,096 tasks relative to 256. More tasks cause more cache misses.
const MIN_SHARE_OF_256_TASKS: f64 = 0.7;

/// The minimum pairs per CPU second of 4,096 tasks, relative to the idle machine.
const MIN_SHARE_OF_IDLE: f64 = 0.7;

/// The scheduler period of a CPU quota, as container runtimes set it.
const QUOTA_INTERVAL: Duration = Duration::from_millis(100);

/// The cause of the client's CPU shortage.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Shortage {
    None,
    /// This many busy-looping processes.
    Loops(usize),
    /// The client's share of one core.
    Quota(f64),
}

impl std::fmt::Display for Shortage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::None => write!(f, "idle machine"),
            Self::Loops(loops) => write!(f, "{loops} busy loops"),
            Self::Quota(share) => write!(f, "{:.0} % of one core", 100.0 * share),
        }
    }
}

/// A client under a [`Shortage`].
struct Client {
    process: Process,
    id: u32,
    _loops: Vec<Process>,
    _group: Option<Cgroups>,
}

/// A client's results in one turn.
#[derive(Clone, Copy, Debug)]
struct Turn {
    pairs_per_s: f64,
    failures: f64,
    micros_per_pair: f64,
    longest_wait_ms: f64,
}

/// The turns of one client, by [`TASKS`].
type Round = [Turn; TASKS.len()];

impl Client {
    /// Starts a client and lets it connect before any shortage applies.
    fn start(servers: &[Server], replicas: usize) -> Self {
        let urls: Vec<String> = servers.iter().take(replicas).map(Server::url).collect();
        let mut process = Process::start(|command| {
            command.args([CLIENT, &replicas.to_string()]).args(urls);
        })
        .expect("a client");
        Self {
            id: process.line().expect("its ID").parse().expect("a number"),
            process,
            _loops: Vec::new(),
            _group: None,
        }
    }

    /// Applies `shortage` to the client. Returns `None` if cgroups are needed and unavailable.
    fn under(mut self, shortage: Shortage) -> Option<Self> {
        match shortage {
            Shortage::None => {}
            Shortage::Loops(loops) => {
                let start = |_| {
                    Process::start(|command| {
                        command.args([LOOP, "600"]);
                    })
                    .expect("a loop")
                };
                self._loops = (0..loops).map(start).collect();
            }
            Shortage::Quota(share) => {
                let group = Cgroups::new(&[self.id]).ok()?;
                group
                    .limit(QUOTA_INTERVAL.mul_f64(share), QUOTA_INTERVAL)
                    .ok()?;
                self._group = Some(group);
            }
        }
        Some(self)
    }

    fn turn(&mut self, tasks: usize, seconds: f64) -> Turn {
        let figures = self.ask(&format!("load {tasks} {seconds}"));
        let &[pairs_per_s, failures, micros_per_pair, longest_wait_ms] = &figures[..] else {
            panic!("{figures:?}");
        };
        Turn {
            pairs_per_s,
            failures,
            micros_per_pair,
            longest_wait_ms,
        }
    }

    fn ask(&mut self, order: &str) -> Vec<f64> {
        self.process.order(order).expect("a client that listens");
        let line = self.process.line().expect("its answer");
        line.split(' ')
            .map(|word| word.parse().expect("a number"))
            .collect()
    }
}

/// Prints the rows of one client, beside the rounds of the `idle` one. Returns whether they
/// are within the bounds.
fn report(name: &str, rounds: &[Round], idle: &[Round]) -> bool {
    let mut is_good = true;
    for (index, tasks) in TASKS.into_iter().enumerate() {
        let each = |figure: &dyn Fn(&Round, &Round) -> f64| -> Vec<f64> {
            let pairs = rounds.iter().zip(idle);
            pairs.map(|(own, idle)| figure(own, idle)).collect()
        };
        let pairs = median(&each(&|own, _| own[index].pairs_per_s));
        let of_256 = median(&each(&|own @ [_, by_256, _], _| {
            own[index].pairs_per_s / by_256.pairs_per_s
        }));
        let micros = median(&each(&|own, _| own[index].micros_per_pair));
        let of_idle = median(&each(&|own, idle| {
            idle[index].micros_per_pair / own[index].micros_per_pair
        }));
        let turns = || rounds.iter().map(|round| round[index]);
        let failures: f64 = turns().map(|turn| turn.failures).sum();
        let wait = turns().map(|turn| turn.longest_wait_ms).fold(0.0, f64::max);
        println!(
            "{name} {tasks:>6} {pairs:>8.0} {of_256:>7.2} {micros:>8.1} {of_idle:>8.2} {failures:>9} {wait:>8.0}"
        );
        let is_flood = index + 1 == TASKS.len();
        let is_kept = of_256 >= MIN_SHARE_OF_256_TASKS && of_idle >= MIN_SHARE_OF_IDLE;
        is_good &= failures == 0.0 && (is_kept || !is_flood);
    }
    is_good
}

/// Returns whether a CPU-starved client keeps its leases, first when idle and then under load.
fn leases(mut client: Client, shortage: Shortage, leases: f64, seconds: f64) -> Option<bool> {
    client.ask(&format!("hold {leases}"));
    // Apply the shortage only now: this tests renewal, not acquisition.
    let mut client = client.under(shortage)?;
    let lost = client.ask(&format!("keep {seconds}"))[0];
    println!("{shortage}: {lost} of {leases} renewed leases of {TTL:?} lost in {seconds} s");
    let [.., tasks] = TASKS;
    let flood = client.turn(tasks, seconds);
    let lost = client.ask("keep 0")[0];
    println!(
        "{lost} after as long again beside {tasks} tasks, which got {:.0} pairs/s and {} failures",
        flood.pairs_per_s, flood.failures
    );
    Some(lost == 0.0 && flood.failures == 0.0)
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().collect();
    match &arguments[1..] {
        [first, seconds] if first == LOOP => return spin(seconds),
        [first, replicas, urls @ ..] if first == CLIENT => {
            serve(replicas.parse().expect("a number"), urls);
            return ExitCode::SUCCESS;
        }
        _ => {}
    }
    let [seconds, rounds, held, loops, quota] = arguments::parse([
        ("seconds", "Length of a turn", 1.0, 0.2),
        ("rounds", "Number of rounds", 5.0, 1.0),
        ("leases", "Leases to keep alive", 10_000.0, 100.0),
        ("loops", "Measure only with this many busy loops", 0.0, 2.0),
        ("quota", "Measure only with this share of a core", 0.0, 0.0),
    ]);
    let rounds = rounds.max(1.0) as usize;
    let loops = loops as usize;
    let mut shortages = vec![Shortage::None];
    match (loops, quota) {
        (0, 0.0) => {
            shortages.extend([2, 8, 16].map(Shortage::Loops));
            shortages.extend([0.2, 0.1].map(Shortage::Quota));
        }
        (0, quota) => shortages.push(Shortage::Quota(quota)),
        (loops, _) => shortages.push(Shortage::Loops(loops)),
    }
    let servers = Server::start_all(5).expect("servers");
    let mut measured = vec![REPLICAS.map(|_| Vec::new()); shortages.len()];
    for round in 1..=rounds {
        eprintln!("round {round} of {rounds}");
        for (mode, replicas) in REPLICAS.into_iter().enumerate() {
            for (&shortage, measured) in shortages.iter().zip(&mut measured) {
                if let Some(mut client) = Client::start(&servers, replicas).under(shortage) {
                    measured[mode].push(TASKS.map(|tasks| client.turn(tasks, seconds)));
                }
            }
        }
    }
    println!(
        "{:<17} replicas  tasks  pairs/s  of 256  µs/pair  of idle  failures  wait ms",
        ""
    );
    let mut is_good = true;
    for (shortage, own) in shortages.iter().zip(&measured) {
        for (mode, replicas) in REPLICAS.into_iter().enumerate() {
            let name = format!("{:<17} {replicas:>8}", shortage.to_string());
            if own[mode].is_empty() {
                println!("{name}: not measured, cgroups are unavailable")
            } else {
                is_good &= report(&name, &own[mode], &measured[0][mode])
            }
        }
    }
    if let Some(&shortage @ Shortage::Quota(_)) = shortages.last() {
        for replicas in REPLICAS {
            println!("replicas = {replicas}");
            let client = Client::start(&servers, replicas);
            let kept = leases(client, shortage, held, 2.0 * TTL.as_secs_f64() * seconds);
            is_good &= kept.unwrap_or(true);
        }
    }
    // The bounds do not apply to debug builds.
    arguments::verdict(is_good || !arguments::is_measurement())
}

fn spin(seconds: &str) -> ExitCode {
    let end = Instant::now() + Duration::from_secs(seconds.parse().expect("seconds"));
    while Instant::now() < end {
        std::hint::spin_loop();
    }
    ExitCode::SUCCESS
}

/// Carries out the orders that arrive line by line.
#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn serve(replicas: usize, urls: &[String]) {
    let router = cluster::builder(urls.iter().cloned())
        .replicas(replicas)
        .ttl(TTL)
        .configure(|config| {
            config.router.wait = ACQUIRE_TIMEOUT;
            config.router.namespace = format!("busy-{replicas}");
        })
        .connect()
        .await
        .expect("a router");
    println!("{}", std::process::id());
    let mut guards = Vec::new();
    let mut lines = std::io::stdin().lines();
    while let Some(Ok(line)) = tokio::task::block_in_place(|| lines.next()) {
        match &line.split(' ').collect::<Vec<_>>()[..] {
            ["load", tasks, seconds] => {
                let span = Duration::from_secs_f64(seconds.parse().expect("seconds"));
                load(&router, tasks.parse().expect("a number"), span).await;
            }
            ["hold", leases] => {
                guards = hold(&router, leases.parse().expect("a number")).await;
                println!("0");
            }
            ["keep", seconds] => {
                let span = Duration::from_secs_f64(seconds.parse().expect("seconds"));
                tokio::time::sleep(span).await;
                let lost = guards.iter().filter(|guard| guard.loss().is_some());
                println!("{}", lost.count());
            }
            order => panic!("{order:?}"),
        }
    }
}

async fn hold(router: &ringlock::Router, leases: usize) -> Vec<Guard> {
    let keys: Vec<String> = (0..leases).map(|key| format!("kept-{key}")).collect();
    let mut guards = Vec::new();
    for keys in keys.chunks(CALL) {
        let results = router.acquire_many(keys).keep_alive().await;
        guards.extend(
            results
                .into_iter()
                .map(|(_, guard)| guard.expect("a lease")),
        );
    }
    guards
}

/// Lets `tasks` acquire and release for `span`, once all of them are under way. Prints the
/// fields of a [`Turn`].
async fn load(router: &ringlock::Router, tasks: usize, span: Duration) {
    let (pairs, failures) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
    let is_over = Arc::new(AtomicBool::new(false));
    let mut callers = JoinSet::new();
    for _ in 0..tasks {
        let (router, pairs, failures) = (router.clone(), Arc::clone(&pairs), Arc::clone(&failures));
        let is_over = Arc::clone(&is_over);
        callers.spawn(async move {
            let mut longest = Duration::ZERO;
            while !is_over.load(Ordering::Relaxed) {
                let began = Instant::now();
                let key = format!("key-{}", rand::random_range(0..KEYS));
                let outcome = match router.acquire(key).await {
                    Ok(guard) => {
                        longest = longest.max(began.elapsed());
                        guard.release().await.map_err(|error| error.to_string())
                    }
                    Err(error) => Err(error.to_string()),
                };
                match outcome {
                    Ok(Released::InTime) => pairs.fetch_add(1, Ordering::Relaxed),
                    failed => {
                        if failures.fetch_add(1, Ordering::Relaxed) == 0 {
                            eprintln!("{failed:?}");
                        }
                        0
                    }
                };
            }
            longest
        });
    }
    // The first calls also pay for the start of their tasks, and for fresh memory.
    let ended = || pairs.load(Ordering::Relaxed) + failures.load(Ordering::Relaxed);
    while ended() < tasks as u64 {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let (before, cpu, start) = (pairs.load(Ordering::Relaxed), cpu_time(), Instant::now());
    tokio::time::sleep(span).await;
    let done = (pairs.load(Ordering::Relaxed) - before) as f64;
    let (cpu, took) = (cpu_time() - cpu, start.elapsed());
    is_over.store(true, Ordering::Relaxed);
    let longest = callers
        .join_all()
        .await
        .into_iter()
        .max()
        .unwrap_or_default();
    println!(
        "{} {} {} {}",
        done / took.as_secs_f64(),
        failures.load(Ordering::Relaxed),
        cpu.as_secs_f64() * 1e6 / done.max(1.0),
        longest.as_secs_f64() * 1e3,
    );
}
