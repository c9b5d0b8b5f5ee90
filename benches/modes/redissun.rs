//! The crate `redissun`, with its default settings except for the TTL. TCP_NODELAY is one of them.

use std::sync::Arc;
use std::time::Duration;

use redissun::{Client, Error, LockGuard};
use ringlock_bench::Fault;
use ringlock_bench::keys::KeySpace;
use ringlock_bench::load::{Locker, ReleaseOutcome};
use ringlock_bench::peers::{ConnectFuture, Peer, Site};

/// The library would wait forever. The other contenders give up after about this long.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) const PEER: Peer = Peer {
    name: "redissun",
    renews: true,
    has_quorum: false,
    is_timed: true,
    make,
};

fn make(site: Site) -> ConnectFuture {
    Box::pin(site.contender(async |deployment, keys| {
        let urls = deployment.urls()?;
        let [url] = &urls[..] else {
            return Err("redissun has no quorum".into());
        };
        let builder = Client::builder().url(url).lock_lease(deployment.ttl());
        let client = builder.build().await?;
        Ok(Redissun { client, keys })
    }))
}

#[derive(Clone)]
struct Redissun {
    client: Client,
    keys: Arc<KeySpace>,
}

impl Locker for Redissun {
    type Lease = LockGuard;

    async fn acquire(&self, _: usize, key: usize) -> Result<LockGuard, Fault> {
        let lock = self.client.lock(self.keys.get(key));
        let guard = lock.lock().timeout(ACQUIRE_TIMEOUT).await?;
        Ok(guard.ok_or(Error::Timeout)?)
    }

    async fn release(&self, lease: LockGuard) -> Result<ReleaseOutcome, Fault> {
        match lease.unlock().await {
            Ok(()) => Ok(ReleaseOutcome::InTime),
            Err(Error::LockNotHeld) => Ok(ReleaseOutcome::Late),
            Err(error) => Err(error.into()),
        }
    }
}
