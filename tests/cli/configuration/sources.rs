//! Configuration sources of the CLI: files, URLs, and text copied from the README.

use std::process::{Command, Stdio};

use crate::support::testbed::{Run, Testbed};
use crate::support::testbed::{SHORT, states};
use ringlock_test_support::RedisServer;

impl Testbed {
    /// Runs the program in the testbed's folder, with no more of an environment
    /// than these variables.
    pub(crate) fn run_in(&self, variables: &[(&str, &str)], arguments: &[&str]) -> Run {
        let output = Command::new(env!("CARGO_BIN_EXE_ringlock"))
            .args(arguments)
            .current_dir(self.folder.path())
            .env_clear()
            .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
            .envs(variables.iter().copied())
            .stdin(Stdio::null())
            .output();
        Run::from_output(output.unwrap())
    }
}

/// Exactly the README's block, but for the addresses.
#[test]
fn the_readmes_configuration_works_as_copied() {
    let readme = include_str!("../../../README.md");
    let blocks = readme.split("```toml\n").skip(1);
    let blocks: Vec<&str> = blocks
        .map(|block| block.split("```").next().unwrap())
        .collect();
    let [text] = blocks[..] else {
        panic!("{} blocks", blocks.len());
    };
    let servers: Vec<RedisServer> = (0..3).map(|_| RedisServer::start()).collect();
    let testbed = Testbed::from_servers(servers, 1);
    let mut text = text.to_owned();
    for (index, url) in testbed.urls().iter().enumerate() {
        let address = format!("\"redis://127.0.0.1:700{}\"", index + 1);
        assert!(text.contains(&address), "{text}");
        text = text.replace(&address, &format!("{url:?}"));
    }
    assert!(!text.contains("127.0.0.1"), "{text}");
    std::fs::write(testbed.file(), text).unwrap();
    let run = testbed.run_in(&[], &["init", "--now"]);
    assert_eq!(run.code, 0, "{run:?}");
    for (key, quorum) in [("orders/42", 1), ("billing/1", 2)] {
        let run = testbed.run_in(
            &[],
            &["exec", key, "--", "sh", "-c", "echo $RINGLOCK_FENCE"],
        );
        assert_eq!(run.code, 0, "{run:?}");
        assert!(run.stdout.trim().parse::<u64>().unwrap() > 0, "{run:?}");
        let run = testbed.run_in(&[], &["route", key, "--json"]);
        assert_eq!(run.json()["quorum"], quorum, "{run:?}");
    }
    let run = testbed.run_in(&[], &["doctor"]);
    assert_eq!(run.code, 0, "{run:?}");
    assert!(
        run.stdout
            .contains("ringlock.toml, in the current directory"),
        "{run:?}"
    );
}

#[test]
fn the_command_line_comes_before_the_environment_and_that_before_files() {
    let testbed = Testbed::short(2, 1, 1);
    let [a, b] = &testbed.urls()[..] else {
        panic!("two servers");
    };
    let folder = testbed.folder.path();
    let own = folder.join("home/.config/ringlock");
    std::fs::create_dir_all(&own).unwrap();
    std::fs::rename(testbed.file(), own.join("ringlock.toml")).unwrap();
    let home = folder.join("home").display().to_string();
    let file = own.join("ringlock.toml").display().to_string();
    let nowhere = ("RINGLOCK_CONFIG", "/nowhere");
    for (variables, flags, used) in [
        (&[("HOME", &*home)][..], &[][..], "the user's configuration"),
        (&[("RINGLOCK_CONFIG", &*file)], &[], "RINGLOCK_CONFIG"),
        (
            &[("RINGLOCK_NODES", &**a), ("HOME", "/")],
            &[],
            "the nodes from RINGLOCK_NODES",
        ),
        (
            &[("RINGLOCK_NODES", b), nowhere],
            &["--config", &file],
            "--config",
        ),
        (&[nowhere], &["--nodes", a], "the nodes from --nodes"),
        (
            &[("RINGLOCK_CONFIG", ""), ("HOME", &home)],
            &[],
            "the user's configuration",
        ),
    ] {
        let run = testbed.run_in(variables, &[&["doctor", "--no-init"], flags].concat());
        assert_eq!(run.code, 0, "{run:?}");
        assert!(run.stdout.contains(used), "{used}: {run:?}");
    }
    for (variables, flags, message) in [
        (&[][..], &[][..], "/etc/ringlock/ringlock.toml"),
        (
            &[nowhere, ("RINGLOCK_NODES", b)],
            &[],
            "RINGLOCK_CONFIG and RINGLOCK_NODES",
        ),
        (
            &[],
            &["--config", &file, "--nodes", b],
            "--config and --nodes",
        ),
        (
            &[],
            &["--nodes", "10.0.0.1"],
            "node 1 of --nodes: its url has no scheme",
        ),
    ] {
        let run = testbed.run_in(variables, &[&["status"], flags].concat());
        assert_eq!((run.code, &*run.stdout), (2, ""), "{run:?}");
        for part in [message, "next: "] {
            assert!(run.stderr.contains(part), "{part}: {run:?}");
        }
    }
}

/// A new cluster names its nodes by their addresses.
#[test]
fn urls_are_enough_for_a_first_lock() {
    let servers: Vec<_> = (0..3).map(|_| RedisServer::start_on_tcp(&[])).collect();
    let names: Vec<String> = servers
        .iter()
        .map(|(_, port)| format!("127.0.0.1:{port}"))
        .collect();
    let urls: Vec<String> = names.iter().map(|name| format!("redis://{name}")).collect();
    let nodes = urls.join(",");
    let nodes = [("RINGLOCK_NODES", &*nodes)];
    let testbed = Testbed::from_servers(Vec::new(), 1);
    let run = testbed.run_in(&nodes, &["init", "--now"]);
    assert_eq!(run.code, 0, "{run:?}");
    for command in [
        &["init"][..],
        &["status"],
        &["doctor"],
        &["locks"],
        &["exec", "k", "--", "true"],
    ] {
        let run = testbed.run_in(&nodes, command);
        assert_eq!(run.code, 0, "{run:?}");
    }
    let run = testbed.run_in(&nodes, &["ring", "--json"]);
    for node in run.json()["nodes"].as_array().unwrap() {
        assert!(names.iter().any(|name| node["node"] == **name), "{node}");
    }
}

/// One URL leads to a cluster that has other names and settings; no difference
/// is invented.
#[test]
fn urls_take_names_and_settings_from_the_cluster() {
    let testbed = Testbed::short(3, 3, 3);
    let one = [
        ("RINGLOCK_NODES", &*testbed.urls()[1]),
        ("RINGLOCK_INIT", "never"),
    ];
    for command in ["status", "doctor", "init", "readmit"] {
        let run = testbed.run_in(&one, &[command]);
        assert_eq!(run.code, 0, "{run:?}");
    }
    let json = testbed.run_in(&one, &["status", "--json"]).json();
    assert_eq!(states(&json), ["a", "b", "c"].map(|name| (name, "serving")));
    let run = testbed.run_in(&one, &["exec", "k", "--ttl", "1s", "--", "true"]);
    assert_eq!(run.code, 0, "{run:?}");
    // One that is silent has its name as well.
    let all = testbed.urls().join(",");
    testbed.servers[1].freeze();
    let json = testbed.run_in(&[("RINGLOCK_NODES", &all)], &["status", "--json"]);
    testbed.servers[1].thaw();
    let expected = [("a", "serving"), ("b", "unreachable"), ("c", "serving")];
    assert_eq!(states(&json.json()), expected);
    // A server that is no member is shown as what it is.
    let other = RedisServer::start();
    let both = format!("{},{}", testbed.urls()[0], other.url());
    let run = testbed.run_in(&[("RINGLOCK_NODES", &both)], &["status", "--json"]);
    let json = run.json();
    let exec = testbed.run_in(
        &[("RINGLOCK_NODES", &both)],
        &["exec", "k", "--ttl", "1s", "--", "true"],
    );
    assert_ne!(exec.code, 0, "{exec:?}");
    assert_eq!(run.code, 4, "a connect refuses these URLs: {run:?}");
    assert!(
        states(&json).iter().any(|(_, state)| *state == "pending"),
        "{json}"
    );
    // Changes take the settings from the cluster as well.
    testbed.configure(&testbed.urls(), 3, SHORT);
    let run = testbed.run_in(&one, &["plan", "remove", "a", "--and", "replicas", "1"]);
    assert_eq!(run.code, 0, "{run:?}");
}
