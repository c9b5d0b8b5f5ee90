//! A router of another version in the fleet, from the CLI that `TORTURE_CLI` names. It takes part in every
//! decision, but its own lock is not checked.

use std::process::Output;

use ringlock_test_support::name;
use tempfile::NamedTempFile;
use tokio::time::sleep;

use super::TTL;

/// The settings of [`super::connect_router`].
const SETTINGS: &str = "
override = [{ prefix = 'quorum/', replicas = 3 }]
permits = [{ prefix = 'sharded/', permits = 1 }, { prefix = 'quorum/', permits = 1 }]
[router]
failover = true
shared_leases = true
init = 'never'
";

pub(super) struct OtherVersion {
    cli: String,
    config: NamedTempFile,
}

impl OtherVersion {
    /// Lets the other version create the cluster, because it may not read the format that this one would choose.
    pub(super) async fn create_cluster(urls: &[String]) -> Option<Self> {
        let cli = std::env::var("TORTURE_CLI").ok()?;
        let times = ["ttl", "max_ttl", "view_lease"].map(|it| format!("{it} = '{TTL:?}'\n"));
        let node = |(index, url)| format!("[[node]]\nname = '{}'\nurl = '{url}'\n", name(index));
        let nodes: String = urls.iter().enumerate().map(node).collect();
        let config = NamedTempFile::new().unwrap();
        std::fs::write(&config, format!("{SETTINGS}{}{nodes}", times.concat())).unwrap();
        let other = Self { cli, config };
        for words in [&["init", "--now"][..], &["exec", "other", "--", "true"]] {
            let done = other.command(words).await;
            assert!(done.status.success(), "{done:?}");
        }
        Some(other)
    }

    /// Runs as a service, or as short jobs.
    pub(super) async fn run(self, has_jobs: bool) {
        let seconds = if has_jobs { "0" } else { "600" };
        loop {
            let done = self
                .command(&["exec", "-n", "other", "--", "sleep", seconds])
                .await;
            assert_ne!(done.status.code(), Some(2), "{done:?}");
            sleep(TTL / 3).await;
        }
    }

    async fn command(&self, words: &[&str]) -> Output {
        let mut command = tokio::process::Command::new(&self.cli);
        command
            .args(words)
            .env("RINGLOCK_CONFIG", self.config.path());
        command.kill_on_drop(true).output().await.unwrap()
    }
}
