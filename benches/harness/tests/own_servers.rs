//! `ringlock-bench` on servers that it did not start.

#![allow(clippy::unwrap_used, reason = "a test panics where it fails")]

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use redis::cmd;
use ringlock_test_support::process::signal;
use ringlock_test_support::{RedisServer, TEST_TIMEOUT, wait_until};
use serde_json::Value;
use tempfile::tempdir;

const PASSWORD: &str = "example-secret";

fn bench(folder: &Path, arguments: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ringlock-bench"));
    command
        .current_dir(folder)
        .args(["--quick", "--out", "out", "--keys", "100"]);
    command.args(arguments.split(' '));
    command
}

/// Returns the exit code and everything that was printed.
fn run(mut command: Command) -> (i32, String) {
    let output = command.output().unwrap();
    (
        output.status.code().unwrap(),
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
    )
}

fn keys(server: &RedisServer) -> Vec<String> {
    cmd("KEYS").arg("*").query(&mut server.client()).unwrap()
}

#[test]
fn a_workload_runs_on_a_configured_cluster_with_tls_and_leaves_no_key_or_secret() {
    let folder = tempdir().unwrap();
    let write = |name: &str, text: &str| {
        let path = folder.path().join(name);
        fs::write(&path, text).unwrap();
        path.display().to_string()
    };
    let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let certificate = write("cert.pem", &issued.cert.pem());
    let key = write("key.pem", &issued.signing_key.serialize_pem());
    let password_file = write("password", PASSWORD);
    let mut config = format!("[tls]\nca = {certificate:?}\n");
    let servers = ["a", "b", "c", "d"].map(|name| {
        let tls = [
            "--tls-cert-file",
            &certificate,
            "--tls-key-file",
            &key,
            "--tls-auth-clients",
            "no",
        ];
        let (server, port) = RedisServer::start_on_tls(&tls);
        server.set_user(
            "app",
            &[
                "on",
                &format!(">{PASSWORD}"),
                "~bench-*",
                "&bench-*",
                "+@all",
            ],
        );
        cmd("SET")
            .arg(&["ringlock:live", "holder"])
            .exec(&mut server.client())
            .unwrap();
        config += &format!("[[node]]\nname = '{name}'\nurl = 'rediss://127.0.0.1:{port}'\n");
        config += &format!("username = 'app'\npassword_file = {password_file:?}\n");
        server
    });
    write("ringlock.toml", &config);

    let workload = "--config ringlock.toml --rounds 1 --turn 1s --tasks 4 --routers 2 --hold 20ms --zipf 0.5 --rate 20";
    let (code, mut shown) = run(bench(folder.path(), workload));
    assert_eq!(code, 0, "{shown}");

    let read = |name| fs::read_to_string(folder.path().join("out").join(name)).unwrap();
    let report: Value = serde_json::from_str(&read("report.json")).unwrap();
    let rows = report["measurements"].as_array().unwrap();
    let nodes: Vec<_> = rows
        .iter()
        .map(|row| row["nodes"].as_u64().unwrap())
        .collect();
    let (all, streams) = ([1, 1, 4, 4, 3].as_slice(), [1, 1].as_slice());
    assert_eq!(nodes, [all, streams, all].concat(), "{shown}");
    assert!(shown.contains("a stream against rslock's"), "{shown}");
    for row in rows {
        assert!(
            row["pairs_per_s"]
                .as_f64()
                .is_some_and(|rate| rate > 0.0 && rate <= 200.0),
            "{shown}"
        );
    }
    shown.extend(["report.json", "report.html", "report.csv"].map(read));
    assert!(!shown.contains(PASSWORD));
    for server in &servers {
        assert_eq!(keys(server), ["ringlock:live"]);
    }
}

#[test]
fn a_fixed_rate_is_never_exceeded_and_gets_a_verdict() {
    let (folder, server) = (tempdir().unwrap(), RedisServer::start());
    let arguments = format!(
        "--nodes {} --only rate --rate 20 --rounds 1 --turn 1s",
        server.admin_url()
    );
    let (code, shown) = run(bench(folder.path(), &arguments));
    assert!(
        code == 0 && shown.contains("At 20 locks/s, ringlock sharded "),
        "{shown}"
    );
    // Two contenders take 25 locks each. An identity check may add a SET to each of ringlock's requests.
    assert!((25..150).contains(&server.call_count("set")));
    let (_, shown) = run(bench(
        folder.path(),
        &format!("{arguments} --hot-share 1 --hold 100ms"),
    ));
    assert!(
        shown.contains("ringlock sharded does not keep up"),
        "{shown}"
    );
}

#[test]
fn an_interrupted_run_leaves_no_key() {
    let (folder, server) = (tempdir().unwrap(), RedisServer::start());
    let mut command = bench(
        folder.path(),
        &format!("--nodes {} --tasks 8 --hold 2s", server.admin_url()),
    );
    let mut child = command.stderr(Stdio::null()).spawn().unwrap();
    wait_until(4 * TEST_TIMEOUT, "locks are held", || {
        keys(&server).len() > 8
    });
    assert!(signal(&child, "-INT"));
    assert_eq!(child.wait().unwrap().code(), Some(3));
    assert_eq!(keys(&server), [""; 0]);
}

fn first_fence_key(server: &RedisServer) -> String {
    // The check of the user's rights writes a short-lived fence key too, outside the data.
    let is_fence_key = |key: &String| key.contains("-data-") && key.ends_with("}!f");
    let find = || keys(server).into_iter().find(is_fence_key);
    wait_until(4 * TEST_TIMEOUT, "a write is fenced", || find().is_some());
    find().unwrap()
}

#[test]
fn batches_run_in_both_modes_and_leave_no_key() {
    let (folder, servers) = (tempdir().unwrap(), [(); 3].map(|()| RedisServer::start()));
    let nodes = servers.each_ref().map(RedisServer::admin_url).join(",");
    let arguments = format!("--nodes {nodes} --only batches --rounds 1 --turn 200ms");
    let (code, shown) = run(bench(folder.path(), &arguments));
    assert_eq!(code, 0, "{shown}");
    for mode in ["sharded", "quorum"] {
        for contender in ["ringlock", "ringlock fenced"] {
            let ratio = format!("batches of 256, {mode}, 4 tasks: {contender} against rslock");
            assert!(shown.contains(&ratio), "{shown}");
        }
    }
    for server in &servers {
        assert_eq!(keys(server), [""; 0]);
    }
}

#[test]
fn interrupted_batches_leave_no_data_or_fence_key() {
    let (folder, server) = (tempdir().unwrap(), RedisServer::start());
    let arguments = format!("--nodes {} --only batches --rounds 50", server.admin_url());
    let mut command = bench(folder.path(), &arguments);
    let mut child = command.stderr(Stdio::null()).spawn().unwrap();
    first_fence_key(&server);
    assert!(signal(&child, "-INT"));
    assert_eq!(child.wait().unwrap().code(), Some(3));
    assert_eq!(keys(&server), [""; 0]);
}

#[test]
fn a_late_write_of_a_batch_fails_the_run() {
    let (folder, server) = (tempdir().unwrap(), RedisServer::start());
    let arguments = format!("--nodes {} --only batches --rounds 50", server.admin_url());
    let command = bench(folder.path(), &arguments);
    let running = std::thread::spawn(|| run(command));
    let later_holder = redis::Cmd::set(first_fence_key(&server), u64::MAX);
    later_holder.exec(&mut server.client()).unwrap();
    let (code, shown) = running.join().unwrap();
    assert!(code == 3 && shown.contains("STALEFENCE"), "{shown}");
    assert_eq!(keys(&server), [""; 0]);
}

#[test]
fn a_restart_of_a_server_fails_the_run() {
    let (folder, mut server) = (tempdir().unwrap(), RedisServer::start());
    let arguments = format!(
        "--nodes {} --only overview --tasks 8 --hold 200ms --turn 4s",
        server.admin_url()
    );
    let command = bench(folder.path(), &arguments);
    let running = std::thread::spawn(|| run(command));
    wait_until(4 * TEST_TIMEOUT, "locks are held", || {
        keys(&server).len() > 8
    });
    server.restart();
    let (code, shown) = running.join().unwrap();
    assert!(code == 3 && shown.contains("has restarted"), "{shown}");
}

#[test]
fn a_full_server_is_named() {
    let (folder, server) = (
        tempdir().unwrap(),
        RedisServer::start_with(&["--maxmemory", "1"]),
    );
    let (code, shown) = run(bench(
        folder.path(),
        &format!("--nodes {}", server.admin_url()),
    ));
    assert!(
        code == 3 && shown.contains("node 1 of 1: the server refuses writes"),
        "{shown}"
    );
}

#[test]
fn a_run_that_skips_every_scene_fails() {
    let (folder, server) = (tempdir().unwrap(), RedisServer::start());
    let (code, shown) = run(bench(
        folder.path(),
        &format!("--nodes {} --only fleet", server.admin_url()),
    ));
    assert!(
        code == 3 && shown.contains("nothing was measured"),
        "{shown}"
    );
}

#[test]
fn an_empty_turn_fails_the_run() {
    let (folder, server) = (tempdir().unwrap(), RedisServer::start());
    server.set_user("default", &["-hincrby"]);
    let arguments = format!(
        "--nodes {} --only overview --tasks 1 --turn 50ms",
        server.admin_url()
    );
    let (code, shown) = run(bench(folder.path(), &arguments));
    assert!(
        code == 3 && shown.contains("no lock was acquired"),
        "{shown}"
    );
    assert_eq!(keys(&server), [""; 0]);
}

#[test]
fn the_advice_for_a_restricted_user_works() {
    let (folder, server) = (tempdir().unwrap(), RedisServer::start());
    let rules = ringlock_test_support::least_user(PASSWORD);
    server.set_user(
        "ringlock",
        &Vec::from_iter(rules[2..].iter().map(String::as_str)),
    );
    let url = format!(
        "unix://{}?user=ringlock&pass={PASSWORD}",
        server.socket().display()
    );
    let arguments = format!("--nodes {url} --tasks 2 --hold 5ms --rounds 1 --turn 1s");
    let (code, shown) = run(bench(folder.path(), &arguments));
    assert_eq!(code, 3, "{shown}");
    let (_, advice) = shown.trim().split_once("ACL SETUSER USERNAME ").unwrap();
    server.set_user("ringlock", &Vec::from_iter(advice.split(' ')));
    let (code, shown) = run(bench(folder.path(), &arguments));
    assert!(code == 0 && shown.contains("against rslock"), "{shown}");

    // The scene `batches` was skipped, and has advice of its own.
    let (_, advice) = shown.split_once("ACL SETUSER USERNAME ").unwrap();
    let advice = advice.lines().next().unwrap();
    server.set_user("ringlock", &Vec::from_iter(advice.split(' ')));
    let (code, shown) = run(bench(folder.path(), &format!("{arguments} --only batches")));
    assert!(code == 0 && shown.contains("ringlock fenced"), "{shown}");

    server.set_user("ringlock", &["-scan"]);
    let (code, shown) = run(bench(folder.path(), &arguments));
    assert!(
        code == 0 && !shown.contains("may still have keys"),
        "{shown}"
    );
    for key in keys(&server) {
        let ttl: i64 = cmd("PTTL").arg(&key).query(&mut server.client()).unwrap();
        assert_ne!(ttl, -1, "{key} never expires");
    }
}

#[test]
fn an_impossible_workload_is_refused_at_once() {
    let folder = tempdir().unwrap();
    let misplaced_url = format!("redis://:{PASSWORD}@127.0.0.1:1");
    for arguments in [
        "--replicas 7",
        "--ttl 1ms",
        "--routers 9 --tasks 8",
        "--zipf 1 --only lone",
        "--turn 0s",
        &misplaced_url,
    ] {
        let (code, shown) = run(bench(folder.path(), arguments));
        assert!(
            code == 2 && !shown.contains(PASSWORD),
            "{arguments}: {shown}"
        );
    }
}
