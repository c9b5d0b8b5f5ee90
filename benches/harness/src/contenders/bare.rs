//! The redis crate alone: SET NX PX, and a compare-and-delete script, on one
//! multiplexed connection.

use std::sync::Arc;

use redis::aio::MultiplexedConnection;

use super::retrying::Busy;
use super::token;
use crate::Fault;
use crate::deployment::Deployment;
use crate::keys::KeySpace;
use crate::load::{Locker, ReleaseOutcome};

/// Deletes the key if it holds the token.
const RELEASE: &str = "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) else return 0 end";

#[derive(Clone)]
pub(crate) struct Bare {
    connection: MultiplexedConnection,
    keys: Arc<KeySpace>,
    /// The digest of the script, or `None` for a plain `DEL`.
    release: Option<Arc<str>>,
    ttl_ms: u64,
}

#[derive(Debug)]
pub(crate) struct Lease {
    key: usize,
    token: String,
}

impl Bare {
    /// Connects to the first node. No other contender may use `keys`: their names are the lock names.
    pub(crate) async fn connect(
        deployment: &Deployment,
        keys: Arc<KeySpace>,
    ) -> Result<Self, Fault> {
        let clients = deployment.clients()?;
        let client = clients.first().ok_or("the deployment has no node")?;
        let mut connection = client.get_multiplexed_async_connection().await?;
        let release: String = redis::cmd("SCRIPT")
            .arg("LOAD")
            .arg(RELEASE)
            .query_async(&mut connection)
            .await?;
        Ok(Self {
            connection,
            keys,
            release: Some(release.into()),
            ttl_ms: deployment.ttl().as_millis().try_into()?,
        })
    }

    /// Releases with `DEL`, which could delete another holder's lock. No lock can be cheaper per call.
    pub(crate) fn without_check(self) -> Self {
        Self {
            release: None,
            ..self
        }
    }
}

impl Locker for Bare {
    type Lease = Lease;

    async fn acquire(&self, _: usize, key: usize) -> Result<Lease, Fault> {
        let token = token();
        let taken: Option<String> = redis::cmd("SET")
            .arg(self.keys.get(key))
            .arg(&token)
            .arg("NX")
            .arg("PX")
            .arg(self.ttl_ms)
            .query_async(&mut self.connection.clone())
            .await?;
        match taken {
            Some(_) => Ok(Lease { key, token }),
            None => Err(Busy.into()),
        }
    }

    async fn release(&self, lease: Lease) -> Result<ReleaseOutcome, Fault> {
        let (key, mut command) = (self.keys.get(lease.key), redis::Cmd::new());
        match &self.release {
            Some(script) => command.arg(("EVALSHA", &**script, 1, key, &lease.token)),
            None => command.arg(("DEL", key)),
        };
        let deleted: u64 = command.query_async(&mut self.connection.clone()).await?;
        Ok(match deleted {
            1 => ReleaseOutcome::InTime,
            _ => ReleaseOutcome::Late,
        })
    }
}
