//! ringlock itself.

use std::sync::Arc;
use std::time::Duration;

use ringlock::{Config, Guard, Init, OnMismatch, Released, Router};

use super::TTL_MS;
use crate::Fault;
use crate::keys::KeySpace;
use crate::load::{Locker, ReleaseOutcome};

/// A router, used through its public interface.
#[derive(Clone)]
pub(crate) struct Routed {
    pub(crate) router: Router,
    keys: Arc<KeySpace>,
}

impl Routed {
    /// Connects to the nodes at `urls` as a cluster named `namespace`.
    pub(crate) async fn connect(
        urls: &[String],
        replicas: usize,
        namespace: &str,
        keys: &Arc<KeySpace>,
    ) -> Result<Self, Fault> {
        Self::connect_with(urls, replicas, namespace, keys, None).await
    }

    /// Like [`Self::connect`], with acquires that time out after `wait`.
    pub(crate) async fn connect_with(
        urls: &[String],
        replicas: usize,
        namespace: &str,
        keys: &Arc<KeySpace>,
        wait: Option<Duration>,
    ) -> Result<Self, Fault> {
        let change = |config: &mut Config| {
            config.router.replicas = replicas;
            config.router.wait = wait.unwrap_or(config.router.wait);
        };
        Self::configured(urls, namespace, keys, change).await
    }

    /// Connects with the settings that `change` applies.
    pub(crate) async fn configured(
        urls: &[String],
        namespace: &str,
        keys: &Arc<KeySpace>,
        change: impl FnOnce(&mut Config),
    ) -> Result<Self, Fault> {
        let nodes = urls.iter().enumerate();
        let builder = nodes.fold(Router::builder(), |builder, (index, url)| {
            builder.node(format!("node-{}", index + 1), url)
        });
        let router = builder
            .init(Init::Now)
            .ttl(Duration::from_millis(TTL_MS))
            .configure(|config| {
                config.router.namespace = namespace.to_owned();
                config.router.key_prefix = format!("{namespace}:");
                // Never join another scene's cluster by accident.
                config.router.on_mismatch = OnMismatch::Refuse;
                change(config);
            })
            .connect()
            .await?;
        Ok(Self {
            router,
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
        let number = route.owner.strip_prefix("node-").unwrap_or_default();
        Ok(number.parse::<usize>()? - 1)
    }

    /// The same router for other keys.
    pub(crate) fn with_keys(&self, keys: &Arc<KeySpace>) -> Self {
        Self {
            router: self.router.clone(),
            keys: Arc::clone(keys),
        }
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
}

/// Converts ringlock's release result. An unanswered release is an error.
pub(crate) fn outcome(released: Released) -> Result<ReleaseOutcome, Fault> {
    match released {
        Released::InTime => Ok(ReleaseOutcome::InTime),
        Released::TooLate => Ok(ReleaseOutcome::Late),
        Released::Unknown => Err("a release was not answered".into()),
    }
}
