//! The builder that configures a router in code and creates its nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ringlock_ring::{MAX_MEMBERS, RingError};

use crate::clock::paused;
use crate::cluster::registry::NodeRegistry;
use crate::cluster::startup::connect::ConnectOptions;
use crate::cluster::startup::progress::{ConnectProgress, Listener};
use crate::config::{
    Config, ConfigError, Init, NodeConfig, OnDataLoss, RouterConfig, first_duplicate,
};
use crate::error::Error;
use crate::node::{MemoryNode, Node};
use crate::proto::membership::topology::{Override, TopologyError};
use crate::proto::membership::view::View;
use crate::proto::redact::redact;
use crate::router::Router;
use crate::router::connector::Connector;
use crate::runtime::executor::Executor;
use crate::telemetry::handles;

/// A builder for configuring and connecting a [`Router`].
#[derive(Debug, Default)]
#[must_use = "a builder does nothing until it connects"]
pub struct RouterBuilder {
    config: Config,
    /// Nodes that the caller provides, by name.
    given: Vec<(String, Arc<dyn Node>)>,
    listener: Listener,
    remembered: Option<View>,
    patience: Duration,
    uses_current_runtime: bool,
    is_for_management: bool,
    is_for_recovery: bool,
    /// The executor of a blocking router.
    executor: Option<Executor>,
}

impl From<Config> for RouterBuilder {
    fn from(config: Config) -> Self {
        Self {
            config,
            ..Self::default()
        }
    }
}

impl Router {
    /// Returns a builder for configuring a router in code.
    pub fn builder() -> RouterBuilder {
        RouterBuilder::default()
    }
}

impl RouterBuilder {
    /// Adds a node of weight 1 that is reached at `url`.
    pub fn node(mut self, name: impl Into<String>, url: impl Into<String>) -> Self {
        self.config.nodes.push(NodeConfig::new(name, url));
        self
    }

    /// Adds a node with its full configuration.
    pub fn node_config(mut self, node: NodeConfig) -> Self {
        self.config.nodes.push(node);
        self
    }

    /// Adds an in-memory node, for which the caller can then simulate failures.
    pub fn memory_node(self, node: MemoryNode) -> Self {
        let name = node.name().to_owned();
        self.custom_node(name, Arc::new(node))
    }

    /// Adds a node that the caller implements.
    #[doc(hidden)]
    pub fn custom_node(mut self, name: impl Into<String>, node: Arc<dyn Node>) -> Self {
        let name = name.into();
        self.config
            .nodes
            .push(NodeConfig::new(&name, node.address()));
        self.given.push((name, node));
        self
    }

    /// Adds an in-memory node, as in `Arc::new(MemoryNode::new("d"))`, that is not part of the initial
    /// cluster. A [`Change::Add`](crate::Change::Add) with its `name` makes it a member.
    pub fn spare_node(mut self, name: impl Into<String>, node: Arc<dyn Node>) -> Self {
        self.given.push((name.into(), node));
        self
    }

    /// Sets the number of nodes that store each lock: 1 for sharded mode (the default), or an odd
    /// number from 3 to 9 for quorum mode. The router refuses an existing cluster that has fewer.
    pub fn replicas(mut self, replicas: usize) -> Self {
        self.config.router = self.config.router.replicas(replicas);
        self
    }

    /// Sets the number of replicas for keys that start with `prefix`. The longest matching prefix
    /// applies.
    pub fn override_replicas(mut self, prefix: impl Into<String>, replicas: usize) -> Self {
        self.config.overrides.push(Override {
            prefix: prefix.into(),
            replicas,
        });
        self
    }

    /// Sets the number of permits for each semaphore whose key starts with `prefix`. The longest
    /// matching prefix applies. An existing cluster keeps its stored limits, and this router uses
    /// the lower of both, unless the cluster has one for a longer prefix. To add a limit there, use [`Router::ensure_permits`].
    pub fn permits(mut self, prefix: impl Into<String>, permits: u16) -> Self {
        self.config = self.config.permits(prefix, permits);
        self
    }

    /// Sets the default TTL of a lease.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.config.router.ttl = ttl;
        self
    }

    /// Sets the longest TTL that a new cluster allows, by default 30 s. A server that restarts without
    /// its data grants no lock for at least this long. Longer work needs no higher value, because
    /// [`scope`](Router::scope) renews its lease.
    pub fn max_ttl(mut self, max_ttl: Duration) -> Self {
        let router = &mut self.config.router;
        router.max_ttl = max_ttl;
        if router.ttl == RouterConfig::default().ttl {
            router.ttl = router.ttl.min(max_ttl);
        }
        if let Some(settings) = &mut self.config.url_settings {
            settings.set_max_ttl(max_ttl);
        }
        self
    }

    /// Sets the prefix of each lock's Redis key, by default `ringlock:`. Use `""` to share keys with
    /// another lock library: see the guide's section on [migration](crate::guide::migration). The
    /// router refuses an existing cluster that has another prefix.
    pub fn key_prefix(mut self, prefix: impl Into<String>) -> Self {
        self.config.router = self.config.router.key_prefix(prefix);
        self
    }

    /// Sets the prefix of the keys that hold the cluster's own state, by default `ringlock`. Clusters
    /// that share a database each need their own namespace and their own
    /// [`key_prefix`](Self::key_prefix).
    pub fn namespace(mut self, namespace: impl Into<String>) -> Self {
        self.config.router.namespace = namespace.into();
        self
    }

    /// Sets how long the process may keep a released lease for reuse by its next caller. See the
    /// guide's section on [retained leases](crate::guide::performance#retained-leases).
    pub fn retain(mut self, time: Duration) -> Self {
        self.config.router.retain = time;
        self
    }

    /// Enables read locks ([`Acquire::shared`](crate::Acquire::shared)) in a new cluster. An
    /// existing cluster keeps its stored setting: use [`Router::ensure_shared_leases`] there.
    pub fn shared_leases(mut self) -> Self {
        self.config.router.shared_leases = true;
        self
    }

    /// Lets the keys of a dead node move to its ring successors, in a new cluster of three or more nodes.
    /// An existing cluster keeps its stored setting: see the guide's section on [automatic
    /// failover](crate::guide::operations#automatic-failover).
    pub fn failover(mut self) -> Self {
        self.config.router.failover = true;
        self
    }

    /// Sets how long a node with pending requests may go without replying. The default is 5% of the
    /// TTL, clamped to between 50 ms and 1 s. A node that has lately been slow gets that delay on top.
    pub fn node_timeout(mut self, node_timeout: Duration) -> Self {
        self.config.router.node_timeout = Some(node_timeout);
        self
    }

    /// Sets whether and how the router initializes a cluster whose nodes have no ringlock state.
    pub fn init(mut self, init: Init) -> Self {
        self.config.router.init = init;
        self
    }

    /// Sets whether a server that may have lost locks waits for them to expire. See the guide's
    /// section on [skipping the quarantine](crate::guide::guarantees#skipping-the-quarantine).
    pub fn on_data_loss(mut self, setting: OnDataLoss) -> Self {
        self.config.router.on_data_loss = setting;
        self
    }

    /// Changes any other setting.
    pub fn configure(mut self, change: impl FnOnce(&mut Config)) -> Self {
        change(&mut self.config);
        self
    }

    /// Sets a callback that reports why [`connect`](Self::connect) is waiting: for unreachable
    /// nodes or, in a new cluster, for earlier locks to expire.
    ///
    /// The callback runs inside `connect` and must return quickly. For a lazy or blocking router,
    /// it runs on a separate thread that has entered the application's runtime.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> Result<(), ringlock::Error> {
    /// let router = ringlock::Router::builder()
    ///     .memory_node(ringlock::MemoryNode::new("a"))
    ///     .on_progress(|progress| eprintln!("{progress}"))
    ///     .connect()
    ///     .await?;
    /// # drop(router); Ok(()) }
    /// ```
    pub fn on_progress(mut self, hear: impl Fn(&ConnectProgress) + Send + Sync + 'static) -> Self {
        self.listener = Listener::new(hear);
        self
    }

    /// Runs the router's background tasks on the runtime that connects it, instead of on ringlock's
    /// threads. That saves a thread switch for each reply, which matters only for a nearby server.
    ///
    /// Leases then depend on that runtime: they expire if it has a long backlog, or if a task blocks
    /// even one of its threads. Once the runtime stops, calls fail with [`Error::Closed`]. A
    /// [`blocking`](crate::blocking) router ignores this setting.
    pub fn on_current_runtime(mut self) -> Self {
        self.uses_current_runtime = true;
        self
    }

    /// Creates a router whose tasks run on `executor`, and a connector for a task there.
    pub(crate) fn for_executor(mut self, executor: Executor) -> Result<(Connector, Router), Error> {
        self.executor = Some(executor);
        self.into_parts()
    }

    /// Returns the builder of [`Router::in_memory`].
    pub(crate) fn in_memory(nodes: usize) -> Result<Self, Error> {
        if nodes > MAX_MEMBERS {
            let too_many = RingError::TooManyMembers { members: nodes };
            return Err(TopologyError::from(too_many).into());
        }
        let nodes = (1..=nodes).map(|i| MemoryNode::new(format!("node-{i}")));
        Ok(nodes.fold(Self::default().shared_leases(), Self::memory_node))
    }

    /// Supplies a view that the caller has read from these servers, in case they have lost it since.
    /// The connect waits at least `patience` for nodes, without a longer timeout for each connection.
    #[doc(hidden)]
    pub fn recovering(mut self, view: Option<View>, patience: Duration) -> Self {
        (self.remembered, self.patience, self.is_for_recovery) = (view, patience, true);
        self
    }

    /// Makes the connect leave the cluster's view as it is, so that a plan for that view stays valid.
    #[doc(hidden)]
    pub fn for_management(mut self) -> Self {
        self.is_for_management = true;
        self
    }

    /// Connects to the cluster; see [`Router::connect`].
    ///
    /// # Errors
    /// Like [`Router::connect`].
    ///
    /// # Cancel safety
    /// Like [`Router::connect`].
    pub async fn connect(self) -> Result<Router, Error> {
        let (mut connector, router) = self.into_parts()?;
        connector.connect().await?;
        handles::report_after_call();
        Ok(router)
    }

    /// Returns a router at once, and connects in the background; see [`Router::connect_lazy`].
    ///
    /// # Errors
    /// Like [`Router::connect_lazy`].
    pub fn connect_lazy(self) -> Result<Router, Error> {
        let (connector, router) = self.into_parts()?;
        connector.spawn()?;
        Ok(router)
    }

    /// Gives the errors and warnings of a connect about an outdated configuration (D12), but does
    /// not bootstrap a cluster.
    #[doc(hidden)]
    pub async fn report_differences(self) -> Result<(), Error> {
        let (connector, _router) = self.into_parts()?;
        connector.report_differences().await
    }

    /// Checks the configuration and creates a router that has not connected.
    fn into_parts(self) -> Result<(Connector, Router), Error> {
        let Self {
            config,
            given,
            listener,
            remembered,
            patience,
            uses_current_runtime,
            is_for_management,
            is_for_recovery,
            executor,
        } = self;
        let names = config.nodes.iter().map(|node| node.name.as_str());
        if let Some(name) = first_duplicate(names) {
            let name = redact(name).into_owned();
            return Err(
                ConfigError::from(TopologyError::from(RingError::DuplicateName { name })).into(),
            );
        }
        let configured = config.checked_view()?;
        let mut executor = match executor {
            Some(executor) => executor,
            None if uses_current_runtime => Executor::on_current_runtime()?,
            None => Executor::on_pool()?,
        };
        let registry = NodeRegistry::new(&config, given, executor.clone())?;
        let is_embedded = registry.seeds().iter().all(|seed| seed.node.is_embedded());
        if paused::is_test_clock(is_embedded) {
            executor.follow_test_clock();
        }
        let addresses: BTreeMap<_, _> = registry
            .seeds()
            .into_iter()
            .map(|handle| (handle.name, handle.node.address()))
            .collect();
        let address = |node: &NodeConfig| addresses.get(&*node.name).cloned().unwrap_or_default();
        let mut known = config
            .knowledge(address)
            .with_view(remembered.map(Arc::new));
        // Nothing was locked before on in-memory nodes.
        known.is_unused |= is_embedded;
        known.is_for_recovery = is_for_recovery;
        let options = ConnectOptions {
            timeout: config.router.connect_timeout.max(patience),
            listener: listener.with_throwaway_advice(config.throwaway_advice()),
            readmits: !is_for_management && !known.is_for_force,
        };
        let (connector, leases) =
            Connector::new(config, configured, known, options, registry, executor)?;
        Ok((
            connector,
            Router {
                leases,
                semaphores: Arc::default(),
            },
        ))
    }
}
