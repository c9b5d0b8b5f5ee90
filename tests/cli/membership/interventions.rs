//! Operator interventions during other activity: rolling back a change, forcing, and readmitting
//! nodes.

use ringlock::{Config, Router};
use rustix::process::Signal;

use crate::support::testbed::{JOINT, SHORT, states};
use crate::support::testbed::{Testbed, names};

/// A joint phase that lasts for five seconds: long enough to take it back on a busy
/// machine.
const LONG_TIMES: &str = "max_ttl = \"4s\"\nview_lease = \"1s\"";

/// What an apply prints while a new node is away.
const BLOCKED: &str = "d does not answer";

impl Testbed {
    /// Servers of which the first `members` are a cluster with slow changes.
    fn with_long_times(servers: usize, members: usize) -> Self {
        let testbed = Self::new(servers, 1);
        testbed.configure(&testbed.urls()[..members], 1, LONG_TIMES);
        let run = testbed.run(&["init", "--now"]);
        assert_eq!(run.code, 0, "{run:?}");
        testbed
    }
}

#[test]
fn an_abort_stops_an_apply_that_runs() {
    for way in ["apply", "resume"] {
        let testbed = Testbed::with_long_times(3, 3);
        let first = testbed.epoch();
        let file = testbed.plan(&["reweight", "a", "3"]);
        let running = match way {
            "apply" => testbed.begin(&["apply", &file], JOINT),
            _ => {
                let run = testbed.interrupt(&["apply", &file], JOINT);
                assert_eq!(run.code, 130, "{run:?}");
                testbed.begin(&["resume"], JOINT)
            }
        };
        let run = testbed.run(&["abort", "--json"]);
        assert_eq!(run.code, 0, "{run:?}");
        let view = run.json()["to"].as_str().unwrap().to_owned();
        let stopped = running.end();
        assert_eq!(stopped.code, 5, "{stopped:?}");
        for reported in ["rolled back by", &*view, "make a new plan"] {
            assert!(stopped.stderr.contains(reported), "{reported}: {stopped:?}");
        }
        assert_eq!(testbed.epoch(), first + 2, "joint and back, no more");
        let json = testbed.run(&["status", "--json"]).json();
        assert_eq!(json["view"], view, "{json}");
        assert_eq!(json["is_degraded"], false, "{json}");
        // The plan was made for a view that is no longer in force.
        assert_eq!(testbed.run(&["apply", &file]).code, 5);
    }
}

#[test]
fn a_change_that_is_only_prepared_is_stopped_too() {
    let mut testbed = Testbed::with_long_times(4, 3);
    let first = testbed.epoch();
    let file = testbed.plan(&["add", "d", "--url", &testbed.servers[3].url()]);
    testbed.servers[3].kill();
    let running = testbed.begin(&["apply", &file], BLOCKED);
    for command in ["abort", "resume"] {
        let run = testbed.run(&[command]);
        assert_eq!(run.code, 0, "{run:?}");
        assert!(run.stdout.contains("no change is in progress"), "{run:?}");
    }
    assert_eq!(testbed.epoch(), first);
    let run = testbed.run(&["abort", "--outdate-plans"]);
    assert_eq!(run.code, 0, "{run:?}");
    let stopped = running.end();
    assert_eq!(stopped.code, 5, "{stopped:?}");
    assert!(stopped.stderr.contains("rolled back"), "{stopped:?}");
    assert_eq!(testbed.epoch(), first + 1);
    assert_eq!(testbed.run(&["status"]).code, 0);
}

/// SIGTERM leaves a change in the same state as SIGINT.
#[test]
fn a_terminated_change_says_how_to_continue() {
    let testbed = Testbed::with_long_times(3, 3);
    let file = testbed.plan(&["reweight", "a", "3"]);
    let run = testbed.signal(&["apply", &file], JOINT, Signal::TERM);
    assert_eq!(run.code, 143, "{run:?}");
    for way in ["ringlock resume", "ringlock abort"] {
        assert!(run.stderr.contains(way), "{run:?}");
    }
    assert_eq!(testbed.run(&["abort"]).code, 0);
    let fresh = Testbed::new(1, 1);
    let run = fresh.signal(&["init"], "have expired", Signal::TERM);
    assert_eq!(run.code, 143, "{run:?}");
}

#[test]
fn force_refuses_what_needs_none() {
    let mut testbed = Testbed::short(3, 3, 3);
    let first = testbed.epoch();
    let force = ["force", "--i-promise-they-never-return", "--replicas", "1"];
    let vote = "--stop-all-locks-although-a-vote-is-possible";
    let answers = "--risk-two-holders-although-abandoned-nodes-answer";
    let c = [&force[..], &["--abandon", "c"]].concat();
    let run = testbed.run(&[&c[..], &[vote]].concat());
    assert_eq!(run.code, 2, "{run:?}");
    assert!(run.stderr.contains(answers), "{run:?}");
    let run = testbed.run(&[&c[..], &[answers]].concat());
    assert_eq!(run.code, 2, "{run:?}");
    assert!(run.stderr.contains(vote), "{run:?}");
    testbed.servers[2].kill();
    let run = testbed.run(&[&c[..], &["--json"]].concat());
    assert_eq!(run.code, 2, "{run:?}");
    let error = run.error();
    assert_eq!(error["exit_code"], 2, "{error}");
    assert!(error["next"].as_str().unwrap().contains(vote), "{error}");
    assert_eq!(testbed.epoch(), first, "nothing was done");
    assert_eq!(testbed.run(&["exec", "k", "--", "true"]).code, 0);
    // With this option it succeeds.
    let run = testbed.run(&[&c[..], &[vote]].concat());
    assert_eq!(run.code, 0, "{run:?}");
    assert!(
        run.stderr.contains("no key can be locked before"),
        "{run:?}"
    );
    assert!(testbed.epoch() > first + 1000);
}

/// A command that will refuse announces no wait, and what it advises works.
#[test]
fn force_names_every_node_that_does_not_answer() {
    let mut testbed = Testbed::short(5, 5, 3);
    for server in &mut testbed.servers[2..] {
        server.kill();
    }
    let force = ["force", "--i-promise-they-never-return", "--replicas", "1"];
    let two = [&force[..], &["--abandon", "c", "--abandon", "d"]].concat();
    let run = testbed.run(&two);
    assert_eq!(run.code, 2, "{run:?}");
    assert!(run.stderr.contains("node e does not answer"), "{run:?}");
    assert!(run.stderr.contains("--abandon"), "{run:?}");
    assert!(!run.stderr.contains("no key can be locked"), "{run:?}");
    let run = testbed.run(&[&two[..], &["--abandon", "e"]].concat());
    assert_eq!(run.code, 0, "{run:?}");
}

/// No process runs for long: each `exec` starts the wait over, and says which
/// command does not.
#[test]
fn the_command_readmits_a_node_without_a_router() {
    let mut testbed = Testbed::short(3, 3, 1);
    let key = testbed.key_of("b");
    let (human, _) = testbed.both(&["readmit"], 0);
    assert!(human.contains("every node serves"), "{human}");
    testbed.servers[1].restart();
    let exec = ["exec", "--wait", "0s", &*key, "--", "true"];
    let run = testbed.run(&exec);
    assert!(
        run.code == 3 && run.stderr.contains("repeat the command"),
        "{run:?}"
    );
    let (human, json) = testbed.both(&["readmit"], 4);
    assert_eq!(json["out"][0]["node"], "b", "{human}");
    for command in ["status", "doctor"] {
        let (human, _) = testbed.both(&[command], 4);
        assert!(human.contains("ringlock readmit --wait"), "{human}");
    }
    assert_eq!(
        testbed.run(&["readmit", "a"]).code,
        0,
        "that one is not out"
    );
    // Each restart begins the wait anew.
    testbed.servers[1].restart();
    let run = testbed.interrupt(&["readmit", "--wait"], "waiting for nodes to be readmitted");
    assert_eq!(run.code, 130, "{run:?}");
    testbed.servers[1].restart();
    let run = testbed.run(&["readmit", "--wait", "b"]);
    assert_eq!(run.code, 0, "{run:?}");
    assert!(run.stderr.contains("left"), "it tells how long: {run:?}");
    assert!(run.stdout.contains("node b is readmitted"), "{run:?}");
    assert_eq!(testbed.run(&exec).code, 0);
    assert_eq!(testbed.run(&["status"]).code, 0);

    assert_eq!(testbed.run(&["readmit", "x"]).code, 2);
    testbed.servers[1].kill();
    let run = testbed.run(&["readmit", "b", "--wait", "--patience", "100ms"]);
    assert_eq!(run.code, 3, "{run:?}");
    assert!(run.stderr.contains("b does not answer"), "{run:?}");
}

#[test]
fn no_view_is_said_only_where_none_is_served() {
    let mut testbed = Testbed::short(2, 2, 1);
    testbed.configure(&testbed.urls()[..1], 1, SHORT);
    testbed.servers[0].kill();
    let (human, json) = testbed.both(&["status"], 4);
    assert!(
        human.contains("no view is known: a could not be queried"),
        "{human}"
    );
    assert!(!human.contains("ringlock init"), "{human}");
    assert_eq!(names(&json["knowledge"]["silent"]), ["a"]);
    let fresh = Testbed::new(1, 1);
    let (human, json) = fresh.both(&["status"], 4);
    assert!(human.contains("because no node is serving"), "{human}");
    assert_eq!(json["knowledge"]["view"], "none");
    assert_eq!(states(&json), [("a", "absent")]);
}

/// Two routers whose keys have different names would both hold one key.
#[tokio::test]
async fn another_key_prefix_is_noticed() {
    let testbed = Testbed::short(2, 2, 1);
    let with = |more: &str| {
        testbed.configure(&testbed.urls(), 1, &format!("{SHORT}\n{more}"));
        std::fs::read_to_string(testbed.file())
            .unwrap()
            .parse::<Config>()
            .unwrap()
    };
    let other = "key_prefix = \"other:\"";
    let refusing = with(&format!("{other}\non_mismatch = \"refuse\""));
    let error = Router::connect(refusing).await.unwrap_err();
    let reported =
        "router.key_prefix is \"ringlock:\" in the cluster and \"other:\" in the configuration";
    assert!(error.to_string().contains(reported), "{error}");
    let error = Router::connect(with(other)).await.unwrap_err();
    assert!(error.to_string().contains("set key_prefix"), "{error}");
    let (human, _) = testbed.both(&["doctor"], 4);
    assert!(human.contains("router.key_prefix"), "{human}");
    let run = testbed.run(&["init"]);
    assert!(
        run.code == 2 && run.stderr.contains("set key_prefix"),
        "{run:?}"
    );
}
