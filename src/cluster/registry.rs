//! A router's nodes by name. A node is created when the configuration or a view first lists it, and
//! dropped when neither does.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use futures_util::future::try_join_all;
use parking_lot::Mutex;

use crate::cluster::control::reply_time::ReplyTime;
use crate::cluster::control::snapshot::ClusterSnapshot;
use crate::cluster::nodes::NodeHandle;
use crate::cluster::recovery::alias::AliasedNode;
use crate::config::{Config, ConfigError, NodeConfig, OnDataLoss, expand_variables};
use crate::node::{MemoryNode, Node};
use crate::proto::membership::cluster_name::encode_key_prefix;
use crate::proto::membership::view::View;
use crate::proto::node::message::Nonce;
use crate::runtime::executor::Executor;
use crate::telemetry::metrics::NodeMeter;

/// The nodes by name, and the configuration for creating more.
pub(crate) struct NodeRegistry {
    contents: Mutex<Contents>,
    executor: Executor,
}

struct Contents {
    config: Config,
    known: BTreeMap<String, KnownNode>,
    /// The entries that got a member's name by their address alone. Their credentials are untested.
    matched_by_address: BTreeSet<String>,
}

impl Contents {
    /// Replaces the configured node `name` with one that has the current settings.
    fn recreate(&mut self, name: &str, executor: &Executor) -> Result<(), ConfigError> {
        let known = self.known.get_mut(name).filter(|known| !known.is_given);
        let (Some(known), Some(entry)) = (known, self.config.named(name)) else {
            return Ok(());
        };
        known.node.close();
        known.node = if self.matched_by_address.contains(name) {
            let (config, node) = self.config.with_inherited_credentials(entry);
            create_node(executor, &config, &node)?
        } else {
            create_node(executor, &self.config, entry)?
        };
        Ok(())
    }

    /// Rejects a cluster that was recreated with a different key prefix by a process unaware of the
    /// old one. That process and this router would not exclude each other (C12).
    fn check_key_prefix(&self, view: &View) -> Result<(), ConfigError> {
        let own = &self.config.router.key_prefix;
        if (view.topology().key_prefix()).is_none_or(|it| it == encode_key_prefix(own)) {
            return Ok(());
        }
        Err(ConfigError::Setting {
            setting: "router.key_prefix",
            value: format!("{own:?}"),
            remedy: "the cluster was recreated with another prefix after it lost its data: connect again without a key_prefix, which adopts the cluster's",
        })
    }
}

struct KnownNode {
    node: Arc<dyn Node>,
    meter: NodeMeter,
    reply_time: ReplyTime,
    /// The node's address in the newest view; `None` before a view has named it.
    address: Option<String>,
    /// Whether the caller provided the node. Such a node is never recreated or dropped.
    is_given: bool,
    /// The same as `node`, if the configured address differs from the view's.
    aliased: Option<Arc<AliasedNode>>,
    /// See [`NodeRegistry::unused_urls`]. Dropped at the next view.
    at_unused_url: Option<NodeHandle>,
    /// The nonce in the last view that listed the node.
    nonce: Option<Nonce>,
}

/// Refuses a cluster that continues after a data loss, unless the router has chosen that (A3).
pub(crate) fn check_on_data_loss(own: OnDataLoss, served: OnDataLoss) -> Result<(), ConfigError> {
    if own.accepts(served) {
        return Ok(());
    }
    Err(ConfigError::Setting {
        setting: "router.on_data_loss",
        value: format!("\"{own}\""),
        remedy: "the cluster has \"continue\", so a key can have two holders after a data loss: to accept that, set it here too (in a URL, ?on_data_loss=continue); or use another database; or change the cluster with `ringlock plan on-data-loss wait`",
    })
}

impl NodeRegistry {
    /// Creates a registry with the nodes of `config` and the caller's `given` nodes.
    pub(crate) fn new(
        config: &Config,
        given: Vec<(String, Arc<dyn Node>)>,
        executor: Executor,
    ) -> Result<Self, ConfigError> {
        let known = |name: &str, node, is_given| KnownNode {
            is_given,
            ..KnownNode::new(name, node)
        };
        let mut nodes: BTreeMap<String, KnownNode> = given
            .into_iter()
            .map(|(name, node)| {
                let known = known(&name, node, true);
                (name, known)
            })
            .collect();
        for node in &config.nodes {
            if !nodes.contains_key(&node.name) {
                let made = create_node(&executor, config, node)?;
                let known = known(&node.name, made, false);
                nodes.insert(node.name.clone(), known);
            }
        }
        let contents = Mutex::new(Contents {
            config: config.clone(),
            known: nodes,
            matched_by_address: BTreeSet::new(),
        });
        Ok(Self { contents, executor })
    }

    /// Returns how this router can be told to skip the waits on throwaway servers.
    pub(crate) fn throwaway_advice(&self) -> String {
        self.contents.lock().config.throwaway_advice()
    }

    /// Renames configured nodes to match the cluster. `names` contains pairs of the configured name
    /// and the cluster's name, and `seeds` is the poll that they were derived from.
    pub(crate) fn rename(
        &self,
        names: &[(Arc<str>, String)],
        seeds: &ClusterSnapshot,
    ) -> Result<(), ConfigError> {
        let mut contents = self.contents.lock();
        for (own, served) in names {
            let Some(mut node) = contents.known.remove(&**own) else {
                continue;
            };
            node.meter = NodeMeter::new(served);
            contents.known.insert(served.clone(), node);
            if let Some(entry) = contents
                .config
                .nodes
                .iter_mut()
                .find(|it| *it.name == **own)
            {
                entry.name.clone_from(served);
            }
            if seeds.status(own).is_none() {
                contents.matched_by_address.insert(served.clone());
            }
            // The connection labels events and metrics by name.
            contents.recreate(served, &self.executor)?;
        }
        Ok(())
    }

    pub(crate) fn key_prefix(&self) -> String {
        self.contents.lock().config.router.key_prefix.clone()
    }

    /// Replaces the configured nodes with nodes that use `prefix`.
    pub(crate) fn set_key_prefix(&self, prefix: &str) -> Result<(), ConfigError> {
        let mut contents = self.contents.lock();
        let Contents { config, known, .. } = &mut *contents;
        config.router.key_prefix = prefix.into();
        config.check()?;
        known.retain(|name, known| known.is_given || config.named(name).is_some());
        for known in known.values_mut().filter(|known| !known.is_given) {
            (known.address, known.aliased) = (None, None);
        }
        let names: Vec<String> = known.keys().cloned().collect();
        names
            .iter()
            .try_for_each(|name| contents.recreate(name, &self.executor))
    }

    /// Chooses an address for each member of `view` whose configured address differs from the
    /// view's. Returns true if any has changed, which outdates `snapshot`.
    pub(crate) async fn verify_aliases(
        &self,
        view: &View,
        snapshot: &ClusterSnapshot,
    ) -> Result<bool, ConfigError> {
        let aliased: Vec<_> = {
            let contents = self.contents.lock();
            let aliased = |(name, known): (&String, &KnownNode)| {
                let (aliased, node) = (known.aliased.clone()?, view.index_of(name)?);
                Some((aliased, node, snapshot.status(name)))
            };
            contents.known.iter().filter_map(aliased).collect()
        };
        let is_translated = (aliased.iter())
            .any(|(aliased, node, status)| aliased.is_identified(view, *node, *status));
        let checks = aliased.iter().map(|(aliased, node, status)| {
            let member = view.member(*node);
            aliased.verify((view, *node), *status, is_translated, || {
                let config = &self.contents.lock().config;
                let mut node = config.reach_at(&member.name, &member.address);
                // C9: `durable` is a promise about the server at the alias.
                node.durable = false;
                create_node(&self.executor, config, &node)
            })
        });
        Ok(try_join_all(checks).await?.contains(&true))
    }

    /// Refuses `seeds` of which none serves, if one is a copy of a member that still runs (C19).
    #[cfg(feature = "redis")]
    pub(crate) async fn check_for_copies(
        &self,
        view: &View,
        seeds: &ClusterSnapshot,
    ) -> Result<(), ConfigError> {
        if seeds.answers().any(|(_, it)| it.served().is_some()) {
            return Ok(());
        }
        let config = &self.contents.lock().config.clone();
        let check = async |(seed, status): (&NodeHandle, _)| {
            let server = config
                .named(&seed.name)
                .map(|it| crate::node::redis::inspect::Server::from_config(config, it));
            match server {
                Some(Ok(Some(server))) => server.check_is_no_copy(config, view, status).await,
                _ => Ok(()),
            }
        };
        try_join_all(seeds.answers().map(check).collect::<Vec<_>>())
            .await
            .map(drop)
    }

    /// Returns true if the alias of the node `name` and the view's address have led to one server.
    pub(crate) fn has_two_routes(&self, name: &str) -> bool {
        let contents = self.contents.lock();
        let aliased = contents.known.get(name).and_then(|it| it.aliased.as_ref());
        aliased.is_some_and(|it| it.has_two_routes())
    }

    /// Returns the node `name` at its configured address, if the view's address is used instead.
    pub(crate) fn rejected_alias(&self, name: &str) -> Option<NodeHandle> {
        let contents = self.contents.lock();
        let known = contents.known.get(name)?;
        let alias = known.aliased.as_ref()?.rejected_alias()?;
        Some(known.handle(name).with_node(alias))
    }

    /// Returns a connection to the configured URL of each member of `view` that the router reaches
    /// at another address.
    pub(crate) fn unused_urls(&self, view: &View) -> Vec<NodeHandle> {
        let Contents { config, known, .. } = &mut *self.contents.lock();
        let connect = |(name, known): (&String, &mut KnownNode)| {
            let in_use = NodeConfig::new(name, known.node.address());
            let entry = config
                .entry_at_other_address(&in_use)
                .filter(|_| !known.is_given && view.index_of(name).is_some())?;
            if known.at_unused_url.is_none() {
                let mut entry = entry.clone().durable(false);
                // The connection labels events and metrics by name.
                entry.name += " (configured url)";
                known.at_unused_url = Some(
                    known
                        .handle(name)
                        .with_node(create_node(&self.executor, config, &entry).ok()?),
                );
            }
            known.at_unused_url.clone()
        };
        known.iter_mut().filter_map(connect).collect()
    }

    /// Returns the nodes that the configuration lists.
    pub(crate) fn seeds(&self) -> Vec<NodeHandle> {
        let contents = self.contents.lock();
        let Contents { config, known, .. } = &*contents;
        let is_seed = |name: &String| config.named(name).is_some();
        let seeds = known.iter().filter(|(name, _)| is_seed(name));
        seeds.map(|(name, known)| known.handle(name)).collect()
    }

    pub(crate) fn check_on_data_loss(&self, served: OnDataLoss) -> Result<(), ConfigError> {
        let own = self.contents.lock().config.router.on_data_loss;
        check_on_data_loss(own, served)
    }

    /// Returns the members of `view`, in the view's order.
    ///
    /// A configured member is reached at its configured URL, until a view changes its address or
    /// [`verify_aliases`](Self::verify_aliases) finds the URL outdated. Any other member is reached
    /// at the view's address.
    pub(crate) fn members(&self, view: &View) -> Result<Vec<NodeHandle>, ConfigError> {
        self.check_on_data_loss(view.on_data_loss())?;
        self.contents.lock().check_key_prefix(view)?;
        self.members_to_ask(view)
    }

    /// Like [`members`](Self::members), for a view that a connect may yet leave or restart, so that
    /// its settings need not be acceptable.
    pub(crate) fn members_to_ask(&self, view: &View) -> Result<Vec<NodeHandle>, ConfigError> {
        view.members()
            .zip(view.indices())
            .map(|(it, node)| self.node(&it.name, &it.address, Some(view.nonce(node))))
            .collect()
    }

    /// Returns the node `name`. Creates it at `address` if it is unknown or has moved.
    pub(crate) fn member(&self, name: &str, address: &str) -> Result<NodeHandle, ConfigError> {
        self.node(name, address, None)
    }

    fn node(
        &self,
        name: &str,
        address: &str,
        nonce: Option<&Nonce>,
    ) -> Result<NodeHandle, ConfigError> {
        let mut contents = self.contents.lock();
        let Contents {
            config,
            known: nodes,
            ..
        } = &mut *contents;
        if let Some(known) = nodes.get_mut(name) {
            let has_moved = known.address.as_ref().is_some_and(|old| old != address);
            let is_first_view = known.address.replace(address.into()).is_none();
            if is_first_view && known.is_alias_for(address) {
                let aliased = Arc::new(AliasedNode::new(Arc::clone(&known.node)));
                (known.node, known.aliased) = (Arc::clone(&aliased) as _, Some(aliased));
            }
            if known.is_given || !has_moved {
                known.nonce = nonce.cloned().or(known.nonce.take());
                return Ok(known.handle(name));
            }
            // C9: `durable` follows a server that has moved, but not a name that was reused.
            let is_same_server =
                known.aliased.is_none() && nonce.is_some() && known.nonce.as_ref() == nonce;
            if let Some(own) = config.nodes.iter_mut().find(|it| it.name == name) {
                own.durable &= is_same_server;
            }
        }
        let node = config.reach_at(name, address);
        let known = KnownNode {
            address: Some(address.into()),
            nonce: nonce.cloned(),
            ..KnownNode::new(name, create_node(&self.executor, config, &node)?)
        };
        let handle = known.handle(name);
        nodes.insert(name.into(), known);
        Ok(handle)
    }

    /// Registers a node that is about to join or move, at its configured URL.
    pub(crate) fn introduce(&self, node: &NodeConfig) -> Result<NodeHandle, ConfigError> {
        let mut contents = self.contents.lock();
        let Contents {
            config,
            known: nodes,
            ..
        } = &mut *contents;
        if let Some(known) = nodes.get(&node.name).filter(|known| known.is_given) {
            return Ok(known.handle(&node.name));
        }
        let mut node = node.clone();
        if node.username.is_none() && node.password.is_none() {
            // The operator's URL may lack credentials, so fill them in from the configuration.
            let reached = config.reach_at(&node.name, &node.url);
            node.url = reached.url;
            (node.username, node.password) = (reached.username, reached.password);
        }
        let made = create_node(&self.executor, config, &node)?;
        let known = KnownNode {
            address: Some(made.address()),
            ..KnownNode::new(&node.name, made)
        };
        let handle = known.handle(&node.name);
        nodes.insert(node.name.clone(), known);
        Ok(handle)
    }

    /// Returns the member `name` at the `address` that it is about to move to, without registering
    /// the move. `None` if the caller provided the node.
    pub(crate) fn at_new_address(
        &self,
        name: &str,
        address: &str,
    ) -> Result<Option<NodeHandle>, ConfigError> {
        let Contents { config, known, .. } = &*self.contents.lock();
        let Some(known) = known.get(name).filter(|it| !it.is_given) else {
            return Ok(None);
        };
        // C9: the server may be a copy, which must not be restamped.
        let node = create_node(
            &self.executor,
            config,
            &config.reach_at(name, address).durable(false),
        )?;
        Ok(Some(known.handle(name).with_node(node)))
    }

    /// Drops the nodes that neither `view` nor the configuration names. A node
    /// closes when its last lease is over.
    pub(crate) fn retire(&self, view: &View) {
        let mut contents = self.contents.lock();
        let Contents {
            config,
            known: nodes,
            ..
        } = &mut *contents;
        let is_wanted = |name: &str| view.index_of(name).is_some() || config.named(name).is_some();
        nodes.retain(|name, known| {
            known.at_unused_url = None;
            if view.index_of(name).is_none() {
                known.meter.left();
            }
            known.is_given || is_wanted(name)
        });
    }

    /// Closes every node.
    pub(crate) fn close(&self) {
        for known in self.contents.lock().known.values_mut() {
            known.node.close();
            known.at_unused_url = None;
        }
    }
}

impl KnownNode {
    fn new(name: &str, node: Arc<dyn Node>) -> Self {
        Self {
            node,
            meter: NodeMeter::new(name),
            reply_time: ReplyTime::default(),
            address: None,
            is_given: false,
            aliased: None,
            at_unused_url: None,
            nonce: None,
        }
    }

    fn is_alias_for(&self, address: &str) -> bool {
        let is_server = |address: &str| !address.starts_with("memory://");
        let own = self.node.address();
        !self.is_given && own != address && is_server(&own) && is_server(address)
    }

    fn handle(&self, name: &str) -> NodeHandle {
        NodeHandle {
            name: name.into(),
            node: Arc::clone(&self.node),
            meter: self.meter.clone(),
            reply_time: self.reply_time.clone(),
        }
    }
}

impl fmt::Debug for NodeRegistry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set()
            .entries(self.contents.lock().known.keys())
            .finish()
    }
}

/// Creates a Redis or in-memory node, depending on the URL.
fn create_node(
    executor: &Executor,
    config: &Config,
    node: &NodeConfig,
) -> Result<Arc<dyn Node>, ConfigError> {
    let problem = |problem: String| ConfigError::Url {
        node: node.name.clone(),
        problem,
    };
    let url = expand_variables(&node.url).map_err(problem)?;
    if url.starts_with("memory://") {
        return Ok(Arc::new(MemoryNode::new(&*node.name)));
    }
    #[cfg(feature = "redis")]
    {
        let redis = crate::node::redis::RedisNode::from_config(config, node, &url, executor);
        redis
            .map(|redis| Arc::new(redis) as Arc<dyn Node>)
            .map_err(problem)
    }
    #[cfg(not(feature = "redis"))]
    {
        let _ = (config, executor);
        Err(problem(
            "needs the feature `redis`; only memory:// works without it".into(),
        ))
    }
}
