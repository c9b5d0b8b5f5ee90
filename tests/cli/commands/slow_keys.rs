//! Finding out why a key is slow, and which key that is.

use std::time::{Duration, UNIX_EPOCH};

use ringlock_proto::lease::{Token, stamped};
use ringlock_test_support::ms;

use crate::support::crowd::Crowd;
use crate::support::testbed::{Testbed, until};

#[test]
fn a_hung_holder_is_the_first_of_many() {
    let testbed = Testbed::new(1, 1);
    testbed.init();
    let now = UNIX_EPOCH.elapsed().unwrap().as_secs() as u32;
    let mut locks = redis::pipe();
    for number in 0..5_000_u32 {
        let (age, label) = if number == 4_321 {
            (3_600, "hung")
        } else {
            (number % 60, "busy")
        };
        let token = Token::new(stamped(number.into(), now - age), Some(label.into()));
        locks.pset_ex(format!("ringlock:job/{number}"), token.stored(), 600_000);
    }
    // An entry without a time, whose age is unknown.
    locks.pset_ex("ringlock:a", crate::support::testbed::TOKEN, 600_000);
    locks.exec(&mut testbed.servers[0].client()).unwrap();
    let (text, json) = testbed.both(&["locks", "--sort", "held", "--limit", "2"], 0);
    let first = text.lines().nth(1).unwrap();
    assert!(
        ["job/4321", "hung", " 1h"]
            .iter()
            .all(|it| first.contains(it)),
        "{text}"
    );
    assert_eq!(json["locks"].as_array().unwrap().len(), 2);
    let held = ms(json["locks"][0]["held_ms"].as_u64().unwrap());
    assert!(held.abs_diff(Duration::from_secs(3_600)) < Duration::from_secs(60));
}

#[test]
fn every_command_names_the_waiters() {
    let crowd = Crowd::start();
    let text = |arguments: &[&str]| crowd.testbed.both(arguments, 0).0;
    let (reader, semaphore) = (
        text(&["locks", "--key", "rates"]),
        text(&["locks", "--key", "api/bank"]),
    );
    for part in [
        "slow:1 (report), shared",
        "2 processes wait for rates",
        "writer:2 has waited",
        "to write",
    ] {
        assert!(reader.contains(part), "{part}: {reader}");
    }
    for part in [
        "2 of 2 in use",
        "api/bank#1",
        "writer:2 has waited",
        "for a permit",
    ] {
        assert!(semaphore.contains(part), "{part}: {semaphore}");
    }
    assert!(text(&["locks", "--key", "api/bank#0"]).contains("2 of 2 in use"));
    let awaited = crowd
        .testbed
        .run(&["locks", "--sort", "waiters", "--json"])
        .json();
    let keys = awaited["keys"]
        .as_array()
        .unwrap()
        .iter()
        .map(|it| it["key"].as_str().unwrap());
    assert_eq!(Vec::from_iter(keys), ["rates", "api/bank"]);
    let (hot, json) = crowd
        .testbed
        .both(&["status", "--hot", "--for", "500ms"], 0);
    assert!(hot.contains("2 processes wait for rates"), "{hot}");
    assert_eq!(json["hot"]["keys"][0]["key"], "rates");
}

#[test]
fn status_fails_for_a_configuration_that_cannot_connect() {
    let testbed = Testbed::new(1, 1);
    testbed.init();
    testbed.amend(
        "[router]",
        "[[permits]]\nprefix = \"api/\"\npermits = 2\n[router]\non_mismatch = \"refuse\"",
    );
    assert_ne!(testbed.run(&["exec", "-n", "k", "--", "true"]).code, 0);
    let (text, _) = testbed.both(&["status"], 4);
    assert!(
        text.starts_with("no key can be locked by a new process") && text.contains("api/"),
        "{text}"
    );
}

#[test]
fn status_and_exec_agree_on_the_settings_of_a_url() {
    let testbed = Testbed::new(1, 1);
    testbed.init();
    for (query, connects) in [
        ("ttl=5s", true),
        ("replicas=3", false),
        ("on_data_loss=continue", false),
        ("on_data_loss=continue&init=never", true),
    ] {
        let url = format!("{}?{query}", testbed.urls()[0]);
        for command in [&["status"][..], &["exec", "k", "--", "true"]] {
            let run = testbed.run(&[&["--nodes", &url], command].concat());
            assert_eq!(run.code == 0, connects, "{query}: {run:?}");
        }
    }
}

#[test]
fn status_fails_unless_the_url_accepts_that_its_cluster_continues() {
    let testbed = Testbed::new(1, 1);
    let url = &testbed.urls()[0];
    let continuing = &format!("{url}?on_data_loss=continue");
    assert_eq!(
        testbed
            .run(&["--nodes", continuing, "exec", "k", "--", "true"])
            .code,
        0
    );
    let codes = [continuing, url].map(|it| testbed.run(&["--nodes", it, "status"]).code);
    assert_eq!(codes, [0, 4]);
}

#[test]
fn a_server_with_paused_writes_is_not_dead() {
    let testbed = Testbed::new(1, 1);
    testbed.init();
    crate::support::servers::run(&testbed.servers[0], &["CLIENT", "PAUSE", "60000", "WRITE"]);
    let status = testbed.run(&["status", "--json"]).json();
    assert_eq!(status["nodes"][0]["state"], "refusing", "{status:#}");
    assert!(status["view"].is_string() && status.to_string().contains("CLIENT UNPAUSE"));
    crate::support::servers::run(&testbed.servers[0], &["CLIENT", "UNPAUSE"]);
    until("it serves", || testbed.run(&["status"]).code == 0);
}
