//! The `rslock` crate, with default settings except for the retry count.

use std::sync::Arc;
use std::time::Duration;

use ringlock_bench::Fault;
use ringlock_bench::contenders::{TTL_MS, client};
use ringlock_bench::keys::KeySpace;
use ringlock_bench::load::{Locker, ReleaseOutcome};
use ringlock_bench::peers::{ConnectFuture, Kind, Peer, Site};
use rslock::{Lock, LockManager};

/// rslock's default maximum retry delay.
const MAX_RETRY_DELAY: Duration = Duration::from_millis(200);

pub(crate) const PEER: Peer = Peer {
    name: "rslock",
    kind: Kind::Library,
    renews: false,
    make,
};

fn make(site: Site) -> ConnectFuture {
    Box::pin(site.contender(async |urls, keys| {
        let clients = urls.iter().map(|url| client(url));
        let mut manager = LockManager::from_clients(clients.collect::<Result<_, _>>()?);
        // The default is three attempts. These last about 30 s, which still bounds the wait for a
        // dead node.
        manager.set_retry(300, MAX_RETRY_DELAY);
        Ok(Rslock { manager, keys })
    }))
}

#[derive(Clone)]
struct Rslock {
    manager: LockManager,
    keys: Arc<KeySpace>,
}

impl Locker for Rslock {
    type Lease = Lock;

    async fn acquire(&self, _: usize, key: usize) -> Result<Lock, Fault> {
        let ttl = Duration::from_millis(TTL_MS);
        let lock = self.manager.lock(self.keys.get(key), ttl).await;
        lock.map_err(|error| format!("{error:?}").into())
    }

    async fn release(&self, lease: Lock) -> Result<ReleaseOutcome, Fault> {
        self.manager.unlock(&lease).await;
        Ok(ReleaseOutcome::Unreported)
    }
}
