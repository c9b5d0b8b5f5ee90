//! A bootstrap or `force` meets a server that refuses it, is empty, or is down.

use std::time::Duration;

use ringlock::{Config, Router};
use ringlock_proto::membership::quarantine_record::QuarantineRecord;
use ringlock_test_support::proxy::Proxy;
use ringlock_test_support::{RedisServer, ms, wait_until};

use crate::support::operator::succeed;
use crate::support::servers::{self, fill, record, require_replicas};
use crate::support::testbed::{SHORT, Testbed, until};

#[test]
fn a_full_survivor_does_not_block_a_bootstrap() {
    let testbed = Testbed::short(3, 3, 3);
    fill(&testbed.servers[0]);
    testbed.servers[1..].iter().for_each(RedisServer::flush);
    succeed(&testbed, "ringlock exec k --wait 20s -- true");
}

#[test]
fn a_job_without_a_wait_finishes_a_slow_bootstrap_that_has_no_wait_left() {
    // One quarantine after the other takes longer than connect_timeout + 2s.
    let testbed = Testbed::new(16, 1);
    let proxies: Vec<_> = testbed
        .servers
        .iter()
        .map(|it| Proxy::start(it.socket(), ms(300)))
        .collect();
    let urls: Vec<_> = proxies.iter().map(Proxy::url).collect();
    testbed.configure(&urls, 1, "");
    let text = std::fs::read_to_string(testbed.file()).unwrap();
    let with_longer_times = (text.replace("\"1s\"", "\"4s\""))
        .replace("\"3s\"", "\"4s\"")
        .replace("500ms", "2s");
    std::fs::write(testbed.file(), with_longer_times).unwrap();
    succeed(&testbed, "ringlock exec k -n -- true");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_router_quarantines_an_empty_member_although_the_survivor_refuses_the_bootstrap() {
    for on_data_loss in ["wait", "continue"] {
        assert_empty_member_is_quarantined(on_data_loss).await;
    }
}

async fn assert_empty_member_is_quarantined(on_data_loss: &str) {
    let settings = format!("{SHORT}\non_data_loss = \"{on_data_loss}\"");
    let testbed = Testbed::with_times(2, 2, 1, &settings);
    testbed.remove_init_now();
    let _router = Router::connect(Config::load(testbed.file()).unwrap())
        .await
        .unwrap();
    require_replicas(&testbed.servers[0], "1");
    testbed.servers[1].flush();
    until(
        &format!("b knows its cluster's size ({on_data_loss})"),
        || record(&testbed.servers[1]).is_some_and(|it| it.requirements.members == 2),
    );
    require_replicas(&testbed.servers[0], "0");
    succeed(&testbed, "ringlock exec k --wait 20s -- true");
}

const FIRST_START: &str = "0123456789abcdef0123456789abcdef~0~30000~1~0~0-new";

/// Commands after which a quarantined server no longer shows its cluster.
const CHANGES: [&[&str]; 3] = [
    &["FLUSHALL"],
    &["HSET", "ringlock!m", "nonce", FIRST_START],
    // The state of a snapshot has the stamp of an earlier run.
    &["HSET", "ringlock!m", "nonce", "old", "inc", "earlier"],
];

const LONG_WAIT: &str = "max_ttl = \"10m\"\nview_lease = \"300ms\"";

#[tokio::test(flavor = "multi_thread")]
async fn a_bootstrapping_router_quarantines_a_changed_member_while_another_is_down() {
    assert!(QuarantineRecord::from_nonce(FIRST_START).is_some());
    for change in CHANGES {
        assert_member_is_quarantined_after(change).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_quarantines_a_changed_member_when_its_leader_has_died() {
    let testbed = Testbed::with_times(3, 3, 1, LONG_WAIT);
    testbed.remove_init_now();
    let _router = Router::connect(Config::load(testbed.file()).unwrap())
        .await
        .unwrap();
    let [first, _, last] = &testbed.servers[..] else {
        panic!("there are three servers");
    };
    let shows_cluster = |server| record(server).is_some_and(|it| it.requirements.members == 3);
    testbed.servers[..2].iter().for_each(RedisServer::flush);
    until("the bootstrap has begun", || {
        testbed.servers.iter().all(shows_cluster)
    });
    for change in CHANGES {
        // Another process takes the lead, and dies.
        let nonce = record(first).unwrap().to_nonce("leader");
        servers::run(first, &["HSET", "ringlock!m", "nonce", &nonce]);
        // The router reads the new nonce and then the history, in three scripts.
        let before = first.call_count("evalsha");
        until("the router follows", || {
            first.call_count("evalsha") > before + 3
        });
        servers::run(last, change);
        until(&format!("c is quarantined again after {change:?}"), || {
            shows_cluster(last)
        });
    }
}

async fn assert_member_is_quarantined_after(change: &[&str]) {
    let mut testbed = Testbed::with_times(3, 3, 1, LONG_WAIT);
    testbed.remove_init_now();
    let _router = Router::connect(Config::load(testbed.file()).unwrap())
        .await
        .unwrap();
    testbed.servers[..2].iter().for_each(RedisServer::flush);
    until("the bootstrap has begun", || {
        testbed.servers.iter().all(|it| record(it).is_some())
    });
    testbed.servers[0].kill();
    servers::run(&testbed.servers[1], change);
    until(&format!("b is quarantined again after {change:?}"), || {
        record(&testbed.servers[1]).is_some_and(|it| it.requirements.members == 3)
    });
}

#[test]
fn init_reports_the_nodes_that_refuse_its_view() {
    let testbed = Testbed::from_servers((0..3).map(|_| RedisServer::start()).collect(), 1);
    testbed.configure(&testbed.urls(), 1, SHORT);
    for server in &testbed.servers[..2] {
        server.set_user("default", &["-hdel"]);
    }
    for _ in 0..2 {
        let run = testbed.run(&["init", "--now"]);
        assert_eq!(run.code, 3, "{run:?}");
    }
    let status = testbed.run(&["status"]);
    assert!(status.stdout.contains("has not adopted"), "{status:?}");

    testbed.servers[0].set_user("default", &["+hdel"]);
    let run = testbed.run(&["init"]);
    assert!(
        run.code == 0 && run.stderr.contains("has not been adopted by b,"),
        "{run:?}"
    );

    testbed.servers[1].set_user("default", &["+hdel"]);
    let run = testbed.run(&["init"]);
    assert!(run.code == 0 && !run.stderr.contains("adopted"), "{run:?}");
    succeed(&testbed, "ringlock status");
}

#[test]
fn a_bootstrap_fails_if_the_survivor_refuses_the_view() {
    let testbed = Testbed::short(3, 3, 1);
    testbed.servers[0].set_user("default", &["-set"]);
    testbed.servers[1..].iter().for_each(RedisServer::flush);
    succeed(
        &testbed,
        "timeout 30 ringlock init 2>&1 | grep 'node a refuses it.*ACL'",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connect_outlasts_a_brief_refusal_after_a_long_wait() {
    let settings = "max_ttl = \"4s\"\nview_lease = \"300ms\"";
    let testbed = Testbed::with_times(3, 3, 1, settings);
    testbed.servers[1..].iter().for_each(RedisServer::flush);
    let mut config = Config::load(testbed.file()).unwrap();
    config.router.connect_timeout = Duration::from_secs(3);
    let connect = tokio::spawn(Router::connect(config));
    until("the bootstrap has begun", || {
        testbed.servers.iter().all(|it| record(it).is_some())
    });
    require_replicas(&testbed.servers[0], "1");
    let mut client = testbed.servers[0].client();
    wait_until(Duration::from_secs(20), "a has refused the view", || {
        let errors: String = redis::cmd("INFO")
            .arg("errorstats")
            .query(&mut client)
            .unwrap();
        errors.contains("NOREPLICAS")
    });
    require_replicas(&testbed.servers[0], "0");
    connect.await.unwrap().unwrap();
}

#[test]
fn a_force_that_a_node_blocks_is_reported_as_unfinished() {
    let mut testbed = Testbed::short(4, 4, 1);
    testbed.servers[2..].iter_mut().for_each(RedisServer::kill);
    let force = "ringlock force --abandon c --abandon d --i-promise-they-never-return";
    require_replicas(&testbed.servers[1], "1");
    succeed(
        &testbed,
        &format!("{force} 2>&1 | grep 'b answers, but refuses'"),
    );
    succeed(
        &testbed,
        "ringlock status | grep 'keep the abandoned nodes down'",
    );

    require_replicas(&testbed.servers[1], "0");
    testbed.servers[1].flush();
    testbed.servers[0].set_user("default", &["-set"]);
    succeed(
        &testbed,
        &format!("{force} 2>&1 | grep 'a answers, but refuses.*ACL'"),
    );
}

#[test]
fn a_force_that_recreates_the_cluster_asks_for_a_restart_of_the_routers() {
    let mut testbed = Testbed::short(2, 2, 1);
    testbed.servers[0].flush();
    testbed.servers[1].kill();
    let run = testbed.run(&["force", "--abandon", "b", "--i-promise-they-never-return"]);
    assert!(
        run.code == 0 && run.stderr.contains("running routers do not follow"),
        "{run:?}"
    );
}

#[test]
fn a_force_on_an_empty_server_names_the_node_that_is_down() {
    let mut testbed = Testbed::short(3, 3, 1);
    testbed.servers[0].flush();
    testbed.servers[1..].iter_mut().for_each(RedisServer::kill);
    let run = testbed.run(&["force", "--abandon", "b", "--i-promise-they-never-return"]);
    assert!(
        run.code == 2 && run.stderr.contains("nothing was done: node c"),
        "{run:?}"
    );
}

#[test]
fn init_warns_of_a_member_that_is_down() {
    let mut testbed = Testbed::short(3, 3, 1);
    testbed.servers[2].kill();
    let run = testbed.run(&["init"]);
    assert!(
        run.code == 0 && run.stderr.contains("node c is unreachable"),
        "{run:?}"
    );
}
