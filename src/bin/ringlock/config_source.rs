//! Selects the configuration source: a file or a list of node URLs.

use std::ffi::OsString;
use std::fmt;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::time::SystemTime;

use clap::Args;
use futures_util::stream::{FuturesUnordered, StreamExt};
use ringlock::{Config, NodeConfig, OnDataLoss};
use ringlock_proto::escape::shell_quote;
use ringlock_proto::membership::identity::{identify, member_at};
use ringlock_proto::membership::topology::Topology;
use ringlock_proto::membership::view::View;

use crate::cluster::{Cluster, Inspection, Node, ServerReport, key_prefix, newest};
use crate::output::{Exit, Failure};

/// The default name of the configuration file.
const FILE: &str = "ringlock.toml";

/// How long to wait for the other nodes after one has reported a view.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(200);

/// Options that select the configuration.
#[derive(Args, Clone, Debug)]
pub(crate) struct SourceOptions {
    /// The configuration file; can also be set with RINGLOCK_CONFIG. If neither a file nor nodes
    /// are given, ringlock looks for ringlock.toml in the current directory, ~/.config/ringlock and
    /// /etc/ringlock.
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,

    /// Node URLs to use instead of a configuration file; can also be set with RINGLOCK_NODES.
    #[arg(long = "nodes", global = true, value_name = "URL,URL,…")]
    pub(crate) urls: Option<String>,
}

impl SourceOptions {
    /// Merges in options that appear later on the command line.
    pub(crate) fn add(&mut self, later: Self) {
        self.config = later.config.or_else(|| self.config.take());
        self.urls = later.urls.or_else(|| self.urls.take());
    }

    /// Adds `--config`, if given, to each command in `advice`, which could otherwise act on the
    /// default file's cluster. `--nodes` is not added, because the list may be what is wrong.
    pub(crate) fn qualify_with_file(&self, advice: &str) -> String {
        match ConfigSource::named(self) {
            Ok(Some(source @ ConfigSource::File { .. })) => source.qualify(advice),
            _ => advice.into(),
        }
    }
}

/// The source of the configuration, and how it was selected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ConfigSource {
    File {
        path: PathBuf,
        named_by: &'static str,
    },
    Nodes {
        urls: String,
        named_by: &'static str,
    },
}

impl ConfigSource {
    /// Selects the source. The order of precedence is the command line, the environment, then the
    /// default file locations.
    pub(crate) fn choose(options: &SourceOptions) -> Result<Self, Failure> {
        match Self::named(options)? {
            Some(source) => Ok(source),
            None => search(&default_directories()),
        }
    }

    /// Returns the settings other than the nodes, or the defaults if there is no configuration.
    pub(crate) fn settings(options: &SourceOptions) -> Result<Config, Failure> {
        let source = match Self::named(options)? {
            Some(source) => Some(source),
            None => search(&default_directories()).ok(),
        };
        match source {
            Some(source @ Self::File { .. }) => source.read(),
            Some(Self::Nodes { .. }) | None => Ok(Config::default()),
        }
    }

    /// Returns the source given on the command line or in the environment.
    fn named(options: &SourceOptions) -> Result<Option<Self>, Failure> {
        let urls = variable("RINGLOCK_NODES").map(|urls| urls.to_string_lossy().into_owned());
        let given = [
            ["--config", "--nodes"],
            ["RINGLOCK_CONFIG", "RINGLOCK_NODES"],
        ];
        let values = [
            (options.config.clone(), options.urls.clone()),
            (variable("RINGLOCK_CONFIG").map(path), urls),
        ];
        for ([file, nodes], values) in given.into_iter().zip(values) {
            match values {
                (None, None) => {}
                (Some(path), None) => {
                    return Ok(Some(Self::File {
                        path,
                        named_by: file,
                    }));
                }
                (None, Some(urls)) => {
                    return Ok(Some(Self::Nodes {
                        urls,
                        named_by: nodes,
                    }));
                }
                (Some(_), Some(_)) => {
                    let message = format!("{file} and {nodes} cannot be used together");
                    return Err(Failure::new(Exit::Usage, message).next("remove one of them"));
                }
            }
        }
        Ok(None)
    }

    /// Adds this source's option to each `ringlock` command in `text`, so that the command can be
    /// run as printed. URLs that may have a password are not repeated.
    pub(crate) fn qualify(&self, text: &str) -> String {
        let (option, value) = match self {
            Self::File { path, named_by } => (named_by, path.display().to_string()),
            Self::Nodes { urls, named_by } if urls.contains('@') || urls.contains("pass") => {
                (named_by, "…".into())
            }
            Self::Nodes { urls, named_by } => (named_by, urls.clone()),
        };
        if !option.starts_with("--") {
            return text.into();
        }
        let command = format!("ringlock {option} {} ", shell_quote(&value));
        match text.strip_prefix("ringlock ") {
            Some(rest) => command + rest,
            None => text.replace("`ringlock ", &format!("`{command}")),
        }
    }

    pub(crate) fn is_file(&self) -> bool {
        matches!(self, Self::File { .. })
    }

    /// Returns `config` as it was before [`Self::complete`].
    pub(crate) fn given(&self, config: &Config) -> Config {
        let urls = (!self.is_file()).then(|| self.read().ok()).flatten();
        urls.unwrap_or_else(|| config.clone())
    }

    /// Returns when the file was last changed. A pipe has no such time, because it cannot be read again.
    pub(crate) fn modified(&self) -> Option<SystemTime> {
        let Self::File { path, .. } = self else {
            return None;
        };
        path.metadata()
            .ok()
            .filter(|it| it.is_file())?
            .modified()
            .ok()
    }

    /// Reads the configuration without contacting any server.
    pub(crate) fn read(&self) -> Result<Config, Failure> {
        match self {
            Self::File { path, .. } => Ok(Config::load(path)?),
            Self::Nodes { urls, named_by } => Ok(Config::from_addresses(urls, named_by)?),
        }
    }

    /// Reads and validates the configuration.
    pub(crate) fn checked(&self) -> Result<Config, Failure> {
        let config = self.read()?;
        config.check()?;
        Ok(config)
    }

    /// Completes a URL list with the settings stored in its cluster.
    pub(crate) async fn complete(&self, config: Config) -> Result<Config, Failure> {
        let Self::Nodes { .. } = self else {
            return Ok(config);
        };
        let seeds = config.nodes.iter().map(|node| Node::new(&config, node));
        // In-memory nodes cannot be queried from another process.
        let Ok(seeds) = seeds.collect::<Result<Vec<Node>, _>>() else {
            return Ok(config);
        };
        let reports = first_reports(&seeds).await;
        let mut answers = reports.iter().filter_map(|it| it.seen.as_ref().ok());
        // A removed node serves the view that removed it, which may be long outdated.
        let has_member = |view: &View| {
            answers
                .clone()
                .any(|it| identify(view, &it.status).is_some())
        };
        let mut view = newest(&reports).filter(has_member);
        if view.is_none() && answers.any(Inspection::has_document) {
            // Members that are not listed may be serving.
            view = Cluster::new(&config)?
                .snapshot_with_any_prefix()
                .await?
                .view;
        }
        Ok(match view {
            Some(view) => config_from_view(&config, &seeds, &reports, &view),
            None => config,
        })
    }
}

/// Inspects the nodes. Once one reports a view, nodes that do not reply within [`STRAGGLER_TIMEOUT`] are
/// skipped: the command itself waits for them.
async fn first_reports(seeds: &[Node]) -> Vec<ServerReport<'_>> {
    let mut pending_reports: FuturesUnordered<_> =
        seeds.iter().map(ServerReport::from_node).collect();
    let mut reports = Vec::new();
    while newest(&reports).is_none() {
        match pending_reports.next().await {
            Some(report) => reports.push(report),
            None => return reports,
        }
    }
    let rest = async {
        while let Some(report) = pending_reports.next().await {
            reports.push(report);
        }
    };
    // The reports that arrive before the timeout are enough.
    let _ = tokio::time::timeout(STRAGGLER_TIMEOUT, rest).await;
    reports
}

impl fmt::Display for ConfigSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File { path, named_by } => write!(f, "{}, {named_by}", path.display()),
            Self::Nodes { named_by, .. } => write!(f, "the nodes from {named_by}"),
        }
    }
}

/// The value of a variable, unless it is blank.
pub(crate) fn variable(name: &str) -> Option<OsString> {
    let is_set = |value: &OsString| !value.to_string_lossy().trim().is_empty();
    std::env::var_os(name).filter(is_set)
}

fn default_directories() -> Vec<(PathBuf, &'static str)> {
    search_directories(variable("XDG_CONFIG_HOME"), variable("HOME"))
}

/// Returns the directories to search for a configuration file, in order, each with a description.
fn search_directories(
    config_home: Option<OsString>,
    home: Option<OsString>,
) -> Vec<(PathBuf, &'static str)> {
    // The XDG specification treats a relative path as invalid.
    let config_home = config_home
        .map(PathBuf::from)
        .filter(|path| path.is_absolute());
    let own = config_home.or_else(|| Some(PathBuf::from(home?).join(".config")));
    let own = own.map(|own| (own.join("ringlock"), "the user's configuration"));
    let folders = [
        Some((PathBuf::new(), "in the current directory")),
        own,
        Some(("/etc/ringlock".into(), "the system's configuration")),
    ];
    folders.into_iter().flatten().collect()
}

/// Returns the first file that exists, even if it is unreadable.
fn search(folders: &[(PathBuf, &'static str)]) -> Result<ConfigSource, Failure> {
    let is_there = |path: &Path| {
        let found = path.symlink_metadata().map_err(|error| error.kind());
        !matches!(found, Err(ErrorKind::NotFound | ErrorKind::NotADirectory))
    };
    let mut missing = Vec::new();
    for (folder, named_by) in folders {
        let path = folder.join(FILE);
        if is_there(&path) {
            return Ok(ConfigSource::File { path, named_by });
        }
        missing.push(path.display().to_string());
    }
    let message = format!("no configuration was found at {}", missing.join(", "));
    Err(Failure::new(Exit::Usage, message).next(
        "specify the nodes with --nodes or RINGLOCK_NODES, or a file with --config or RINGLOCK_CONFIG",
    ))
}

/// Parses a path from the environment. Some env file loaders leave quotes around the value.
fn path(value: OsString) -> PathBuf {
    let path = PathBuf::from(value);
    match path
        .to_str()
        .map(|text| text.trim().trim_matches(['"', '\'']))
    {
        Some(bare) if !path.exists() => bare.into(),
        _ => path,
    }
}

/// Builds a configuration from the served view, because URLs specify neither node names nor replica
/// counts.
fn config_from_view(
    config: &Config,
    seeds: &[Node],
    reports: &[ServerReport<'_>],
    view: &View,
) -> Config {
    let topology = view.target();
    let mut others: Vec<(&NodeConfig, &Node)> = config.nodes.iter().zip(seeds).collect();
    let members = topology.nodes.iter().map(|member| {
        let nonce = view.index_of(&member.name).map(|index| view.nonce(index));
        // Match by nonce, because a server's address can differ between networks.
        let is_member = |(_, seed): &(&NodeConfig, &Node)| {
            let own = reports.iter().find(|report| report.name == seed.name);
            let own = own.and_then(|report| report.seen.as_ref().ok()?.status.nonce.as_ref());
            seed.server.address() == member.address || (own.is_some() && own == nonce)
        };
        // As in a router, a URL that gives the member's name is otherwise an alias (C11). So is
        // one that lists the member's sentinels or seeds differently.
        let in_view = NodeConfig::new(&member.name, &member.address);
        let is_alias = |(node, seed): &(&NodeConfig, &Node)| {
            (node.name == member.name || config.entries_at_address(&in_view).any(|it| it == *node))
                && member_at(view, &seed.server.address()).is_none()
        };
        let found = others.iter().position(is_member);
        let mut node = match found.or_else(|| others.iter().position(is_alias)) {
            Some(index) => others.remove(index).0.clone(),
            None => config.reach_at(&member.name, &member.address),
        };
        node.name.clone_from(&member.name);
        (node.weight, node.zone) = (member.weight, member.zone.clone());
        (node.host, node.anchor) = (member.host.clone(), member.anchor.clone());
        node
    });
    let nodes: Vec<NodeConfig> = members.collect();
    let others = others
        .into_iter()
        .map(|(node, seed)| non_member(node, seed, topology));
    let mut served = with_settings(key_prefix::adopted(config, topology), topology);
    served.nodes = nodes.into_iter().chain(others).collect();
    served
}

/// Returns the entry for a listed server outside `topology`. Its name is its host and port, which a
/// member can have inherited: as its name after a move, or as its anchor after a replacement.
fn non_member(node: &NodeConfig, seed: &Node, topology: &Topology) -> NodeConfig {
    let mut node = node.clone();
    let members = &topology.nodes;
    if members.iter().any(|it| it.name == node.name) {
        node.name = seed.server.address();
    } else if members
        .iter()
        .any(|it| it.anchor.as_ref() == Some(&node.name))
    {
        node.anchor = Some(seed.server.address());
    }
    node
}

fn with_settings(mut config: Config, topology: &Topology) -> Config {
    let router = &mut config.router;
    router.replicas = topology.replicas;
    (router.max_ttl, router.view_lease) = (topology.max_ttl(), topology.view_lease());
    router.ttl = router.ttl.min(router.max_ttl);
    router.shared_leases = topology.shared_leases;
    router.failover = topology.failover();
    if topology.on_data_loss() == OnDataLoss::Continue {
        router.on_data_loss = OnDataLoss::Continue;
    }
    (config.ring.format, config.ring.vnodes) = (topology.format, topology.vnodes);
    config.overrides.clone_from(&topology.overrides);
    config.permits.clone_from(&topology.permits);
    config
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_user_comes_before_the_system() {
        let paths = |config_home: Option<&str>, home: Option<&str>| {
            let folders = search_directories(config_home.map(Into::into), home.map(Into::into));
            let paths = folders
                .into_iter()
                .map(|(path, _)| path.display().to_string());
            paths.collect::<Vec<_>>()
        };
        let own = |own: &str| vec![String::new(), own.to_owned(), "/etc/ringlock".into()];
        assert_eq!(paths(Some("/x"), Some("/h")), own("/x/ringlock"));
        assert_eq!(paths(Some("x"), Some("/h")), own("/h/.config/ringlock"));
        assert_eq!(paths(None, None), ["", "/etc/ringlock"]);
    }

    #[test]
    fn the_first_file_that_exists_counts() {
        let home = tempfile::tempdir().unwrap();
        let folders = ["one", "two", "three"].map(|name| (home.path().join(name), name));
        let failure = search(&folders).unwrap_err();
        assert!(failure.message.contains("two/ringlock.toml"));
        for (folder, _) in &folders[1..] {
            std::fs::create_dir(folder).unwrap();
            std::fs::write(folder.join(FILE), "").unwrap();
        }
        let path = folders[1].0.join(FILE);
        let named_by = "two";
        assert_eq!(
            search(&folders).unwrap(),
            ConfigSource::File { path, named_by }
        );
    }
}
