//! The ways in which ringlock and other libraries lock a batch of keys.

use std::ops::Range;
use std::sync::Arc;

use futures_util::future::try_join_all;
use ringlock::{GuardSet, blocking};

use super::routed::{Routed, outcome};
use crate::Fault;
use crate::batch::BatchLocker;
use crate::deployment::Deployment;
use crate::keys::KeySpace;
use crate::load::{Locker, ReleaseOutcome};

/// A library without a call for many keys: one call for each key, all of them concurrent.
#[derive(Clone)]
pub(crate) struct PerKey<L>(pub(crate) L);

impl<L: Locker> BatchLocker for PerKey<L> {
    type Held = Vec<L::Lease>;

    async fn acquire(&self, keys: Range<usize>) -> Result<Self::Held, Fault> {
        // Each key counts as a task, so a fleet with one client for each server shards the keys.
        try_join_all(keys.map(|key| self.0.acquire(key, key))).await
    }

    async fn release(&self, held: Self::Held) -> Result<ReleaseOutcome, Fault> {
        let outcomes = try_join_all(held.into_iter().map(|lease| self.0.release(lease))).await?;
        let late = outcomes.iter().find(|&&it| it == ReleaseOutcome::Late);
        Ok(*late.or(outcomes.first()).ok_or("a batch is empty")?)
    }
}

/// A router that locks with `try_acquire_some`.
#[derive(Clone)]
pub(crate) struct AcquireSome(pub(crate) Routed);

impl BatchLocker for AcquireSome {
    type Held = GuardSet;

    async fn acquire(&self, keys: Range<usize>) -> Result<GuardSet, Fault> {
        let keys = keys.map(|key| self.0.key(key));
        let guards = self.0.router.try_acquire_some(keys).await?;
        check_complete(&guards)?;
        Ok(guards)
    }

    fn guards(held: &GuardSet) -> Option<&GuardSet> {
        Some(held)
    }

    async fn release(&self, held: GuardSet) -> Result<ReleaseOutcome, Fault> {
        outcome(held.release().await?)
    }
}

/// A blocking router that locks with `try_acquire_some`.
#[derive(Clone)]
pub(crate) struct BlockingAcquireSome {
    router: blocking::Router,
    keys: Arc<KeySpace>,
}

impl BlockingAcquireSome {
    /// Connects to `deployment` as a cluster named `namespace`.
    pub(crate) fn connect(
        deployment: &Deployment,
        replicas: usize,
        namespace: &str,
        keys: &Arc<KeySpace>,
    ) -> Result<Self, Fault> {
        let config = Routed::config(deployment, namespace, |config| {
            config.router.replicas = replicas;
        });
        Ok(Self {
            router: blocking::Router::connect(config)?,
            keys: Arc::clone(keys),
        })
    }
}

impl BatchLocker for BlockingAcquireSome {
    type Held = blocking::GuardSet;

    const IS_BLOCKING: bool = true;

    async fn acquire(&self, keys: Range<usize>) -> Result<Self::Held, Fault> {
        let keys = keys.map(|key| self.keys.get(key));
        let guards = self.router.try_acquire_some(keys).lock()?;
        check_complete(&guards)?;
        Ok(guards)
    }

    fn guards(held: &Self::Held) -> Option<&GuardSet> {
        Some(held)
    }

    async fn release(&self, held: Self::Held) -> Result<ReleaseOutcome, Fault> {
        outcome(held.release()?)
    }
}

/// A router that locks with `acquire_all`.
#[derive(Clone)]
pub(crate) struct AcquireAll(pub(crate) Routed);

impl BatchLocker for AcquireAll {
    type Held = GuardSet;

    async fn acquire(&self, keys: Range<usize>) -> Result<GuardSet, Fault> {
        let keys = keys.map(|key| self.0.key(key));
        Ok(self.0.router.acquire_all(keys).await?)
    }

    async fn release(&self, held: GuardSet) -> Result<ReleaseOutcome, Fault> {
        outcome(held.release().await?)
    }
}

fn check_complete(guards: &GuardSet) -> Result<(), Fault> {
    match guards.skipped() {
        [] => Ok(()),
        all @ [(_, error), ..] => {
            Err(format!("{} free keys were skipped; first error: {error}", all.len()).into())
        }
    }
}
