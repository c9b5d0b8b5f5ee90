//! How long the keys of surviving servers are unavailable after other servers die.
//!
//! ```sh
//! cargo bench --bench survivors
//! ```
//!
//! Some servers of a cluster die at once: killed, or silent like a machine without power
//! (SIGSTOP). Three routers lock keys whose owner lives or, with several replicas, a majority
//! of the group, each task its own key every 50 ms. All settings are the defaults. The figure
//! is the longest time from a call to its grant, from the death on until every lock and every
//! confirmation of before has ended. Fails if any key is not granted any more.

#![allow(missing_docs, reason = "a program")]
#![allow(clippy::print_stdout, reason = "it reports")]
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a failed bench stops"
)]

use std::process::ExitCode;
use std::time::{Duration, Instant};

use ringlock::Router;
use ringlock_bench::servers::Server;
use ringlock_bench::{Table, arguments, cluster};
use tokio::task::JoinSet;

/// Nodes, how many of them die, and replicas of each key.
const CLUSTERS: [(usize, usize, usize); 8] = [
    (2, 1, 1),
    (4, 2, 1),
    (3, 1, 1),
    (5, 2, 1),
    (4, 2, 3),
    (3, 1, 3),
    (5, 2, 3),
    (5, 2, 5),
];

const ROUTERS: usize = 3;
const TASKS: usize = 8;

/// Time between two calls of a task.
const CALL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug)]
enum FailureMode {
    Killed,
    Silent,
}

/// Keys of which a majority of the replicas is not among the first `dead` nodes.
fn keys(router: &Router, dead: usize) -> Vec<String> {
    let lives = |name: &str| !(0..dead).any(|index| cluster::name(index) == name);
    let keys = (0..).map(|number| format!("key-{number}"));
    let keys = keys.filter(|key| {
        let replicas = router.route(key).expect("a route").replicas;
        let alive = replicas.iter().filter(|node| lives(node)).count();
        alive > replicas.len() / 2
    });
    keys.take(ROUTERS * TASKS).collect()
}

/// Locks `key` until `end`; returns the longest time until a grant. A key that is never granted
/// again counts up to the end.
async fn work(router: Router, key: String, end: Instant) -> Duration {
    let mut longest = Duration::ZERO;
    while Instant::now() < end {
        let asked = Instant::now();
        while Instant::now() < end {
            let left = end.saturating_duration_since(Instant::now());
            if let Ok(guard) = router.acquire(&key).wait(left).await {
                drop(guard);
                break;
            }
        }
        longest = longest.max(asked.elapsed());
        tokio::time::sleep(CALL_INTERVAL).await;
    }
    longest
}

/// The longest time without a grant.
async fn scene(
    (nodes, dead, replicas): (usize, usize, usize),
    death: FailureMode,
    span: Duration,
) -> Duration {
    let mut servers = Server::start_all(nodes).expect("servers");
    let mut routers = Vec::new();
    for _ in 0..ROUTERS {
        let builder = cluster::builder(servers.iter().map(Server::url));
        let router = builder.replicas(replicas).connect().await;
        routers.push(router.expect("a router"));
    }
    let end = Instant::now() + span;
    let mut tasks = JoinSet::new();
    for (index, key) in keys(&routers[0], dead).into_iter().enumerate() {
        tasks.spawn(work(routers[index % ROUTERS].clone(), key, end));
    }
    tokio::time::sleep(span / 20).await;
    for server in servers.iter_mut().take(dead) {
        match death {
            FailureMode::Killed => server.kill(),
            FailureMode::Silent => server.freeze().expect("SIGSTOP"),
        }
    }
    let longest = tasks.join_all().await.into_iter().max();
    longest.expect("tasks")
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> ExitCode {
    // Longer than the defaults of max_ttl and view_lease together.
    let [seconds] = arguments::parse([("seconds", "Length of each case", 50.0, 1.0)]);
    let span = Duration::from_secs_f64(seconds);
    let mut table = Table::new(
        "Longest wait for a surviving key, in seconds",
        "dead, replicas, killed, silent",
    );
    let mut is_good = true;
    for shape @ (nodes, dead, replicas) in CLUSTERS {
        println!("measuring {dead} of {nodes} nodes dead, replicas = {replicas}");
        let (killed, silent) = tokio::join!(
            scene(shape, FailureMode::Killed, span),
            scene(shape, FailureMode::Silent, span)
        );
        let of = format!("{dead} of {nodes}");
        let [killed, silent] = [killed, silent].map(|longest| longest.as_secs_f64());
        table.add([
            of,
            replicas.to_string(),
            format!("{killed:.2}"),
            format!("{silent:.2}"),
        ]);
        is_good &= killed.max(silent) < span.as_secs_f64() / 2.0;
    }
    print!("{table}");
    arguments::verdict(is_good)
}
