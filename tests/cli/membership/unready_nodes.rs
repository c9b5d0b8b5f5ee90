//! A change involves a server that replies, but cannot take leases.

use ringlock_test_support::edition::Edition;
use ringlock_test_support::{RedisServer, least_user};

use crate::support::operator::{assert_refused, change, succeed};
use crate::support::servers::{self, fill, require_replicas};
use crate::support::testbed::{JOINT, Job, Testbed};

const LONGER: &str = "max_ttl = \"3s\"\nview_lease = \"300ms\"";

#[test]
fn keys_do_not_move_to_a_full_member() {
    let testbed = Testbed::short(4, 4, 1);
    fill(&testbed.servers[1]);
    succeed(
        &testbed,
        "ringlock plan remove c --out plan.json | grep 'the node is refusing'",
    );
    assert_refused(&testbed, "blocked: b answers, but refuses");
}

#[test]
fn a_full_member_keeps_its_leases_through_new_views() {
    std::thread::scope(|scope| {
        for edition in Edition::configured() {
            scope.spawn(move || assert_full_member_keeps_its_lease(edition));
        }
    });
}

fn assert_full_member_keeps_its_lease(edition: Edition) {
    let servers = (0..3).map(|_| RedisServer::start_edition(edition, &[]));
    let testbed = Testbed::from_servers(servers.collect(), 1);
    testbed.configure(&testbed.urls(), 1, LONGER);
    succeed(&testbed, "ringlock init --now");
    let job = Job::start(&testbed, &["k", "--ttl", "3s"], "echo ready; cat");
    let owner = (0..3)
        .find(|&node| testbed.get(node, "k").is_some())
        .unwrap();
    fill(&testbed.servers[owner]);
    succeed(&testbed, "ringlock abort --outdate-plans --patience 5s");
    // This takes max_ttl, so the lease must be extended meanwhile.
    change(&testbed, &format!("remove {}", ["a", "b", "c"][owner]));
    let run = job.end(true);
    assert_eq!(run.code, 0, "{edition:?}: {run:?}");
}

#[test]
fn the_only_server_is_replaced_under_a_reader_while_it_is_full() {
    let testbed = Testbed::with_times(2, 1, 1, &format!("{LONGER}\nshared_leases = true"));
    let job = Job::start(
        &testbed,
        &["k", "--shared", "--ttl", "3s"],
        "echo ready; cat",
    );
    fill(&testbed.servers[0]);
    change(
        &testbed,
        &format!("replace a --by b --url {}", testbed.urls()[1]),
    );
    let run = job.end(true);
    assert_eq!(run.code, 0, "{run:?}");
}

#[test]
fn a_quarantined_member_is_readmitted_before_keys_depend_on_it() {
    for (replicas, planned) in [(1, ["remove", "c"]), (3, ["replicas", "1"])] {
        let testbed = Testbed::short(3, 3, replicas);
        let plan = testbed.plan(&planned);
        testbed.servers[1].flush();
        let apply = testbed.begin(&["apply", &plan], JOINT);
        let is_serving = redis::cmd("EXISTS")
            .arg("ringlock!id")
            .query(&mut testbed.servers[1].client());
        assert_eq!(is_serving, Ok(true), "{planned:?}");
        assert_eq!(apply.end().code, 0);
    }
}

#[test]
fn a_change_that_is_blocked_after_its_final_view_says_so() {
    let testbed = Testbed::with_times(4, 4, 1, LONGER);
    let drain = testbed.begin(&["drain", "d", "--patience", "2s"], JOINT);
    require_replicas(&testbed.servers[1], "1");
    let run = drain.end();
    assert!(
        run.code == 3 && run.stderr.contains("the final view is decided"),
        "{run:?}"
    );
}

#[test]
fn a_plan_refuses_a_server_that_denies_any_required_command() {
    let testbed = Testbed::short(2, 1, 1);
    let plan = ["plan", "add", "b", "--url", &testbed.urls()[1]];
    let rules = least_user("unused");
    let commands = rules.iter().filter_map(|rule| rule.strip_prefix('+'));
    for command in commands.filter(|it| !["select", "client|tracking"].contains(it)) {
        let denial = ["ACL", "SETUSER", "default", "+@all", &format!("-{command}")];
        servers::run(&testbed.servers[1], &denial);
        let run = testbed.run(&plan);
        assert_eq!(run.code, 3, "{command}: {run:?}");
    }
    servers::run(&testbed.servers[1], &["ACL", "SETUSER", "default", "+@all"]);
    assert_eq!(testbed.run(&plan).code, 0);
}

#[test]
fn a_plan_refuses_an_evicting_server_until_it_has_room() {
    let testbed = Testbed::short(2, 1, 1);
    let (joining, value) = (&testbed.servers[1], "x".repeat(100_000));
    servers::run(
        joining,
        &["CONFIG", "SET", "maxmemory-policy", "volatile-lru"],
    );
    servers::run(joining, &["CONFIG", "SET", "maxmemory", "10mb"]);
    for key in 0..150 {
        servers::run(joining, &["SET", &key.to_string(), &value, "EX", "600"]);
    }
    let plan = ["plan", "add", "b", "--url", &testbed.urls()[1]];
    let run = testbed.run(&plan);
    assert!(
        run.code == 3 && run.stderr.contains("check: evictions"),
        "{run:?}"
    );

    servers::run(joining, &["CONFIG", "SET", "maxmemory", "100mb"]);
    let run = testbed.run(&plan);
    assert!(
        run.code == 0 && run.stderr.contains("has evicted"),
        "{run:?}"
    );
}
