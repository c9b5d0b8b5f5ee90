//! An operator who follows the advice for a dead primary loses none of the application's data.

use ringlock_test_support::edition::Edition;
use ringlock_test_support::proxy::{Mode, Proxy, Target};
use ringlock_test_support::sentinel::Sentinel;
use ringlock_test_support::{RedisCluster, RedisServer};

use crate::support::operator::succeed;
use crate::support::servers::{run, save};
use crate::support::testbed::{SHORT, Testbed, until};

const WAIT: &str = "wait for the promotion of a replica of a,";
const START: &str = "unless it has a replica, start a with whatever data is left";
const PROMOTE: &str = "with a replica, promote that instead";

fn has_data(server: &RedisServer, key: &str) -> bool {
    redis::Cmd::exists(key)
        .query(&mut server.client())
        .unwrap_or(false)
}

/// Returns a primary and its replica, which both have the application's key, with their ports.
fn pair() -> [(RedisServer, u16); 2] {
    let primary = RedisServer::start_on_tcp(&["--repl-diskless-sync-delay", "0"]);
    let replica = RedisServer::start_on_tcp(&["--replicaof", "127.0.0.1", &primary.1.to_string()]);
    run(&primary.0, &["SET", "balance", "1"]);
    until("the replica has the data", || {
        has_data(&replica.0, "balance")
    });
    [primary, replica]
}

/// Creates a cluster whose node a is at `url`.
fn cluster(url: String, nodes: usize) -> Testbed {
    let testbed = Testbed::new(nodes - 1, 1);
    testbed.configure(&[vec![url], testbed.urls()].concat(), 1, SHORT);
    testbed.remove_init_now();
    succeed(&testbed, "ringlock init --now");
    testbed
}

#[track_caller]
fn assert_advises(testbed: &Testbed, step: &str) {
    let status = testbed.run(&["status"]).stdout;
    assert!(status.contains(step), "{status}");
    assert_ne!(status.contains(WAIT), status.contains(START), "{status}");
    let all = status + &testbed.run(&["doctor"]).stdout;
    for risk in ["empty", "without data", "start the server"] {
        assert!(!all.contains(risk), "{all}");
    }
}

#[track_caller]
fn assert_recovers(testbed: &Testbed, primary: &RedisServer, key: &str) {
    succeed(testbed, "ringlock readmit --wait && ringlock status");
    assert!(has_data(primary, key));
}

#[test]
fn a_standalone_server_is_started_with_its_data() {
    for nodes in [1, 3] {
        let mut server = RedisServer::start();
        let testbed = cluster(server.url(), nodes);
        run(&server, &["SET", "balance", "1"]);
        save(&server);
        server.kill();
        assert_advises(&testbed, START);
        server.spawn();
        assert_recovers(&testbed, &server, "balance");
    }
}

#[test]
fn a_replica_is_promoted() {
    for nodes in [1, 3] {
        let [(mut primary, port), (replica, next_port)] = pair();
        let target = Target::new(format!("127.0.0.1:{port}"));
        let address = Proxy::virtual_ip(target.clone(), Mode::Pass).unwrap();
        let testbed = cluster(address.url(), nodes);
        primary.kill();
        assert_advises(&testbed, PROMOTE);
        run(&replica, &["REPLICAOF", "NO", "ONE"]);
        target.set(format!("127.0.0.1:{next_port}"));
        assert_recovers(&testbed, &replica, "balance");
    }
}

#[test]
fn sentinel_is_left_to_fail_over() {
    for nodes in [1, 3] {
        let [(mut primary, port), (replica, next_port)] = pair();
        let sentinel = Sentinel::start(port, 1, None, &[]);
        sentinel.wait_for_replica();
        let testbed = cluster(sentinel.url(), nodes);
        primary.kill();
        assert_advises(&testbed, WAIT);
        sentinel.fail_over_to(next_port);
        assert_recovers(&testbed, &replica, "balance");
    }
}

#[test]
fn a_redis_cluster_is_left_to_fail_over() {
    let mut servers = RedisCluster::start(Edition::System);
    let tag = servers.tags(0).next().unwrap();
    let (testbed, key) = (cluster(servers.url(&tag), 1), format!("{{{tag}}}balance"));
    let mut write = redis::pipe();
    write
        .set(&key, 1)
        .cmd("WAIT")
        .arg((1, 0))
        .exec(&mut servers.server(0).client())
        .unwrap();
    let hold_failover = |value| {
        (1..6).for_each(|it| {
            run(
                servers.server(it),
                &["CONFIG", "SET", "cluster-replica-no-failover", value],
            )
        });
    };
    hold_failover("yes");
    servers.server(0).freeze();
    assert_advises(&testbed, WAIT);
    hold_failover("no");
    servers.kill(0);
    until("the replica serves the data", || {
        (1..6).any(|it| has_data(servers.server(it), &key))
    });
    assert_recovers(&testbed, servers.server(servers.owner(&tag).unwrap()), &key);
}
