//! Runs the manifest's pods as local processes: temporary directories replace the volumes,
//! and ports on 127.0.0.1 replace the DNS names.

use std::path::Path;
use std::process::{Command, Stdio};

use ringlock::Config;
use ringlock_test_support::RedisServer;
use serde_json::Value;
use tempfile::TempDir;

use super::manifest::{Manifest, text};
use crate::support::testbed::{Run, names};

/// The manifest's times, and the shorter ones of the test.
const TIMES: [(&str, &str); 3] = [
    ("\nttl = \"10s\"", "\nttl = \"3s\"\nnode_timeout = \"1s\""),
    ("max_ttl = \"30s\"", "max_ttl = \"3s\""),
    ("view_lease = \"10s\"", "view_lease = \"3s\""),
];

pub(super) struct Pod<'a> {
    manifest: &'a Manifest,
    pub(super) name: String,
    pub(super) server: RedisServer,
    port: u16,
    config_volume: TempDir,
}

impl<'a> Pod<'a> {
    /// Starts all pods, and initializes the cluster.
    pub(super) fn start_all(manifest: &'a Manifest) -> Vec<Self> {
        let pods = manifest.pod_names().into_iter();
        let pods: Vec<Self> = pods.map(|name| Self::start(manifest, name)).collect();
        let mut config = manifest.file("ringlock.toml").to_owned();
        for pod in &pods {
            config = replace(
                &config,
                &manifest.url(&pod.name),
                &format!("redis://127.0.0.1:{}", pod.port),
            );
        }
        for (long, short) in TIMES {
            config = replace(&config, long, short);
        }
        // No command may look up a name of the manifest.
        assert_eq!(config.matches("://").count(), pods.len(), "{config}");
        for pod in &pods {
            let volume = pod.config_volume.path();
            std::fs::write(volume.join("ringlock.toml"), &config).unwrap();
            let script = pod.with_local_paths(manifest.file("pre-stop.sh"));
            std::fs::write(volume.join("pre-stop.sh"), script).unwrap();
        }
        let init = pods[0].exec(&["ringlock", "init", "--now"]);
        assert_eq!(init.code, 0, "{init:?}");
        pods
    }

    fn start(manifest: &'a Manifest, name: String) -> Self {
        let container = manifest.container();
        assert_eq!(names(&container["command"]), ["redis-server"]);
        let mut arguments = Vec::new();
        for option in names(&container["args"]).chunks(2) {
            match option[0] {
                "--port" => assert_eq!(option[1], manifest.port()),
                "--dir" => assert_eq!(option[1], manifest.mount_path("data")),
                _ => arguments.extend(option),
            }
        }
        let (server, port) = RedisServer::start_on_tcp(&arguments);
        Self {
            manifest,
            name,
            server,
            port,
            config_volume: tempfile::tempdir().unwrap(),
        }
    }

    pub(super) fn config(&self) -> Config {
        Config::load(self.config_volume.path().join("ringlock.toml")).unwrap()
    }

    /// Runs a command in the container, like `kubectl exec`.
    pub(super) fn exec(&self, words: &[&str]) -> Run {
        Run::from_output(self.command(words).output().unwrap())
    }

    /// Runs the preStop hook with this `SEAL_TIMEOUT`, and returns its exit code.
    pub(super) fn pre_stop(&self, timeout: &str) -> i32 {
        let hook = &self.manifest.container()["lifecycle"]["preStop"];
        let mut command = self.command(&names(&hook["exec"]["command"]));
        Run::from_output(command.env("SEAL_TIMEOUT", timeout).output().unwrap()).code
    }

    pub(super) fn hook_log(&self) -> String {
        std::fs::read_to_string(self.server.directory().join("pre-stop.log")).unwrap()
    }

    /// Runs the readiness probe.
    pub(super) fn is_ready(&self) -> bool {
        let probe = names(&self.manifest.container()["readinessProbe"]["exec"]["command"]);
        let ["sh", "-c", script] = probe[..] else {
            panic!("the probe is no shell command: {probe:?}");
        };
        let port = self.port.to_string();
        let script = replace(script, &self.manifest.port(), &port);
        self.exec(&["sh", "-c", &script]).code == 0
    }

    /// Returns each node's name and state, as `ringlock status` reports them.
    pub(super) fn node_states(&self) -> Vec<(String, String)> {
        let status = self.exec(&["ringlock", "status", "--json"]).json();
        let state = |node: &Value| (text(&node["node"]).into(), text(&node["state"]).into());
        let nodes = status["nodes"].as_array().unwrap();
        nodes.iter().map(state).collect()
    }

    fn command(&self, words: &[&str]) -> Command {
        let cli_directory = Path::new(env!("CARGO_BIN_EXE_ringlock")).parent().unwrap();
        let path = std::env::var("PATH").unwrap();
        let mut command = Command::new(words[0]);
        command
            .args(words[1..].iter().map(|word| self.with_local_paths(word)))
            .stdin(Stdio::null())
            .env_clear()
            .env("PATH", format!("{}:{path}", cli_directory.display()))
            .env("HOSTNAME", &self.name);
        for variable in self.manifest.container()["env"].as_array().unwrap() {
            let value = self.with_local_paths(text(&variable["value"]));
            command.env(text(&variable["name"]), value);
        }
        command
    }

    fn with_local_paths(&self, text: &str) -> String {
        let data = self.server.directory().to_str().unwrap();
        let config = self.config_volume.path().to_str().unwrap();
        text.replace(self.manifest.mount_path("data"), data)
            .replace(self.manifest.mount_path("config"), config)
    }
}

/// Replaces a part that must be present.
#[track_caller]
fn replace(text: &str, from: &str, to: &str) -> String {
    assert!(text.contains(from), "no `{from}` in:\n{text}");
    text.replace(from, to)
}
