//! ringlock itself.

use std::sync::Arc;

use ringlock::{Config, Error, Guard, Init, OnMismatch, Released, Router, RouterBuilder};

use crate::Fault;
use crate::deployment::Deployment;
use crate::keys::KeySpace;
use crate::load::{Checked, Contender, CriticalSection, Load, Locker, ReleaseOutcome, Turn};

/// Runs one turn of `load` on `router`, in which each task has its own `keys`.
///
/// # Errors
/// A fencing token was out of order, or a release was late.
pub async fn run_turn(router: &Router, keys: &Arc<KeySpace>, load: &Load) -> Result<Turn, Fault> {
    let routed = Routed {
        router: router.clone(),
        node_names: Arc::default(),
        keys: Arc::clone(keys),
    };
    let checked = Checked::new(Guarded(routed), Arc::clone(keys));
    let turn = checked.turn(load).await?;
    checked
        .faults()
        .first
        .map_or(Ok(turn), |fault| Err(fault.into()))
}

/// A router that locks with `scope`.
#[derive(Clone)]
pub(crate) struct Routed {
    pub(crate) router: Router,
    node_names: Arc<[String]>,
    keys: Arc<KeySpace>,
}

impl Routed {
    /// Connects to `deployment` as a cluster named `namespace`.
    pub(crate) async fn connect(
        deployment: &Deployment,
        replicas: usize,
        namespace: &str,
        keys: &Arc<KeySpace>,
    ) -> Result<Self, Fault> {
        let change = |config: &mut Config| config.router.replicas = replicas;
        Self::configured(deployment, namespace, keys, change).await
    }

    /// Connects with the settings that `change` applies.
    pub(crate) async fn configured(
        deployment: &Deployment,
        namespace: &str,
        keys: &Arc<KeySpace>,
        change: impl FnOnce(&mut Config),
    ) -> Result<Self, Fault> {
        let config = Self::config(deployment, namespace, change);
        Self::start(config, keys, |builder| builder).await
    }

    /// Connects with options that only the builder has.
    pub(crate) async fn built(
        deployment: &Deployment,
        namespace: &str,
        keys: &Arc<KeySpace>,
        change: fn(RouterBuilder) -> RouterBuilder,
    ) -> Result<Self, Fault> {
        Self::start(Self::config(deployment, namespace, |_| {}), keys, change).await
    }

    /// Returns the configuration of the cluster `namespace`, with the settings that `change` applies.
    pub(super) fn config(
        deployment: &Deployment,
        namespace: &str,
        change: impl FnOnce(&mut Config),
    ) -> Config {
        let mut config = deployment.config.clone();
        config.router.init = Init::Now;
        config.router.replicas = 1;
        config.router.namespace = namespace.to_owned();
        config.router.key_prefix = format!("{namespace}:");
        // Never join another scene's cluster by accident.
        config.router.on_mismatch = OnMismatch::Refuse;
        change(&mut config);
        if config.check().is_err() {
            // The user's zones and hosts may allow only the configured number of replicas.
            for node in &mut config.nodes {
                node.zone = None;
                node.host = None;
            }
        }
        config
    }

    async fn start(
        config: Config,
        keys: &Arc<KeySpace>,
        change: fn(RouterBuilder) -> RouterBuilder,
    ) -> Result<Self, Fault> {
        Ok(Self {
            node_names: config.nodes.iter().map(|node| node.name.clone()).collect(),
            router: change(config.into()).connect().await?,
            keys: Arc::clone(keys),
        })
    }

    /// Returns the key at this index.
    pub(crate) fn key(&self, key: usize) -> &str {
        self.keys.get(key)
    }

    /// Returns the index of the node that owns the key at this index.
    pub(crate) fn owner(&self, key: usize) -> Result<usize, Fault> {
        let route = self.router.route(self.key(key))?;
        let index = self
            .node_names
            .iter()
            .position(|name| **name == *route.owner);
        Ok(index.ok_or("a key has an unknown owner")?)
    }
}

impl Locker for Routed {
    type Lease = Guard;

    async fn acquire(&self, _: usize, key: usize) -> Result<Guard, Fault> {
        Ok(self.router.acquire(self.keys.get(key)).await?)
    }

    fn fence(lease: &Guard) -> Option<u64> {
        Some(lease.fence().get())
    }

    async fn release(&self, lease: Guard) -> Result<ReleaseOutcome, Fault> {
        outcome(lease.release().await?)
    }

    async fn with_lock(
        &self,
        _: usize,
        key: usize,
        section: CriticalSection<'_>,
    ) -> Result<ReleaseOutcome, Fault> {
        let work = async move |guard: &Guard| {
            section.run(Self::fence(guard)).await;
            Ok(())
        };
        match self.router.scope(self.key(key), work).await {
            Ok(()) => Ok(ReleaseOutcome::InTime),
            Err(Error::Lost { .. }) => Ok(ReleaseOutcome::Late),
            Err(error) => Err(error.into()),
        }
    }
}

/// A router that locks with `acquire` and `release`, without keep-alive.
#[derive(Clone)]
pub(crate) struct Guarded(pub(crate) Routed);

impl Locker for Guarded {
    type Lease = Guard;

    async fn acquire(&self, task: usize, key: usize) -> Result<Guard, Fault> {
        self.0.acquire(task, key).await
    }

    fn fence(lease: &Guard) -> Option<u64> {
        Routed::fence(lease)
    }

    async fn release(&self, lease: Guard) -> Result<ReleaseOutcome, Fault> {
        self.0.release(lease).await
    }
}

/// Converts ringlock's release result. An unanswered release is an error.
pub(crate) fn outcome(released: Released) -> Result<ReleaseOutcome, Fault> {
    match released {
        Released::InTime => Ok(ReleaseOutcome::InTime),
        Released::TooLate => Ok(ReleaseOutcome::Late),
        Released::Unknown => Err("a release was not answered".into()),
    }
}
