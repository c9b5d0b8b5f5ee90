//! The crate `distributed-lock-redis`, with its default settings except for the
//! TTL and TCP_NODELAY, which every contender has in common.

use std::sync::Arc;

use distributed_lock_core::error::LockError;
use distributed_lock_core::traits::{DistributedLock, LockHandle, LockProvider};
use distributed_lock_redis::{RedisLockHandle, RedisLockProvider};
use fred::prelude::{ClientLike, ConnectionConfig, RedisClient, RedisConfig};
use ringlock_bench::Fault;

use ringlock_bench::contenders::retrying::{Busy, Retrying};
use ringlock_bench::keys::KeySpace;
use ringlock_bench::load::{Locker, ReleaseOutcome};
use ringlock_bench::peers::{ConnectFuture, Peer, Site};

pub(crate) const PEER: Peer = Peer {
    name: "distributed-lock",
    renews: true,
    has_quorum: true,
    // Its renewal tasks panic under large batches, which would disturb the other contenders.
    is_timed: false,
    make,
};

fn make(site: Site) -> ConnectFuture {
    Box::pin(site.contender(async |deployment, keys| {
        let ttl = deployment.ttl();
        let mut provider = RedisLockProvider::builder();
        for url in deployment.urls()? {
            provider = provider.client(connect(&url).await?);
        }
        let provider = provider
            .expiry(ttl)
            // The same fractions of the TTL as the library's defaults.
            .min_validity(ttl * 9 / 10)
            .extension_cadence(ttl / 3)
            .build()
            .await?;
        let provider = Arc::new(provider);
        // The library tries only once, regardless of its timeout.
        Ok(Retrying(DistributedLocks { provider, keys }))
    }))
}

/// A client as the library makes it for a URL, with TCP_NODELAY.
async fn connect(url: &str) -> Result<RedisClient, Fault> {
    let mut connection = ConnectionConfig::default();
    connection.tcp.nodelay = Some(true);
    let client = RedisClient::new(RedisConfig::from_url(url)?, None, Some(connection), None);
    client.connect();
    client.wait_for_connect().await?;
    Ok(client)
}

#[derive(Clone)]
struct DistributedLocks {
    provider: Arc<RedisLockProvider>,
    keys: Arc<KeySpace>,
}

impl Locker for DistributedLocks {
    type Lease = RedisLockHandle;

    async fn acquire(&self, _: usize, key: usize) -> Result<RedisLockHandle, Fault> {
        // The owner's token belongs to the lock object: each acquire needs its own.
        let lock = self.provider.create_lock(self.keys.get(key));
        match lock.try_acquire().await {
            Ok(Some(handle)) => Ok(handle),
            Ok(None) | Err(LockError::Timeout(_)) => Err(Busy.into()),
            Err(error) => Err(error.into()),
        }
    }

    async fn release(&self, lease: RedisLockHandle) -> Result<ReleaseOutcome, Fault> {
        lease.release().await?;
        Ok(ReleaseOutcome::Unreported)
    }
}
