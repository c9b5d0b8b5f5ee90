//! `ringlock seal`, as an operator uses it.

use ringlock::blocking::Router;
use ringlock::{Config, Released};
use ringlock_test_support::RedisServer;

use crate::testbed::{OTHER, TOKEN, Testbed};

fn testbed(arguments: &[&str]) -> Testbed {
    let servers = (0..3).map(|_| RedisServer::start_with(arguments));
    let testbed = Testbed::of(servers.collect(), 1);
    let times = "max_ttl = \"20s\"\nview_lease = \"1s\"";
    testbed.configure(&testbed.urls(), 1, times);
    let run = testbed.run(&["init", "--now"]);
    assert_eq!(run.code, 0, "{run:?}");
    testbed
}

/// A key that the node `a` owns.
fn key_of_a(testbed: &Testbed) -> String {
    let router = Router::connect(Config::load(testbed.file()).unwrap()).unwrap();
    let mut keys = (0..).map(|number| format!("key-{number}"));
    let key = keys.find(|key| *router.route(key).unwrap().owner == *"a");
    key.unwrap()
}

#[test]
fn it_says_what_follows() {
    let testbed = testbed(&["--save", ""]);
    let key = key_of_a(&testbed);
    testbed.set(0, &key, TOKEN, 2_000);
    testbed.set(0, format!("{key}-"), OTHER, 15_000);
    let run = testbed.run(&["seal", "a"]);
    assert_eq!(run.code, 0, "{run:?}");
    for part in [
        "sealed: a",
        "1 locks end before",
        &key,
        "SHUTDOWN SAVE",
        "budget: the server must answer again within",
        "routers cancel the seal if it still runs in 1",
        "`ringlock seal --undo a`",
    ] {
        assert!(run.stdout.contains(part), "{part}: {run:?}");
    }
    let (table, status) = testbed.both(&["status"], 4);
    assert!(table.contains("sealed"), "{table}");
    assert_eq!(status["nodes"][0]["state"], "sealed");
    // What is deleted there now may come back with a copy of the data.
    let run = testbed.run(&["release", &format!("{key}-"), "--force"]);
    assert_eq!(run.code, 3, "{run:?}");
    assert!(run.stdout.contains("it is sealed"), "{run:?}");
    let run = testbed.run(&["seal", "--undo", "a"]);
    assert_eq!(run.code, 0, "{run:?}");
    testbed.both(&["status"], 0);
}

#[test]
fn it_waits_for_locks_that_end() {
    let testbed = testbed(&["--save", "900 1"]);
    let key = key_of_a(&testbed);
    testbed.set(0, &key, TOKEN, 1_500);
    let run = testbed.run(&["seal", "a", "--wait", "--json"]);
    assert_eq!(run.code, 0, "{run:?}");
    let sealed = run.json();
    for list in ["ending", "unsaved"] {
        assert_eq!(sealed[list], serde_json::json!([]), "{run:?}");
    }
    assert_eq!(testbed.get(0, &key), None);
}

#[test]
fn it_refuses_what_would_not_come_back() {
    let testbed = testbed(&["--save", ""]);
    let run = testbed.run(&["seal", "a", "b"]);
    assert_eq!(run.code, 3, "{run:?}");
    assert!(run.stderr.contains("max_ttl"), "{run:?}");
    let run = testbed.run(&["seal", "x"]);
    assert_eq!(run.code, 2, "{run:?}");
    testbed.both(&["status"], 0);
    let router = Router::connect(Config::load(testbed.file()).unwrap()).unwrap();
    let guard = router.acquire("k").lock().unwrap();
    assert_eq!(guard.release().unwrap(), Released::InTime);
}
