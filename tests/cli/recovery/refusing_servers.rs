//! Servers that reply but refuse every request. Callers and operators are told why, even if the
//! cluster is also waiting for something else.

use std::time::Instant;

use ringlock::Router;
use ringlock_test_support::{Arm, Cluster, RedisServer, TEST_TIMEOUT, TestNode, ms, pause_since};

use crate::support::servers::{require_replicas, restart_loading, run};
use crate::support::testbed::Testbed;

/// Makes a server refuse.
type InjectFault = fn(&mut RedisServer);

/// What makes a server refuse, and a word of the reason.
const KINDS: [(InjectFault, &str); 5] = [
    (too_few_replicas, "min-replicas-to-write"),
    (no_memory, "raise its maxmemory"),
    (full_disk, "cannot persist"),
    (read_only, "connect to the primary"),
    (loading, "still loading its data"),
];

fn too_few_replicas(server: &mut RedisServer) {
    require_replicas(server, "1");
}

fn no_memory(server: &mut RedisServer) {
    run(server, &["CONFIG", "SET", "maxmemory", "1"]);
}

fn full_disk(server: &mut RedisServer) {
    // A snapshot cannot replace a directory.
    let path = server.socket().with_file_name("dump.rdb");
    std::fs::create_dir_all(path.join("in the way")).unwrap();
    run(server, &["CONFIG", "SET", "save", "3600 1"]);
    run(server, &["BGSAVE"]);
    let deadline = Instant::now() + TEST_TIMEOUT;
    while redis::cmd("SET")
        .arg(&["x", "y"])
        .exec(&mut server.client())
        .is_ok()
    {
        assert!(Instant::now() < deadline, "the snapshot succeeds");
    }
}

fn read_only(server: &mut RedisServer) {
    run(server, &["REPLICAOF", "127.0.0.1", "1"]);
}

fn loading(server: &mut RedisServer) {
    // Long enough for two commands and a call on a busy machine.
    restart_loading(server, 40);
}

/// The error of an acquire, once it has the reason.
async fn refused(router: &Router, key: &str, reason: &str) {
    let begun = Instant::now();
    loop {
        let outcome = router.try_acquire(key).await.map(drop);
        let text = outcome.map_err(|error| format!("{error:#}")).err();
        if text.as_ref().is_some_and(|text| text.contains(reason)) {
            return;
        }
        assert!(begun.elapsed() < TEST_TIMEOUT, "not {reason}, but {text:?}");
        tokio::time::sleep(pause_since(begun)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_reason_is_named_to_callers_and_operators() {
    for (inject_fault, reason) in KINDS {
        for (nodes, is_emptied) in [(1, false), (1, true), (3, true)] {
            let what = format!("{reason}, {nodes} nodes, emptied: {is_emptied}");
            println!("{what}");
            let mut cluster = Cluster::start(Arm::Redis, nodes);
            let router = cluster.builder().ttl(ms(200)).configure(|config| {
                config.router.max_ttl = ms(300);
                config.router.view_lease = ms(1_000);
            });
            let router = router.connect().await.unwrap();
            let key = (0..).map(|number| format!("key-{number}"));
            let key = key.filter(|key| *router.route(key).unwrap().owner == *"a");
            let key = key.take(1).next().unwrap();
            let TestNode::Redis(server) = &mut cluster.nodes[0] else {
                unreachable!("the arm has servers only")
            };
            if is_emptied {
                server.flush();
            }
            inject_fault(server);
            let servers = cluster.nodes.into_iter().map(|node| match node {
                TestNode::Redis(server) => server,
                TestNode::Memory(_) => unreachable!("the arm has servers only"),
            });
            let testbed = Testbed::from_servers(servers.collect(), 1);
            for command in ["status", "doctor"] {
                let run = testbed.run(&[command]);
                assert_eq!(run.code, 4, "{what}: {run:?}");
                assert!(run.stdout.contains(reason), "{what}: {run:?}");
            }
            refused(&router, &key, reason).await;
        }
    }
}
