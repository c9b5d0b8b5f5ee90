//! The traffic of idle routers: in a healthy cluster, after a server restarted empty, and after a
//! server died.
//!
//! ```sh
//! cargo bench --bench idle
//! ```
//!
//! A hundred routers in one process, each with connections of its own, and one or three real
//! servers. Commands are counted by the servers, also those within scripts. Fails if a
//! restart or a death more than triples them.

#![allow(missing_docs, reason = "a program")]
#![allow(clippy::print_stdout, reason = "it reports")]
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a failed bench stops"
)]

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use ringlock::Router;
use ringlock_bench::probe::Probe;
use ringlock_bench::servers::Server;
use ringlock_bench::{arguments, cluster};

/// The maximum command rate during a fault, relative to the normal rate.
const MAX_INCREASE: f64 = 3.0;

/// How often each command was executed, on all servers that run.
fn calls(servers: &[Server]) -> BTreeMap<String, u64> {
    let mut all = BTreeMap::new();
    for server in servers {
        let Ok(info) = Probe::connect(&server.url()).and_then(|probe| probe.info()) else {
            continue;
        };

        for (command, calls) in info.all_calls() {
            *all.entry(command).or_default() += calls;
        }
    }
    all
}

/// Counts for `span`; returns commands per second.
async fn count(what: &str, servers: &[Server], span: Duration) -> f64 {
    let before = calls(servers);
    tokio::time::sleep(span).await;
    let mut after = calls(servers);
    for (command, calls) in &mut after {
        *calls -= before.get(command).copied().unwrap_or(0);
    }
    let rate = |calls: u64| calls as f64 / span.as_secs_f64();
    let total = rate(after.values().sum());
    let mut each: Vec<_> = after.into_iter().collect();
    each.sort_by_key(|(_, calls)| std::cmp::Reverse(*calls));
    let most: Vec<_> = each
        .iter()
        .take(6)
        .map(|(command, calls)| format!("{command} {:.0}", rate(*calls)))
        .collect();
    println!("{what:<34} {total:>9.0}   {}", most.join(", "));
    total
}

/// One cluster; false if the routers send too much.
async fn scene(nodes: usize, routers: usize, [max_ttl, view_lease]: [Duration; 2]) -> bool {
    let mut servers = Server::start_all(nodes).expect("servers");
    let mut idle: Vec<Router> = Vec::new();
    for _ in 0..routers {
        let urls = servers.iter().map(Server::url);
        let builder = cluster::builder(urls).configure(|config| {
            config.router.ttl = max_ttl / 2;
            config.router.max_ttl = max_ttl;
            config.router.view_lease = view_lease;
        });
        idle.push(builder.connect().await.expect("a router"));
    }
    let of = |what: &str| format!("{nodes} servers, {what}");
    let usual = count(&of("all is well"), &servers, max_ttl).await;
    servers[0].restart().expect("a restart");
    let emptied = count(&of("one came back empty"), &servers, max_ttl).await;
    // The node is readmitted after max_ttl + view_lease, of which max_ttl has passed.
    tokio::time::sleep(view_lease + max_ttl / 4 + Duration::from_secs(2)).await;
    let after = count(&of("it is back"), &servers, max_ttl).await;
    let mut most = emptied.max(after);
    if nodes > 1 {
        servers[0].kill();
        most = most.max(count(&of("one is down"), &servers, max_ttl).await);
    }
    most <= MAX_INCREASE * usual
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> ExitCode {
    let [routers, max_ttl, view_lease] = arguments::parse([
        ("routers", "Number of routers", 100.0, 5.0),
        ("max-ttl", "max_ttl in seconds", 30.0, 1.0),
        ("view-lease", "view_lease in seconds", 10.0, 0.25),
    ]);
    let routers = routers as usize;
    let max_ttl = Duration::from_secs_f64(max_ttl);
    let view_lease = Duration::from_secs_f64(view_lease);
    println!(
        "{routers} routers, max_ttl {max_ttl:?}, view_lease {view_lease:?}; commands per second"
    );
    let mut is_good = true;
    for nodes in [3, 1] {
        is_good &= scene(nodes, routers, [max_ttl, view_lease]).await;
    }
    arguments::verdict(is_good)
}
