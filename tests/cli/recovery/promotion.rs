//! What the commands do and advise when replicas can be promoted, and whether the advice works.

use std::io::{BufRead, BufReader};
use std::time::Duration;

use ringlock_test_support::edition::Edition;
use ringlock_test_support::proxy::{Mode, Proxy, Target};
use ringlock_test_support::{RedisCluster, RedisServer, wait_until};
use serde_json::Value;

use crate::support::operator::succeed;
use crate::support::testbed::{SHORT, Testbed, states, until};

/// Starts a primary, and `replicas` replicas that are in sync with it.
fn replicated(replicas: usize) -> (RedisServer, Vec<RedisServer>) {
    let (primary, port) = RedisServer::start_on_tcp(&["--repl-diskless-sync-delay", "0"]);
    let replica_of = ["--replicaof", "127.0.0.1", &port.to_string()];
    let started = (0..replicas).map(|_| RedisServer::start_on_tcp(&replica_of).0);
    let started = started.collect();
    until("the replicas are in sync", || {
        let mut info = redis::cmd("INFO");
        let info: String = info
            .arg("replication")
            .query(&mut primary.client())
            .unwrap();
        info.matches("state=online").count() == replicas
    });
    (primary, started)
}

/// Freezes `replica`, and waits until it is silent at the default settings (Y6).
fn silence(primary: &RedisServer, replica: &RedisServer) {
    replica.freeze();
    for lag in 1..=8 {
        until("the lag grows", || {
            let listed = primary.info("slave0").unwrap();
            listed
                .rsplit_once("lag=")
                .unwrap()
                .1
                .parse::<u32>()
                .unwrap()
                >= lag
        });
    }
}

fn limit_writes(server: &RedisServer, min_replicas: u32, max_lag: u32) {
    for setting in [
        ("min-replicas-to-write", min_replicas),
        ("min-replicas-max-lag", max_lag),
    ] {
        let mut config = redis::cmd("CONFIG");
        config
            .arg("SET")
            .arg(setting)
            .exec(&mut server.client())
            .unwrap();
    }
}

/// Returns the promotion check of a `doctor` that exits with 0.
#[track_caller]
fn check(testbed: &Testbed) -> Value {
    let run = testbed.run(&["doctor", "--json"]);
    assert_eq!(run.code, 0, "{run:?}");
    let report = run.json();
    let mut checks = report["checks"].as_array().unwrap().iter();
    checks
        .find(|check| check["check"] == "failover")
        .unwrap()
        .clone()
}

/// Returns the command that `text` has between backquotes.
fn advised(text: &str) -> &str {
    let mut quoted = text.split('`').skip(1).step_by(2);
    quoted.find(|it| it.contains("readmit")).unwrap()
}

#[test]
fn a_silent_replica_stops_a_single_node_until_the_advised_command_has_run() {
    let (primary, replicas) = replicated(1);
    let testbed = Testbed::from_servers(vec![primary], 1);
    testbed.init();
    assert_eq!(check(&testbed)["verdict"], "ok");
    let port = replicas[0].info("tcp_port").unwrap();
    silence(&testbed.servers[0], &replicas[0]);
    let (early, _) = testbed.both(&["status"], 0);
    assert!(early.contains("is silent"), "{early}");
    succeed(&testbed, "ringlock exec k -n -- true");
    wait_until(Duration::from_secs(40), "the proof runs out", || {
        testbed.run(&["status"]).code != 0
    });
    let (text, json) = testbed.both(&["status"], 4);
    assert!(text.starts_with("no key can be locked"), "{text}");
    assert_eq!(states(&json), [("a", "unproven")]);
    let run = testbed.run(&["exec", "k", "-n", "--", "true"]);
    assert!(run.stderr.contains(&format!("{port} is silent")), "{run:?}");
    assert_eq!(advised(&text), advised(&run.stderr));
    // Only naming the node says that its replica was not promoted.
    assert_eq!(testbed.run(&["readmit", "--wait"]).code, 4);
    succeed(&testbed, advised(&text));
    succeed(&testbed, "ringlock exec k -n -- true && ringlock status");
}

#[test]
fn one_silent_replica_of_three_nodes_is_reported_and_can_be_given_up() {
    let (primary, replicas) = replicated(1);
    let servers = vec![primary, RedisServer::start(), RedisServer::start()];
    let testbed = Testbed::from_servers(servers, 3);
    testbed.init();
    silence(&testbed.servers[0], &replicas[0]);
    assert_eq!(check(&testbed)["verdict"], "warn");
    succeed(&testbed, "ringlock exec k -n -- true");
    let (text, _) = testbed.both(&["status"], 0);
    succeed(&testbed, advised(&text));
    assert_eq!(check(&testbed)["verdict"], "ok");
}

#[test]
fn doctor_fails_a_durable_node_in_a_redis_cluster() {
    let cluster = RedisCluster::start(Edition::System);
    let testbed = Testbed::from_servers(Vec::new(), 1);
    testbed.configure(&[cluster.url(&cluster.tags(0).next().unwrap())], 1, "");
    testbed.append("durable = true\n");
    let (human, _) = testbed.both(&["doctor"], 4);
    assert!(human.contains("routers ignore durable = true"), "{human}");
}

#[test]
fn readmit_waits_for_a_server_that_has_no_replica_yet() {
    let mut testbed = Testbed::with_times(3, 3, 1, SHORT);
    testbed.servers[0].restart();
    limit_writes(&testbed.servers[0], 1, 10);
    let mut readmit = testbed.command(&["readmit", "--wait"]).spawn().unwrap();
    let mut lines = BufReader::new(readmit.stderr.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains("waiting for node a")));
    limit_writes(&testbed.servers[0], 0, 10);
    assert!(readmit.wait().unwrap().success());
}

#[test]
fn a_file_that_names_a_promoted_replica_is_told_the_real_address() {
    let (primary, replicas) = replicated(1);
    let servers = vec![primary, RedisServer::start(), RedisServer::start()];
    let testbed = Testbed::from_servers(servers, 1);
    let mut urls = testbed.urls();
    testbed.configure(&urls, 1, SHORT);
    assert_eq!(testbed.run(&["init", "--now"]).code, 0);
    let mut replica = replicas[0].client();
    until("the view is replicated", || {
        redis::cmd("EXISTS").arg("ringlock!id").query(&mut replica) == Ok(true)
    });
    redis::cmd("REPLICAOF")
        .arg(&["NO", "ONE"])
        .exec(&mut replica)
        .unwrap();
    urls[0] = replicas[0].url();
    testbed.configure(&urls, 1, SHORT);
    let (text, _) = testbed.both(&["status"], 4);
    assert!(text.starts_with("all keys can be locked"), "{text}");
    assert!(
        text.contains("correct the url") && !text.contains("readmit"),
        "{text}"
    );
}

#[test]
fn a_demoted_member_does_not_keep_processes_from_connecting() {
    let testbed = Testbed::short(4, 4, 3);
    let (_successor, port) = RedisServer::start_on_tcp(&[]);
    let mut demote = redis::cmd("REPLICAOF");
    demote
        .arg("127.0.0.1")
        .arg(port)
        .exec(&mut testbed.servers[0].client())
        .unwrap();
    succeed(&testbed, "ringlock exec k -- true");
    succeed(&testbed, "ringlock drain a");
}

#[test]
fn a_former_primary_is_readmitted_after_the_step_that_status_advises() {
    let testbed = Testbed::new(4, 1);
    let target = Target::new(testbed.servers[0].socket());
    let virtual_ip = Proxy::on(testbed.folder.path().join("a"), target.clone(), Mode::Pass);
    let mut urls = testbed.urls();
    urls[0] = virtual_ip.url();
    testbed.configure(&urls[..3], 1, SHORT);
    succeed(&testbed, "ringlock init --now");
    target.set(testbed.servers[3].socket());
    succeed(&testbed, "ringlock readmit --wait");
    target.set(testbed.servers[0].socket());
    let (text, _) = testbed.both(&["status"], 4);
    assert!(text.contains("delete ringlock's state"), "{text}");
    redis::Cmd::del(&["ringlock!id", "ringlock!m", "ringlock!c"])
        .exec(&mut testbed.servers[0].client())
        .unwrap();
    succeed(&testbed, "ringlock readmit --wait && ringlock status");
}

#[test]
fn doctor_warns_of_any_failover_in_a_cluster_that_continues_after_a_data_loss() {
    let (primary, _replicas) = replicated(1);
    let testbed =
        Testbed::from_servers(vec![primary, RedisServer::start(), RedisServer::start()], 1);
    testbed.configure(&testbed.urls(), 1, "on_data_loss = \"continue\"");
    succeed(&testbed, "ringlock init");
    assert_eq!(check(&testbed)["verdict"], "warn");
}

#[test]
fn a_list_with_the_old_and_the_new_server_of_a_node_creates_no_second_cluster() {
    let (primary, replicas) = replicated(1);
    let mut testbed = Testbed::from_servers(vec![primary], 1);
    let (old, new) = (testbed.servers[0].url(), replicas[0].url());
    testbed.configure(&testbed.urls(), 1, SHORT);
    succeed(&testbed, "ringlock init --now");
    until("the replica has the view", || {
        redis::Cmd::exists("ringlock!id")
            .query(&mut replicas[0].client())
            .unwrap()
    });
    testbed.servers[0].kill();
    let mut promote = redis::cmd("REPLICAOF");
    promote
        .arg(&["NO", "ONE"])
        .exec(&mut replicas[0].client())
        .unwrap();
    let (human, _) = testbed.both(&["doctor", "--nodes", &new], 4);
    assert!(
        human.contains("readmit") && !human.contains("empty server"),
        "{human}"
    );
    // With another `on_data_loss` in the file, the stored view applies and keeps the old address.
    let settings = format!("{SHORT}\non_data_loss = \"continue\"");
    testbed.configure(std::slice::from_ref(&new), 1, &settings);
    succeed(&testbed, "ringlock readmit --wait");

    testbed.servers[0].restart();
    testbed.servers[0].flush();
    testbed.configure(&[old, new], 1, SHORT);
    for command in ["exec k -- true", "init", "readmit --wait"] {
        let run = testbed.shell(&format!("ringlock {command}"));
        assert!(
            run.code == 3 && run.stderr.contains("it has the state of node a"),
            "{run:?}"
        );
    }
}
