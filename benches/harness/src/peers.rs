//! Other crates that are compared with ringlock. The `modes` benchmark supplies all but rslock, so
//! that `ringlock-bench` does not depend on them.

use std::sync::Arc;

use crate::Fault;
use crate::batch::Workers;
use crate::batch::job::Job;
use crate::contenders::batched::PerKey;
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
    /// Whether the peer can lock a key on a quorum of servers.
    pub has_quorum: bool,
    /// Whether the scenes `overview` and `batches` measure the peer's throughput.
    pub is_timed: bool,
    /// Connects a contender.
    pub make: fn(Site) -> ConnectFuture,
}

/// A contender that is being connected.
pub type ConnectFuture = Boxed<'static, Result<Arc<dyn Contender>, Fault>>;

/// The nodes and keys that a contender uses.
#[derive(Clone, Debug)]
pub struct Site {
    /// The nodes of each client.
    clients: Vec<Deployment>,
    keys: Arc<KeySpace>,
    /// `None` if each task locks one key at a time.
    job: Option<Arc<Job>>,
}

impl Site {
    /// One node, or a quorum of several.
    pub(crate) fn together(deployment: Deployment, keys: Arc<KeySpace>) -> Self {
        Self::fleet(deployment, 1, keys)
    }

    /// One node or a quorum, with many independent clients, chosen by task.
    pub(crate) fn fleet(deployment: Deployment, clients: usize, keys: Arc<KeySpace>) -> Self {
        Self {
            clients: vec![deployment; clients],
            keys,
            job: None,
        }
    }

    /// The workers of `job`, which spread their keys evenly over one client for each of `clients`.
    pub(crate) fn batches(clients: Vec<Deployment>, job: Arc<Job>, keys: Arc<KeySpace>) -> Self {
        let job = Some(job);
        Self { clients, keys, job }
    }

    /// Builds a contender, calling `connect` once for each client that this site needs.
    pub async fn contender<L: Locker>(
        self,
        connect: impl AsyncFn(Deployment, Arc<KeySpace>) -> Result<L, Fault>,
    ) -> Result<Arc<dyn Contender>, Fault> {
        let Self { clients, keys, job } = self;
        let mut lockers = Vec::new();
        for deployment in clients {
            lockers.push(connect(deployment, Arc::clone(&keys)).await?);
        }
        let fleet = Fleet::new(lockers);
        Ok(match job {
            Some(job) => Workers::contender(PerKey(fleet), job),
            None => Arc::new(Checked::new(fleet, keys)),
        })
    }
}
