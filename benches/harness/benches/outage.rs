//! How quorum mode performs while some of its five nodes are out.
//!
//! ```sh
//! cargo bench --bench outage
//! ```
//!
//! Five real servers, five replicas per key, and tasks that lock their own
//! keys, while none, one, two or three of the servers are down (killed),
//! stalled (SIGSTOP) or slow (100 ms for each reply). Fails unless every lock
//! is granted with up to two servers out and none with three down or stalled,
//! and no error comes late.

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
use std::time::Duration;

use ringlock_bench::contenders::routed::run_turn;
use ringlock_bench::keys::KeySpace;
use ringlock_bench::load::Load;

use ringlock_bench::proxy::{self, Proxy};
use ringlock_bench::servers::Server;
use ringlock_bench::statistics::percentile;
use ringlock_bench::{Table, arguments, cluster};

const NODES: usize = 5;
const TASKS: usize = 16;

/// How long a call waits.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(1);

/// The reply delay of a slow node.
const SLOW_REPLY_DELAY: Duration = Duration::from_millis(100);

/// How long after the timeout an error may arrive.
const LATE_MARGIN: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NodeFault {
    Down,
    Stalled,
    Slow,
}

/// One scene; false if it fails.
async fn scene(node_fault: NodeFault, count: usize, span: Duration, table: &mut Table) -> bool {
    let mut servers = Server::start_all(NODES).expect("servers");
    let slow = if node_fault == NodeFault::Slow {
        count
    } else {
        0
    };
    let before = |server: &Server| {
        Proxy::tcp(
            &server.address(),
            proxy::Mode::SlowReplies(SLOW_REPLY_DELAY),
        )
        .expect("a proxy")
    };
    let proxies: Vec<Proxy> = servers.iter().take(slow).map(before).collect();
    let direct = servers.iter().skip(slow).map(Server::socket_url);
    let urls = proxies.iter().map(Proxy::url).chain(direct);
    let builder = cluster::builder(urls)
        .replicas(NODES)
        .configure(|config| config.router.wait = ACQUIRE_TIMEOUT);
    let router = builder.connect().await.expect("a router");
    drop(router.try_acquire("first").await.expect("a lease"));
    for server in servers.iter_mut().take(count) {
        match node_fault {
            NodeFault::Down => server.kill(),
            NodeFault::Stalled => server.freeze().expect("SIGSTOP"),
            NodeFault::Slow => {}
        }
    }
    let keys = Arc::new(KeySpace::new("key-", 100_000, 0.0));
    let load = Load {
        warm_up: Duration::ZERO,
        ..Load::closed(TASKS, span)
    };
    let turn = run_turn(&router, &keys, &load).await.expect("a turn");
    let mut waits: Vec<_> = turn.latencies().collect();
    let late = turn.longest_failure.saturating_sub(ACQUIRE_TIMEOUT);
    let [p50, p95] = [0.5, 0.95].map(|share| format!("{:.2?}", percentile(&mut waits, share)));
    table.add([
        format!("{count} {node_fault:?}").to_lowercase(),
        turn.pairs().to_string(),
        p50,
        p95,
        turn.failures.to_string(),
        format!("{late:.1?}"),
    ]);
    if node_fault == NodeFault::Stalled {
        for server in servers.iter().take(count) {
            server.thaw().expect("SIGCONT");
        }
    }
    let is_minority = count <= NODES / 2;
    let expected = match node_fault {
        NodeFault::Slow => turn.failures == 0,
        _ if is_minority => turn.failures == 0,
        _ => turn.pairs() + turn.unreleased == 0,
    };
    expected && turn.pairs() + turn.failures > 0 && late <= LATE_MARGIN
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> ExitCode {
    let [] = arguments::parse([]);
    let span = if arguments::is_measurement() {
        Duration::from_secs(4)
    } else {
        Duration::from_millis(300)
    };
    let mut table = Table::new(
        format!("{NODES} nodes, {NODES} replicas, {TASKS} tasks, wait {ACQUIRE_TIMEOUT:?}"),
        "nodes out, granted, wait p50, wait p95, refused, latest error",
    );
    let mut is_good = true;
    for node_fault in [NodeFault::Down, NodeFault::Stalled, NodeFault::Slow] {
        for count in 0..=3 {
            if count > 0 || node_fault == NodeFault::Down {
                is_good &= scene(node_fault, count, span, &mut table).await;
            }
        }
    }
    print!("{table}");
    arguments::verdict(is_good)
}
