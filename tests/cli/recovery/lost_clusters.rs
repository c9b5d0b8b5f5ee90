//! Clusters that lost most of their servers or data while only `ringlock exec` and `ringlock elect`
//! run. They recover automatically or through the suggested command, and fences keep increasing.

use ringlock_test_support::RedisServer;
use rustix::process::Signal;

use crate::support::operator::succeed;
use crate::support::testbed::SHORT;
use crate::support::testbed::{Job, Testbed, until};

/// Servers without files, whose cluster the program starts again with the usual wait.
fn cluster(nodes: usize, replicas: usize) -> Testbed {
    let servers = (0..nodes).map(|_| RedisServer::start_with(&["--save", ""]));
    let testbed = Testbed::from_servers(servers.collect(), replicas);
    testbed.configure(
        &testbed.urls(),
        replicas,
        "max_ttl = \"2s\"\nview_lease = \"500ms\"",
    );
    let run = testbed.run(&["init", "--now"]);
    assert_eq!(run.code, 0, "{run:?}");
    let file = std::fs::read_to_string(testbed.file()).unwrap();
    std::fs::write(testbed.file(), file.replace("\"now\"", "\"wait\"")).unwrap();
    testbed
}

/// Locks the key, and returns the fence.
#[track_caller]
fn fence(testbed: &Testbed, key: &str) -> u64 {
    let run = testbed.run(&["exec", key, "--", "sh", "-c", "echo $RINGLOCK_FENCE"]);
    assert_eq!(run.code, 0, "{run:?}");
    run.stdout.trim().parse().unwrap()
}

#[test]
fn an_election_that_remembers_the_cluster_starts_it_above_its_fences() {
    let mut testbed = cluster(3, 1);
    let script = "echo $RINGLOCK_FENCE; cat";
    let elect = testbed.command(&["elect", "boss", "--", "sh", "-c", script]);
    let elected = Job::from_command(&testbed, elect);
    let before = (0..4).map(|key| fence(&testbed, &format!("k{key}"))).max();
    testbed.servers.iter_mut().for_each(RedisServer::restart);
    // A process that remembers nothing comes first.
    for key in 0..4 {
        let after = fence(&testbed, &format!("k{key}"));
        assert!(Some(after) > before, "{after} after {before:?}");
    }
    let term: u64 = elected.first.parse().unwrap();
    elected.signal(Signal::TERM);
    let run = elected.end(true);
    let terms = run.stdout.lines().map(|line| line.parse::<u64>().unwrap());
    assert!(terms.clone().all(|next| next > term), "{term}: {run:?}");
}

#[test]
fn most_servers_restart_empty_and_the_next_command_is_served() {
    let mut testbed = cluster(3, 1);
    let before = (0..4).map(|key| fence(&testbed, &format!("k{key}"))).max();
    testbed.servers[..2]
        .iter_mut()
        .for_each(RedisServer::restart);
    for key in 0..4 {
        let after = fence(&testbed, &format!("k{key}"));
        assert!(Some(after) > before, "{after} after {before:?}");
    }
}

/// The command says that it is to be repeated.
#[test]
fn a_force_that_was_interrupted_is_repeated() {
    let mut testbed = cluster(5, 3);
    let before = fence(&testbed, "k");
    testbed.servers[2..].iter_mut().for_each(RedisServer::kill);
    let abandon = ["c", "d", "e"].map(|node| ["--abandon", node]).concat();
    let replicas = ["--replicas", "1", "--i-promise-they-never-return"];
    let force = [&["force"], &abandon[..], &replicas].concat();
    let run = testbed.interrupt(&force, "waiting for nodes to be readmitted");
    assert_eq!(run.code, 130, "{run:?}");
    assert!(run.stderr.contains("repeat the command"), "{run:?}");
    assert!(run.stderr.contains("may grant no locks"), "{run:?}");
    let run = testbed.run(&force);
    assert_eq!(run.code, 0, "{run:?}");
    testbed.configure(&testbed.urls()[..2], 1, "max_ttl = \"2s\"");
    assert!(fence(&testbed, "k") > before);
}

/// Also where the command does not wait for the lock.
#[test]
fn servers_that_do_not_answer_are_named() {
    let mut testbed = cluster(1, 1);
    testbed.servers[0].kill();
    let named = format!("cannot reach {}", testbed.servers[0].url());
    for wait in ["--wait=0", "--wait=0.1"] {
        let run = testbed.run(&["exec", "k", wait, "--", "true"]);
        assert_eq!(run.code, 3, "{run:?}");
        assert!(run.stderr.contains(&named), "{run:?}");
    }
}

/// Of three servers, one has restarted empty and one is still down.
fn half_restarted() -> Testbed {
    let mut testbed = cluster(3, 1);
    fence(&testbed, "k");
    testbed.servers[2].kill();
    testbed.servers[1].restart();
    testbed
}

#[test]
fn init_fails_until_every_server_is_back() {
    let mut testbed = half_restarted();
    let run = testbed.run(&["init"]);
    assert!(
        run.code == 3 && run.stderr.contains("was not bootstrapped"),
        "{run:?}"
    );
    testbed.servers[2].restart();
    succeed(&testbed, "ringlock init && ringlock exec k -n -- true");
}

#[test]
fn readmit_bootstraps_when_the_last_server_returns_during_its_wait() {
    let mut testbed = half_restarted();
    let readmit = testbed
        .command(&["readmit", "b", "c", "--wait"])
        .spawn()
        .unwrap();
    until("b is quarantined", || {
        testbed.run(&["status"]).stdout.contains("b is quarantined")
    });
    testbed.servers[2].restart();
    let run = readmit.wait_with_output().unwrap();
    assert!(run.status.success(), "{run:?}");
    succeed(&testbed, "ringlock exec k -n -- true");
}

#[test]
fn readmit_remembers_the_view_if_every_server_loses_it() {
    let mut testbed = Testbed::with_times(3, 3, 1, "max_ttl = \"3s\"\nview_lease = \"300ms\"");
    let epoch = |testbed: &Testbed| testbed.run(&["status", "--json"]).json()["epoch"].as_u64();
    let first = epoch(&testbed);
    testbed.servers[0].restart();
    let mut readmit = testbed.command(&["readmit", "--wait"]).spawn().unwrap();
    until("a is excluded", || epoch(&testbed) > first);
    testbed.servers.iter().for_each(RedisServer::flush);
    assert!(readmit.wait().unwrap().success());
    assert!(epoch(&testbed).unwrap() >= first.unwrap() + 16);
}

#[test]
fn a_node_that_loses_only_its_view_id_is_readmitted() {
    for (nodes, lost) in [(1, 1), (3, 1), (3, 2)] {
        let testbed = Testbed::short(nodes, nodes, 1);
        let before = testbed.both(&["status"], 0).1["epoch"].as_u64();
        for server in &testbed.servers[..lost] {
            redis::Cmd::del("ringlock!id")
                .exec(&mut server.client())
                .unwrap();
        }
        succeed(&testbed, "ringlock readmit --wait");
        assert!(testbed.both(&["status"], 0).1["epoch"].as_u64() > before);
    }
}

#[test]
fn a_second_cluster_on_most_of_the_servers_is_reported() {
    let testbed = Testbed::short(3, 3, 1);
    testbed.servers[..2].iter().for_each(RedisServer::flush);
    testbed.configure(&testbed.urls()[..2], 1, SHORT);
    succeed(
        &testbed,
        "ringlock raise-fences $(ringlock exec k -- printenv RINGLOCK_FENCE)",
    );
    testbed.configure(&testbed.urls(), 1, SHORT);
    assert_eq!(
        testbed.both(&["status"], 4).1["nodes"][2]["state"],
        "foreign"
    );
    let run = testbed.run(&["readmit", "--wait"]);
    assert!(
        run.code == 3 && run.stderr.contains("different clusters"),
        "{run:?}"
    );
}
