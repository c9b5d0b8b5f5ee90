//! Rolling restarts that follow the guide's runbook lose no lease that uses keep-alive.

use std::time::{Duration, Instant};

use redis::Commands;
use ringlock::blocking::{Guard, Router};
use ringlock::{Config, Loss};
use ringlock_test_support::{RedisServer, amount, ms, name};

use crate::support::testbed::JOINT;
use crate::support::testbed::{Job, Testbed, until};

const IN_MEMORY: &[&str] = &["--save", ""];
const WITH_SNAPSHOTS: &[&str] = &["--save", "900 1"];
const WITH_A_LOG: &[&str] = &["--appendonly", "yes", "--appendfsync", "always"];

/// A restart takes three times the `max_ttl`, and the machine may be busy.
const RESTART_TIMEOUT: Duration = Duration::from_secs(60);

/// Servers, of which the first three are a cluster, and leases that are kept alive.
struct Scene {
    testbed: Testbed,
    /// Those of a program that uses the library. The guards hold its router.
    guards: Vec<Guard>,
    /// Those of `ringlock exec`.
    jobs: Vec<Job>,
}

impl Scene {
    fn new(servers: usize, replicas: usize, arguments: &[&str], is_durable: bool) -> Self {
        let servers = (0..servers).map(|_| RedisServer::start_with(arguments));
        let testbed = Testbed::from_servers(servers.collect(), replicas);
        testbed.configure(&testbed.urls()[..3], replicas, "");
        let text = std::fs::read_to_string(testbed.file()).unwrap();
        // A single owner must be back before its leases end.
        let ttl = if replicas == 1 && is_durable { 10 } else { 3 };
        // Under a shorter view lease, the looks of all these routers crowd other tests out.
        let times = format!("ttl = \"{ttl}s\"\nmax_ttl = \"{ttl}s\"\nview_lease = \"3s\"");
        let node = format!("[[node]]\ndurable = {is_durable}");
        let text = text.replace("ttl = \"1s\"", &times);
        std::fs::write(testbed.file(), text.replace("[[node]]", &node)).unwrap();
        let run = testbed.run(&["init", "--now"]);
        assert_eq!(run.code, 0, "{run:?}");
        let router = Router::connect(Config::load(testbed.file()).unwrap()).unwrap();
        let hold = |n| {
            let lease = router.acquire(format!("library/{n}")).keep_alive();
            lease.lock().unwrap()
        };
        let run = |n| Job::start(&testbed, &[&format!("exec/{n}")], "echo ready; cat");
        let jobs = (0..amount(2, 4)).map(run).collect();
        let guards: Vec<Guard> = (0..16).map(hold).collect();
        // A node that is slow at first has a lease only after an extend or two.
        for _ in 0..2 {
            let ends: Vec<_> = guards.iter().map(|guard| guard.valid_until()).collect();
            until("all are extended", || {
                let mut pairs = guards.iter().zip(&ends);
                pairs.all(|(guard, end)| guard.valid_until() > *end)
            });
        }
        Self {
            testbed,
            guards,
            jobs,
        }
    }

    /// Restarts one, and waits until the status allows the next.
    fn restart(&mut self, server: usize) {
        self.testbed.servers[server].restart();
        let begun = Instant::now();
        while self.testbed.run(&["status"]).code != 0 {
            assert!(begun.elapsed() < RESTART_TIMEOUT, "{}", name(server));
            // Each look is a process, and five scenes look at once.
            std::thread::sleep(ms(500));
        }
        println!("{} is back after {:.1?}", name(server), begun.elapsed());
    }

    /// Ends all leases, and asserts that none was lost.
    fn end(self, what: &str) {
        let losses = self.guards.iter().filter_map(|guard| guard.loss());
        let losses: Vec<Loss> = losses.collect();
        let ends = self.jobs.into_iter().map(|job| job.end(true).code);
        let failures: Vec<i32> = ends.filter(|&code| code != 0).collect();
        assert_eq!((losses, failures), (Vec::new(), Vec::new()), "{what}");
    }
}

fn one_after_the_other(replicas: usize, arguments: &[&str], is_durable: bool) {
    let mut scene = Scene::new(3, replicas, arguments, is_durable);
    for server in 0..3 {
        scene.restart(server);
    }
    scene.end(&format!("{replicas} {arguments:?} {is_durable}"));
}

/// The scenes wait for most of the time: they run side by side.
#[test]
fn no_lease_is_lost() {
    std::thread::scope(|scope| {
        for (replicas, arguments, is_durable) in [
            (3, IN_MEMORY, false),
            (3, WITH_SNAPSHOTS, false),
            (3, WITH_A_LOG, false),
            (3, WITH_A_LOG, true),
            (1, WITH_A_LOG, true),
        ] {
            scope.spawn(move || one_after_the_other(replicas, arguments, is_durable));
        }
    });
}

/// Its keys have no other node: the guide has it drained first.
#[test]
fn single_owners_that_are_drained() {
    let mut scene = Scene::new(3, 1, IN_MEMORY, false);
    for server in 0..3 {
        let run = scene.testbed.run(&["drain", &name(server)]);
        assert_eq!(run.code, 0, "{run:?}");
        scene.testbed.servers[server].restart();
        let (_, next) = run.stderr.split_once("bring it back: ").unwrap();
        for command in [next.split('`').nth(1).unwrap(), "ringlock apply plan.json"] {
            let run = scene.testbed.shell(command);
            assert_eq!(run.code, 0, "{command}: {run:?}");
        }
    }
    scene.end("drained");
}

/// What a change of the nodes has put on new ones counts when it ends.
#[test]
fn right_after_a_change() {
    let mut scene = Scene::new(4, 3, IN_MEMORY, false);
    let urls = scene.testbed.urls();
    let add = ["add", "d", "--url", &urls[3]];
    let replace = ["replace", "b", "--by", "e", "--url", &urls[0]];
    for (change, restarted) in [(&add[..], 1), (&["remove", "a"], 2), (&replace, 3)] {
        let plan = scene.testbed.plan(change);
        let run = scene.testbed.run(&["apply", &plan]);
        assert_eq!(run.code, 0, "{change:?}: {run:?}");
        scene.testbed.servers[restarted].restart();
        let run = scene.testbed.run(&["readmit", "--wait"]);
        assert_eq!(run.code, 0, "{change:?}: {run:?}");
        // It has left and is a new one for the next change.
        if change[0] == "remove" {
            scene.testbed.servers[0].restart();
        }
    }
    scene.end("changes");
}

/// Notes at a server that its node has served for so many minutes; as version 0.1 does, not at all.
fn has_served(server: &RedisServer, minutes: Option<u64>) {
    let mut client = server.client();
    let (now, _): (u64, u64) = redis::cmd("TIME").query(&mut client).unwrap();
    let () = match minutes {
        Some(minutes) => client.hset("ringlock!m", "admitted", (now - minutes * 60) * 1000),
        None => client.hdel("ringlock!m", "admitted"),
    }
    .unwrap();
}

#[test]
fn only_a_node_that_came_later_than_the_others_settles() {
    let testbed = Testbed::with_times(3, 3, 3, "max_ttl = \"20m\"");
    for (what, own, others, state) in [
        ("a new cluster", 0, Some(2), "serving"),
        ("a cluster of about max_ttl", 19, Some(21), "serving"),
        ("just readmitted", 0, Some(21), "settling"),
        ("readmitted a while ago", 19, Some(40), "settling"),
        ("readmitted long ago", 21, Some(600), "serving"),
        ("durable, in a young cluster", 0, Some(15), "settling"),
        ("beside nodes of 0.1", 19, None, "settling"),
    ] {
        for (server, minutes) in testbed.servers.iter().zip([Some(own), others, others]) {
            has_served(server, minutes);
        }
        let run = testbed.run(&["status", "--json"]);
        let states = [0, 1, 2].map(|node| run.json()["nodes"][node]["state"].clone());
        assert_eq!(states, [state, "serving", "serving"], "{what}");
        let code = if state == "settling" { 4 } else { 0 };
        assert_eq!(run.code, code, "{what}");
        assert_eq!(testbed.run(&["readmit"]).code, code, "{what}");
    }
}

#[test]
fn an_old_member_settles_during_a_change_too() {
    let testbed = Testbed::with_times(4, 3, 3, "max_ttl = \"20m\"");
    let plan = testbed.plan(&["add", "d", "--url", &testbed.urls()[3]]);
    testbed.interrupt(&["apply", &plan], JOINT);
    for (server, minutes) in testbed.servers.iter().zip([0, 21, 21]) {
        has_served(server, Some(minutes));
    }
    let status = testbed.run(&["status", "--json"]).json();
    let states = [0, 1, 2, 3].map(|node| status["nodes"][node]["state"].clone());
    assert_eq!(states, ["settling", "serving", "serving", "serving"]);
    assert_eq!(testbed.run(&["readmit", "a"]).code, 4);
}
