//! Proposes nodes for a Redis Cluster: a fixed number of hash tags per primary.

use std::collections::BTreeMap;
use std::fmt;
use std::process::ExitCode;

use ringlock::unstable::node::redis::inspect::{Facts, Server};
use ringlock::{Config, NodeConfig, NodeError, NodeErrorKind};
use ringlock_proto::membership::identity::names_redis_cluster;
use serde::Serialize;

use crate::commands::doctor::checks::partial_coverage;
use crate::node_text::NodeText;
use crate::output::{Exit, Failure, Output};

/// The number of candidate hash tags. A primary with 1% of the slots gets about ten of them.
const TAGS: usize = 1024;

/// The environment variable that replaces the password in the output.
const PASSWORD: &str = "REDIS_PASSWORD";

/// The maximum number of servers in a node's URL.
const MAX_SERVERS: usize = 9;

/// The proposed nodes for a configuration file.
#[derive(Serialize)]
struct Proposal {
    nodes: Vec<Proposed>,
}

#[derive(Serialize)]
struct Proposed {
    name: String,
    url: String,
    /// The host label. Nodes on one primary share it, so that no key has two replicas there.
    host: String,
    /// The address of the node's current primary.
    #[serde(skip)]
    primary: String,
}

/// Prints `count` nodes per primary of the Redis Cluster at `url`, which has no tag.
pub(super) async fn run(
    url: &str,
    count: usize,
    config: &Config,
    output: Output,
) -> Result<ExitCode, Failure> {
    // A URL without a scheme may be an environment variable.
    if url.contains("://") && !names_redis_cluster(url) || url.contains("?tag=") {
        let message = "--cluster needs the URL of a Redis Cluster without a tag";
        return Err(Failure::new(Exit::Usage, message).next("write redis+cluster://host:port"));
    }
    let tags: Vec<String> = (1..=TAGS).map(|number| format!("n{number}")).collect();
    let url_of = |url: &str, tag: &String| format!("{url}?tag={tag}");
    let server = |tag| {
        let node = NodeConfig::new("--cluster", url_of(url, tag));
        let server = Server::from_config(config, &node)?;
        server.ok_or_else(|| Failure::new(Exit::Usage, "in-memory nodes are not a Redis Cluster"))
    };
    let servers = tags.iter().map(server).collect::<Result<Vec<_>, _>>()?;
    let seen = async {
        let mut inspector = servers[0].open().await?;
        let facts = inspector.facts().await?;
        if facts.mode() == Some("standalone") {
            return Err(NodeError::new(
                NodeErrorKind::Unsuitable,
                "the server does not run in cluster mode",
            ));
        }
        let primaries = inspector.primaries(&servers).await?;
        let mut seeds = primaries.clone();
        // After a failover of the only primary, no other primary could redirect a new process.
        if primaries.iter().all(|it| *it == primaries[0]) {
            seeds.extend(replicas(&facts));
        }
        // Servers usually share their settings, so one is checked here; `doctor` checks each.
        Ok::<_, NodeError>((primaries, seeds, partial_coverage(&mut inspector).await))
    };
    let (primaries, seeds, coverage) = seen.await.map_err(|error| {
        Failure::new(Exit::Failed, error.to_string())
            .next("check the URL and its credentials, and specify servers of a Redis Cluster whose slots are all served")
    })?;
    let (url, has_secret) = without_password(url);
    let url = with_servers(&url, &seeds);
    let mut known: BTreeMap<&str, usize> = BTreeMap::new();
    let mut nodes: Vec<Proposed> = Vec::new();
    for (tag, primary) in tags.iter().zip(&primaries) {
        let next = known.len() + 1;
        let host = *known.entry(primary).or_insert(next);
        if nodes.iter().filter(|node| node.primary == *primary).count() < count {
            nodes.push(Proposed {
                name: tag.clone(),
                url: url_of(&url, tag),
                host: format!("primary-{host}"),
                primary: primary.clone(),
            });
        }
    }
    let proposal = Proposal { nodes };
    if output.is_structured() {
        output.report(&proposal, |_| String::new())?;
    } else {
        output.print_text(&proposal.to_string())?;
        if let Err((problem, remedy)) = coverage {
            output.note(&format!("{problem}\n  next: {remedy}"));
        }
        if has_secret {
            output.note(&format!(
                "the password is not printed: set the environment variable {PASSWORD} for each router"
            ));
        }
        output.note(&format!("nothing was changed: {}", advice(config)));
    }
    Ok(ExitCode::SUCCESS)
}

/// Says what to do with the proposal, which has none of the settings in `config`.
fn advice(config: &Config) -> &'static str {
    if config.nodes.is_empty() {
        "append these nodes to the configuration file, or save them as ringlock.toml if there is none, and run `ringlock init` with that file"
    } else {
        "the configuration already has nodes; if their cluster is in use, add new ones with `ringlock plan add`, because a file with other nodes or settings can create a second cluster"
    }
}

/// Replaces the URL's password with a variable, because others may read the saved proposal. Also
/// returns whether there was a password.
fn without_password(url: &str) -> (String, bool) {
    let parts = url.split_once("://").and_then(|(scheme, rest)| {
        let (login, hosts) = rest.rsplit_once('@')?;
        let (user, password) = login.split_once(':')?;
        Some((scheme, user, password, hosts))
    });
    match parts {
        Some((scheme, user, password, hosts)) if !password.starts_with("${") => {
            (format!("{scheme}://{user}:${{{PASSWORD}}}@{hosts}"), true)
        }
        _ => (url.into(), false),
    }
}

/// Returns the `host:port` of each replica that is connected to a primary.
fn replicas(facts: &Facts) -> Vec<String> {
    let address = |line: &str| {
        let field = |name| line.split(',').find_map(|it| it.strip_prefix(name));
        let (host, port) = (field("ip=")?, field("port=")?);
        Some(if host.contains(':') {
            format!("[{host}]:{port}")
        } else {
            format!("{host}:{port}")
        })
    };
    (0..)
        .map_while(|index| facts.info(&format!("slave{index}")))
        .filter_map(address)
        .collect()
}

/// Adds `seeds` to the URL, because its original servers may be gone when a process starts.
fn with_servers(url: &str, seeds: &[String]) -> String {
    // The whole URL may be an environment variable.
    let Some((scheme, rest)) = url.split_once("://") else {
        return url.into();
    };
    let hosts_at = rest.rfind('@').map_or(0, |at| at + 1);
    let (login, hosts) = rest.split_at(hosts_at);
    let (hosts, database) = hosts.split_at(hosts.find('/').unwrap_or(hosts.len()));
    let mut servers: Vec<&str> = hosts.split(',').collect();
    for seed in seeds {
        if servers.len() < MAX_SERVERS && !servers.contains(&&**seed) {
            servers.push(seed);
        }
    }
    let database = database.trim_end_matches('/');
    format!("{scheme}://{login}{}{database}", servers.join(","))
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for node in &self.nodes {
            let text = NodeText {
                name: &node.name,
                url: &node.url,
                host: Some(&node.host),
                ..NodeText::default()
            };
            writeln!(f, "# At {}\n{text}", node.primary)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_not_printed() {
        for (url, expected) in [
            (
                "redis+cluster://u:s3c:ret@h:1",
                "redis+cluster://u:${REDIS_PASSWORD}@h:1",
            ),
            (
                "redis+cluster://:s3cret@h",
                "redis+cluster://:${REDIS_PASSWORD}@h",
            ),
        ] {
            assert_eq!(without_password(url), (expected.into(), true));
        }
        for url in ["redis+cluster://h:1", "redis+cluster://u:${P}@h", "${URL}"] {
            assert_eq!(without_password(url), (url.into(), false));
        }
    }

    #[test]
    fn the_servers_that_answered_are_named_too() {
        let primaries = ["h:1", "i:2", "h:1", "j:3"].map(String::from);
        for (url, expected) in [
            ("redis+cluster://h:1", "redis+cluster://h:1,i:2,j:3"),
            (
                "redis+cluster://u:${P}@seed/",
                "redis+cluster://u:${P}@seed,h:1,i:2,j:3",
            ),
            (
                "valkey+cluster://h:1,i:2/3",
                "valkey+cluster://h:1,i:2,j:3/3",
            ),
            ("${URL}", "${URL}"),
        ] {
            assert_eq!(with_servers(url, &primaries), expected);
        }
        let many: Vec<String> = (0..20).map(|port| format!("h:{port}")).collect();
        let url = with_servers("redis+cluster://seed", &many);
        assert_eq!(url.split(',').count(), MAX_SERVERS);
    }
}
