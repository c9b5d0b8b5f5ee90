//! `doctor` finds what would stop locks after the next ordinary event.

use ringlock_test_support::sentinel::{STEP_TIMEOUT, Sentinel};
use ringlock_test_support::{RedisServer, wait_until};

use crate::support::testbed::Testbed;

/// Returns a testbed whose first server has a replica, and that server's port.
fn pair() -> (Testbed, u16) {
    let (primary, port) = RedisServer::start_on_tcp(&["--repl-diskless-sync-delay", "0"]);
    let (replica, _) = RedisServer::start_on_tcp(&["--replicaof", "127.0.0.1", &port.to_string()]);
    wait_until(STEP_TIMEOUT, "the replica is linked", || {
        replica.info("master_link_status").as_deref() == Some("up")
    });
    (Testbed::from_servers(vec![primary, replica], 1), port)
}

/// Returns the verdicts and details of `check`.
fn findings(testbed: &Testbed, check: &str) -> String {
    let report = testbed.run(&["doctor", "--json"]).json();
    let checks = report["checks"].as_array().unwrap().iter();
    let own = checks.filter(|it| it["check"] == check);
    own.map(|it| format!("{} {} {}\n", it["verdict"], it["detail"], it["remedy"]))
        .collect()
}

fn set(server: &RedisServer, setting: &str, value: &str) {
    let mut command = redis::cmd("CONFIG");
    command
        .arg(("SET", setting, value))
        .exec(&mut server.client())
        .unwrap();
}

#[test]
fn a_short_timeout_and_missing_permissions() {
    let (testbed, port) = pair();
    let primary = &testbed.servers[0];
    primary.set_user("u", &["on", ">p", "~*", "&*", "+@all"]);
    testbed.configure(&[format!("redis://u:p@127.0.0.1:{port}")], 1, "");
    testbed.init();
    assert!(findings(&testbed, "failover").starts_with("\"ok\""));
    set(primary, "repl-timeout", "15");
    assert!(findings(&testbed, "failover").contains("drops a silent replica after 15s"));
    primary.set_user("u", &["-wait", "-config"]);
    let found = findings(&testbed, "failover");
    assert!(found.contains("+wait"), "{found}");
    assert!(!found.contains("\"ok\""), "{found}");
}

#[test]
fn sentinels_that_do_not_answer() {
    let (testbed, port) = pair();
    let mut sentinels = Vec::from_iter((0..3).map(|_| Sentinel::start(port, 2, None, &[])));
    wait_until(STEP_TIMEOUT, "the sentinels know each other", || {
        let mut peers = redis::cmd("SENTINEL");
        let peers = peers
            .arg(("SENTINELS", "main"))
            .query(&mut sentinels[0].client());
        peers.is_ok_and(|it: Vec<redis::Value>| it.len() == 2)
    });
    testbed.configure(&[sentinels[0].url()], 1, "");
    testbed.init();
    let gone = format!("127.0.0.1:{}", sentinels.pop().unwrap().port);
    wait_until(STEP_TIMEOUT, "doctor names the sentinel", || {
        let found = findings(&testbed, "failover");
        assert!(!found.contains("no majority"), "{found}");
        found.contains(&gone) && found.contains("SENTINEL RESET main")
    });
    for sentinel in &sentinels {
        let mut reset = redis::cmd("SENTINEL");
        reset
            .arg(("RESET", "main"))
            .exec(&mut sentinel.client())
            .unwrap();
    }
    wait_until(STEP_TIMEOUT, "doctor notices the old number", || {
        findings(&testbed, "failover").contains("2 sentinels, but routers still need half of 3")
    });
    assert_eq!(testbed.run(&["readmit", "a", "--wait"]).code, 0);
    assert_eq!(testbed.run(&["exec", "k", "--", "true"]).code, 0);
    assert!(findings(&testbed, "failover").starts_with("\"ok\""));
    sentinels.pop();
    wait_until(STEP_TIMEOUT, "doctor misses the majority", || {
        findings(&testbed, "failover").contains("no majority")
    });
}

#[test]
fn a_policy_that_it_warns_of_is_not_ok() {
    let testbed = Testbed::new(1, 1);
    testbed.configure(&testbed.urls(), 1, "on_data_loss = \"continue\"");
    set(&testbed.servers[0], "maxmemory", "100mb");
    set(&testbed.servers[0], "maxmemory-policy", "allkeys-lfu");
    assert!(findings(&testbed, "evictions").starts_with("\"warn\""));
    assert_eq!(findings(&testbed, "maxmemory-policy"), "");
}
