//! Servers that come back with an outdated state, and files with outdated addresses.

use ringlock_test_support::RedisServer;
use ringlock_test_support::proxy::{Mode, Proxy, Target};
use ringlock_test_support::shim::{self, Shim};
use rustix::process::Signal;
use serde_json::Value;

use crate::support::operator::{bootstrap_b, change, succeed};
use crate::support::servers::save;
use crate::support::testbed::{self, Job, Run, SHORT, Testbed, WAIT, until};

/// Saves the only node, and then grows the cluster to three replicas. The file still names one.
fn grown(times: &str) -> Testbed {
    let testbed = Testbed::with_times(3, 1, 1, times);
    save(&testbed.servers[0]);
    let [_, b, c] = &testbed.urls()[..] else {
        unreachable!("three servers were started");
    };
    change(&testbed, &format!("add b --url {b}"));
    change(&testbed, &format!("add c --url {c}"));
    change(&testbed, "replicas 3");
    testbed
}

fn states(status: &Value) -> Vec<&str> {
    let nodes = testbed::states(status).into_iter();
    nodes.map(|(_, state)| state).collect()
}

#[test]
fn a_retired_server_leads_to_its_cluster_after_a_restart() {
    let mut testbed = Testbed::short(2, 1, 1);
    change(
        &testbed,
        &format!("replace a --by b --url {}", testbed.urls()[1]),
    );
    save(&testbed.servers[0]);
    testbed.servers[0].restart();
    let mut holder = testbed.command(&["exec", "--nodes", &testbed.urls()[1], "k", "--ttl", "1s"]);
    holder.args(["--", "sh", "-c", &format!("echo held; {WAIT}")]);
    let _holder = Job::from_command(&testbed, holder);
    let run = testbed.run(&["exec", "--no-init", "k", "--wait", "2s", "--", "true"]);
    assert!(run.stderr.contains("k is held by"), "{run:?}");
}

#[test]
fn a_file_that_names_a_retired_node_still_works_after_a_bootstrap() {
    let mut testbed = Testbed::short(2, 2, 1);
    succeed(&testbed, "ringlock drain a");
    save(&testbed.servers[1]);
    testbed.servers[1].restart();
    let remaining = &testbed.urls()[1];
    bootstrap_b(&testbed);
    let mut holder = testbed.command(&["exec", "--nodes", remaining, "k", "--ttl", "1s"]);
    holder.args(["--", "sh", "-c", &format!("echo held; {WAIT}")]);
    let _holder = Job::from_command(&testbed, holder);
    let run = testbed.run(&["exec", "k", "-n", "--", "true"]);
    assert!(run.stderr.contains("k is held by"), "{run:?}");
    succeed(&testbed, "ringlock exec other -- true");
}

#[test]
fn status_advises_force_when_most_nodes_were_replaced_in_the_file_only() {
    let mut testbed = Testbed::short(5, 3, 1);
    testbed.servers[1..3].iter_mut().for_each(RedisServer::kill);
    let mut urls = testbed.urls();
    urls.drain(1..3);
    testbed.configure(&urls, 1, SHORT);
    let (_, status) = testbed.both(&["status"], 4);
    assert_eq!(status["next"], Value::Array(Vec::new()), "{status}");
    succeed(&testbed, status["if_lost"][0].as_str().unwrap());
    succeed(&testbed, "ringlock exec k -- true");
}

#[test]
fn status_finds_the_nodes_that_an_outdated_file_misses() {
    let mut testbed = Testbed::short(5, 3, 1);
    testbed.servers[3..].iter_mut().for_each(RedisServer::kill);
    let mut urls = testbed.urls();
    urls.drain(1..3);
    testbed.configure(&urls, 1, SHORT);
    succeed(&testbed, "ringlock exec k -- true");
    let (text, status) = testbed.both(&["status"], 4);
    assert!(text.contains("correct the url"), "{text}");
    assert_eq!(status["summary"], "all keys can be locked", "{status}");
    assert_eq!(status["if_lost"], Value::Array(Vec::new()), "{status}");
}

#[test]
fn status_names_the_running_server_if_the_file_names_a_copy_of_it() {
    let testbed = Testbed::short(2, 1, 1);
    let (urls, copy) = (testbed.urls(), &testbed.servers[1]);
    for key in ["ringlock!m", "ringlock!id"] {
        let mut original = testbed.servers[0].client();
        let dump: Vec<u8> = redis::cmd("DUMP").arg(key).query(&mut original).unwrap();
        let mut restore = redis::cmd("RESTORE");
        restore
            .arg(key)
            .arg(0)
            .arg(dump)
            .exec(&mut copy.client())
            .unwrap();
    }
    testbed.configure(&urls[1..], 1, SHORT);
    let run = testbed.run(&["status"]);
    assert_eq!(run.code, 2, "{run:?}");
    assert!(
        run.stderr
            .contains(&format!("runs at that node's address {}", urls[0])),
        "{run:?}"
    );
}

#[test]
fn a_refused_force_leaves_a_restored_server_as_it_is() {
    let mut testbed = Testbed::short(1, 1, 1);
    save(&testbed.servers[0]);
    testbed.servers[0].restart();
    let run = testbed.shell("ringlock force --abandon typo --i-promise-they-never-return");
    assert_eq!(run.code, 2, "{run:?}");
    let status = testbed.run(&["status", "--json"]).json();
    assert_eq!(states(&status), ["absent"]);
}

#[test]
fn a_snapshot_with_other_nodes_than_the_file_starts_nothing() {
    let mut testbed = Testbed::short(2, 1, 1);
    let urls = testbed.urls();
    change(&testbed, &format!("replace a --by b --url {}", urls[1]));
    save(&testbed.servers[0]);
    testbed.servers.iter_mut().for_each(RedisServer::restart);
    let run = testbed.run(&["exec", "k", "--", "true"]);
    assert_eq!(run.code, 3, "{run:?}");
    assert!(run.stderr.contains("lists different nodes"), "{run:?}");
    // One of the two ways out that the message names.
    testbed.servers[0].flush();
    succeed(&testbed, "ringlock exec k -- true");
}

#[test]
fn a_running_router_keeps_an_old_snapshot_from_becoming_a_smaller_cluster() {
    // The router notices the restart long before the outdated process has waited.
    let times = "max_ttl = \"5s\"\nview_lease = \"500ms\"";
    let mut testbed = grown(times);
    let holder = Job::start(&testbed, &["k", "--no-init"], &format!("echo held; {WAIT}"));
    holder.signal(Signal::STOP);
    testbed.servers[0].restart();
    let outdated = testbed
        .command(&["exec", "other", "--wait", "30s", "--", "true"])
        .spawn();
    let outdated = outdated.unwrap();
    until("the outdated process has begun", || {
        let mut client = testbed.servers[0].client();
        redis::cmd("EXISTS").arg("ringlock!id").query(&mut client) == Ok(false)
    });
    holder.signal(Signal::CONT);
    let run = Run::from_output(outdated.wait_with_output().unwrap());
    assert!(
        run.code == 2 && run.stderr.contains("no majority"),
        "{run:?}"
    );
    // It has found the real cluster, and its own server is still kept out.
    let status = testbed.run(&["status", "--json", "--nodes", &testbed.urls().join(",")]);
    assert_eq!(
        states(&status.json()),
        ["quarantined", "serving", "serving"]
    );
}

#[test]
fn a_file_that_has_outgrown_a_snapshot_restores_the_cluster() {
    let mut testbed = grown(SHORT);
    testbed.configure(&testbed.urls(), 3, SHORT);
    testbed.servers.iter_mut().for_each(RedisServer::restart);
    succeed(&testbed, "ringlock init");
    let (_, status) = testbed.both(&["status"], 0);
    assert_eq!(states(&status), ["serving"; 3]);
}

#[test]
fn a_stored_member_that_is_gone_is_named_with_the_way_out() {
    let mut testbed = Testbed::short(3, 3, 1);
    save(&testbed.servers[0]);
    succeed(&testbed, "ringlock drain c");
    testbed.configure(&testbed.urls()[..2], 1, SHORT);
    testbed.servers[2].kill();
    testbed.servers[..2]
        .iter_mut()
        .for_each(RedisServer::restart);
    let run = testbed.run(&["exec", "k", "--", "true"]);
    assert_eq!(run.code, 3, "{run:?}");
    assert!(run.stderr.contains("ringlock status"), "{run:?}");
    let run = testbed.run(&["status"]);
    assert!(run.stdout.contains("ringlock force --abandon c"), "{run:?}");
    let run = testbed.run(&["doctor"]);
    assert_eq!(run.code, 4, "{run:?}");
    assert!(run.stdout.contains("other members: c ("), "{run:?}");
    succeed(
        &testbed,
        "ringlock force --abandon c --i-promise-they-never-return",
    );
    succeed(&testbed, "ringlock exec k -- true");
}

#[test]
fn a_node_is_replaced_by_the_server_that_the_file_names_for_it() {
    let mut testbed = Testbed::short(4, 3, 1);
    testbed.servers[2].kill();
    let mut urls = testbed.urls();
    urls.remove(2);
    testbed.configure(&urls, 1, SHORT);
    let run = testbed.run(&["doctor"]);
    assert!(run.stdout.contains("ringlock plan replace"), "{run:?}");
    change(&testbed, &format!("replace c --by d --url {}", urls[2]));
    let (_, status) = testbed.both(&["status", "--nodes", &urls.join(",")], 0);
    assert_eq!(states(&status), ["serving"; 3]);
}

#[test]
fn doctor_warns_of_a_node_that_is_reached_at_another_address() {
    let testbed = Testbed::short(1, 1, 1);
    assert!(!testbed.run(&["doctor"]).stdout.contains("not at"));
    let tunnel = Proxy::in_mode(testbed.servers[0].socket(), Mode::Pass);
    testbed.configure(&[tunnel.url()], 1, SHORT);
    let run = testbed.run(&["doctor"]);
    let warning = format!("not at {}", tunnel.url());
    assert!(run.stdout.contains(&warning), "{run:?}");
}

#[test]
fn urls_with_a_shorter_max_ttl_than_the_cluster_are_reported() {
    let testbed = Testbed::with_times(1, 1, 1, "max_ttl = \"100s\"");
    let url = &*testbed.urls()[0];
    let run = testbed.run(&["exec", "--nodes", url, "k", "--", "true"]);
    assert_eq!(run.code, 0, "{run:?}");
    assert!(run.stderr.contains("max_ttl is 100s"), "{run:?}");
    let run = testbed.run(&["doctor", "--nodes", url]);
    assert_eq!(run.code, 4, "{run:?}");
    assert!(run.stdout.contains("waits only 30s"), "{run:?}");
    assert_eq!(
        testbed.run(&["doctor", "--nodes", url, "--no-init"]).code,
        0
    );
}

#[test]
fn a_file_does_not_lead_into_the_cluster_of_a_reused_server() {
    let mut testbed = Testbed::short(2, 2, 1);
    succeed(&testbed, "ringlock drain b");
    testbed.servers[1].flush();
    succeed(
        &testbed,
        &format!("ringlock init --now --nodes {}", testbed.urls()[1]),
    );
    save(&testbed.servers[0]);
    testbed.servers[0].restart();
    let run = testbed.run(&["exec", "k", "--", "true"]);
    assert_eq!(run.code, 3, "{run:?}");
    assert!(run.stderr.contains("different clusters"), "{run:?}");
}

#[test]
fn readmit_restarts_a_cluster_that_has_lost_most_or_all_nodes() {
    let mut testbed = Testbed::short(3, 3, 1);
    for lost in [2, 3] {
        testbed.servers[..lost]
            .iter_mut()
            .for_each(RedisServer::restart);
        succeed(&testbed, "ringlock readmit --wait");
        let (_, status) = testbed.both(&["status"], 0);
        assert_eq!(states(&status), ["serving"; 3]);
    }
}

#[test]
fn readmit_creates_no_cluster_from_a_url_or_against_the_environment() {
    let mut testbed = Testbed::short(3, 3, 1);
    testbed.servers.iter_mut().for_each(RedisServer::restart);
    let by_url = format!("ringlock readmit --wait --nodes {}", testbed.urls()[0]);
    for line in [&by_url, "RINGLOCK_INIT=never ringlock readmit --wait"] {
        let run = testbed.shell(line);
        assert_eq!(run.code, 3, "{run:?}");
        assert!(run.stderr.contains("list them too"), "{run:?}");
    }
    let status = testbed.run(&["status", "--json"]).json();
    assert_eq!(states(&status), ["absent"; 3]);
}

#[test]
fn an_outdated_address_of_a_replica_is_replaced_by_the_clusters() {
    let testbed = Testbed::short(4, 3, 1);
    let mut demote = redis::cmd("REPLICAOF");
    demote.arg(&["127.0.0.1", "1"]);
    demote.exec(&mut testbed.servers[3].client()).unwrap();
    let mut urls = testbed.urls();
    urls.swap_remove(0);
    testbed.configure(&urls, 1, SHORT);
    for key in ["a", "b", "c", "d", "e", "f"] {
        succeed(&testbed, &format!("ringlock exec {key} -n -- true"));
    }
}

#[test]
fn init_is_advised_and_works_where_no_process_may_restart_a_lost_majority() {
    let mut testbed = Testbed::short(3, 3, 3);
    let file = std::fs::read_to_string(testbed.file()).unwrap();
    std::fs::write(testbed.file(), file.replace("\"now\"", "\"never\"")).unwrap();
    testbed.servers[..2]
        .iter_mut()
        .for_each(RedisServer::restart);
    for line in [
        "ringlock exec k -w 1 -- true",
        "ringlock readmit --wait",
        "ringlock raise-fences 1",
    ] {
        let run = testbed.shell(line);
        assert!(run.stderr.contains("run `ringlock init`"), "{run:?}");
    }
    succeed(&testbed, "ringlock init");
    succeed(&testbed, "ringlock exec k -n -- true");
}

#[test]
fn a_retired_node_does_not_restart_the_view_that_it_left_in() {
    let mut testbed = Testbed::short(4, 2, 1);
    let urls = testbed.urls();
    succeed(&testbed, "ringlock drain b");
    change(&testbed, &format!("add c --url {}", urls[2]));
    change(&testbed, &format!("add d --url {}", urls[3]));
    testbed.configure(&urls, 1, SHORT);
    testbed.servers[2..].iter().for_each(save);
    for node in [0, 2, 3] {
        testbed.servers[node].restart();
    }
    succeed(&testbed, "ringlock exec k -- true");
    let status = testbed.run(&["status", "--json"]).json();
    assert_eq!(
        states(&status),
        ["serving", "retired", "serving", "serving"]
    );
}

#[test]
fn a_list_that_names_only_a_restarted_node_finds_the_others() {
    let mut testbed = Testbed::with_times(3, 3, 1, SHORT);
    testbed.set(1, "held", crate::support::testbed::TOKEN, 60_000);
    save(&testbed.servers[0]);
    testbed.servers[0].restart();
    let url = testbed.servers[0].url();
    let run = testbed.run(&["locks", "--nodes", &url]);
    assert!(run.stdout.contains("held"), "{run:?}");
    succeed(&testbed, &format!("ringlock readmit --wait --nodes {url}"));
    succeed(&testbed, "ringlock status");
}

#[test]
fn a_list_that_names_a_replaced_node_is_refused() {
    let testbed = Testbed::with_times(2, 1, 1, SHORT);
    let urls = testbed.urls();
    change(&testbed, &format!("replace a --by b --url {}", urls[1]));
    for (url, is_outdated) in urls.iter().zip([true, false]) {
        let run = testbed.run(&["exec", "--nodes", url, "key", "--", "true"]);
        let is_refused = run.stderr.contains("create a second cluster");
        assert_eq!(
            (run.code != 0, is_refused),
            (is_outdated, is_outdated),
            "{run:?}"
        );
    }
}

#[test]
fn a_member_of_another_cluster_cannot_join_while_it_is_out_of_service() {
    let testbed = Testbed::short(1, 1, 1);
    let other = Testbed::new(3, 1);
    let add = format!(
        "ringlock plan add d --url {} --out plan.json",
        other.urls()[0]
    );
    succeed(&testbed, &add);
    succeed(&other, "ringlock init --now && ringlock seal a");
    for command in ["ringlock apply plan.json", &add] {
        let run = testbed.shell(command);
        let output = format!("{}{}", run.stdout, run.stderr);
        assert!(
            run.code != 0 && output.contains("a member of another cluster"),
            "{run:?}"
        );
    }
}

#[test]
fn apply_admits_the_planned_server_although_the_file_has_that_name_elsewhere() {
    let testbed = Testbed::short(3, 2, 1);
    succeed(&testbed, "ringlock drain b");
    testbed.servers[1].flush();
    change(&testbed, &format!("add b --url {}", testbed.urls()[2]));
    let has_view = |server: &RedisServer| {
        redis::Cmd::exists("ringlock!id")
            .query(&mut server.client())
            .unwrap()
    };
    let members: Vec<bool> = testbed.servers.iter().map(has_view).collect();
    assert_eq!(members, [true, false, true]);
}

#[test]
fn a_bootstrap_from_a_snapshot_warns_of_a_slow_clock() {
    let directory = tempfile::tempdir().unwrap();
    let library = shim::compile(directory.path()).unwrap();
    let mut shim = Shim::new(library, directory.path().join("settings"));
    let mut testbed = Testbed::from_servers(vec![RedisServer::start_in(shim.environment())], 1);
    testbed.configure(&testbed.urls(), 1, SHORT);
    succeed(&testbed, "ringlock init --now");
    save(&testbed.servers[0]);
    shim.step(-240 * 3_600_000);
    testbed.servers[0].restart();
    let run = testbed.shell("ringlock exec k -- true");
    assert!(
        run.code == 0 && run.stderr.contains("240.0 hours behind"),
        "{run:?}"
    );
}

#[test]
fn an_unrecorded_move_is_reported_and_its_old_address_is_not_reused() {
    let testbed = Testbed::from_servers(vec![RedisServer::start(), RedisServer::start()], 1);
    let target = Target::new(testbed.servers[0].socket());
    let old_address = Proxy::on(
        testbed.file().with_file_name("old"),
        target.clone(),
        Mode::Pass,
    );
    testbed.configure(&[old_address.url()], 1, SHORT);
    succeed(&testbed, "ringlock init --now");
    target.set(testbed.servers[1].socket());
    testbed.configure(&testbed.urls()[..1], 1, SHORT);
    let run = testbed.run(&["readmit", "--wait"]);
    assert!(run.code == 0 && run.stderr.contains("plan move"), "{run:?}");
    let run = testbed.run(&["plan", "add", "b", "--url", &old_address.url()]);
    assert!(
        run.code == 3 && run.stderr.contains("record its move"),
        "{run:?}"
    );
}

/// Follows the guide's restore procedure, for data from a serving and from a quarantined server.
#[test]
fn a_durable_server_without_its_stamp_counts_as_having_lost_its_data() {
    let server = RedisServer::start_with(&["--appendonly", "yes", "--appendfsync", "always"]);
    let mut testbed = Testbed::from_servers(vec![server], 1);
    let file = std::fs::read_to_string(testbed.file()).unwrap();
    std::fs::write(testbed.file(), file + "durable = true\n").unwrap();
    testbed.init();
    for _ in 0..2 {
        redis::pipe()
            // The backup is older than any wait.
            .hset("ringlock!m", "since", 1)
            .hdel("ringlock!m", "inc")
            .exec(&mut testbed.servers[0].client())
            .unwrap();
        testbed.servers[0].restart();
        testbed.interrupt(&["init"], "waiting until all earlier locks");
        let run = testbed.run(&["locks"]);
        assert!(run.stderr.contains("a holder may still run"), "{run:?}");
    }
}

#[test]
fn the_replacement_that_status_prints_for_a_dead_node_works() {
    let mut testbed = Testbed::short(4, 3, 1);
    testbed.servers[2].kill();
    let (human, _) = testbed.both(&["status"], 4);
    let file = testbed.file().display().to_string();
    let status = testbed.run(&["--config", &file, "status", "--json"]).json();
    assert!(
        status["replacement"].as_str().unwrap().contains(&file),
        "{status}"
    );
    let printed = human
        .split('`')
        .find_map(|it| it.strip_prefix("ringlock plan "))
        .expect(&human);
    let arguments = printed
        .replace("NEW_URL", &testbed.urls()[3])
        .replace(" --out plan.json", "");
    change(&testbed, &arguments);
    for key in 0..8 {
        succeed(&testbed, &format!("ringlock exec k{key} -- true"));
    }
}

#[test]
fn status_says_to_start_the_only_server() {
    let mut testbed = Testbed::short(1, 1, 1);
    testbed.servers[0].kill();
    let run = testbed.run(&["status"]);
    assert!(run.stdout.contains("start a with"), "{run:?}");
}
