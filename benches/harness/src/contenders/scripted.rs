//! A read-write lock modeled on Redisson's scripts: a hash stores the mode and the holders, and a
//! majority of the servers must grant. This simplified version is not reentrant, and the hash
//! expires with its last holder.

use std::sync::Arc;

use parking_lot::Mutex;
use redis::aio::MultiplexedConnection;
use tokio::task::JoinSet;

use super::retrying::Busy;
use super::{TTL_MS, token};
use crate::Fault;
use crate::deployment::Deployment;
use crate::keys::KeySpace;
use crate::load::{Locker, ReleaseOutcome};

/// Takes the lock for the holder ARGV[1] as ARGV[2], `read` or `write`.
const TAKE: &str = "
local mode = redis.call('HGET', KEYS[1], 'mode')
if mode and (mode == 'write' or ARGV[2] == 'write') then return 0 end
redis.call('HSET', KEYS[1], 'mode', ARGV[2], ARGV[1], 1)
redis.call('PEXPIRE', KEYS[1], ARGV[3])
return 1";

/// The last holder to leave deletes the hash, in which only the mode is left.
const LEAVE: &str = "
local was = redis.call('HDEL', KEYS[1], ARGV[1])
if redis.call('HLEN', KEYS[1]) == 1 then redis.call('DEL', KEYS[1]) end
return was";

#[derive(Clone)]
pub(crate) struct Scripted {
    nodes: Arc<[Node]>,
    keys: Arc<KeySpace>,
    /// Returns true if the task at this index is a writer.
    writes: fn(usize) -> bool,
}

#[derive(Clone)]
struct Node {
    client: redis::Client,
    /// `None` after an error, until the next call.
    connection: Arc<Mutex<Option<MultiplexedConnection>>>,
}

#[derive(Debug)]
pub(crate) struct Lease {
    key: usize,
    token: String,
}

impl Scripted {
    pub(crate) fn new(
        deployment: &Deployment,
        keys: Arc<KeySpace>,
        writes: fn(usize) -> bool,
    ) -> Result<Self, Fault> {
        let node = |client| Node {
            client,
            connection: Arc::default(),
        };
        let nodes = deployment.clients()?.into_iter().map(node).collect();
        Ok(Self {
            nodes,
            keys,
            writes,
        })
    }

    /// Runs a script on all nodes, and returns whether a majority answered with 1.
    async fn run(&self, command: &redis::Cmd) -> Result<bool, Fault> {
        let mut calls = JoinSet::new();
        for node in &*self.nodes {
            let (node, command) = (node.clone(), command.clone());
            calls.spawn(async move { node.run(&command).await });
        }
        let mut granted = 0;
        while let Some(call) = calls.join_next().await {
            // A node that does not answer grants nothing.
            granted += usize::from(call?.unwrap_or(false));
        }
        Ok(granted > self.nodes.len() / 2)
    }
}

impl Node {
    async fn run(&self, command: &redis::Cmd) -> Result<bool, redis::RedisError> {
        let known = self.connection.lock().clone();
        let mut connection = match known {
            Some(connection) => connection,
            None => self.client.get_multiplexed_async_connection().await?,
        };
        let answer = command.query_async(&mut connection).await;
        *self.connection.lock() = answer.is_ok().then_some(connection);
        answer
    }
}

impl Locker for Scripted {
    type Lease = Lease;

    async fn acquire(&self, task: usize, key: usize) -> Result<Lease, Fault> {
        let lease = Lease {
            key,
            token: token(),
        };
        let mode = if (self.writes)(task) { "write" } else { "read" };
        let mut take = script(TAKE, self.keys.get(key), &lease.token);
        take.arg(mode).arg(TTL_MS);
        if self.run(&take).await? {
            return Ok(lease);
        }
        self.release(lease).await?;
        Err(Busy.into())
    }

    async fn release(&self, lease: Lease) -> Result<ReleaseOutcome, Fault> {
        let leave = script(LEAVE, self.keys.get(lease.key), &lease.token);
        Ok(if self.run(&leave).await? {
            ReleaseOutcome::InTime
        } else {
            ReleaseOutcome::Late
        })
    }
}

fn script(text: &str, key: &str, token: &str) -> redis::Cmd {
    let mut command = redis::cmd("EVAL");
    command.arg(text).arg(1).arg(key).arg(token);
    command
}
