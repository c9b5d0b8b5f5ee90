//! `examples/compose.yaml` defines the servers that `examples/ringlock.toml` lists. The test starts
//! them as the Compose file describes, without Docker.

use std::collections::BTreeMap;
use std::process::Command;

use ringlock_test_support::{RedisServer, ms};
use serde::Deserialize;

use crate::support::testbed::{Run, Testbed};

#[derive(Deserialize)]
struct Compose {
    services: BTreeMap<String, Service>,
}

#[derive(Deserialize)]
struct Service {
    command: Vec<String>,
    healthcheck: HealthCheck,
    ports: Vec<String>,
}

#[derive(Deserialize)]
struct HealthCheck {
    test: Vec<String>,
}

#[test]
fn the_composed_servers_are_a_cluster() {
    let text = include_str!("../../../examples/compose.yaml");
    let mut document: yaml_serde::Value = yaml_serde::from_str(text).unwrap();
    document.apply_merge().unwrap();
    let compose: Compose = yaml_serde::from_value(document).unwrap();

    let mut configuration = include_str!("../../../examples/ringlock.toml").to_owned();
    let mut servers = Vec::new();
    for (name, service) in &compose.services {
        let arguments: Vec<&str> = service.command.iter().map(String::as_str).collect();
        let ["redis-server", arguments @ ..] = &arguments[..] else {
            panic!("{name} runs {arguments:?}");
        };
        let [ports] = &service.ports[..] else {
            panic!("{name} has more than one port");
        };
        let published = ports.strip_suffix(":6379").unwrap();
        assert!(
            published.starts_with("127.0.0.1:"),
            "{ports} is open to others"
        );
        let (server, port) = RedisServer::start_on_tcp(arguments);
        // In its container each server has the standard port.
        let test = &service.healthcheck.test;
        assert_eq!(test[0], "CMD");
        let port = port.to_string();
        let check = Command::new(&test[1])
            .args(["-p", &port])
            .args(&test[2..])
            .output();
        assert_eq!(Run::from_output(check.unwrap()).code, 0, "{test:?}");
        configuration = configuration.replace(published, &format!("localhost:{port}"));
        servers.push(server);
    }
    assert!(!configuration.contains("127.0.0.1"), "{configuration}");

    let mut testbed = Testbed::from_servers(servers, 1);
    std::fs::write(testbed.file(), configuration).unwrap();
    // `docker compose up -d` returns before the last server answers.
    testbed.servers[0].kill();
    let doctor = testbed.command(&["doctor"]).spawn().unwrap();
    std::thread::sleep(ms(100));
    testbed.servers[0].spawn();
    let run = Run::from_output(doctor.wait_with_output().unwrap());
    assert_eq!(run.code, 0, "{run:?}");
    for arguments in [&["init", "--now"][..], &["status"]] {
        let run = testbed.run(arguments);
        assert_eq!(run.code, 0, "{run:?}");
    }
}
