//! The effect of membership changes on running clients: real
//! servers, one process per router, and every lease checked.
//!
//! ```sh
//! cargo bench --bench rebalancing
//! cargo bench --bench rebalancing -- --max-ttl 30 --view-lease 10 --leases 600 --tasks 64
//! ```
//!
//! Two processes hold leases that are kept alive, try to take each other's, and
//! acquire and release other keys, while a third adds, reweights, replaces and
//! removes nodes, and kills one that comes back empty. All processes read one
//! clock of the machine. Fails if two leases of a key overlap, a fence goes back,
//! or a lease is lost other than with its only node.
//!
//! A control comes first: the same two processes, each in a cluster of its own.
//! The benchmark fails unless the control finds an overlap.

#![allow(missing_docs, reason = "a program")]
#![allow(clippy::print_stdout, reason = "it reports")]
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a failed bench stops"
)]

use std::fmt;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use ringlock::{Change, Guard, NodeConfig, Router, RouterBuilder};
use ringlock_bench::cluster::name;
use ringlock_bench::probe::Probe;
use ringlock_bench::process::Process;
use ringlock_bench::resources::now;
use ringlock_bench::servers::Server;
use ringlock_bench::statistics::percentile;
use ringlock_bench::{arguments, cluster};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// The environment variable with the orders for the other processes.
const WORKER: &str = "RINGLOCK_REBALANCING_WORKER";

const MEMBERS: usize = 5;
const WORKERS: usize = 2;

/// Enough that tasks rarely request the same key.
const KEYS: usize = 2_000;

/// The duration of the baseline measurement before each change.
const BASELINE_INTERVAL: Duration = Duration::from_secs(3);

/// How long an acquire tries: longer than a lost node stays away.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(120);

/// A node that came back empty must be a member again by then.
const READMISSION_TIMEOUT: Duration = Duration::from_secs(120);

/// The pause between two tries to take a key that the other process keeps alive.
const CHALLENGE_INTERVAL: Duration = Duration::from_millis(5);

/// How long the control runs. Every challenge in it is an overlap.
const CONTROL_INTERVAL: Duration = Duration::from_secs(2);

/// Keys with this prefix have one replica, so a grant shows that their owner serves.
const PROBE_PREFIX: &str = "probe-";

#[derive(Clone, Debug)]
struct Plan {
    replicas: usize,
    max_ttl: Duration,
    view_lease: Duration,
    leases: usize,
    tasks: usize,
    idle: Duration,
    calm: Duration,
}

impl Plan {
    fn from_arguments() -> Self {
        let is_bench = arguments::is_measurement();
        let [max_ttl, view_lease, leases, tasks, idle] = arguments::parse([
            ("max-ttl", "max_ttl in seconds", 3.0, 0.8),
            ("view-lease", "view_lease in seconds", 1.0, 0.4),
            ("leases", "Leases to keep alive", 600.0, 40.0),
            ("tasks", "Concurrent tasks", 64.0, 8.0),
            ("idle", "Length of the idle phase in seconds", 20.0, 1.0),
        ]);
        Self {
            replicas: 1,
            max_ttl: Duration::from_secs_f64(max_ttl),
            view_lease: Duration::from_secs_f64(view_lease),
            leases: leases as usize,
            tasks: tasks as usize,
            idle: Duration::from_secs_f64(idle),
            calm: if is_bench {
                BASELINE_INTERVAL
            } else {
                BASELINE_INTERVAL / 10
            },
        }
    }

    fn builder(&self, urls: impl IntoIterator<Item = String>) -> RouterBuilder {
        let builder = cluster::builder(urls).replicas(self.replicas);
        let builder = builder.override_replicas(PROBE_PREFIX, 1);
        builder.configure(|config| {
            config.router.ttl = self.max_ttl;
            config.router.max_ttl = self.max_ttl;
            config.router.view_lease = self.view_lease;
        })
    }

    async fn connect(&self, urls: impl IntoIterator<Item = String>) -> Router {
        self.builder(urls).connect().await.unwrap()
    }
}

fn main() -> ExitCode {
    let runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = { runtime }.worker_threads(2).enable_all().build().unwrap();
    if let Ok(reported) = std::env::var(WORKER) {
        runtime.block_on(work(&reported));
        return ExitCode::SUCCESS;
    }
    let plan = Plan::from_arguments();
    let mut is_clean = true;
    for replicas in [1, 3] {
        let plan = Plan {
            replicas,
            ..plan.clone()
        };
        is_clean &= control_finds_overlaps(&plan);
        is_clean &= runtime.block_on(measure(&plan));
    }
    if is_clean {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

// The workers.

/// One lease as its holder saw it; times in nanoseconds.
#[derive(Clone, Debug)]
struct Grant {
    key: String,
    fence: u64,
    asked: u64,
    from: u64,
    to: u64,
    /// Whether the lease is held for the whole run.
    is_kept: bool,
    /// The key's owner, if the lease was lost before its release.
    lost_with: Option<String>,
}

impl Grant {
    /// A lease that was requested at `asked`, was granted at `from`, and ends
    /// now or when it lapsed.
    fn new(guard: &Guard, asked: u64, from: u64) -> Self {
        Self {
            key: guard.key().to_string(),
            fence: guard.fence().get(),
            asked,
            from,
            to: now().min(guard.valid_until().as_nanos()),
            is_kept: false,
            lost_with: None,
        }
    }

    fn read(line: &str) -> Option<Self> {
        let mut words = line.strip_prefix("> lease ")?.split(' ');
        let mut word = || words.next().unwrap();
        Some(Self {
            key: word().into(),
            fence: word().parse().unwrap(),
            asked: word().parse().unwrap(),
            from: word().parse().unwrap(),
            to: word().parse().unwrap(),
            is_kept: word() == "kept",
            lost_with: Some(word().to_owned()).filter(|owner| owner != "-"),
        })
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            key,
            fence,
            asked,
            from,
            to,
            ..
        } = self;
        let kind = if self.is_kept { "kept" } else { "brief" };
        let lost = self.lost_with.as_deref().unwrap_or("-");
        write!(f, "> lease {key} {fence} {asked} {from} {to} {kind} {lost}")
    }
}

/// A worker process: holds its leases and lets its tasks run until the order to
/// rest, and then reports everything that it held.
async fn work(reported: &str) {
    let words: Vec<&str> = reported.split(' ').collect();
    let number = |index: usize| words[index].parse::<usize>().unwrap();
    let plan = Plan {
        replicas: number(1),
        max_ttl: Duration::from_millis(number(2) as u64),
        view_lease: Duration::from_millis(number(3) as u64),
        leases: number(4),
        tasks: number(5),
        idle: Duration::ZERO,
        calm: Duration::ZERO,
    };
    let (index, is_control) = (number(0), number(6) == 1);
    let mut builder = plan.builder(words[7..].iter().map(ToString::to_string));
    if is_control {
        builder = cluster::isolate(builder, index);
    }
    let router = builder.connect().await.unwrap();
    let (rest, resting) = watch::channel(false);
    let ready = Arc::new(tokio::sync::Semaphore::new(0));
    let mut tasks = JoinSet::new();
    for lease in 0..plan.leases {
        let key = kept_key(index, lease);
        tasks.spawn(keep(
            router.clone(),
            key,
            resting.clone(),
            Arc::clone(&ready),
        ));
    }
    let _ = ready.acquire_many(plan.leases as u32).await.unwrap();
    for _ in 0..plan.tasks {
        tasks.spawn(run_load(router.clone(), resting.clone()));
    }
    let rivals = (0..plan.leases).map(|lease| kept_key((index + 1) % WORKERS, lease));
    tasks.spawn(challenge(router.clone(), rivals.collect(), resting.clone()));
    println!("> ready");
    order("rest").await;
    rest.send_replace(true);
    let mut failures = 0;
    for (held_leases, failed) in tasks.join_all().await {
        held_leases.iter().for_each(|grant| println!("{grant}"));
        failures += failed;
    }
    println!("> failures {failures}");
    // The router stays idle until the last order.
    order("end").await;
    assert!(router.shutdown().await);
}

async fn order(expected: &str) {
    let line = tokio::task::spawn_blocking(|| std::io::stdin().lines().next());
    let line = line.await.unwrap().and_then(Result::ok);
    // The parent process is gone.
    let line = line.unwrap_or_else(|| std::process::exit(1));
    assert_eq!(line, expected);
}

type Tally = (Vec<Grant>, usize);

/// Holds `key` until the order to rest; acquires it again where it was lost.
async fn keep(
    router: Router,
    key: String,
    mut resting: watch::Receiver<bool>,
    ready: Arc<tokio::sync::Semaphore>,
) -> Tally {
    let mut held_leases = Vec::new();
    let mut failures = 0;
    while !*resting.borrow_and_update() {
        let asked = now();
        let Ok(guard) = router
            .acquire(&key)
            .wait(ACQUIRE_TIMEOUT)
            .keep_alive()
            .await
        else {
            failures += 1;
            continue;
        };
        let from = now();
        if held_leases.is_empty() {
            ready.add_permits(1);
        }
        let loss = tokio::select! {
            loss = guard.lost() => Some(loss),
            _ = resting.changed() => guard.loss(),
        };
        let owner = || router.route(&key).unwrap().owner.to_string();
        held_leases.push(Grant {
            is_kept: true,
            lost_with: loss.map(|_| owner()),
            ..Grant::new(&guard, asked, from)
        });
        let _ = guard.release().await;
    }
    (held_leases, failures)
}

fn kept_key(worker: usize, lease: usize) -> String {
    format!("kept-{worker}-{lease}")
}

/// Tries each of `keys` in turn, which another process keeps alive. A refusal is the expected
/// answer. A grant is an overlap unless that process had lost or released its lease.
async fn challenge(router: Router, keys: Vec<String>, resting: watch::Receiver<bool>) -> Tally {
    let mut held_leases = Vec::new();
    for key in keys.iter().cycle().take_while(|_| !*resting.borrow()) {
        let asked = now();
        if let Ok(guard) = router.try_acquire(key).await {
            held_leases.push(Grant::new(&guard, asked, now()));
            let _ = guard.release().await;
        }
        tokio::time::sleep(CHALLENGE_INTERVAL).await;
    }
    (held_leases, 0)
}

/// Acquires and releases random keys.
async fn run_load(router: Router, resting: watch::Receiver<bool>) -> Tally {
    let mut held_leases = Vec::new();
    let mut failures = 0;
    while !*resting.borrow() {
        let (key, pause, hold) = {
            let mut random = rand::rng();
            let millis = |random: &mut rand::rngs::ThreadRng, most| {
                Duration::from_millis(random.random_range(0..most))
            };
            let key = format!("brief-{}", random.random_range(0..KEYS));
            (key, millis(&mut random, 40), millis(&mut random, 8))
        };
        let asked = now();
        match router.acquire(&key).wait(ACQUIRE_TIMEOUT).await {
            Ok(guard) => {
                let from = now();
                tokio::time::sleep(hold).await;
                held_leases.push(Grant::new(&guard, asked, from));
                let _ = guard.release().await;
            }
            Err(_) => failures += 1,
        }
        tokio::time::sleep(pause).await;
    }
    (held_leases, failures)
}

/// The parent's handle to a worker.
struct Worker(Process);

impl Worker {
    fn start(plan: &Plan, index: usize, urls: &[String], is_control: bool) -> Self {
        let reported = [
            index,
            plan.replicas,
            plan.max_ttl.as_millis() as usize,
            plan.view_lease.as_millis() as usize,
            plan.leases / WORKERS,
            plan.tasks / WORKERS,
            usize::from(is_control),
        ];
        let reported = reported
            .iter()
            .map(ToString::to_string)
            .chain(urls.to_vec());
        let process = Process::start(|command| {
            command.env(WORKER, reported.collect::<Vec<_>>().join(" "));
        });
        Self(process.expect("this very program"))
    }

    fn line(&mut self) -> String {
        self.0.line().expect("the worker lives")
    }

    fn order(&mut self, order: &str) {
        self.0.order(order).unwrap();
    }

    /// Collects the worker's leases and its number of failed acquires.
    fn history(&mut self, history: &mut Vec<Grant>) -> usize {
        loop {
            let line = self.line();
            if let Some(failures) = line.strip_prefix("> failures ") {
                return failures.parse().unwrap();
            }
            history.extend(Grant::read(&line));
        }
    }
}

// The first process.

/// One change, the time when it was made, and what it moves.
struct Step {
    name: &'static str,
    begun: u64,
    over: u64,
    /// The keys that move, relative to the minimum, and the share of replica
    /// sets that change.
    moves: Option<(f64, f64)>,
    /// The node that lost everything.
    dead: Option<String>,
}

/// Servers for the members and for the nodes that join.
struct Servers(Vec<Server>);

impl Servers {
    fn urls(&self) -> Vec<String> {
        self.0[..MEMBERS].iter().map(Server::socket_url).collect()
    }

    fn joining(&self, index: usize) -> NodeConfig {
        NodeConfig::new(name(index), self.0[index].socket_url())
    }

    /// Returns the total number of commands that the servers have executed.
    fn commands(probes: &[Probe]) -> u64 {
        let of = |probe: &Probe| probe.info().unwrap().number("total_commands_processed");
        probes.iter().map(of).sum::<f64>() as u64
    }
}

/// Starts the workers, and waits until each holds its leases.
fn start_workers(plan: &Plan, urls: &[String], is_control: bool) -> Vec<Worker> {
    let mut workers: Vec<Worker> = (0..WORKERS)
        .map(|index| Worker::start(plan, index, urls, is_control))
        .collect();
    for worker in &mut workers {
        assert_eq!(worker.line(), "> ready");
    }
    workers
}

/// Returns true if leases overlap when the workers do not exclude each other.
fn control_finds_overlaps(plan: &Plan) -> bool {
    let servers = Servers(Server::start_all(MEMBERS).unwrap());
    let workers = start_workers(plan, &servers.urls(), true);
    std::thread::sleep(CONTROL_INTERVAL);
    let mut history = Vec::new();
    for mut worker in workers {
        worker.order("rest");
        worker.history(&mut history);
        worker.order("end");
        worker.0.end().unwrap();
    }
    let overlaps = successions(&mut history).filter(is_overlap).count();
    println!(
        "\nreplicas = {}, control without exclusion: {overlaps} overlaps in {} leases",
        plan.replicas,
        history.len()
    );
    overlaps > 0
}

async fn measure(plan: &Plan) -> bool {
    let mut servers = Servers(Server::start_all(MEMBERS + 2).unwrap());
    let urls = servers.urls();
    let mut workers = start_workers(plan, &urls, false);
    let mut steps = Vec::new();
    for (name, change) in changes(&servers) {
        tokio::time::sleep(plan.calm).await;
        steps.push(make(plan, &urls, name, change).await);
    }
    tokio::time::sleep(plan.calm).await;
    steps.push(lose(plan, &urls, &mut servers, 3).await);
    tokio::time::sleep(plan.calm.max(plan.max_ttl)).await;
    let end = now();

    let (mut history, mut failures) = (Vec::new(), 0);
    for worker in &mut workers {
        worker.order("rest");
        failures += worker.history(&mut history);
    }
    tokio::time::sleep(plan.calm).await;
    let probe = |server: &Server| Probe::connect(&server.socket_url()).unwrap();
    let probes: Vec<Probe> = servers.0.iter().map(probe).collect();
    let before = Servers::commands(&probes);
    tokio::time::sleep(plan.idle).await;
    // Each reading counts itself in the next.
    let idle = Servers::commands(&probes) - before - probes.len() as u64;
    let idle = idle as f64 / plan.idle.as_secs_f64() / WORKERS as f64;
    workers.iter_mut().for_each(|worker| worker.order("end"));
    for worker in workers {
        worker.0.end().unwrap();
    }
    report(plan, &steps, &mut history, end, failures, idle)
}

fn changes(servers: &Servers) -> [(&'static str, Change); 4] {
    let node = name;
    [
        ("add", Change::Add(servers.joining(5))),
        (
            "reweight",
            Change::Reweight {
                node: node(0),
                weight: 2,
            },
        ),
        (
            "replace",
            Change::Replace {
                node: node(1),
                by: servers.joining(6),
            },
        ),
        ("remove", Change::Remove { node: node(2) }),
    ]
}

/// Makes a change as a separate program would.
async fn make(plan: &Plan, urls: &[String], name: &'static str, change: Change) -> Step {
    let router = plan.connect(urls.to_vec()).await;
    let rebalancer = router.rebalancer();
    let planned = rebalancer.plan([change]).await.unwrap();
    let begun = now();
    let report = rebalancer.apply(&planned, |_| {}).await.unwrap();
    assert!(report.retired.iter().all(|(_, knows)| *knows));
    let moves = &planned.moves[0];
    Step {
        name,
        begun,
        over: now(),
        moves: Some((moves.owners / moves.owners_minimum, moves.sets)),
        dead: None,
    }
}

/// Kills a server, restarts it empty, and waits until it grants a lock again. A new epoch does
/// not show that: the first view after the loss only shuts out the old server.
async fn lose(plan: &Plan, urls: &[String], servers: &mut Servers, index: usize) -> Step {
    let router = plan.connect(urls.to_vec()).await;
    let mut keys = (0..KEYS).map(|number| format!("{PROBE_PREFIX}{number}"));
    let key = keys.find(|key| *router.route(key).unwrap().owner == *name(index));
    let key = key.expect("the node owns a key");
    let begun = now();
    servers.0[index].restart().unwrap();
    drop(
        router
            .acquire(key)
            .wait(READMISSION_TIMEOUT)
            .await
            .expect("the node is readmitted"),
    );
    Step {
        name: "kill -9",
        begun,
        over: now(),
        moves: None,
        dead: Some(name(index)),
    }
}

/// Sorts `history`, and returns each pair of consecutive leases of one key.
fn successions(history: &mut [Grant]) -> impl Iterator<Item = &[Grant]> {
    history.sort_by(|a, b| a.key.cmp(&b.key).then(a.from.cmp(&b.from)));
    history.windows(2).filter(|pair| pair[0].key == pair[1].key)
}

fn is_overlap(pair: &&[Grant]) -> bool {
    pair[1].from < pair[0].to
}

/// Pairs of leases that overlap, and pairs whose fences are in the wrong order.
fn faults(history: &mut [Grant]) -> (Vec<u64>, Vec<u64>) {
    let (mut overlaps, mut reversals) = (Vec::new(), Vec::new());
    for pair in successions(history) {
        if is_overlap(&pair) {
            println!("OVERLAP: {} then {}", pair[0], pair[1]);
            overlaps.push(pair[1].from);
        }
        if pair[1].fence <= pair[0].fence {
            println!("REVERSAL: {} then {}", pair[0], pair[1]);
            reversals.push(pair[1].from);
        }
    }
    (overlaps, reversals)
}

/// The median and the 99th percentile, in milliseconds, of how long acquires
/// took that were granted in this time.
fn latencies(history: &[Grant], from: u64, to: u64) -> (f64, f64) {
    let brief = history.iter().filter(|lease| !lease.is_kept);
    let granted = brief.filter(|lease| (from..to).contains(&lease.from));
    let mut took: Vec<u64> = granted.map(|lease| lease.from - lease.asked).collect();
    let mut millis = |share| {
        if took.is_empty() {
            f64::NAN
        } else {
            percentile(&mut took, share) as f64 / 1e6
        }
    };
    (millis(0.5), millis(0.99))
}

fn report(
    plan: &Plan,
    steps: &[Step],
    history: &mut [Grant],
    end: u64,
    failures: usize,
    idle: f64,
) -> bool {
    let (overlaps, reversals) = faults(history);
    let kept = history.iter().filter(|lease| lease.is_kept);
    let lost: Vec<&Grant> = kept.filter(|lease| lease.lost_with.is_some()).collect();
    println!(
        "\nreplicas = {}: {} leases kept alive and {} tasks in {WORKERS} processes, {MEMBERS} servers, max_ttl {:?}, view_lease {:?}\n",
        plan.replicas, plan.leases, plan.tasks, plan.max_ttl, plan.view_lease
    );
    println!(
        "{:<9} {:>8} {:>9} {:>5} {:>7} {:>15} {:>15} {:>7} {:>8} {:>7} {:>7}",
        "",
        "overlaps",
        "reversals",
        "lost",
        "unduly",
        "p50 ms",
        "p99 ms",
        "took",
        "/max_ttl",
        "moved",
        "joint"
    );
    let mut unexpected_total = 0;
    for (index, step) in steps.iter().enumerate() {
        // The effects of a change may appear some time after it.
        let next = steps.get(index + 1).map_or(end, |next| next.begun);
        let is_of = |at: u64| (step.begun..next).contains(&at);
        let count = |times: &[u64]| times.iter().filter(|at| is_of(**at)).count();
        let its: Vec<_> = lost.iter().filter(|lease| is_of(lease.to)).collect();
        // With a single owner, a lease is lost with that owner.
        let is_due = |lease: &&&&Grant| plan.replicas == 1 && lease.lost_with == step.dead;
        let unexpected_losses = its.len() - its.iter().filter(is_due).count();
        unexpected_total += unexpected_losses;
        let calm = plan.calm.as_nanos() as u64;
        let (p50_before, p99_before) = latencies(history, step.begun - calm, step.begun);
        let (p50, p99) = latencies(history, step.begun, step.over);
        let took = (step.over - step.begun) as f64 / 1e9;
        let (moved, joint) = step
            .moves
            .map_or((String::from("-"), String::from("-")), |(moved, joint)| {
                (format!("{moved:.3}"), format!("{:.1} %", joint * 100.0))
            });
        println!(
            "{:<9} {:>8} {:>9} {:>5} {:>7} {p50_before:>6.2} > {p50:>6.2} {p99_before:>6.1} > {p99:>6.1} {took:>5.2} s {:>8.2} {moved:>7} {joint:>7}",
            step.name,
            count(&overlaps),
            count(&reversals),
            its.len(),
            unexpected_losses,
            took / plan.max_ttl.as_secs_f64(),
        );
    }
    let total = history.len();
    println!(
        "\nin all: {total} leases, {} overlaps, {} reversals, {} lost, {unexpected_total} unduly, {failures} acquires failed",
        overlaps.len(),
        reversals.len(),
        lost.len(),
    );
    println!("commands per second and idle router, all servers together: {idle:.1}");
    let early = lost
        .iter()
        .filter(|lease| lease.to < steps[0].begun)
        .count();
    overlaps.is_empty() && reversals.is_empty() && unexpected_total + early == 0 && failures == 0
}
