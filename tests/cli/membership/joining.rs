//! Adding a node with a different password: the guide's runbook, and the effect on routers for
//! which it was not followed.

use ringlock::Config;
use ringlock_test_support::RedisServer;

use crate::support::testbed::{Job, Run, Testbed, until};

/// Locks and elections, of which a new node gets some.
const HOLDERS: usize = 10;

/// Three servers with one password and a fourth with another, locks that are held and terms
/// that are led.
struct Scene {
    testbed: Testbed,
    url: String,
    holders: Vec<Job>,
}

impl Scene {
    /// `file` is the configuration of the holders, which is a copy of the operator's.
    fn new(file: &str) -> Self {
        let start = |password| RedisServer::start_on_tcp(&["--requirepass", password]);
        let servers = ["one", "one", "one", "two"].map(start);
        let url = |port, password| format!("redis://:{password}@127.0.0.1:{port}");
        let urls = servers.each_ref().map(|(_, port)| url(port, "one"));
        let testbed = Testbed::from_servers(servers.map(|(server, _)| server).into(), 1);
        testbed.configure(&urls[..3], 1, "max_ttl = \"3s\"\nview_lease = \"1s\"");
        let text = std::fs::read_to_string(testbed.file()).unwrap();
        std::fs::write(testbed.file(), text.replace("ttl = \"1s\"", "ttl = \"3s\"")).unwrap();
        // No server is down here, so no test waits for this timeout.
        testbed.amend("connect_timeout = \"3s\"", "connect_timeout = \"5s\"");
        assert_eq!(testbed.run(&["init", "--now"]).code, 0);
        let own = testbed.folder.path().join(file);
        if own != testbed.file() {
            std::fs::copy(testbed.file(), &own).unwrap();
        }
        let hold = |n: usize| {
            let (command, key) = (["exec", "elect"][n % 2], format!("k{n}"));
            let script = "echo ready; cat; exit 0";
            let words = [command, "--config", own.to_str().unwrap(), &key, "--"];
            let command = testbed.command(&[&words[..], &["sh", "-c", script]].concat());
            Job::from_command(&testbed, command)
        };
        let holders: Vec<Job> = (0..HOLDERS).map(hold).collect();
        assert!(holders.iter().all(|job| job.first == "ready"));
        let url = urls[3].replace("one", "two");
        Self {
            testbed,
            url,
            holders,
        }
    }

    fn configure_the_node(&self) {
        let text = std::fs::read_to_string(self.testbed.file()).unwrap();
        let node = format!("[[node]]\nname = \"d\"\nurl = \"{}\"\n", self.url);
        std::fs::write(self.testbed.file(), text + &node).unwrap();
    }

    fn plan(&self, url: &str) -> Run {
        let plan = self.testbed.folder.path().join("plan.json");
        let plan = plan.to_str().unwrap();
        self.testbed
            .run(&["plan", "add", "d", "--url", url, "--out", plan])
    }

    fn apply(&self) -> Run {
        self.testbed.shell("ringlock apply plan.json")
    }

    /// Asserts that every lock is still held, and that its command ends well. Returns what the
    /// holders have said.
    fn end(self) -> String {
        let listed = || {
            let run = self.testbed.run(&["locks", "-o", "name"]);
            run.stdout.lines().count()
        };
        until("all are held", || listed() == HOLDERS);
        let ends = self.holders.into_iter().map(|job| job.end(true));
        let ends: Vec<Run> = ends.collect();
        let is_lost = |run: &&Run| {
            run.code != 0
                || ["was lost", "has ended"]
                    .iter()
                    .any(|it| run.stderr.contains(it))
        };
        assert!(!ends.iter().any(|run| is_lost(&run)), "{ends:?}");
        ends.into_iter().map(|run| run.stderr).collect()
    }
}

#[test]
fn routers_read_the_login_of_a_new_node() {
    let scene = Scene::new("ringlock.toml");
    // The running routers cannot know a password that only the plan was given.
    let refused = scene.plan(&scene.url);
    assert_eq!(refused.code, 3, "{refused:?}");
    assert!(
        refused
            .stderr
            .contains("configuration file of every router"),
        "{refused:?}"
    );
    scene.configure_the_node();
    let planned = scene.plan(&scene.url.replace(":two@", ""));
    assert_eq!(planned.code, 0, "{planned:?}");
    let applied = scene.apply();
    assert_eq!(applied.code, 0, "{applied:?}");
    let moved = (0..HOLDERS).filter(|n| {
        let run = scene.testbed.run(&["route", &format!("k{n}"), "--json"]);
        run.json()["owner"] == "d"
    });
    assert!(moved.count() > 0, "some leases have moved");
    assert_eq!(scene.end(), "");
}

#[test]
fn a_change_that_would_lose_leases_is_rolled_back() {
    let scene = Scene::new("forgotten.toml");
    scene.configure_the_node();
    assert_eq!(scene.plan(&scene.url).code, 0);
    let stopped = scene.apply();
    assert_eq!(stopped.code, 5, "{stopped:?}");
    assert!(
        stopped.stderr.contains("cannot log in to a new node"),
        "{stopped:?}"
    );
    let said = scene.end();
    for reported in [
        "adding node d was rolled back",
        "forgotten.toml",
        "WRONGPASS",
    ] {
        assert!(said.contains(reported), "{reported}: {said}");
    }
}

#[test]
fn a_plan_finds_other_credentials_in_a_url_list_and_behind_a_restricted_user() {
    let scene = Scene::new("ringlock.toml");
    let config = Config::load(scene.testbed.file()).unwrap();
    let members: Vec<&str> = config.nodes.iter().map(|node| &*node.url).collect();
    let assert_warns = |url: &str| {
        let nodes = format!("{},{url}", members.join(","));
        let run = scene
            .testbed
            .run(&["plan", "add", "d", "--url", url, "--nodes", &nodes]);
        assert_eq!(run.code, 0, "{run:?}");
        assert!(
            run.stderr
                .contains("rejects the credentials of the other nodes"),
            "{run:?}"
        );
    };
    assert_warns(&scene.url);
    for pattern in ["~app:*", "~ringlock!*"] {
        set_user(&scene.url, &["own", "on", ">two", "~*", "&*", "+@all"]);
        set_user(&scene.url, &["default", ">one", "resetkeys", pattern]);
        assert_warns(&scene.url.replace("//:", "//own:"));
    }
    assert_eq!(scene.end(), "");
}

fn set_user(url: &str, rules: &[&str]) {
    let mut admin = redis::Client::open(url).unwrap().get_connection().unwrap();
    redis::cmd("ACL")
        .arg("SETUSER")
        .arg(rules)
        .exec(&mut admin)
        .unwrap();
}

#[test]
fn a_printed_url_is_said_to_lack_its_credentials() {
    let servers = [(); 2].map(|()| RedisServer::start_on_tcp(&["--requirepass", "pw"]));
    let urls = servers
        .each_ref()
        .map(|(_, port)| format!("redis://:pw@127.0.0.1:{port}"));
    let testbed = Testbed::from_servers(servers.map(|(server, _)| server).into(), 1);
    let times = "max_ttl = \"1s\"\nview_lease = \"1s\"";
    testbed.configure(&urls[..1], 1, times);
    assert_eq!(testbed.run(&["init", "--now"]).code, 0);
    let plan = format!("ringlock plan add b --url {} --out plan.json", urls[1]);
    for command in [&*plan, "ringlock apply plan.json"] {
        let run = testbed.shell(command);
        assert!(run.stdout.contains("shown without credentials"), "{run:?}");
    }
    testbed.configure(&[urls[0].clone(), urls[1].replace(":pw@", "")], 1, times);
    let (status, _) = testbed.both(&["status"], 4);
    assert!(
        status.starts_with("no key can be locked by a new process"),
        "{status}"
    );
}

#[test]
fn a_node_that_is_listed_before_it_joins_fails_no_check() {
    for has_file in [true, false] {
        let testbed = Testbed::short(4, 3, 1);
        let urls = testbed.urls();
        let plan = testbed.plan(&["add", "d", "--url", &urls[3]]);
        testbed.configure(&urls, 1, crate::support::testbed::SHORT);
        let list = urls.join(",");
        let source: &[&str] = if has_file { &[] } else { &["--nodes", &list] };
        for command in ["status", "doctor", "init"] {
            let run = testbed.run(&[source, &[command]].concat());
            let text = format!("{run:?}");
            assert!(run.code == 0 && !text.contains("retired"), "{text}");
            assert!(
                text.contains("pending") || text.contains("about to join"),
                "{text}"
            );
        }
        let run = testbed.run(&[source, &["apply", &plan, "--json"]].concat());
        assert_eq!(run.json()["differences"], serde_json::json!([]), "{run:?}");
    }
}

#[test]
fn an_abort_reports_the_node_that_the_urls_still_list() {
    let testbed = Testbed::with_times(4, 3, 1, "");
    let urls = testbed.urls();
    let plan = testbed.plan(&["add", "d", "--url", &urls[3]]);
    testbed.interrupt(&["apply", &plan], crate::support::testbed::JOINT);
    let run = testbed.run(&["--nodes", &urls.join(","), "abort", "--json"]);
    let expected = ["node d is in the configuration but not in the cluster"];
    assert_eq!(
        run.json()["differences"],
        serde_json::json!(expected),
        "{run:?}"
    );
}
