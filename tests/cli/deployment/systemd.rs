//! The systemd drop-in of the examples protects leases when the test plays systemd on local servers.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use ringlock::Config;
use ringlock::unstable::parse_duration;
use ringlock_test_support::{RedisServer, TEST_TIMEOUT, name};

use crate::support::renewed_leases::RenewedLeases;
use crate::support::testbed::{Run, Testbed};

const DROP_IN: &str = include_str!("../../../examples/systemd/seal.conf");

/// Returns the rest of the last line that begins with `start`.
fn setting(start: &str) -> &'static str {
    let mut lines = DROP_IN.lines().rev();
    lines.find_map(|it| it.strip_prefix(start)).unwrap()
}

/// Runs the drop-in's command for a server that `is_running`.
fn stop(config: &Path, node: &str, is_running: bool) -> Run {
    let script = setting("ExecStop=-+/bin/sh -c '")
        .strip_suffix('\'')
        .unwrap();
    assert!(
        !script.replace("$$", "").contains(['$', '%', '\\']),
        "systemd expands these"
    );
    let script = (script.replace("$$", "$"))
        .replace("/usr/local/bin/ringlock", env!("CARGO_BIN_EXE_ringlock"))
        .replace("/etc/ringlock/ringlock.toml", config.to_str().unwrap());
    let mut command = Command::new("/bin/sh");
    command.args(["-c", &script]).env_clear().env("NODE", node);
    command.env("SEAL_TIMEOUT", setting("Environment=SEAL_TIMEOUT="));
    command.envs(is_running.then_some(("MAINPID", "1")));
    Run::from_output(command.output().unwrap())
}

fn testbed() -> Testbed {
    let servers = (0..4).map(|_| RedisServer::start_with(&["--save", "900 1"]));
    let testbed = Testbed::from_servers(servers.collect(), 3);
    testbed.configure(&testbed.urls(), 3, "max_ttl = \"3s\"\nview_lease = \"3s\"");
    testbed.amend("\nttl = \"1s\"", "\nttl = \"3s\"");
    assert_eq!(testbed.run(&["init", "--now"]).code, 0);
    testbed
}

#[test]
fn servers_that_are_upgraded_together_restart_in_turn_and_lose_no_lease() {
    let mut testbed = testbed();
    let (config, names) = (testbed.file(), Vec::from_iter((0..4).map(name)));
    let leases = RenewedLeases::acquire(&Config::load(&config).unwrap(), &names);
    std::thread::scope(|machines| {
        for (server, node) in testbed.servers.iter_mut().zip(&names) {
            machines.spawn(|| {
                let run = stop(&config, node, true);
                assert_eq!(run.code, 0, "{run:?}");
                server.terminate();
                server.spawn();
            });
        }
    });
    assert_eq!(leases.losses(), [""; 0]);
}

#[test]
fn a_server_that_has_crashed_is_restarted_at_once() {
    let mut testbed = testbed();
    testbed.servers[0].kill();
    let started = Instant::now();
    assert_eq!(stop(&testbed.file(), "a", false).code, 0);
    assert!(started.elapsed() < TEST_TIMEOUT);
}

#[test]
fn systemd_waits_for_the_seal_and_the_shutdown() {
    let time = |start| parse_duration(setting(start)).unwrap();
    assert!(time("TimeoutStopSec=") >= time("Environment=SEAL_TIMEOUT=") + Duration::from_secs(90));
}
