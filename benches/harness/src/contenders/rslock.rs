//! The `rslock` crate, with default settings except for the retry count.

use std::sync::Arc;
use std::time::Duration;

use crate::Fault;

use crate::keys::KeySpace;
use crate::load::{Locker, ReleaseOutcome};
use crate::peers::{ConnectFuture, Peer, Site};
use rslock::{Lock, LockManager};

/// rslock's default maximum retry delay.
const MAX_RETRY_DELAY: Duration = Duration::from_millis(200);

/// The peer that every run includes.
pub const RSLOCK: Peer = Peer {
    name: "rslock",
    renews: false,
    has_quorum: true,
    is_timed: true,
    make,
};

fn make(site: Site) -> ConnectFuture {
    Box::pin(site.contender(async |deployment, keys| {
        let mut manager = LockManager::from_clients(deployment.clients()?);
        // The default is three attempts. These last about 30 s, which still bounds the wait for a
        // dead node.
        manager.set_retry(300, MAX_RETRY_DELAY);
        Ok(Rslock {
            manager,
            keys,
            ttl: deployment.ttl(),
        })
    }))
}

#[derive(Clone)]
struct Rslock {
    manager: LockManager,
    keys: Arc<KeySpace>,
    ttl: Duration,
}

impl Locker for Rslock {
    type Lease = Lock;

    async fn acquire(&self, _: usize, key: usize) -> Result<Lock, Fault> {
        let lock = self.manager.lock(self.keys.get(key), self.ttl).await;
        lock.map_err(|error| format!("{error:?}").into())
    }

    async fn release(&self, lease: Lock) -> Result<ReleaseOutcome, Fault> {
        self.manager.unlock(&lease).await;
        Ok(ReleaseOutcome::Unreported)
    }
}
