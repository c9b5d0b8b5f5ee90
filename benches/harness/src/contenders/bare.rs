//! The redis crate alone: SET NX PX, and a compare-and-delete script, on one
//! multiplexed connection.

use std::ops::Range;
use std::sync::Arc;

use redis::aio::MultiplexedConnection;

use super::retrying::Busy;
use super::token;
use crate::Fault;
use crate::batch::BatchLocker;
use crate::deployment::Deployment;
use crate::keys::KeySpace;
use crate::load::{Locker, ReleaseOutcome};

/// Deletes the key if it holds the token.
const RELEASE: &str = "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) else return 0 end";

/// Deletes those keys that hold the token, and returns their number.
const RELEASE_ALL: &str = "local own = {}
for index, token in ipairs(redis.call('MGET', unpack(KEYS))) do
  if token == ARGV[1] then own[#own + 1] = KEYS[index] end
end
return own[1] and redis.call('DEL', unpack(own)) or 0";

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
        Self::with_script(deployment, keys, RELEASE).await
    }

    async fn with_script(
        deployment: &Deployment,
        keys: Arc<KeySpace>,
        script: &str,
    ) -> Result<Self, Fault> {
        let clients = deployment.clients()?;
        let client = clients.first().ok_or("the deployment has no node")?;
        let mut connection = client.get_multiplexed_async_connection().await?;
        let release: String = redis::cmd("SCRIPT")
            .arg("LOAD")
            .arg(script)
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

    fn lock_command(&self, key: usize, token: &str) -> redis::Cmd {
        let mut command = redis::cmd("SET");
        command.arg((self.keys.get(key), token, "NX", "PX", self.ttl_ms));
        command
    }
}

impl Locker for Bare {
    type Lease = Lease;

    async fn acquire(&self, _: usize, key: usize) -> Result<Lease, Fault> {
        let token = token();
        let taken: Option<String> = self
            .lock_command(key, &token)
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

/// Locks a batch with one pipeline, and releases it with one script.
#[derive(Clone)]
pub(crate) struct BarePipeline(Bare);

impl BarePipeline {
    /// Like [`Bare::connect`].
    pub(crate) async fn connect(
        deployment: &Deployment,
        keys: Arc<KeySpace>,
    ) -> Result<Self, Fault> {
        Bare::with_script(deployment, keys, RELEASE_ALL)
            .await
            .map(Self)
    }
}

impl BatchLocker for BarePipeline {
    /// The keys and their token.
    type Held = (Range<usize>, String);

    async fn acquire(&self, keys: Range<usize>) -> Result<Self::Held, Fault> {
        let (token, mut pipeline) = (token(), redis::Pipeline::with_capacity(keys.len()));
        for key in keys.clone() {
            pipeline.add_command(self.0.lock_command(key, &token));
        }
        let taken: Vec<bool> = pipeline.query_async(&mut self.0.connection.clone()).await?;
        if taken.contains(&false) {
            return Err(Busy.into());
        }
        Ok((keys, token))
    }

    async fn release(&self, (keys, token): Self::Held) -> Result<ReleaseOutcome, Fault> {
        let (count, mut command) = (keys.len(), redis::cmd("EVALSHA"));
        command.arg(self.0.release.as_deref()).arg(count);
        for key in keys {
            command.arg(self.0.keys.get(key));
        }
        command.arg(token);
        let deleted: usize = command.query_async(&mut self.0.connection.clone()).await?;
        Ok(if deleted == count {
            ReleaseOutcome::InTime
        } else {
            ReleaseOutcome::Late
        })
    }
}
