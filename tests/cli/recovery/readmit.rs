//! What `readmit --wait` waits for, when it bootstraps a cluster, and which one.

use std::time::{Duration, Instant};

use ringlock_test_support::RedisServer;
use ringlock_test_support::proxy::{Mode, Proxy};

use crate::support::operator::succeed;
use crate::support::servers::require_replicas;
use crate::support::servers::restart_with_data;
use crate::support::testbed::SHORT;
use crate::support::testbed::Testbed;

const READMIT: [&str; 2] = ["readmit", "--wait"];

#[test]
fn a_view_that_is_lost_while_a_server_rejects_writes_is_remembered() {
    // Three nodes need a bootstrap, and five can vote.
    for nodes in [3, 5] {
        let mut testbed = Testbed::short(nodes, nodes, 1);
        let epoch = testbed.epoch();
        testbed.configure(&testbed.urls()[..2], 1, SHORT);
        testbed.servers[1].restart();
        require_replicas(&testbed.servers[1], "1");
        let running = testbed.begin(&READMIT, "waiting for node b");
        testbed.servers[0].restart();
        require_replicas(&testbed.servers[1], "0");
        let run = running.end();
        assert_eq!(run.code, 0, "{run:?}");
        testbed.configure(&testbed.urls(), 1, SHORT);
        succeed(&testbed, "ringlock status");
        assert!(testbed.epoch() > epoch);
    }
}

#[test]
fn a_closed_former_address_does_not_prevent_the_bootstrap() {
    let mut testbed = Testbed::short(3, 3, 1);
    let former = Proxy::in_mode(testbed.servers[2].socket(), Mode::Cut);
    let mut urls = testbed.urls();
    urls[2] = former.url();
    testbed.configure(&urls, 1, SHORT);
    testbed.servers[1].restart();
    testbed.servers[2].restart();
    let run = testbed.run(&READMIT);
    assert!(
        run.code == 4 && run.stdout.contains("correct the url"),
        "{run:?}"
    );
    testbed.configure(&testbed.urls(), 1, SHORT);
    succeed(&testbed, "ringlock status");
}

#[test]
fn restarted_durable_nodes_need_no_permission_to_bootstrap() {
    let start = |_| RedisServer::start_with(&["--appendonly", "yes", "--appendfsync", "always"]);
    let mut testbed = Testbed::from_servers((0..3).map(start).collect(), 1);
    testbed.amend("[[node]]", "[[node]]\ndurable = true");
    succeed(&testbed, "ringlock init --now");
    let epoch = testbed.epoch();
    for count in [2, 3] {
        testbed.servers[..count]
            .iter_mut()
            .for_each(RedisServer::restart);
        succeed(&testbed, "RINGLOCK_INIT=never ringlock readmit --wait");
        assert_eq!(testbed.epoch(), epoch);
    }
    testbed.servers[..2]
        .iter_mut()
        .for_each(RedisServer::restart);
    succeed(&testbed, "ringlock raise-fences 1");
    testbed.servers.iter_mut().for_each(RedisServer::restart);
    testbed.servers[2].kill();
    succeed(&testbed, "ringlock readmit a b --wait");
}

#[test]
fn a_named_node_is_waited_for_although_no_node_serves() {
    let mut testbed = Testbed::short(1, 1, 1);
    testbed.servers[0].kill();
    let running = testbed.begin(&["readmit", "a", "--wait"], "waiting for node a");
    testbed.servers[0].spawn();
    let run = running.end();
    assert_eq!(run.code, 0, "{run:?}");
}

#[test]
fn a_node_that_stalls_in_quarantine_is_waited_for_up_to_the_patience() {
    let mut testbed = Testbed::with_times(3, 3, 1, "max_ttl = \"3s\"\nview_lease = \"300ms\"");
    let stall = |testbed: &mut Testbed, patience| {
        testbed.servers[2].restart();
        let command = ["readmit", "--wait", "--patience", patience];
        let mut running = testbed.begin(&command, "waiting for nodes to be readmitted");
        testbed.servers[2].freeze();
        running.wait_for("c does not answer");
        running
    };
    let run = stall(&mut testbed, "1s").end();
    assert_eq!(run.code, 4, "{run:?}");
    testbed.servers[2].thaw();

    let running = stall(&mut testbed, "60s");
    testbed.servers[2].thaw();
    let run = running.end();
    assert_eq!(run.code, 0, "{run:?}");
}

#[test]
fn the_patience_also_applies_to_a_bootstrap() {
    let mut testbed = Testbed::with_times(1, 1, 1, "max_ttl = \"2s\"");
    restart_with_data(&mut testbed.servers[0]);
    let began = Instant::now();
    let running = testbed.begin(&["readmit", "--wait", "--patience", "5s"], "have expired");
    testbed.servers[0].kill();
    let run = running.end();
    assert_eq!(run.code, 3, "{run:?}");
    assert!(began.elapsed() >= Duration::from_secs(5), "{run:?}");
}
