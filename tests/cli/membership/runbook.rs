//! Changes of membership, as in the runbook.

use std::time::{Duration, Instant};

use ringlock_test_support::RedisServer;
use serde_json::Value;

use crate::support::operator::change;
use crate::support::renewed_leases::RenewedLeases;
use crate::support::testbed::{JOINT, Job, SHORT, TOKEN, Testbed, names, states, until};

#[test]
fn a_cluster_is_initialized_once() {
    let testbed = Testbed::new(2, 1);
    testbed.configure(&testbed.urls(), 1, SHORT);
    testbed.servers.iter().for_each(RedisServer::flush);
    let begun = Instant::now();
    let run = testbed.run(&["init"]);
    assert_eq!(run.code, 0, "{run:?}");
    assert!(begun.elapsed() >= Duration::from_secs(1), "it waits");
    assert!(run.stderr.contains("have expired"), "{run:?}");
    assert_eq!(testbed.run(&["status"]).code, 0);

    // A second run succeeds and reports that.
    let (human, json) = testbed.both(&["init", "--now"], 0);
    assert!(human.contains("already initialized"), "{human}");
    assert_eq!(json["epoch"], testbed.epoch());
    testbed.configure(&testbed.urls()[..1], 1, SHORT);
    let run = testbed.run(&["init"]);
    assert_eq!(run.code, 3, "{run:?}");
    assert!(
        run.stderr
            .contains("node b is in the cluster but not in the configuration")
    );
    assert!(run.stderr.contains("ringlock plan"), "{run:?}");
}

/// The program says once what it waits for, and how to skip it. Documents stay documents.
#[test]
fn a_first_start_says_what_it_waits_for() {
    let testbed = Testbed::new(1, 1);
    testbed.amend("\"now\"", "\"wait\"");
    let advice = "`ringlock init --now`";
    for command in [
        &["init"][..],
        &["exec", "--init", "k", "--", "true"],
        &["elect", "--init", "k", "--", "true"],
    ] {
        let run = testbed.interrupt(command, advice);
        assert_eq!(run.code, 130, "{run:?}");
        assert_eq!(run.stderr.matches("have expired").count(), 1, "{run:?}");
    }
    testbed.configure(&testbed.urls(), 1, SHORT);
    testbed.amend("\"now\"", "\"wait\"");
    testbed.servers[0].flush();
    let run = testbed.run(&["exec", "--json", "--init", "k", "--", "true"]);
    assert_eq!((run.code, &*run.stderr), (0, ""));
}

/// It also says so where it waits for servers, or for one that lost its data.
#[test]
fn a_command_says_which_node_it_waits_for() {
    // It says nothing of less than a second, and some of the wait has passed when it looks.
    let mut testbed = Testbed::with_times(3, 3, 1, "max_ttl = \"3s\"\nview_lease = \"300ms\"");
    let key = (0..).map(|key| format!("k{key}"));
    let is_on_a = |key: &String| testbed.run(&["route", key, "--json"]).json()["owner"] == "a";
    let key = { key }.find(is_on_a).unwrap();
    testbed.servers[0].restart();
    let run = testbed.run(&["exec", "--wait", "20", &key, "--", "true"]);
    assert_eq!(run.code, 0, "{run:?}");
    assert_eq!(
        run.stderr.matches("node a may have lost locks").count(),
        1,
        "{run:?}"
    );
    testbed.servers.iter_mut().for_each(RedisServer::kill);
    // The notice is due after two seconds, and a busy machine needs time to give it.
    testbed.amend("connect_timeout = \"3s\"", "connect_timeout = \"5s\"");
    let run = testbed.run(&["exec", &key, "--", "true"]);
    assert_eq!(run.code, 3, "{run:?}");
    assert!(
        run.stderr.starts_with("ringlock: waiting for nodes: a: "),
        "{run:?}"
    );
}

#[test]
fn a_first_start_may_be_interrupted() {
    let testbed = Testbed::new(1, 1);
    let run = testbed.interrupt(&["init"], "have expired");
    assert_eq!(run.code, 130, "{run:?}");
    assert!(run.stderr.contains("bootstrap has not finished"), "{run:?}");
    assert_eq!(testbed.run(&["init", "--now"]).code, 0);
}

#[test]
fn a_cluster_is_not_initialized_without_all_nodes() {
    let mut testbed = Testbed::new(2, 1);
    testbed.configure(&testbed.urls(), 1, SHORT);
    testbed.servers[1].kill();
    let begun = Instant::now();
    for command in [
        &["init", "--now"][..],
        &["plan", "remove", "b"],
        &["resume"],
    ] {
        let run = testbed.run(command);
        assert_eq!(run.code, 3, "{run:?}");
        assert!(run.stderr.contains("next: "), "{run:?}");
    }
    assert!(begun.elapsed() < Duration::from_secs(15), "{begun:?}");
}

#[test]
fn a_node_joins_and_a_dead_one_is_replaced() {
    let mut testbed = Testbed::short(5, 3, 3);
    let job = Job::start(&testbed, &["k"], "echo $RINGLOCK_FENCE; cat");
    let (d, e) = (testbed.servers[3].url(), testbed.servers[4].url());
    let run = testbed.shell(&format!("ringlock plan add d --url {d} --out plan.json"));
    assert_eq!((run.code, &*run.stderr), (0, ""), "{run:?}");
    for reported in [
        "joining    d",
        "held locks  ",
        "of 1 scanned",
        "the database is empty",
    ] {
        assert!(run.stdout.contains(reported), "{reported}: {}", run.stdout);
    }
    let run = testbed.shell("ringlock apply plan.json");
    assert_eq!(run.code, 0, "{run:?}");
    assert!(run.stderr.contains(JOINT), "{run:?}");
    for reported in [
        "is active",
        "node d is in the cluster but not in the configuration",
    ] {
        assert!(run.stdout.contains(reported), "{reported}: {run:?}");
    }
    let (human, json) = testbed.both(&["status"], 4);
    assert_eq!(names(&json["unconfigured"]), ["d"]);
    assert_eq!(states(&json)[3], ("d", "serving"), "{human}");
    testbed.configure(&testbed.urls()[..4], 3, SHORT);
    assert_eq!(testbed.run(&["status"]).code, 0);

    testbed.servers[2].kill();
    assert_eq!(testbed.run(&["status"]).code, 4);
    let script = format!("ringlock plan replace c --by g --url {e} --fenced c --json > plan.json");
    let run = testbed.shell(&script);
    assert_eq!((run.code, &*run.stderr), (0, ""), "{run:?}");
    let run = testbed.shell("cat plan.json | ringlock apply - --json");
    assert_eq!((run.code, &*run.stderr), (0, ""), "{run:?}");
    let retired = &run.json()["retired"];
    assert_eq!(retired[0]["node"], "c");
    assert_eq!(retired[0]["may_be_switched_off"], false, "it was not there");
    assert_eq!(job.end(true).code, 0, "the lease was carried over");

    // It comes back empty, and is not a member.
    testbed.servers[2].spawn();
    let (human, json) = testbed.both(&["status"], 4);
    assert_eq!(states(&json)[2], ("c", "pending"), "{human}");
    assert_eq!(testbed.run(&["locks"]).code, 0);
    let (human, _) = testbed.both(&["doctor"], 4);
    assert!(
        human.contains("node g is in the cluster but not in the configuration"),
        "{human}"
    );
}

#[test]
fn a_node_is_replaced_under_load() {
    let testbed = Testbed::with_times(4, 3, 1, "max_ttl = \"4s\"");
    let mut config = ringlock::Config::load(testbed.file()).unwrap();
    config.router.ttl = config.router.max_ttl;
    let leases = RenewedLeases::acquire(&config, &["a".into(), "b".into()]);
    std::thread::scope(|scope| {
        let apply = scope.spawn(|| {
            change(
                &testbed,
                &format!("replace a --by d --url {}", testbed.urls()[3]),
            )
        });
        let (mut fences, mut routers) = ([None; 8], leases.routers.iter().cycle());
        while !apply.is_finished() {
            let router = routers.next().unwrap();
            for (key, last) in fences.iter_mut().enumerate() {
                let fence = router.acquire(format!("k{key}")).lock().unwrap().fence();
                assert!(last.replace(fence) < Some(fence));
            }
            assert!(
                leases
                    .all()
                    .all(|it| router.try_acquire(it.key()).lock().is_err())
            );
        }
    });
    assert_eq!(leases.losses(), [""; 0]);
}

#[test]
fn an_interrupted_change_is_resumed_or_aborted() {
    let testbed = Testbed::short(4, 3, 3);
    let d = testbed.servers[3].url();
    for (command, has_d) in [("abort", false), ("resume", true)] {
        let add = ["add", "d", "--url", &d];
        let reported = testbed.run(&[&["plan"], &add[..]].concat()).stderr;
        assert_eq!(
            reported.contains("the server has been used by ringlock"),
            has_d,
            "{reported}"
        );
        let file = testbed.plan(&add);
        let run = testbed.interrupt(&["apply", &file], JOINT);
        assert_eq!(run.code, 130, "{run:?}");
        for way in ["resume", "abort"] {
            assert!(run.stderr.contains(way), "{run:?}");
        }
        let (human, json) = testbed.both(&["status"], 4);
        assert!(human.contains("a change has been in progress") && human.contains("node d joins"));
        assert_eq!(names(&json["joint"]["joining"]), ["d"]);
        assert_eq!(json["joint"]["since"], json["epoch"]);
        assert_eq!(states(&json)[3], ("d", "serving"), "{human}");
        votes_are_counted_by_group(&testbed);
        let run = testbed.run(&["plan", "remove", "a"]);
        assert_eq!(run.code, 3, "{run:?}");

        let run = testbed.run(&[command, "--json"]);
        assert_eq!(run.code, 0, "{run:?}");
        let retired = run.json()["retired"].as_array().unwrap().len();
        assert_eq!(retired, usize::from(!has_d), "{run:?}");
        let json = testbed.run(&["status", "--json"]).json();
        assert_eq!(json["joint"], Value::Null);
        let members: Vec<_> = states(&json)
            .iter()
            .map(|(name, _)| name.to_string())
            .collect();
        assert_eq!(members.contains(&"d".into()), has_d, "{json}");
        let (human, json) = testbed.both(&[command], 0);
        assert!(human.contains("no change is in progress"), "{human}");
        assert_eq!(json["from"], json["to"]);
    }
}

/// The nodes `a`, `b`, `c` are in force and `d` joins them; three replicas.
fn votes_are_counted_by_group(testbed: &Testbed) {
    for key in 0..40 {
        for node in 0..1 + key % 3 {
            testbed.set(node, format!("g/{key}"), TOKEN, 60_000);
        }
    }
    let (human, json) = testbed.both(&["locks", "--prefix", "g/"], 0);
    let mut seen = std::collections::BTreeSet::new();
    for lock in json["locks"].as_array().unwrap() {
        let votes = lock["votes"].as_array().unwrap();
        let is_each = votes.iter().all(|votes| votes["is_quorum"] == true);
        assert_eq!(lock["is_quorum"], is_each, "{lock}");
        assert_eq!(
            votes[0]["on"].as_u64().unwrap(),
            names(&lock["on"]).len() as u64
        );
        assert!(lock["fence_at_most_text"].is_string(), "{lock}");
        let quorums: Vec<bool> = votes
            .iter()
            .map(|votes| votes["is_quorum"] == true)
            .collect();
        seen.insert(quorums);
    }
    // Two of the old replicas are not always two of the new ones.
    for quorums in [&[true][..], &[true, true], &[true, false], &[false, false]] {
        assert!(seen.contains(quorums), "{quorums:?}: {human}");
    }
    assert!(
        human.contains("old 2 of 3: quorum, new 1 of 3: NO quorum"),
        "{human}"
    );
    for key in 0..40 {
        assert_eq!(
            testbed
                .run(&["release", &format!("g/{key}"), "--force"])
                .code,
            0
        );
    }
}

#[test]
fn a_blocking_node_is_reported() {
    let mut testbed = Testbed::short(4, 3, 1);
    let file = testbed.plan(&["add", "d", "--url", &testbed.servers[3].url()]);
    testbed.servers[3].kill();
    let run = testbed.run(&["apply", &file, "--patience", "100ms"]);
    assert_eq!(run.code, 3, "{run:?}");
    assert!(run.stderr.contains("d does not answer"), "{run:?}");
    assert!(run.stderr.contains("make a plan without them"), "{run:?}");
    testbed.plan(&["reweight", "a", "2"]);

    // Once both views are in force, the advice is another one, and works too.
    testbed.servers[3].spawn();
    let file = testbed.plan(&["add", "d", "--url", &testbed.servers[3].url()]);
    let running = testbed.begin(&["apply", &file, "--patience", "100ms"], JOINT);
    testbed.servers[3].kill();
    let run = running.end();
    assert_eq!(run.code, 3, "{run:?}");
    assert!(run.stderr.contains("or `ringlock abort`, then"), "{run:?}");
    assert_eq!(testbed.run(&["abort"]).code, 0);
    testbed.plan(&["reweight", "a", "2"]);

    // Without a change there is none to resume or to abort.
    testbed.servers[2].kill();
    let run = testbed.run(&["readmit", "c", "--wait", "--patience", "100ms"]);
    assert_eq!(run.code, 3, "{run:?}");
    assert!(run.stderr.contains("node c does not answer"), "{run:?}");
    assert!(!run.stderr.contains("abort"), "{run:?}");
    assert_eq!(testbed.run(&["drain", "c"]).code, 0, "as it advises");
}

#[test]
fn most_nodes_are_abandoned_only_on_a_promise() {
    let mut testbed = Testbed::short(3, 3, 3);
    let first = testbed.epoch();
    testbed.servers[1].kill();
    testbed.servers[2].kill();
    let force = [
        "force",
        "--abandon",
        "b",
        "--abandon",
        "c",
        "--replicas",
        "1",
    ];
    let run = testbed.run(&force);
    assert_eq!(run.code, 2, "{run:?}");
    for reported in ["b, c", "two clients", "--i-promise-they-never-return"] {
        assert!(run.stderr.contains(reported), "{reported}: {run:?}");
    }
    assert_eq!(testbed.epoch(), first);
    let run = testbed.run(&[&force[..], &["--i-promise-they-never-return"]].concat());
    assert_eq!(run.code, 0, "{run:?}");
    for reported in [
        "no key can be locked before 2",
        "max_ttl + view_lease",
        "replicas 3 -> 1",
    ] {
        assert!(run.stderr.contains(reported), "{reported}: {run:?}");
    }
    assert!(testbed.epoch() > first);
    testbed.configure(&testbed.urls()[..1], 1, SHORT);
    assert_eq!(testbed.run(&["status"]).code, 0);
    assert_eq!(testbed.run(&["exec", "k", "--", "true"]).code, 0);
}

#[test]
fn a_node_that_leaves_knows_it() {
    let testbed = Testbed::short(3, 3, 1);
    let file = testbed.plan(&["remove", "c"]);
    let run = testbed.run(&["apply", &file]);
    assert_eq!(run.code, 0, "{run:?}");
    let reported = "node c was removed and has recorded its removal: it can be shut down";
    assert!(run.stdout.contains(reported), "{run:?}");
    let (human, json) = testbed.both(&["status"], 4);
    assert_eq!(states(&json)[2], ("c", "retired"), "{human}");
    assert!(human.contains("it can be shut down"), "{human}");
    testbed.configure(&testbed.urls()[..2], 1, SHORT);
    assert_eq!(testbed.run(&["status"]).code, 0);
}

/// The command that brings it back is the one that is named.
#[test]
fn a_drained_node_can_be_brought_back() {
    let testbed = Testbed::short(3, 3, 1);
    let job = Job::start(&testbed, &["k"], "echo ready; cat");
    let run = testbed.run(&["drain", "c"]);
    assert_eq!(run.code, 0, "{run:?}");
    for reported in [
        "node c will leave the cluster",
        "of the keys move to other nodes",
    ] {
        assert!(run.stderr.contains(reported), "{reported}: {run:?}");
    }
    assert!(run.stdout.contains("it can be shut down"), "{run:?}");
    let (_, next) = run.stderr.split_once("bring it back: ").unwrap();
    let run = testbed.shell(next.split('`').nth(1).unwrap());
    assert_eq!(run.code, 0, "{run:?}");
    let run = testbed.shell("ringlock apply plan.json");
    assert_eq!(run.code, 0, "{run:?}");
    assert_eq!(testbed.run(&["status"]).code, 0);
    assert_eq!(job.end(true).code, 0, "the lock was kept");
    assert_eq!(testbed.run(&["drain", "x"]).code, 2);
}

/// The upgrade of the runbook: restart one, and wait for the status.
#[test]
fn a_restarted_node_is_back_when_the_status_says_so() {
    let mut testbed = Testbed::short(3, 3, 3);
    let first = testbed.epoch();
    let job = Job::start(&testbed, &["k"], "echo ready; cat");
    testbed.servers[1].restart();
    assert_eq!(testbed.run(&["status"]).code, 4);
    until("it is readmitted", || testbed.run(&["status"]).code == 0);
    assert!(testbed.epoch() > first);
    assert_eq!(job.end(true).code, 0, "the lease is kept meanwhile");
}
