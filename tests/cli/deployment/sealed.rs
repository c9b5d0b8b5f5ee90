//! `ringlock seal`, as an operator uses it.

use ringlock::blocking::Router;
use ringlock::{Config, Released};
use ringlock_test_support::RedisServer;

use crate::support::testbed::{OTHER, TOKEN, Testbed};

fn testbed(arguments: &[&str]) -> Testbed {
    let servers = (0..3).map(|_| RedisServer::start_with(arguments));
    let testbed = Testbed::from_servers(servers.collect(), 1);
    let times = "max_ttl = \"20s\"\nview_lease = \"1s\"";
    testbed.configure(&testbed.urls(), 1, times);
    let run = testbed.run(&["init", "--now"]);
    assert_eq!(run.code, 0, "{run:?}");
    testbed
}

/// A key that the node `a` owns.
fn key_of_a(testbed: &Testbed) -> String {
    let router = Router::connect(Config::load(testbed.file()).unwrap()).unwrap();
    let mut keys = (0..).map(|number| format!("key-{number}"));
    let key = keys.find(|key| *router.route(key).unwrap().owner == *"a");
    key.unwrap()
}

#[test]
fn it_says_what_follows() {
    let testbed = testbed(&["--save", ""]);
    let key = key_of_a(&testbed);
    testbed.set(0, &key, TOKEN, 2_000);
    testbed.set(0, format!("{key}-"), OTHER, 15_000);
    let run = testbed.run(&["seal", "a"]);
    assert_eq!(run.code, 0, "{run:?}");
    for part in [
        "sealed: a",
        "1 locks expire during",
        &key,
        "SHUTDOWN SAVE",
        "budget: the server must accept writes again within",
        "routers cancel the seal if the server has not restarted in 1",
        "`ringlock seal --undo a`",
    ] {
        assert!(run.stdout.contains(part), "{part}: {run:?}");
    }
    let (table, status) = testbed.both(&["status"], 4);
    assert!(table.contains("sealed"), "{table}");
    assert_eq!(status["nodes"][0]["state"], "sealed");
    // What is deleted there now may come back with a copy of the data.
    let run = testbed.run(&["release", &format!("{key}-"), "--force"]);
    assert_eq!(run.code, 3, "{run:?}");
    assert!(run.stdout.contains("the node is sealed"), "{run:?}");
    let run = testbed.run(&["seal", "--undo", "a"]);
    assert_eq!(run.code, 0, "{run:?}");
    testbed.both(&["status"], 0);
}

#[test]
fn it_waits_for_locks_that_end() {
    let testbed = testbed(&["--save", "900 1"]);
    let key = key_of_a(&testbed);
    testbed.set(0, &key, TOKEN, 1_500);
    let run = testbed.run(&["seal", "a", "--wait", "--json"]);
    assert_eq!(run.code, 0, "{run:?}");
    let sealed = run.json();
    for list in ["ending", "unsaved", "needs_replicas"] {
        assert_eq!(sealed[list], serde_json::json!([]), "{run:?}");
    }
    assert_eq!(testbed.get(0, &key), None);
}

#[test]
fn it_warns_of_a_server_that_needs_replicas_for_writes() {
    let testbed = testbed(&["--save", ""]);
    assert_eq!(testbed.run(&["seal", "a"]).code, 0);
    let setting = ["SET", "min-replicas-to-write", "1"];
    redis::cmd("CONFIG")
        .arg(&setting)
        .exec(&mut testbed.servers[0].client())
        .unwrap();
    let (text, sealed) = testbed.both(&["seal", "a"], 0);
    assert!(
        text.contains("node a will probably miss the budget"),
        "{text}"
    );
    assert_eq!(sealed["needs_replicas"], serde_json::json!(["a"]));
}

#[test]
fn it_refuses_what_would_not_come_back() {
    let testbed = testbed(&["--save", ""]);
    let run = testbed.run(&["seal", "a", "b"]);
    assert_eq!(run.code, 3, "{run:?}");
    assert!(run.stderr.contains("max_ttl"), "{run:?}");
    let run = testbed.run(&["seal", "x"]);
    assert_eq!(run.code, 2, "{run:?}");
    testbed.both(&["status"], 0);
    let router = Router::connect(Config::load(testbed.file()).unwrap()).unwrap();
    let guard = router.acquire("k").lock().unwrap();
    assert_eq!(guard.release().unwrap(), Released::InTime);
}

#[test]
fn fewer_than_three_nodes_are_sent_to_durable() {
    for nodes in [1, 2] {
        let testbed = Testbed::new(nodes, 1);
        testbed.init();
        let run = testbed.run(&["seal", "a"]);
        assert_eq!(run.code, 3, "{run:?}");
        assert!(run.stderr.contains("`durable = true`"), "{run:?}");
    }
}

#[test]
fn it_says_when_it_cannot_list_locks() {
    let testbed = testbed(&["--save", ""]);
    let mut deny = redis::cmd("ACL");
    deny.arg(&["SETUSER", "default", "-scan"]);
    deny.exec(&mut testbed.servers[0].client()).unwrap();
    let (text, sealed) = testbed.both(&["seal", "a"], 0);
    assert!(text.contains("are not listed: SCAN failed"), "{text}");
    assert_eq!(sealed["unlisted"][0]["node"], "a");
}

#[test]
fn the_commands_that_it_prints_work_as_printed() {
    let mut testbed = testbed(&["--save", ""]);
    let file = testbed.file().display().to_string();
    let run = testbed.run(&["--config", &file, "seal", "a"]);
    let undo = run.stdout.split('`').find(|it| it.contains("--undo"));
    let undo: Vec<&str> = undo.unwrap().split(' ').collect();
    assert_eq!(undo, ["ringlock", "--config", &file, "seal", "--undo", "a"]);
    assert_eq!(testbed.run(&["doctor", "--quiet"]).code, 4);
    let ready_in = || testbed.run(&["status", "--json"]).json()["nodes"][0]["ready_in_ms"].as_u64();
    let (earlier, later) = (ready_in().unwrap(), ready_in().unwrap());
    assert!(later < earlier && earlier < 21_000, "{earlier}, {later}");
    assert_eq!(testbed.run(&undo[1..]).code, 0);
    assert_eq!(testbed.run(&["doctor", "--quiet"]).code, 0);
    testbed.servers[2].kill();
    let run = testbed.run(&["seal", "a", "--timeout", "300ms"]);
    assert_eq!(run.code, 3, "{run:?}");
    for part in ["c does not answer", "do not stop the server"] {
        assert!(run.stderr.contains(part), "{part}: {run:?}");
    }
    let (_, status) = testbed.both(&["status"], 4);
    assert_eq!(status["if_lost"], serde_json::json!(["ringlock drain c"]));
}

#[test]
fn a_node_on_which_the_user_may_not_lock_stops_a_seal() {
    let testbed = Testbed::short(3, 3, 3);
    for rights in [&["-pexpire"][..], &["+pexpire", "resetkeys", "~ringlock!*"]] {
        let mut deny = redis::cmd("ACL");
        deny.arg("SETUSER").arg("default").arg(rights);
        deny.exec(&mut testbed.servers[1].client()).unwrap();
        for (command, code) in [(&["seal", "a"][..], 3), (&["status"], 4), (&["doctor"], 4)] {
            let run = testbed.run(command);
            assert_eq!(run.code, code, "{rights:?}: {run:?}");
        }
    }
}

#[test]
fn a_seal_stays_while_the_others_cannot_vote() {
    let mut testbed = testbed(&["--save", ""]);
    assert_eq!(testbed.run(&["seal", "a"]).code, 0);
    testbed.servers[1].kill();
    let run = testbed.run(&["seal", "--undo", "a"]);
    assert!(
        run.code == 3
            && run
                .stderr
                .contains("fewer than the required 2 nodes can vote"),
        "{run:?}"
    );
    let (_, status) = testbed.both(&["status"], 4);
    assert_eq!(status["nodes"][0]["state"], "sealed");
}

#[test]
fn it_waits_for_a_node_whose_server_was_demoted() {
    let testbed = testbed(&["--save", ""]);
    let (_primary, port) = RedisServer::start_on_tcp(&[]);
    redis::cmd("REPLICAOF")
        .arg(("127.0.0.1", port))
        .exec(&mut testbed.servers[0].client())
        .unwrap();
    let began = std::time::Instant::now();
    let run = testbed.run(&["seal", "b", "--timeout", "2s"]);
    assert!(run.code == 3 && run.stderr.contains("waiting: "), "{run:?}");
    assert!(began.elapsed().as_secs() >= 2);
}

#[test]
fn a_repeated_seal_does_not_wait_for_locks() {
    let testbed = testbed(&["--save", ""]);
    testbed.set(0, key_of_a(&testbed), TOKEN, 15_000);
    assert_eq!(testbed.run(&["seal", "a"]).code, 0);
    let run = testbed.run(&["seal", "a", "--wait", "--restart-takes", "20s", "--json"]);
    assert_eq!(run.json()["ending"].as_array().unwrap().len(), 1, "{run:?}");
}
