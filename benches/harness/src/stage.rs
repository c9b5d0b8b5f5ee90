//! The nodes of a run, and the contenders on them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::contenders::bare::{Bare, Owners};
use super::contenders::fleet::ROUTERS;
use super::contenders::routed::Routed;
use super::control::Wiring;
use super::keys::KeySpace;
use super::load::{Checked, Contender};
use super::probe::Probe;
use super::proxy::{self, Proxy};
use super::servers::Server;
use crate::Fault;

/// The nodes that the contenders share.
pub(crate) struct Stage {
    pub(crate) nodes: Vec<StageNode>,
    /// Empty for in-memory nodes and for nodes that the user named.
    servers: Vec<Server>,
    pub(crate) keys: usize,
    pub(crate) hot_share: f64,
    /// Distinguishes this run's state from any other's.
    tag: String,
    namespaces: Mutex<Vec<String>>,
    routed: BTreeMap<(usize, usize), (Routed, Arc<dyn Contender>)>,
    bare: BTreeMap<usize, Arc<dyn Contender>>,
    /// The proxies that implement `--delay`.
    _proxies: Vec<Proxy>,
}

/// One node, and how the bench itself reaches it.
pub(crate) struct StageNode {
    pub(crate) url: String,
    /// `host:port`, if it can be reached without a login.
    pub(crate) address: Option<String>,
    /// `None` for a node in memory.
    pub(crate) probe: Option<Arc<Probe>>,
}

impl Stage {
    /// Uses `nodes` if given. Otherwise starts servers, or falls back to in-memory nodes if no
    /// server is installed.
    pub(crate) fn new(
        nodes: &[String],
        delay: Duration,
        keys: usize,
        hot_share: f64,
    ) -> Result<Self, Fault> {
        const NODES: usize = 5;
        let mut servers = Vec::new();
        let mut urls = nodes.to_vec();
        if urls.is_empty() {
            while servers.len() < NODES
                && let Some(server) = Server::start()?
            {
                servers.push(server);
            }
            urls = servers.iter().map(Server::url).collect();
        }
        let mut proxies = Vec::new();
        let mut stage_nodes = Vec::new();
        for (index, url) in urls.into_iter().enumerate() {
            // Identify the node by position, because its URL may contain a password.
            let probe = Probe::connect(&url)
                .map_err(|fault| format!("node {} of {}: {fault}", index + 1, nodes.len()))?;
            let mut node = StageNode {
                probe: Some(Arc::new(probe)),
                address: plain_address(&url),
                url,
            };
            if !delay.is_zero() {
                let address = node.address.as_deref();
                let address = address.ok_or("--delay needs nodes of the form redis://host:port")?;
                let proxy = Proxy::tcp(address, proxy::Mode::Slow(delay))?;
                node.url = proxy.url();
                node.address = Some(proxy.address());
                proxies.push(proxy);
            }
            stage_nodes.push(node);
        }
        if stage_nodes.is_empty() {
            let in_memory = |_| StageNode {
                url: "memory://".into(),
                address: None,
                probe: None,
            };
            stage_nodes = (0..NODES).map(in_memory).collect();
        }
        Ok(Self {
            nodes: stage_nodes,
            servers,
            keys,
            hot_share,
            tag: format!("bench-{:08x}", rand::random::<u32>()),
            namespaces: Mutex::new(vec![]),
            routed: BTreeMap::new(),
            bare: BTreeMap::new(),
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

    /// URLs of the first `n` nodes.
    pub(crate) fn urls(&self, n: usize) -> Vec<String> {
        let urls = self.nodes.iter().map(|node| node.url.clone());
        urls.take(n).collect()
    }

    pub(crate) fn probes(&self, n: usize) -> Vec<Arc<Probe>> {
        let nodes = self.nodes.iter().take(n);
        nodes.filter_map(|node| node.probe.clone()).collect()
    }

    /// Keys that no other contender locks.
    pub(crate) fn key_space(&self, of: &str) -> Arc<KeySpace> {
        Arc::new(self.keys(of, self.hot_share))
    }

    /// Like [`Self::key_space`], with a Zipf distribution.
    pub(crate) fn skewed_key_space(&self, of: &str, exponent: f64) -> Arc<KeySpace> {
        Arc::new(self.keys(of, 0.0).skewed(exponent))
    }

    /// Returns keys for a cluster that adds its own key prefix.
    pub(crate) fn lock_keys(&self) -> Arc<KeySpace> {
        Arc::new(KeySpace::new("lock:", self.keys, self.hot_share))
    }

    fn keys(&self, of: &str, hot_share: f64) -> KeySpace {
        let prefix = format!("{}:{of}:", self.tag);
        KeySpace::new(&prefix, self.keys, hot_share)
    }

    /// Returns this run's namespace for the given name, and registers it for cleanup.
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
        let routed = Routed::connect(&self.urls(nodes), replicas, &namespace, &keys).await?;
        let contender: Arc<dyn Contender> = Arc::new(Checked::new(routed.clone(), keys));
        let made = (routed, contender);
        self.routed.insert((nodes, replicas), made.clone());
        Ok(made)
    }

    /// The bare crate on the first `nodes` nodes, with the same owner per key
    /// as ringlock.
    pub(crate) async fn bare(&mut self, nodes: usize) -> Result<Arc<dyn Contender>, Fault> {
        if let Some(known) = self.bare.get(&nodes) {
            return Ok(Arc::clone(known));
        }
        let keys = self.key_space(&format!("bare{nodes}"));
        let owners = if nodes > 1 {
            Some(self.owners(nodes).await?)
        } else {
            None
        };
        let bare = Bare::connect(&self.urls(nodes), owners, Arc::clone(&keys)).await?;
        let contender: Arc<dyn Contender> = Arc::new(Checked::new(bare, keys));
        self.bare.insert(nodes, Arc::clone(&contender));
        Ok(contender)
    }

    /// The owner of each key among the first `nodes` nodes, by ringlock's ring.
    pub(crate) async fn owners(&mut self, nodes: usize) -> Result<Owners, Fault> {
        let (routed, _) = self.routed(nodes, 1).await?;
        let owner = |key| Ok(u8::try_from(routed.owner(key)?)?);
        (0..self.keys).map(owner).collect()
    }

    /// Deletes the clusters' state from the nodes. Lock keys are already released or expire soon.
    pub(crate) fn clear(&self) -> Result<(), Fault> {
        let namespaces = self.namespaces.lock();
        let state = |namespace: &String| ["id", "m", "c"].map(|key| format!("{namespace}!{key}"));
        let state: Vec<String> = namespaces.iter().flat_map(state).collect();
        if state.is_empty() {
            return Ok(());
        }
        for probe in self.nodes.iter().filter_map(|node| node.probe.as_ref()) {
            let _: u64 = probe.query(redis::cmd("DEL").arg(&state))?;
        }
        Ok(())
    }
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
