//! Commands that read the servers directly use the cluster's key prefix.

use std::io::BufRead;

use ringlock_proto::membership::identity::stored_view;
use ringlock_proto::membership::view::View;
use ringlock_test_support::RedisServer;

use crate::support::operator::succeed;
use crate::support::testbed::SHORT;
use crate::support::testbed::{Job, TOKEN, Testbed, until};

/// A cluster of one node with this prefix, on which `job` is locked.
fn cluster(prefix: &str) -> Testbed {
    let settings = format!("{SHORT}\nkey_prefix = {prefix:?}");
    let testbed = Testbed::with_times(1, 1, 1, &settings);
    let mut set = redis::cmd("SET");
    set.arg(format!("{prefix}job"))
        .arg(&[TOKEN, "PX", "600000"]);
    set.exec(&mut testbed.servers[0].client()).unwrap();
    testbed
}

#[test]
fn the_default_prefix_adopts_the_clusters_by_file_and_by_url() {
    for (prefix, is_by_url) in [("lock/", false), ("é\"\\/", true), ("", false)] {
        let testbed = cluster(prefix);
        testbed.configure(&testbed.urls(), 1, SHORT);
        let url = testbed.urls().remove(0);
        let source: &[&str] = if is_by_url { &["--nodes", &url] } else { &[] };
        let run = |arguments: &[&str]| {
            let run = testbed.run(&[arguments, source].concat());
            assert_eq!(run.code, 0, "{prefix}: {run:?}");
            run
        };
        assert_eq!(run(&["locks", "-o", "name"]).stdout, "job\n");
        for command in [&["status"][..], &["doctor", "--no-init"], &["init"]] {
            run(command);
        }
        // A process that may create the cluster would create it with the default prefix.
        let doctor = testbed.run(&[&["doctor"], source].concat());
        assert!(doctor.stdout.contains("FAIL key prefix"), "{doctor:?}");
        let exec = testbed.run(&[&["exec", "other"], source, &["--", "true"]].concat());
        assert!(exec.stderr.contains("not configured here"), "{exec:?}");
        let top = testbed.command(&[&["top", "--json", "--every", "500ms"], source].concat());
        let mut top = Job::from_command(&testbed, top);
        until("top shows the lock", || {
            let mut line = String::new();
            top.lines.read_line(&mut line).unwrap();
            line.contains("\"job\"")
        });
        let released = run(&["release", "job", "--force", "--json"]).json();
        assert_eq!(released["is_released"], true, "{released}");
        assert_eq!(run(&["locks", "-o", "name"]).stdout, "");
    }
}

#[test]
fn a_prefix_too_long_for_the_view_must_be_configured() {
    let testbed = cluster(&"p".repeat(300));
    assert_eq!(testbed.run(&["locks", "-o", "name"]).stdout, "job\n");
    let run = testbed.run(&["locks", "--nodes", &testbed.urls()[0]]);
    assert_eq!(run.code, 2, "{run:?}");
    assert!(run.stderr.contains("set the whole key_prefix"), "{run:?}");
}

/// Rewrites the server's view as an earlier version's bootstrap leaves it, and `age` epochs lower.
fn drop_prefix_record(server: &RedisServer, age: u32) {
    let mut client = server.client();
    let document: String = redis::Cmd::hget("ringlock!m", "doc")
        .query(&mut client)
        .unwrap();
    let view = stored_view(&document).unwrap();
    let mut topology = view.topology().clone();
    (topology.cluster, topology.key_prefix) = ("c0ffee".into(), None);
    let view = View::stable(view.id().epoch - age, topology, &view.nonces()).unwrap();
    redis::pipe()
        .set("ringlock!id", view.id().to_string())
        .hset("ringlock!m", "doc", &**view.document())
        .exec(&mut client)
        .unwrap();
}

#[test]
fn the_prefix_is_adopted_through_a_drained_node_whose_view_has_none() {
    let testbed = Testbed::with_times(2, 2, 1, &format!("{SHORT}\nkey_prefix = \"lock/\""));
    succeed(&testbed, "ringlock drain b");
    drop_prefix_record(&testbed.servers[1], 1);
    redis::Cmd::pset_ex("lock/job", TOKEN, 600_000)
        .exec(&mut testbed.servers[0].client())
        .unwrap();
    let drained = testbed.servers[1].url();
    let run = testbed.shell(&format!(
        "ringlock --nodes {drained} exec --no-init -n job -- true"
    ));
    assert_eq!(run.code, 6, "{run:?}");
}

#[test]
fn doctor_warns_of_a_view_without_a_key_prefix() {
    let testbed = Testbed::short(1, 1, 1);
    drop_prefix_record(&testbed.servers[0], 0);
    let (text, _) = testbed.both(&["doctor"], 0);
    assert!(text.contains("without a key_prefix"), "{text}");
}

#[test]
fn the_prefix_of_a_drained_node_does_not_outlive_its_cluster() {
    for (prefix, is_recorded) in [("new/", true), ("ringlock:", false)] {
        let testbed = Testbed::with_times(2, 2, 1, &format!("{SHORT}\nkey_prefix = \"old/\""));
        succeed(&testbed, "ringlock drain b");
        let (urls, member) = (testbed.urls(), &testbed.servers[0]);
        member.flush();
        testbed.configure(&urls[..1], 1, &format!("{SHORT}\nkey_prefix = {prefix:?}"));
        succeed(&testbed, "ringlock init --now");
        if !is_recorded {
            drop_prefix_record(member, 0);
        }
        redis::Cmd::pset_ex(format!("{prefix}job"), TOKEN, 600_000)
            .exec(&mut member.client())
            .unwrap();
        let run = testbed.shell(&format!(
            "ringlock --nodes {} exec --no-init -n job -- true",
            urls[1]
        ));
        assert_eq!(run.code, 6, "{run:?}");
        let run = testbed.run(&["locks", "-o", "name", "--nodes", &urls[1]]);
        assert_eq!(run.stdout, "job\n", "{run:?}");
    }
}
