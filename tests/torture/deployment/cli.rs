//! Command lines and config files of the real CLI.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use ringlock::Config;
use ringlock_test_support::RedisServer;
use ringlock_test_support::server::url_of;

use crate::history::Setup;
use crate::layout::Layout;
use crate::server::has_state;
use crate::settings::{MAX_TTL, PERMITS, SEMAPHORE, VIEW_LEASE};

/// The `max_ttl` of [`Setup::ShortMaxTtl`].
const OLD_MAX_TTL: Duration = Duration::from_millis(600);

/// Returns the CLI in `TORTURE_CLI`, such as a released version, or else this build's.
pub(crate) fn program() -> PathBuf {
    let program = std::env::var("TORTURE_CLI").ok();
    let program = program.as_deref().or(option_env!("CARGO_BIN_EXE_ringlock"));
    program.expect("this test needs the feature `cli`").into()
}

pub(super) struct Cli {
    program: PathBuf,
    layout: Layout,
    urls: BTreeMap<String, String>,
    /// The server at the address of [`Setup::OldAddress`].
    former: RedisServer,
    directory: PathBuf,
    files: AtomicU32,
}

impl Cli {
    pub(super) fn new(layout: Layout, urls: Vec<(String, String)>, directory: &Path) -> Self {
        Self {
            program: program(),
            layout,
            urls: urls.into_iter().collect(),
            former: RedisServer::start(),
            directory: directory.into(),
            files: AtomicU32::new(0),
        }
    }

    /// Returns the path of a new scratch file.
    pub(super) fn scratch_file(&self, extension: &str) -> PathBuf {
        let number = self.files.fetch_add(1, Ordering::Relaxed);
        self.directory.join(format!("cli-{number}.{extension}"))
    }

    /// Returns a command that is configured by `setup`, and still lacks its subcommand.
    pub(super) fn command(&self, setup: &Setup) -> Command {
        let mut command = Command::new(&self.program);
        command
            .env_remove("RINGLOCK_CONFIG")
            .env_remove("RINGLOCK_NODES");
        command.stdin(Stdio::null()).stdout(Stdio::null());
        if let Setup::Urls(nodes) = setup {
            let urls: Vec<&str> = nodes.iter().map(|node| &*self.urls[node]).collect();
            command.arg("--nodes").arg(urls.join(","));
        } else {
            let (path, text) = (self.scratch_file("toml"), self.config_file(setup));
            // A job that fails on a syntax error would test nothing.
            text.parse::<Config>().expect("a valid config file");
            std::fs::write(&path, text).expect("a file");
            command.arg("--config").arg(path);
        }
        command
    }

    /// Returns the URL of the former server. If a job has admitted that server, it is emptied
    /// first, because later jobs would merely refuse to mix two clusters.
    fn old_url(&self) -> String {
        let socket = self.former.socket();
        if has_state(&socket, "doc") {
            let flushed = redis::cmd("FLUSHALL").exec(&mut self.former.client());
            flushed.expect("a server without faults");
        }
        url_of(&socket)
    }

    fn config_file(&self, setup: &Setup) -> String {
        let (nodes, replicas) = match setup {
            Setup::FewerNodes(nodes) => (nodes.clone(), 1),
            _ => (self.layout.names(), self.layout.replicas),
        };
        let max_ttl = match setup {
            Setup::ShortMaxTtl => OLD_MAX_TTL.as_millis(),
            _ => MAX_TTL.as_millis(),
        };
        let mut text = format!(
            "[[permits]]\nprefix = \"{SEMAPHORE}\"\npermits = {PERMITS}\n\
             [router]\nreplicas = {replicas}\nshared_leases = true\n\
             ttl = \"{max_ttl}ms\"\nmax_ttl = \"{max_ttl}ms\"\nview_lease = \"{}ms\"\n",
            VIEW_LEASE.as_millis()
        );
        if self.layout.has_key_prefix && *setup != Setup::NoKeyPrefix {
            writeln!(text, "key_prefix = {:?}", self.layout.key_prefix()).expect("a string");
        }
        if self.layout.continues {
            text += "on_data_loss = \"continue\"\n";
        }
        for node in nodes {
            let url = match setup {
                Setup::OldAddress(moved) if *moved == node => self.old_url(),
                _ => self.urls[&node].clone(),
            };
            writeln!(text, "[[node]]\nname = {node:?}\nurl = {url:?}").expect("a string");
        }
        text
    }
}
