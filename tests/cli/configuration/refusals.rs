//! Setups that are refused because a key could get two holders, and the procedures that avoid them.

use ringlock_test_support::RedisServer;

use crate::support::testbed::{JOINT, Run, Testbed};

const TIMES: &str = "max_ttl=1s&view_lease=500ms";

/// Returns servers, and their URLs.
fn servers(count: usize) -> (Testbed, Vec<String>) {
    let start = |_| {
        let (server, port) = RedisServer::start_on_tcp(&[]);
        (server, format!("redis://127.0.0.1:{port}"))
    };
    let (servers, urls) = (0..count).map(start).unzip();
    (Testbed::from_servers(servers, 1), urls)
}

fn list(urls: &[String], query: &str) -> String {
    format!("{}?{TIMES}&{query}", urls.join(","))
}

fn job(testbed: &Testbed, list: &str) -> Run {
    testbed.run(&["--nodes", list, "exec", "job", "--", "true"])
}

#[track_caller]
fn succeed(testbed: &Testbed, list: &str, command: &str) {
    let run = testbed.shell(&format!("ringlock --nodes '{list}' {command}"));
    assert_eq!(run.code, 0, "{command}: {run:?}");
}

#[track_caller]
fn assert_refused(run: &Run, advice: &str) {
    assert!(run.code == 2 && run.stderr.contains(advice), "{run:?}");
}

#[test]
fn a_stated_prefix_must_be_the_clusters_even_if_it_is_the_default() {
    let (testbed, urls) = servers(1);
    succeed(&testbed, &list(&urls, "key_prefix=lock:"), "init --now");
    for prefix in ["", "app:", "ringlock:"] {
        let by_url = list(&urls, &format!("key_prefix={prefix}&init=never"));
        assert_refused(&job(&testbed, &by_url), "set key_prefix = \"lock:\"");
        testbed.configure(&urls, 1, &format!("key_prefix = {prefix:?}"));
        for command in [&["exec", "job", "--", "true"][..], &["locks"]] {
            assert_refused(&testbed.run(command), "set key_prefix = \"lock:\"");
        }
    }
    assert_eq!(job(&testbed, &list(&urls, "")).code, 0);
}

#[test]
fn a_list_needs_a_majority_of_the_nodes_unless_it_never_creates_a_cluster() {
    let (testbed, urls) = servers(6);
    succeed(&testbed, &list(&urls[..4], ""), "init --now");
    // Empty servers are no members.
    for listed in [&urls[..1], &urls[..2], &urls[2..]] {
        assert_refused(&job(&testbed, &list(listed, "")), &urls[3]);
        assert_eq!(job(&testbed, &list(listed, "init=never")).code, 0);
    }
    assert_eq!(job(&testbed, &list(&urls[..3], "")).code, 0);
    let aliases = list(&urls[..4], "").replace("127.0.0.1", "localhost");
    assert_eq!(job(&testbed, &aliases).code, 0);
    // An alias of a server that has lost its data still counts.
    testbed.servers[0].flush();
    let aliases = list(&urls[..3], "").replace("127.0.0.1", "localhost");
    assert_eq!(job(&testbed, &aliases).code, 0);
}

#[test]
fn a_new_cluster_with_an_empty_prefix_needs_stated_replicas() {
    let (testbed, urls) = servers(3);
    let run = job(&testbed, &list(&urls, "key_prefix=&init=now"));
    assert_refused(&run, "set replicas = 3");
    succeed(
        &testbed,
        &list(&urls, "key_prefix=&replicas=1"),
        "init --now",
    );
    assert_eq!(job(&testbed, &list(&urls, "key_prefix=")).code, 0);
}

/// Applies `change`. The processes have the list `during` until it has ended, and `after` from then on.
/// One starts before, during and after the change.
#[track_caller]
fn change(testbed: &Testbed, change: &str, during: &str, after: &str) {
    succeed(testbed, during, &format!("plan --out plan.json {change}"));
    assert_eq!(job(testbed, during).code, 0);
    let plan = testbed.folder.path().join("plan.json");
    let command = ["--nodes", during, "apply", plan.to_str().unwrap()];
    let apply = testbed.begin(&command, JOINT);
    assert_eq!(job(testbed, during).code, 0);
    assert_eq!(apply.end().code, 0);
    for list in [during, after] {
        let run = job(testbed, list);
        assert_eq!(run.code, 0, "{run:?}");
    }
}

#[test]
fn a_process_can_start_at_every_step_of_growing_and_sharding() {
    let (testbed, urls) = servers(3);
    let (one, all) = (list(&urls[..1], "key_prefix="), |it| list(&urls, it));
    succeed(&testbed, &one, "init --now");
    let names = urls.iter().map(|it| it.replace("redis://", ""));
    let adds = names.map(|it| format!("add {it} --url redis://{it} --and "));
    let grow = adds.skip(1).collect::<String>() + "replicas 3";
    let quorum = all("key_prefix=&replicas=3");
    change(&testbed, &grow, &all("key_prefix="), &quorum);
    assert_refused(&job(&testbed, &one), "no majority");

    let sharded = all("key_prefix=&replicas=1");
    change(&testbed, "replicas 1", &sharded, &sharded);
    let run = job(&testbed, &quorum);
    assert!(run.code == 3 && run.stderr.contains("less safe"), "{run:?}");
    testbed.both(&["--nodes", &quorum, "doctor"], 4);
}

#[test]
fn a_process_can_start_at_every_step_of_switching_to_continue_and_back() {
    let (testbed, urls) = servers(1);
    let [waits, continues, either] = [
        "",
        "on_data_loss=continue",
        "on_data_loss=continue&init=never",
    ]
    .map(|it| list(&urls, it));
    succeed(&testbed, &waits, "init --now");
    assert_refused(&job(&testbed, &continues), "init=never");
    change(&testbed, "on-data-loss continue", &either, &continues);
    change(&testbed, "on-data-loss wait", &either, &waits);
}

#[test]
fn no_error_shows_the_password_of_a_misplaced_url() {
    let (testbed, urls) = servers(1);
    succeed(&testbed, &urls[0], "init --now");
    let url = urls[0].replace("://", "://:s3cret@");
    for command in [
        format!("status {url}"),
        format!("status {url} -o json"),
        format!("status --config {url}"),
        format!("doctor --config {url}"),
        format!("drain {url} --nodes {}", urls[0]),
        format!("plan --nodes {} add {url} --url {url}", urls[0]),
        format!("exec k --nodes {} --ttl {url} -- true", urls[0]),
    ] {
        let run = testbed.shell(&format!("ringlock {command}"));
        let is_hidden = !(run.stdout.clone() + &run.stderr).contains("s3cret");
        assert!(run.code != 0 && is_hidden, "{command}: {run:?}");
    }
}

#[test]
fn doctor_warns_of_a_cache_that_evicts_what_is_in_use() {
    for (policy, is_warned) in [
        ("allkeys-lru", false),
        ("allkeys-lfu", true),
        ("volatile-ttl", true),
    ] {
        let server =
            RedisServer::start_with(&["--maxmemory", "64mb", "--maxmemory-policy", policy]);
        let testbed = Testbed::from_servers(vec![server], 1);
        testbed.configure(&testbed.urls(), 1, "on_data_loss = \"continue\"");
        let (report, _) = testbed.both(&["doctor"], 0);
        assert_eq!(report.contains("evicts locks"), is_warned, "{report}");
    }
}

#[test]
fn doctor_checks_the_rights_for_read_locks_only_if_they_are_enabled() {
    let (testbed, urls) = servers(1);
    testbed.servers[0].set_user("default", &["-zscore"]);
    succeed(&testbed, &urls[0], "doctor");
    let with_readers = list(&urls, "shared_leases=true");
    let (report, _) = testbed.both(&["--nodes", &with_readers, "doctor"], 4);
    assert!(report.contains("'zscore'"), "{report}");
}

#[test]
fn a_durable_server_in_a_url_restarts_without_a_pause() {
    let arguments = ["--appendonly", "yes", "--appendfsync", "always"];
    let mut testbed = Testbed::from_servers(vec![RedisServer::start_with(&arguments)], 1);
    let url = format!("{}?durable=true", testbed.servers[0].admin_url());
    succeed(&testbed, &url, "init --now");
    testbed.servers[0].restart();
    succeed(&testbed, &url, "exec -n job -- true");
}
