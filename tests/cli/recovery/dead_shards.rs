//! Automatic failover, as operators meet it.

use std::time::Duration;

use ringlock::{Config, Router, blocking};
use ringlock_test_support::wait_until;
use serde_json::{Value, json};

use crate::support::operator::{FORCE, change, succeed};
use crate::support::testbed::{SHORT, TOKEN, Testbed};

/// Node c owns this key.
const KEY: &str = "orders/42";

/// Several times the sum of a quarantine, the rest after it, and the return.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A change lasts long enough for a command to meet it, and a seal for its command to report it.
const LONG: &str = "max_ttl = \"5s\"\nview_lease = \"1s\"";

fn start(servers: usize, times: &str) -> Testbed {
    Testbed::with_times(servers, 3, 1, &format!("{times}\nfailover = true"))
}

fn connect(testbed: &Testbed) -> blocking::Router {
    blocking::Router::connect(Config::load(testbed.file()).unwrap()).unwrap()
}

fn status(testbed: &Testbed) -> Value {
    testbed.run(&["status", "--json"]).json()
}

fn document(testbed: &Testbed) -> Value {
    let text: String = redis::Cmd::hget("ringlock!m", "doc")
        .query(&mut testbed.servers[0].client())
        .unwrap();
    serde_json::from_str(&text).unwrap()
}

/// Kills node c under a router, which is returned once its errors announce the failover.
fn begin_failover(testbed: &mut Testbed) -> blocking::Router {
    let router = connect(testbed);
    testbed.servers[2].kill();
    wait_until(TIMEOUT, "the failover begins", || {
        let error = router.try_acquire(KEY).lock().unwrap_err();
        format!("{error:#}").contains("its keys fail over to other nodes")
    });
    router
}

#[test]
fn keys_move_away_and_back_with_a_lease() {
    let mut testbed = start(3, "max_ttl = \"3s\"\nview_lease = \"1s\"");
    testbed.amend("ttl = \"1s\"", "ttl = \"3s\"");
    let before = connect(&testbed).acquire(KEY).lock().unwrap().fence();
    let router = begin_failover(&mut testbed);
    let guard = router.acquire(KEY).keep_alive().lock().unwrap();
    assert!(guard.fence() > before);
    let (text, report) = testbed.both(&["status"], 4);
    assert!(
        text.starts_with("all keys can be locked") && text.contains("it is out"),
        "{text}"
    );
    assert_eq!(report["failover"], json!({"out": ["c"], "next_out": ["c"]}));
    assert_eq!(document(&testbed)["out"], json!(["c"]));
    let route = router.route(KEY).unwrap();
    assert_eq!(route.successors[0], route.owner);

    testbed.servers[2].spawn();
    wait_until(TIMEOUT, "the key is back", || {
        &*router.route(KEY).unwrap().owner == "c"
    });
    guard.extend().unwrap();
    assert!(testbed.get(2, KEY).is_some());
}

#[test]
fn a_command_says_that_it_waits_for_a_failover() {
    let mut testbed = start(3, LONG);
    testbed.servers[2].kill();
    let run = testbed.run(&["exec", "--wait", "60", KEY, "--", "true"]);
    let notices = run.stderr.matches("node c cannot grant locks").count();
    assert_eq!((run.code, notices), (0, 1), "{run:?}");
}

#[test]
fn the_setting_is_stored_only_while_it_is_on() {
    let testbed = Testbed::short(3, 3, 1);
    let mut before = document(&testbed);
    assert!(
        testbed
            .run(&["doctor"])
            .stdout
            .contains("`ringlock plan failover on`")
    );
    change(&testbed, "failover on");
    let on = document(&testbed);
    assert_eq!(on["stable"]["failover"], json!(true));
    assert_eq!(on["stable"]["cluster"], before["stable"]["cluster"]);
    change(&testbed, "failover off");
    let after = document(&testbed);
    (before["epoch"], before["fences"]) = (testbed.epoch().into(), after["fences"].clone());
    assert_eq!(after, before);
}

#[test]
fn a_plan_outlasts_a_failover_and_keeps_the_node_out() {
    let mut testbed = start(4, LONG);
    let plan = testbed.plan(&["add", "d", "--url", &testbed.urls()[3]]);
    let _router = begin_failover(&mut testbed);
    succeed(&testbed, "ringlock abort");
    assert_eq!(status(&testbed)["failover"]["next_out"], json!(["c"]));
    succeed(&testbed, &format!("ringlock apply {plan}"));
    assert_eq!(status(&testbed)["failover"]["out"], json!(["c"]));

    let plan = testbed.plan(&["remove", "d"]);
    succeed(&testbed, "ringlock abort --outdate-plans");
    assert_eq!(testbed.run(&["apply", &plan]).code, 5);
    assert_eq!(status(&testbed)["failover"]["out"], json!(["c"]));
}

#[test]
fn readmit_moves_keys_without_a_router_and_a_replacement_starts_in() {
    let mut testbed = start(4, SHORT);
    testbed.servers[2].kill();
    assert_eq!(testbed.run(&["readmit", "--wait"]).code, 4);
    assert_eq!(status(&testbed)["failover"]["out"], json!(["c"]));
    let off = testbed.run(&[
        "apply",
        &testbed.plan(&["failover", "off"]),
        "--patience",
        "1s",
    ]);
    assert!(
        off.code == 3 && off.stderr.contains("bring these nodes back"),
        "{off:?}"
    );
    change(
        &testbed,
        &format!("replace c --by d --url {}", testbed.urls()[3]),
    );
    assert_eq!(status(&testbed)["failover"]["out"], json!([]));
}

#[test]
fn keys_return_only_to_the_recorded_address() {
    let mut testbed = start(4, SHORT);
    crate::support::servers::save(&testbed.servers[2]);
    (2..4).for_each(|node| testbed.servers[node].kill());
    assert_eq!(testbed.run(&["readmit", "--wait"]).code, 4);
    succeed(&testbed, "ringlock locks");

    let (urls, [from, to]) = (
        testbed.urls(),
        [2, 3].map(|node| testbed.servers[node].directory().join("dump.rdb")),
    );
    std::fs::copy(from, to).unwrap();
    testbed.servers[3].spawn();
    testbed.amend(&urls[2], &urls[3]);
    let run = testbed.run(&["readmit", "--wait"]);
    assert!(
        run.code == 4 && run.stdout.contains("node c is serving: it is out"),
        "{run:?}"
    );
    let advice = status(&testbed)["next"][0].as_str().unwrap().to_owned();
    succeed(&testbed, &format!("{advice} && ringlock apply plan.json"));
    succeed(&testbed, "ringlock readmit --wait && ringlock status");
}

#[test]
fn a_cluster_that_shrinks_below_three_nodes_turns_it_off() {
    for (dead, command) in [
        (2..3, "ringlock drain c".into()),
        (1..3, format!("{FORCE} --abandon b --abandon c")),
    ] {
        let mut testbed = start(3, SHORT);
        dead.for_each(|node| testbed.servers[node].kill());
        succeed(&testbed, &command);
        assert_eq!(document(&testbed)["stable"].get("failover"), None);
    }
}

#[test]
fn a_forced_release_waits_while_its_key_is_moving() {
    let mut testbed = start(3, LONG);
    drop(begin_failover(&mut testbed));
    (0..2).for_each(|node| testbed.set(node, KEY, TOKEN, 600_000));
    succeed(&testbed, &format!("ringlock release {KEY} --force"));
    assert_eq!(status(&testbed)["failover"]["out"], json!(["c"]));
    assert_eq!([0, 1].map(|node| testbed.get(node, KEY)), [None, None]);
}

/// K9: otherwise an attempt with one vote would keep it until the frozen node timed out.
#[test]
fn a_quorum_does_not_ask_a_node_that_is_presumed_dead() {
    let testbed = Testbed::with_times(3, 3, 3, &format!("{SHORT}\nfailover = true"));
    let router = connect(&testbed);
    testbed.servers[2].freeze();
    wait_until(TIMEOUT, "the node is out", || {
        document(&testbed)["out"] == json!(["c"])
    });
    drop(router.acquire(KEY).lock().unwrap());
    crate::support::servers::require_replicas(&testbed.servers[1], "1");
    let error = format!("{:#}", router.try_acquire("other").lock().unwrap_err());
    assert!(error.contains("c: it has stopped answering"), "{error}");
}

#[tokio::test]
async fn it_is_refused_where_it_cannot_work() {
    let testbed = Testbed::new(3, 1);
    for (nodes, more, cause) in [
        (2, "", "three or more"),
        (3, "key_prefix = ''", "key_prefix"),
        (3, "[ring]\nformat = 'ketama'", "ketama"),
    ] {
        testbed.configure(
            &testbed.urls()[..nodes],
            1,
            &format!("failover = true\n{more}"),
        );
        let run = testbed.run(&["init", "--now"]);
        assert!(run.code == 2 && run.stderr.contains(cause), "{run:?}");
    }
    let urls = |nodes| testbed.urls()[..nodes].join(",") + "?failover=true&init=now";
    let error = Router::connect(urls(2)).await.unwrap_err();
    assert!(format!("{error:#}").contains("three or more"), "{error:#}");
    assert!(
        Router::connect(urls(3))
            .await
            .unwrap()
            .view()
            .topology()
            .failover()
    );
}

#[test]
fn status_counts_the_seconds_and_warns_of_the_next_failure() {
    let mut testbed = start(3, "view_lease = \"3s\"");
    let _router = begin_failover(&mut testbed);
    let (text, report) = testbed.both(&["status"], 4);
    for part in [
        "its keys fail over to other nodes in about ",
        "the keys need no action",
        "one more failure or restart would stop every key",
    ] {
        assert!(text.contains(part), "{text}");
    }
    let left = || {
        status(&testbed)["nodes"][2]["ready_in_ms"]
            .as_u64()
            .unwrap()
    };
    assert!(report["next"] == json!([]) && left() > 20_000);
    (0..2).for_each(|node| _ = testbed.servers[node].age_timers(Duration::from_secs(20)));
    assert!(left() < 14_000);
}

#[test]
fn errors_promise_no_failover_that_cannot_happen() {
    let mut testbed = start(3, "view_lease = \"3s\"");
    let router = begin_failover(&mut testbed);
    testbed.servers[1].kill();
    wait_until(TIMEOUT / 3, "the promise ends", || {
        let error = router.try_acquire(KEY).lock().unwrap_err();
        !format!("{error:#}").contains("its keys")
    });
}

#[test]
fn the_waits_between_two_restarts_last_until_the_keys_are_home() {
    for command in ["ringlock readmit c --wait", "ringlock seal b"] {
        let mut testbed = start(3, LONG);
        let router = connect(&testbed);
        testbed.servers[2].kill();
        wait_until(TIMEOUT, "the node is out", || {
            &*router.route(KEY).unwrap().owner != "c"
        });
        testbed.servers[2].spawn();
        succeed(&testbed, command);
        assert_eq!(
            status(&testbed)["failover"],
            json!({"out": [], "next_out": []})
        );
    }
}

#[test]
fn a_seal_does_not_wait_out_the_rate_limit_of_another_node() {
    let testbed = start(3, LONG);
    let router = connect(&testbed);
    let is_out = || &*router.route(KEY).unwrap().owner != "c";
    for _ in 0..3 {
        wait_until(TIMEOUT, "the node is in", || {
            !is_out() && document(&testbed)["joint"].is_null()
        });
        testbed.servers[2].freeze();
        wait_until(TIMEOUT, "the node is out", || {
            is_out() && document(&testbed)["joint"].is_null()
        });
        testbed.servers[2].thaw();
    }
    wait_until(TIMEOUT, "its return is delayed", || {
        status(&testbed)["nodes"][2]["ready_in_ms"].as_u64() > Some(600_000)
    });
    succeed(&testbed, "ringlock seal b --timeout 1m");
}

/// The settings that the guide gives for a short pause.
#[test]
fn a_sealed_restart_keeps_its_leases() {
    let mut testbed = start(3, "max_ttl = \"10s\"\nview_lease = \"3s\"");
    testbed.amend("ttl = \"1s\"", "ttl = \"5s\"");
    let router = connect(&testbed);
    let guard = router.acquire(KEY).keep_alive().lock().unwrap();
    succeed(&testbed, "ringlock seal c");
    crate::support::servers::save(&testbed.servers[2]);
    testbed.servers[2].kill();
    wait_until(TIMEOUT, "a failover begins", || {
        document(&testbed)["joint"].is_object()
    });
    testbed.servers[2].spawn();
    succeed(&testbed, "ringlock readmit c --wait");
    guard.extend().unwrap();
}

#[test]
fn a_crash_loop_fails_over_until_an_operator_readmits_the_node() {
    let mut testbed = start(3, "max_ttl = \"10s\"\nview_lease = \"1s\"");
    let router = connect(&testbed);
    let lives = |testbed: &Testbed| {
        let read = redis::Cmd::hget("ringlock!m", "timers");
        let timers: Option<String> = read.query(&mut testbed.servers[0].client()).unwrap();
        timers.unwrap_or_default().matches(":life:").count()
    };
    for crash in 1..=3 {
        testbed.servers[2].restart();
        wait_until(TIMEOUT, "the restart is recorded", || {
            lives(&testbed) == crash
        });
    }
    wait_until(TIMEOUT, "the node is out", || {
        &*router.route(KEY).unwrap().owner != "c"
    });
    assert!(
        status(&testbed)["nodes"][2]["reason"]
            .as_str()
            .unwrap()
            .contains("it is out")
    );
    let began = std::time::Instant::now();
    succeed(&testbed, "ringlock readmit c --wait");
    assert!(
        began.elapsed() < TIMEOUT,
        "it has waited for eleven times max_ttl"
    );
}
