//! The CLI on imitations of managed services, and on a cache.

use ringlock_test_support::RedisServer;
use ringlock_test_support::cache::ALL_KEYS;
use ringlock_test_support::service::{
    AZURE_CACHE, ENTERPRISE_SHARDED, SERVERLESS, Service, TWEMPROXY, UPSTASH,
};

use crate::support::testbed::{Run, Testbed};

/// Runs the CLI with only a URL. `line` is split at its spaces, and `ringlock` in it is the CLI again.
fn run(testbed: &Testbed, url: &str, line: &str) -> Run {
    let words = line.split(' ').map(|it| {
        if it == "ringlock" {
            env!("CARGO_BIN_EXE_ringlock")
        } else {
            it
        }
    });
    let mut command = testbed.command(&Vec::from_iter(words));
    command
        .env_remove("RINGLOCK_CONFIG")
        .env("RINGLOCK_NODES", url)
        .current_dir(&testbed.folder);
    Run::from_output(command.output().unwrap())
}

#[track_caller]
fn expect(testbed: &Testbed, url: &str, line: &str, code: i32, text: &str) {
    let run = run(testbed, url, line);
    let is_shown = run.stdout.contains(text) || run.stderr.contains(text);
    assert!(run.code == code && is_shown, "{url} {line}: {run:?}");
}

#[test]
fn every_command_works_with_continue_and_names_it_otherwise() {
    for profile in [
        Some(AZURE_CACHE),
        Some(ENTERPRISE_SHARDED),
        Some(UPSTASH),
        None,
    ] {
        let (server, port) = RedisServer::start_on_tcp(profile.map_or(&ALL_KEYS, |_| &[]));
        let service = profile.map(|it| Service::start(it, &server));
        let direct = || format!("redis://127.0.0.1:{port}?on_data_loss=continue");
        let url = service.as_ref().map_or_else(direct, Service::url);
        let testbed = Testbed::from_servers(vec![server], 1);
        let by_default = url.replace("on_data_loss=continue", "");
        for (line, code) in [
            ("exec job -- true", 3),
            ("init", 3),
            ("doctor", 4),
            ("status", 4),
        ] {
            expect(&testbed, &by_default, line, code, "?on_data_loss=continue");
        }
        let url = format!("{url}&shared_leases=true");
        for (line, code, text) in [
            ("doctor", 0, "two holders"),
            ("exec job -- ringlock exec -n job -- true", 6, "job"),
            ("exec --shared doc -- ringlock locks", 0, "doc"),
            ("plan permits api/ 1 --out plan.json", 0, "no wait"),
            ("apply plan.json", 0, ""),
            (
                "exec --permits api/x -- ringlock exec -n --permits api/x -- true",
                6,
                "permits",
            ),
            ("status", 0, "serving"),
            ("doctor", 0, "two holders"),
            ("plan on-data-loss wait", 3, "on_data_loss"),
        ] {
            expect(&testbed, &url, line, code, text);
        }
        let script = ("return redis.call('DEL', redis.call('KEYS', '*!c')[1])", 0);
        redis::cmd("EVAL")
            .arg(script)
            .exec(&mut testbed.servers[0].client())
            .unwrap();
        expect(&testbed, &url, "status", 4, "absent");
        expect(&testbed, &url, "exec -n --permits api/x -- true", 0, "");
        expect(&testbed, &url, "status", 0, "serving");
    }
}

#[test]
fn doctor_gives_the_true_reason_for_a_server_that_cannot_work() {
    let testbed = Testbed::from_servers(vec![RedisServer::start_on_tcp(&[]).0], 1);
    for (profile, reason) in [
        (SERVERLESS, "does not offer TIME in scripts"),
        (TWEMPROXY, "closes the connection at INFO"),
        (ENTERPRISE_SHARDED, "?tag=NAME"),
    ] {
        let service = Service::start(profile, &testbed.servers[0]);
        let url = format!("redis://{}?on_data_loss=continue", service.address());
        expect(&testbed, &url, "doctor", 4, reason);
        expect(&testbed, &url, "exec job -- true", 3, reason);
    }
}
