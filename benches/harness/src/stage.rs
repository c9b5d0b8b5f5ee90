//! The nodes of a run, and the contenders on them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use ringlock::Config;
use ringlock::unstable::node::redis::inspect;

use super::contenders::fleet::ROUTERS;
use super::contenders::routed::Routed;
use super::control::Wiring;
use super::keys::KeySpace;
use super::load::{Checked, Contender};
use super::probe::Probe;
use super::proxy::{self, Proxy};
use super::servers::Server;
use crate::deployment::Deployment;
use crate::{Fault, cleanup};

/// How many servers the benchmark starts if the user names none.
pub(crate) const LOCAL_NODES: usize = 5;

/// The nodes that the contenders share.
pub(crate) struct Stage {
    pub(crate) nodes: Vec<StageNode>,
    deployment: Deployment,
    /// Empty for in-memory nodes and for nodes that the user named.
    servers: Vec<Server>,
    pub(crate) keys: usize,
    pub(crate) hot_share: f64,
    /// Distinguishes this run's state from any other's.
    tag: String,
    /// The namespaces that the run has used.
    namespaces: Mutex<Vec<String>>,
    routed: BTreeMap<(usize, usize), (Routed, Arc<dyn Contender>)>,
    /// The proxies that implement `--delay`.
    _proxies: Vec<Proxy>,
}

/// One node, and how the bench itself reaches it.
pub(crate) struct StageNode {
    /// `host:port`, if it can be reached without a login, in database 0.
    pub(crate) address: Option<String>,
    /// `None` for a node in memory.
    pub(crate) probe: Option<Arc<Probe>>,
}

impl Stage {
    /// Uses the nodes of `config` if it has any. Otherwise starts servers.
    pub(crate) fn new(
        mut config: Config,
        delay: Duration,
        keys: usize,
        hot_share: f64,
    ) -> Result<Self, Fault> {
        let mut servers = Vec::new();
        if config.nodes.is_empty() {
            servers = Server::start_all(LOCAL_NODES)?;
            let urls = servers.iter().map(Server::url);
            config.nodes = Deployment::from_urls(urls).config.nodes;
        }
        let tag = cleanup::new_tag();
        let (mut nodes, mut direct_urls, mut proxies) = (Vec::new(), Vec::new(), Vec::new());
        for index in 0..config.nodes.len() {
            let probe = probe(&config, index, &tag).map_err(|fault| {
                format!("node {} of {}: {fault}", index + 1, config.nodes.len())
            })?;
            let mut url = probe.as_ref().and_then(Probe::direct_url);
            if probe.is_some() && !delay.is_zero() {
                let address = url.as_deref().and_then(plain_address);
                let address = address.ok_or("--delay needs nodes of the form redis://host:port")?;
                let proxy = Proxy::tcp(&address, proxy::Mode::Slow(delay))?;
                url = url.map(|url| url.replacen(&address, &proxy.address(), 1));
                config.nodes[index].url = url.clone().unwrap_or_default();
                proxies.push(proxy);
            }
            nodes.push(StageNode {
                address: url
                    .as_deref()
                    .filter(|url| url.ends_with("/0"))
                    .and_then(plain_address),
                probe: probe.map(Arc::new),
            });
            direct_urls.push(url);
        }
        Ok(Self {
            nodes,
            deployment: Deployment {
                config,
                direct_urls,
            },
            servers,
            keys,
            hot_share,
            tag,
            namespaces: Mutex::default(),
            routed: BTreeMap::new(),
            _proxies: proxies,
        })
    }

    pub(crate) fn is_in_memory(&self) -> bool {
        self.nodes.iter().all(|node| node.probe.is_none())
    }

    /// Returns true if the benchmark started the servers itself.
    pub(crate) fn owns_servers(&self) -> bool {
        !self.servers.is_empty()
    }

    pub(crate) fn has_user_servers(&self) -> bool {
        !self.owns_servers() && !self.is_in_memory()
    }

    /// Returns at most the first `n` nodes.
    pub(crate) fn deployment(&self, n: usize) -> Deployment {
        self.deployment.slice(0..n.min(self.nodes.len()))
    }

    pub(crate) fn probes(&self, n: usize) -> Vec<Arc<Probe>> {
        let nodes = self.nodes.iter().take(n);
        nodes.filter_map(|node| node.probe.clone()).collect()
    }

    /// Keys that no other contender locks.
    pub(crate) fn key_space(&self, of: &str) -> Arc<KeySpace> {
        let prefix = format!("{}:{of}:", self.tag);
        Arc::new(KeySpace::new(&prefix, self.keys, self.hot_share))
    }

    /// Returns keys for a cluster that adds its own key prefix.
    pub(crate) fn lock_keys(&self) -> Arc<KeySpace> {
        Arc::new(KeySpace::new("lock:", self.keys, self.hot_share))
    }

    /// Returns this run's namespace for the given name.
    pub(crate) fn namespace(&self, of: &str) -> String {
        let namespace = format!("{}-{of}", self.tag);
        self.namespaces.lock().push(namespace.clone());
        namespace
    }

    /// Returns a new, unique namespace.
    pub(crate) fn own_namespace(&self, of: &str) -> String {
        let before = self.namespaces.lock().len();
        self.namespace(&format!("{of}-{before}"))
    }

    /// Returns one namespace per router of a fleet. Routers cannot share nodes in memory, so a
    /// fleet there has one router.
    pub(crate) fn fleet_namespaces(&self, of: &str, wiring: Wiring) -> Vec<String> {
        let routers = if self.is_in_memory() { 1 } else { ROUTERS };
        match wiring {
            Wiring::Shared => vec![self.own_namespace(of); routers],
            Wiring::Isolated => (0..routers).map(|_| self.own_namespace(of)).collect(),
        }
    }

    /// ringlock on the first `nodes` nodes.
    pub(crate) async fn routed(
        &mut self,
        nodes: usize,
        replicas: usize,
    ) -> Result<(Routed, Arc<dyn Contender>), Fault> {
        if let Some(known) = self.routed.get(&(nodes, replicas)) {
            return Ok(known.clone());
        }
        let name = format!("{nodes}n{replicas}r");
        let keys = self.lock_keys();
        let namespace = self.namespace(&name);
        let routed = Routed::connect(&self.deployment(nodes), replicas, &namespace, &keys).await?;
        let contender: Arc<dyn Contender> = Arc::new(Checked::new(routed.clone(), keys));
        let made = (routed, contender);
        self.routed.insert((nodes, replicas), made.clone());
        Ok(made)
    }

    /// Deletes the run's keys from the user's servers. The run's runtime must have stopped.
    pub(crate) fn clear(&self) -> Result<(), Fault> {
        let mut result = Ok(());
        if self.has_user_servers() {
            for (index, probe) in self.probes(usize::MAX).iter().enumerate() {
                if let Err(fault) = cleanup::remove_keys(probe, &self.tag, &self.namespaces.lock())
                {
                    let (node, tag) = (index + 1, &self.tag);
                    result = Err(format!("node {node} may still have keys with {tag} in their names, which are safe to delete: {fault}").into());
                }
            }
        }
        result
    }
}

/// Connects to the node at `index`, unless it is in memory.
fn probe(config: &Config, index: usize, tag: &str) -> Result<Option<Probe>, Fault> {
    let Some(server) = inspect::Server::from_config(config, &config.nodes[index])? else {
        return Ok(None);
    };
    let probe = Probe::open(server)?;
    cleanup::check_rights(&probe, tag)?;
    probe.check_writable()?;
    Ok(Some(probe))
}

/// `host:port` of a URL without a login.
fn plain_address(url: &str) -> Option<String> {
    let address = url.strip_prefix("redis://")?.split('/').next()?;
    let is_plain = !address.contains('@');
    is_plain.then(|| match address.rsplit_once(':') {
        Some(_) => address.to_owned(),
        None => format!("{address}:6379"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_taken_from_plain_urls_only() {
        assert_eq!(plain_address("redis://h:1/2").as_deref(), Some("h:1"));
        assert_eq!(plain_address("redis://h").as_deref(), Some("h:6379"));
        assert_eq!(plain_address("redis://u:p@h:1"), None);
        assert_eq!(plain_address("unix:///s"), None);
    }
}
