//! Drift between a running cluster's stored settings and the config file.

use ringlock::Config;
use ringlock_test_support::RedisServer;
use ringlock_test_support::proxy::{Mode, Proxy};
use rustix::process::Signal;

use crate::support::operator::FORCE;
use crate::support::operator::{change, succeed};
use crate::support::servers::save;
use crate::support::testbed::SHORT;
use crate::support::testbed::{Run, Testbed};

/// Keys that must survive the loss of a node.
const BILLING: &str = "[[override]]\nprefix = \"billing/\"\nreplicas = 3\n";

impl Testbed {
    /// Appends to the file.
    pub(crate) fn append(&self, text: &str) {
        let file = std::fs::read_to_string(self.file()).unwrap();
        std::fs::write(self.file(), file + text).unwrap();
    }

    /// Creates a cluster with short times, whose first node is named as in a URL list. Returns that
    /// name.
    pub(crate) fn init_with_first_node_named_by_url(&self, urls: &[String]) -> String {
        let mut by_url = Config::from_addresses(&urls[0], "the test").unwrap();
        let name = by_url.nodes.remove(0).name;
        self.configure(urls, 1, SHORT);
        let file = std::fs::read_to_string(self.file()).unwrap();
        std::fs::write(self.file(), file.replace("\"a\"", &format!("{name:?}"))).unwrap();
        succeed(self, "ringlock init --now");
        name
    }

    /// Follows the advice of an error, as it is printed.
    #[track_caller]
    fn follow(&self, advice: &str) {
        let commands: Vec<&str> = advice.split('`').skip(1).step_by(2).collect();
        assert!(commands.len() == 2, "{advice}");
        for command in commands {
            let run = self.shell(command);
            assert_eq!(run.code, 0, "{command}: {run:?}");
        }
    }

    fn locks(&self, key: &str) -> Run {
        self.run(&["exec", key, "--", "true"])
    }
}

#[test]
fn replicas_that_the_file_asks_for_later_are_missed_everywhere() {
    let testbed = Testbed::short(3, 3, 1);
    assert_eq!(testbed.locks("billing/7").code, 0);
    testbed.append(BILLING);
    let lacks = "keys that begin with \"billing/\" have 1 of 3 configured replicas";
    let refused = testbed.locks("billing/7");
    assert_eq!(refused.code, 3, "{refused:?}");
    assert!(refused.stderr.contains(lacks), "{refused:?}");
    let run = testbed.run(&["route", "billing/7"]);
    assert!(run.code == 3 && run.stderr.contains(lacks), "{run:?}");
    let (human, json) = testbed.both(&["status"], 4);
    assert!(human.contains(lacks), "{human}");
    assert!(
        human.contains("a router with this configuration cannot connect"),
        "{human}"
    );
    assert_eq!(json["shortfall"]["lacks"], lacks);

    testbed.follow(&refused.stderr);
    let run = testbed.run(&["route", "billing/7", "--json"]);
    assert_eq!(run.json()["quorum"], 2, "{run:?}");
    assert_eq!(testbed.locks("billing/7").code, 0);
    testbed.both(&["status"], 0);
}

/// Where the cluster was changed since the file was written, the file is what to change.
#[test]
fn an_outdated_file_is_to_be_updated() {
    let mut testbed = Testbed::short(3, 3, 3);
    let edit = |testbed: &Testbed, old: &str, new: &str| {
        let file = std::fs::read_to_string(testbed.file()).unwrap();
        assert!(file.contains(old), "{old}: {file}");
        std::fs::write(testbed.file(), file.replace(old, new)).unwrap();
    };
    testbed.servers[0].kill();
    testbed.servers[1].kill();
    let forced = testbed
        .shell("ringlock force --abandon a --abandon b --replicas 1 --i-promise-they-never-return");
    assert_eq!(forced.code, 0, "{forced:?}");
    let refused = testbed.locks("k");
    assert_eq!(refused.code, 3, "{refused:?}");
    let advice = "remove a, b from it and set: replicas = 1";
    assert!(refused.stderr.contains(advice), "{refused:?}");
    assert!(!refused.stderr.contains("ringlock plan"), "{refused:?}");
    let last = testbed.urls().split_off(2);
    testbed.configure(&last, 1, SHORT);
    edit(&testbed, "name = \"a\"", "name = \"c\"");
    assert_eq!(testbed.locks("k").code, 0);
}

/// A cluster that was started from addresses has these as names, and a file gives others.
#[test]
fn the_cluster_may_know_its_nodes_by_other_names() {
    let testbed = Testbed::new(3, 3);
    let urls = testbed.urls();
    let file = format!(
        "[router]\nttl = \"1s\"\n{SHORT}\n[[node]]\nname = \"first\"\nurl = {:?}\n",
        urls[0]
    );
    std::fs::write(testbed.file(), file).unwrap();
    assert_eq!(testbed.run(&["init", "--now"]).code, 0);
    testbed.configure(&urls[..1], 1, SHORT);
    testbed.both(&["status"], 0);
    assert_eq!(testbed.run(&["doctor"]).code, 0);
    let run = testbed.locks("k");
    assert_eq!((run.code, &*run.stderr), (0, ""));

    testbed.configure(&urls, 3, SHORT);
    let refused = testbed.locks("k");
    assert_eq!(refused.code, 3, "{refused:?}");
    assert!(refused.stderr.contains("add b --url"), "{refused:?}");
    testbed.follow(&refused.stderr);
    testbed.both(&["status"], 0);
    let run = testbed.run(&["route", "k", "--json"]);
    assert_eq!(run.json()["quorum"], 2, "{run:?}");
}

/// A program without a subscriber for `tracing` hears of every other difference.
#[test]
fn other_differences_are_printed_to_stderr() {
    let testbed = Testbed::short(3, 3, 1);
    testbed.configure(&testbed.urls()[..2], 1, SHORT);
    let run = testbed.locks("k");
    assert_eq!(run.code, 0, "{run:?}");
    let told = "node c is in the cluster but not in the configuration";
    assert!(run.stderr.contains(told), "{run:?}");
    // Addresses only say where the cluster is.
    let nodes = testbed.urls().remove(0);
    let run = testbed.shell(&format!(
        "ringlock --nodes {nodes} exec --no-init k -- true"
    ));
    assert_eq!((run.code, &*run.stderr), (0, ""));
}

#[test]
fn a_bootstrap_by_an_outdated_file_keeps_shared_leases_and_reports_what_it_changes() {
    let mut testbed = Testbed::short(1, 1, 1);
    change(&testbed, "shared-leases on");
    save(&testbed.servers[0]);
    testbed.servers[0].restart();
    testbed.configure(
        &testbed.urls(),
        1,
        "max_ttl = \"2s\"\nview_lease = \"300ms\"",
    );
    let run = testbed.run(&["exec", "--shared", "k", "--", "true"]);
    assert_eq!(run.code, 0, "{run:?}");
    assert!(
        run.stderr.contains("lost changes again: router.max_ttl"),
        "{run:?}"
    );
}

#[test]
fn an_outdated_file_does_not_bring_back_a_drained_node_that_has_restarted() {
    let mut testbed = Testbed::short(2, 2, 1);
    succeed(&testbed, "ringlock drain b");
    for server in &mut testbed.servers {
        save(server);
        server.restart();
    }
    succeed(&testbed, "ringlock exec k -- true");
    testbed.configure(&testbed.urls()[..1], 1, SHORT);
    succeed(&testbed, "ringlock status");
}

#[test]
fn a_job_with_only_a_url_lets_another_process_resume_a_durable_node() {
    let server = RedisServer::start_with(&["--appendonly", "yes", "--appendfsync", "always"]);
    let mut testbed = Testbed::from_servers(vec![server], 1);
    testbed.configure(&testbed.urls(), 1, "view_lease = \"120s\"");
    testbed.append("durable = true\n");
    succeed(&testbed, "ringlock init --now");
    testbed.servers[0].restart();
    let by_url = format!("ringlock exec k -n --nodes {} -- true", testbed.urls()[0]);
    let run = testbed.shell(&by_url);
    assert!(
        run.code != 0 && run.stderr.contains("earlier locks"),
        "{run:?}"
    );
    succeed(&testbed, "ringlock exec k -n -- true");
    succeed(&testbed, &by_url);
}

#[test]
fn a_renamed_node_is_recognized_while_it_is_down_or_empty() {
    let mut testbed = Testbed::with_times(3, 3, 3, "on_mismatch = \"refuse\"");
    let file = std::fs::read_to_string(testbed.file()).unwrap();
    std::fs::write(testbed.file(), file.replace("\"a\"", "\"first\"")).unwrap();
    for fault in [RedisServer::kill, RedisServer::spawn] {
        fault(&mut testbed.servers[0]);
        let (text, status) = testbed.both(&["status"], 4);
        assert_eq!(status["nodes"].as_array().unwrap().len(), 3, "{text}");
        succeed(&testbed, "ringlock exec k -- true");
    }
}

#[test]
fn init_fails_if_another_process_creates_the_cluster_with_another_key_prefix() {
    let testbed = Testbed::new(1, 1);
    let urls = testbed.urls();
    testbed.configure(&urls, 1, "key_prefix = \"shop:\"");
    let init = testbed.begin(&["init"], "expired");
    init.signal(Signal::STOP);
    succeed(
        &testbed,
        &format!("ringlock --nodes {} init --now", urls[0]),
    );
    init.signal(Signal::CONT);
    let run = init.end();
    assert!(
        run.code == 2 && run.stderr.contains("Changing the key prefix"),
        "{run:?}"
    );
    let run = testbed.run(&["status"]);
    assert!(run.stderr.contains("do not exclude each other"), "{run:?}");
    let (human, _) = testbed.both(&["doctor"], 4);
    assert!(human.contains("Changing the key prefix"), "{human}");
}

#[test]
fn doctor_points_out_a_namespace_that_urls_cannot_name() {
    let testbed = Testbed::new(1, 1);
    let is_reported = || {
        testbed
            .both(&["doctor"], 0)
            .0
            .contains("a separate cluster")
    };
    assert!(!is_reported());
    testbed.configure(&testbed.urls(), 1, "namespace = \"shop\"");
    assert!(is_reported());
}

#[test]
fn a_force_by_url_reports_only_what_it_changed() {
    let mut testbed = Testbed::short(2, 2, 1);
    testbed.servers[1].kill();
    save(&testbed.servers[0]);
    testbed.servers[0].restart();
    let urls = testbed.urls().join(",");
    let run = testbed.shell(&format!("{FORCE} --nodes {urls} --abandon b --json"));
    let expected = ["node b is in the configuration but not in the cluster"];
    assert_eq!(
        run.json()["differences"],
        serde_json::json!(expected),
        "{run:?}"
    );
}

#[test]
fn a_url_list_may_keep_the_url_of_a_replaced_or_moved_node() {
    for is_moved in [false, true] {
        let testbed = Testbed::new(3, 1);
        let urls = testbed.urls();
        let old = Proxy::in_mode(testbed.servers[0].socket(), Mode::Pass);
        let list = [old.url(), urls[1].clone()];
        let name = testbed.init_with_first_node_named_by_url(&list);
        if is_moved {
            change(&testbed, &format!("move {name} --url {}", urls[0]));
        } else {
            change(
                &testbed,
                &format!("replace {name} --by c --url {}", urls[2]),
            );
        }
        old.set(Mode::Cut);
        let new_url = &urls[if is_moved { 0 } else { 2 }];
        for list in [list.join(","), format!("{},{new_url}", list.join(","))] {
            for command in ["resume", "abort", "plan max-ttl 2s"] {
                succeed(&testbed, &format!("ringlock --nodes {list} {command}"));
            }
        }
    }
}

#[test]
fn doctor_warns_of_a_node_name_that_the_cluster_does_not_have() {
    let testbed = Testbed::new(1, 1);
    succeed(
        &testbed,
        &format!("ringlock --nodes {} init --now", testbed.urls()[0]),
    );
    let (human, _) = testbed.both(&["doctor"], 0);
    assert!(
        human.contains("the configuration calls this node a"),
        "{human}"
    );
}

#[test]
fn advice_repeats_the_file_but_not_a_url_list() {
    let testbed = Testbed::new(1, 1);
    let ringlock = format!("ringlock --config {}", testbed.file().display());
    let advises = |command: &str, advice: &str| {
        let run = testbed.shell(&format!("{command} 2>&1"));
        assert!(run.stdout.contains(&format!("`{advice}`")), "{run:?}");
    };
    for command in ["doctor", "drain a"] {
        advises(
            &format!("{ringlock} {command}"),
            &format!("{ringlock} init"),
        );
        let url = testbed.servers[0].url();
        advises(
            &format!("ringlock --nodes {url} {command}"),
            "ringlock init",
        );
    }
}
