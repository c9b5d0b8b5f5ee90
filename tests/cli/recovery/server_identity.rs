//! Servers whose identity does not match the configured node.

use ringlock_test_support::RedisServer;
use serde_json::Value;

use crate::support::testbed::{Job, Testbed};
use crate::support::testbed::{SHORT, states};

const OUTAGE: &str = "of the keys cannot be locked: 1 of 3";
const NO_OUTAGE: &str = "all keys can be locked";

/// Asserts that `status` and `doctor` report node b as out, in `state`, and that the summary
/// contains `effect`. Returns their texts.
#[track_caller]
fn assert_b_is_out(testbed: &Testbed, state: &str, effect: &str) -> [String; 2] {
    let (text, status) = testbed.both(&["status"], 4);
    let expected = [("a", "serving"), ("b", state), ("c", "serving")];
    assert_eq!(states(&status), expected, "{text}");
    assert!(text.contains(effect), "{text}");
    let (doctor, _) = testbed.both(&["doctor"], 4);
    assert!(doctor.contains("FAIL view on b"), "{doctor}");
    [text, doctor]
}

fn first_overview(testbed: &Testbed) -> Value {
    let top = Job::from_command(testbed, testbed.command(&["top", "--json"]));
    serde_json::from_str(&top.first).unwrap()
}

/// Node b moves to the fourth server; the configuration keeps its old address.
fn with_stale_address() -> Testbed {
    let testbed = Testbed::short(4, 3, 1);
    let urls = testbed.urls();
    assert_eq!(testbed.run(&["drain", "b"]).code, 0);
    let moved = [urls[0].clone(), urls[3].clone(), urls[2].clone()];
    testbed.configure(&moved, 1, SHORT);
    let plan = testbed.plan(&["add", "b", "--url", &urls[3]]);
    let run = testbed.run(&["apply", &plan]);
    assert_eq!(run.code, 0, "{run:?}");
    testbed.both(&["status"], 0);
    testbed.configure(&urls[..3], 1, SHORT);
    testbed
}

#[test]
fn a_stale_address_is_reported_with_the_address_in_the_view() {
    let testbed = with_stale_address();
    let expected = format!("the cluster has this node at {}", testbed.urls()[3]);
    // The old server still serves the view that retired it.
    for text in assert_b_is_out(&testbed, "foreign", NO_OUTAGE) {
        assert!(text.contains(&expected), "{text}");
    }
    let overview = first_overview(&testbed);
    assert_eq!(overview["nodes"][1]["state"], "foreign", "{overview}");
    assert_eq!(overview["summary"], NO_OUTAGE, "{overview}");
    // Routers use the view's address.
    let run = testbed.shell("for key in $(seq 12); do ringlock exec -n $key -- true || exit; done");
    assert_eq!(run.code, 0, "{run:?}");

    testbed.servers[1].flush();
    for text in assert_b_is_out(&testbed, "absent", NO_OUTAGE) {
        assert!(text.contains(&expected), "{text}");
        assert!(!text.contains("readmit"), "{text}");
    }
}

#[test]
fn a_server_with_the_newest_view_and_another_nonce_does_not_serve() {
    let testbed = Testbed::short(3, 3, 1);
    let mut write = redis::cmd("HSET");
    write.arg(&["ringlock!m", "nonce", "another"]);
    write.exec(&mut testbed.servers[1].client()).unwrap();
    for text in assert_b_is_out(&testbed, "foreign", "no key can be locked by a new process") {
        assert!(text.contains("not under the nonce"), "{text}");
    }
    let run = testbed.run(&["exec", "-n", "job", "--", "true"]);
    assert!(run.stderr.contains("node b cannot be used"), "{run:?}");
}

#[test]
fn a_replaced_server_that_serves_the_earlier_view_is_not_merely_behind() {
    let testbed = Testbed::short(3, 3, 1);
    // The other nodes move on while b's server keeps its view, as an old primary does.
    let mut client = testbed.servers[1].client();
    let mut saved = Vec::new();
    for key in ["ringlock!id", "ringlock!m"] {
        let dump: Vec<u8> = redis::cmd("DUMP").arg(key).query(&mut client).unwrap();
        saved.push((key, dump));
    }
    testbed.servers[1].flush();
    let run = testbed.run(&["readmit", "--wait"]);
    assert_eq!(run.code, 0, "{run:?}");
    for (key, dump) in saved {
        let mut restore = redis::cmd("RESTORE");
        restore.arg((key, 0, dump, "REPLACE"));
        restore.exec(&mut client).unwrap();
    }
    for text in assert_b_is_out(&testbed, "foreign", OUTAGE) {
        assert!(text.contains("the server was replaced"), "{text}");
    }
}

#[test]
fn another_address_of_the_same_server_is_no_fault() {
    let (server, port) = RedisServer::start_on_tcp(&[]);
    let testbed = Testbed::from_servers(vec![server], 1);
    testbed.init();
    let other_address = format!("redis://127.0.0.1:{port}");
    assert_ne!(testbed.urls()[0], other_address);
    testbed.configure(&[other_address], 1, "");
    let (text, _) = testbed.both(&["status"], 0);
    assert!(text.starts_with("all keys can be locked"), "{text}");
}
