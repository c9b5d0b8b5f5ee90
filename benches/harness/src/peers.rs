//! Other crates that are compared with ringlock. The `modes` benchmark supplies all but rslock, so
//! that `ringlock-bench` does not depend on them.

use std::sync::Arc;

use crate::Fault;
use crate::contenders::fleet::Fleet;
use crate::deployment::Deployment;
use crate::keys::KeySpace;
use crate::load::{Boxed, Checked, Contender, Locker};

/// Another crate.
#[derive(Clone, Copy, Debug)]
pub struct Peer {
    /// The name shown in tables.
    pub name: &'static str,
    /// Whether the peer renews held locks in the background by default.
    pub renews: bool,
    /// Connects a contender.
    pub make: fn(Site) -> ConnectFuture,
}

/// A contender that is being connected.
pub type ConnectFuture = Boxed<'static, Result<Arc<dyn Contender>, Fault>>;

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
        let Layout::Fleet(clients) = layout else {
            let locker = connect(deployment, Arc::clone(&keys)).await?;
            return Ok(Arc::new(Checked::new(locker, keys)));
        };
        let mut lockers = Vec::new();
        for _ in 0..clients {
            lockers.push(connect(deployment.clone(), Arc::clone(&keys)).await?);
        }
        Ok(Arc::new(Checked::new(Fleet::new(lockers), keys)))
    }
}
