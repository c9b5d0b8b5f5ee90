//! One in-process mutex per key: the baseline cost of a lock that is not distributed.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

use crate::Fault;
use crate::keys::KeySpace;
use crate::load::{Locker, ReleaseOutcome};

const SHARDS: usize = 64;

type Shard = Mutex<HashMap<String, Arc<tokio::sync::Mutex<()>>>>;

/// A mutex for each key, made when it is first locked.
#[derive(Clone)]
pub(crate) struct InProcess {
    keys: Arc<KeySpace>,
    hasher: RandomState,
    shards: Arc<[Shard]>,
}

impl InProcess {
    pub(crate) fn new(keys: &Arc<KeySpace>) -> Self {
        Self {
            keys: Arc::clone(keys),
            hasher: RandomState::new(),
            shards: (0..SHARDS).map(|_| Shard::default()).collect(),
        }
    }

    fn mutex(&self, key: &str) -> Arc<tokio::sync::Mutex<()>> {
        let shard = self.hasher.hash_one(key) as usize % SHARDS;
        let mut shard = self.shards[shard].lock();
        match shard.get(key) {
            Some(mutex) => Arc::clone(mutex),
            None => Arc::clone(shard.entry(key.to_owned()).or_default()),
        }
    }
}

impl Locker for InProcess {
    type Lease = OwnedMutexGuard<()>;

    async fn acquire(&self, _: usize, key: usize) -> Result<Self::Lease, Fault> {
        Ok(self.mutex(self.keys.get(key)).lock_owned().await)
    }

    async fn release(&self, lease: Self::Lease) -> Result<ReleaseOutcome, Fault> {
        drop(lease);
        Ok(ReleaseOutcome::InTime)
    }
}
