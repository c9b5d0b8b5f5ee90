//! Semaphores: the permit limit, listing holders, and running a command under a permit.

use ringlock_test_support::name;
use serde_json::Value;

use crate::support::testbed::{Job, Testbed};

#[test]
fn permits_are_planned_held_and_reported() {
    let testbed = Testbed::short(3, 3, 3);
    let exec = [
        "exec",
        "--permits",
        "api/x",
        "--ttl",
        "1s",
        "--note",
        "on web-1",
    ];
    let run = testbed.run(&[&exec[..], &["-n", "--", "true"]].concat());
    assert_eq!(run.code, 2, "{run:?}");
    assert!(run.stderr.contains("ringlock plan permits"), "{run:?}");

    let file = testbed.plan(&["permits", "api/", "2"]);
    let run = testbed.run(&["apply", &file]);
    assert_eq!(run.code, 0, "{run:?}");
    let script = "echo $RINGLOCK_KEY $RINGLOCK_SLOT; cat";
    let jobs = [0; 2].map(|_| Job::start(&testbed, &exec[1..], script));
    let mut first = jobs.each_ref().map(|job| job.first.clone());
    first.sort();
    assert_eq!(first, ["api/x 0", "api/x 1"]);
    let run = testbed.run(&[&exec[..], &["-n", "--", "true"]].concat());
    assert_eq!(run.code, 6, "{run:?}");
    assert!(run.stderr.contains("2 permits"), "{run:?}");
    assert!(run.stderr.contains("(on web-1)"), "{run:?}");
    let run = testbed.run(&[&exec[..], &["--at-least", "1s", "--", "true"]].concat());
    assert_eq!(run.code, 2, "a permit has no least time: {run:?}");

    let (human, json) = testbed.both(&["status"], 0);
    assert!(human.contains("permits of api/x: 2 of 2 in use"), "{human}");
    let permits = &json["permits"][0];
    assert_eq!(
        (&permits["key"], &permits["in_use"]),
        (&"api/x".into(), &2.into())
    );
    // What a lower number does to them is said before it is applied.
    let run = testbed.run(&["plan", "permits", "api/", "1"]);
    let told = "more than 1 may be in use";
    assert!(run.stderr.contains(told), "{run:?}");
    let run = testbed.run(&["plan", "permits", "api/", "3"]);
    assert!(!run.stderr.contains("may be in use"), "{run:?}");
    let (_, json) = testbed.both(&["locks", "--prefix", "api/"], 0);
    let locks = json["locks"].as_array().unwrap();
    let keys: Vec<&Value> = locks.iter().map(|lock| &lock["key"]).collect();
    assert_eq!(keys, ["api/x#0", "api/x#1"]);
    assert!(locks.iter().all(|lock| lock["is_quorum"] == true), "{json}");

    let run = testbed.run(&["release", "api/x", "--slot", "1", "--force"]);
    assert_eq!(run.code, 0, "{run:?}");
    let run = testbed.run(&["exec", "api/x#0", "--ttl", "1s", "-n", "--", "true"]);
    assert_eq!(
        run.code, 0,
        "a lock of the same name is another one: {run:?}"
    );
    let ends = jobs.map(|job| job.end(true).code);
    assert!(ends.contains(&0), "{ends:?}");
}

#[test]
fn a_semaphore_on_a_dead_node_is_not_called_unused() {
    let mut testbed = Testbed::short(3, 3, 1);
    let file = testbed.plan(&["permits", "api/", "2"]);
    assert_eq!(testbed.run(&["apply", &file]).code, 0);
    let look_up = ["locks", "--key", "api/x"];
    assert!(testbed.run(&look_up).stdout.contains("0 of 2 in use"));
    let route = testbed.run(&["route", "api/x", "--json"]).json();
    let owner = (0..3).find(|&it| route["owner"] == name(it));
    testbed.servers[owner.unwrap()].kill();
    let run = testbed.run(&look_up);
    assert!(run.code == 4 && !run.stdout.contains("in use"), "{run:?}");
}
