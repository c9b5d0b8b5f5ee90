//! Other crates that are compared with ringlock. The `modes` benchmark supplies all but rslock, so
//! that `ringlock-bench` does not depend on them.

use std::sync::Arc;

use crate::Fault;
use crate::contenders::bare::Owners;
use crate::contenders::fleet::Fleet;
use crate::deployment::Deployment;
use crate::keys::KeySpace;
use crate::load::{Boxed, Checked, Contender, Locker, ReleaseOutcome};

/// Another crate.
#[derive(Clone, Copy, Debug)]
pub struct Peer {
    /// The name shown in tables.
    pub name: &'static str,
    /// Determines the scenes that include this peer.
    pub kind: Kind,
    /// Whether the peer renews held locks in the background by default.
    pub renews: bool,
    /// Connects a contender.
    pub make: fn(Site) -> ConnectFuture,
}

/// A contender that is being connected.
pub type ConnectFuture = Boxed<'static, Result<Arc<dyn Contender>, Fault>>;

/// The kind of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A lock library, which locks several nodes as a quorum.
    Library,
    /// A client without lock logic, which sends the commands of one node.
    Commands,
}

/// The nodes and keys that a contender uses.
#[derive(Clone, Debug)]
pub struct Site {
    deployment: Deployment,
    layout: Layout,
    keys: Arc<KeySpace>,
}

#[derive(Clone, Debug)]
enum Layout {
    /// One client for all nodes.
    Together,
    /// One client per node, chosen by key.
    Sharded(Owners),
    /// This many clients for all nodes, chosen by task.
    Fleet(usize),
}

impl Site {
    /// One node, or a quorum of several.
    pub(crate) fn together(deployment: Deployment, keys: Arc<KeySpace>) -> Self {
        let layout = Layout::Together;
        Self {
            deployment,
            layout,
            keys,
        }
    }

    /// Several nodes, each with its own part of the keys.
    pub(crate) fn sharded(deployment: Deployment, owners: Owners, keys: Arc<KeySpace>) -> Self {
        let layout = Layout::Sharded(owners);
        Self {
            deployment,
            layout,
            keys,
        }
    }

    /// One node or a quorum, with many independent clients.
    pub(crate) fn fleet(deployment: Deployment, clients: usize, keys: Arc<KeySpace>) -> Self {
        let layout = Layout::Fleet(clients);
        Self {
            deployment,
            layout,
            keys,
        }
    }

    /// Builds a contender, calling `connect` once for each client that this site needs.
    pub async fn contender<L: Locker>(
        self,
        connect: impl AsyncFn(Deployment, Arc<KeySpace>) -> Result<L, Fault>,
    ) -> Result<Arc<dyn Contender>, Fault> {
        let Self {
            deployment,
            layout,
            keys,
        } = self;
        if let Layout::Together = layout {
            let locker = connect(deployment, Arc::clone(&keys)).await?;
            return Ok(Arc::new(Checked::new(locker, keys)));
        }
        let mut lockers = Vec::new();
        let parts = match layout {
            Layout::Fleet(clients) => vec![deployment; clients],
            _ => deployment.split(),
        };
        for part in parts {
            lockers.push(connect(part, Arc::clone(&keys)).await?);
        }
        if let Layout::Sharded(owners) = layout {
            let shards = lockers.into();
            return Ok(Arc::new(Checked::new(Sharded { shards, owners }, keys)));
        }
        Ok(Arc::new(Checked::new(Fleet::new(lockers), keys)))
    }
}

/// A locker for each node.
#[derive(Clone)]
struct Sharded<L> {
    shards: Arc<[L]>,
    owners: Owners,
}

impl<L: Locker> Locker for Sharded<L> {
    type Lease = (usize, L::Lease);

    async fn acquire(&self, task: usize, key: usize) -> Result<Self::Lease, Fault> {
        let shard = usize::from(self.owners[key]);
        Ok((shard, self.shards[shard].acquire(task, key).await?))
    }

    fn fence((_, lease): &Self::Lease) -> Option<u64> {
        L::fence(lease)
    }

    async fn release(&self, (shard, lease): Self::Lease) -> Result<ReleaseOutcome, Fault> {
        self.shards[shard].release(lease).await
    }
}
