//! Several routers that contend for the same keys, as separate processes do.
//!
//! A router queues its own callers in front of each key, whatever the servers answer. Tasks
//! that share one router therefore never overlap, and cannot test mutual exclusion.

use std::sync::Arc;

use ringlock::Config;

use super::routed::Routed;
use crate::Fault;
use crate::deployment::Deployment;
use crate::keys::KeySpace;
use crate::load::{CriticalSection, Locker, ReleaseOutcome};

/// The number of routers in a scene that tests mutual exclusion.
pub(crate) const ROUTERS: usize = 4;

/// One locker per router. Each task always uses the same one.
#[derive(Clone)]
pub(crate) struct Fleet<L> {
    lockers: Arc<[L]>,
    /// Maps a task to its router, modulo the number of routers.
    assign: fn(usize) -> usize,
}

impl Fleet<Routed> {
    /// Connects one router per entry of `namespaces`. Routers with the same namespace form a
    /// cluster. Tasks are assigned round-robin.
    pub(crate) async fn connect(
        deployment: &Deployment,
        namespaces: &[impl AsRef<str>],
        keys: &Arc<KeySpace>,
        configure: impl Fn(&mut Config),
    ) -> Result<Self, Fault> {
        let mut routers = Vec::new();
        for namespace in namespaces {
            routers
                .push(Routed::configured(deployment, namespace.as_ref(), keys, &configure).await?);
        }
        Ok(Self::new(routers))
    }

    /// Returns the index of the node that owns the key with this number.
    pub(crate) fn owner(&self, key: usize) -> Result<usize, Fault> {
        self.lockers[0].owner(key)
    }
}

impl<L: Clone> Fleet<L> {
    /// Creates a fleet that assigns tasks to `lockers` round-robin.
    pub(crate) fn new(lockers: Vec<L>) -> Self {
        Self {
            lockers: lockers.into(),
            assign: |task| task,
        }
    }

    /// Assigns tasks to routers by `assign`.
    pub(crate) fn with_assignment(self, assign: fn(usize) -> usize) -> Self {
        Self { assign, ..self }
    }

    fn router_of(&self, task: usize) -> usize {
        (self.assign)(task) % self.lockers.len()
    }

    /// Wraps each router's locker in another locker.
    pub(crate) fn map<M>(self, wrap: impl FnMut(L) -> M) -> Fleet<M> {
        Fleet {
            lockers: self.lockers.iter().cloned().map(wrap).collect(),
            assign: self.assign,
        }
    }
}

impl<L: Locker> Locker for Fleet<L> {
    type Lease = (usize, L::Lease);

    async fn acquire(&self, task: usize, key: usize) -> Result<Self::Lease, Fault> {
        let router = self.router_of(task);
        Ok((router, self.lockers[router].acquire(task, key).await?))
    }

    fn fence((_, lease): &Self::Lease) -> Option<u64> {
        L::fence(lease)
    }

    async fn release(&self, (router, lease): Self::Lease) -> Result<ReleaseOutcome, Fault> {
        self.lockers[router].release(lease).await
    }

    fn with_lock(
        &self,
        task: usize,
        key: usize,
        section: CriticalSection<'_>,
    ) -> impl Future<Output = Result<ReleaseOutcome, Fault>> + Send {
        self.lockers[self.router_of(task)].with_lock(task, key, section)
    }
}
