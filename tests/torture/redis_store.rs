//! The fenced resource in Redis, which itself rejects stale writes. Faults are injected into the
//! writers, but not into this server.

use std::path::Path;

use redis::aio::MultiplexedConnection;
use redis::{Client, Cmd, Pipeline, RedisResult, cmd, pipe};
use ringlock::Guard;
use ringlock::redis::{Fenced, FencedBatch, is_late};
use ringlock_test_support::RedisServer;
use ringlock_test_support::server::url_of;

use crate::history::Action;
use crate::log::Log;
use crate::settings::{KEYS, key};

/// The name of the socket, in the directory that all processes know.
const SOCKET: &str = "data.sock";

/// Starts the server, which ends with the returned value.
pub(crate) fn start(directory: &Path) -> RedisServer {
    let server = RedisServer::start();
    let socket = directory.join(SOCKET);
    std::os::unix::fs::symlink(server.socket(), socket).expect("a new name");
    server
}

/// A writer's connection.
pub(crate) async fn connect(directory: &Path) -> MultiplexedConnection {
    let client = Client::open(url_of(&directory.join(SOCKET))).expect("a url");
    let connection = client.get_multiplexed_async_connection().await;
    connection.expect("a server without faults")
}

/// Appends the fence to the key's writes, and returns whether it was accepted. Returns `None` if
/// the writer was paused and got no reply.
pub(crate) async fn write(mut data: MultiplexedConnection, guard: &Guard) -> Option<bool> {
    let key = guard.key().to_string();
    let mut append = pipe();
    append.rpush(&key, guard.fence());
    is_accepted(&append.fenced(&key, guard).exec_async(&mut data).await)
}

/// Like [`write`] for each guard, in one fenced call.
pub(crate) async fn write_batch(
    mut data: MultiplexedConnection,
    guards: &[&Guard],
) -> Vec<Option<bool>> {
    let mut batch = FencedBatch::new();
    for &guard in guards {
        batch.add(Cmd::rpush(guard.key(), guard.fence()).fenced(guard.key(), guard));
    }
    let replies = batch.exec_async(&mut data).await;
    assert_eq!(replies.len(), guards.len(), "one result for each resource");
    replies.iter().map(is_accepted).collect()
}

fn is_accepted<T>(reply: &RedisResult<T>) -> Option<bool> {
    match reply {
        Ok(_) => Some(true),
        Err(error) if is_late(error) => Some(false),
        Err(error) if error.is_io_error() => None,
        Err(error) => panic!("a request to Redis: {error}"),
    }
}

fn counter(key: &str, is_control: bool) -> String {
    format!("{}:{key}", if is_control { "control" } else { "counter" })
}

/// A read-modify-write of the two counters of a key, between its read and its write.
pub(crate) struct Increment(Vec<(String, u64)>);

impl Increment {
    pub(crate) async fn read(mut data: MultiplexedConnection, guard: &Guard) -> Self {
        let mut values = Vec::new();
        for is_control in [false, true] {
            let name = counter(&guard.key().to_string(), is_control);
            let get = Cmd::hget(&name, "value");
            let value: RedisResult<Option<u64>> = if is_control {
                get.query_async(&mut data).await
            } else {
                get.fenced(&name, guard).query_async(&mut data).await
            };
            if let (Some(true), Ok(value)) = (is_accepted(&value), value) {
                values.push((name, value.unwrap_or(0)));
            }
        }
        Self(values)
    }

    /// The server counts the writes that it applies, including those whose reply is lost.
    pub(crate) async fn write(self, mut data: MultiplexedConnection, guard: &Guard) {
        for (name, value) in self.0 {
            let update = increment(&name, value);
            is_accepted(&update.fenced(&name, guard).exec_async(&mut data).await);
        }
    }
}

/// Like [`Increment`], for the fenced counters of several keys, with one call for each step.
pub(crate) struct BatchIncrement(FencedBatch);

impl BatchIncrement {
    pub(crate) async fn read(mut data: MultiplexedConnection, guards: &[&Guard]) -> Self {
        let name = |guard: &Guard| counter(&guard.key().to_string(), false);
        let (mut reads, mut writes) = (FencedBatch::new(), FencedBatch::new());
        for &guard in guards {
            reads.add(Cmd::hget(name(guard), "value").fenced(name(guard), guard));
        }
        let values = reads.query_async::<Option<u64>>(&mut data).await;
        for (&guard, value) in guards.iter().zip(values) {
            if let (Some(true), Ok(value)) = (is_accepted(&value), value) {
                let name = name(guard);
                writes.add(increment(&name, value.unwrap_or(0)).fenced(&name, guard));
            }
        }
        Self(writes)
    }

    pub(crate) async fn write(self, mut data: MultiplexedConnection) {
        for reply in self.0.exec_async(&mut data).await {
            is_accepted(&reply);
        }
    }
}

/// Returns the write that follows the read of `value` from a counter.
fn increment(name: &str, value: u64) -> Pipeline {
    let mut update = pipe();
    update.atomic().hset(name, "value", value + 1);
    update.hincr(name, "updates", 1);
    update
}

/// Records the accepted writes of every key, in the order in which the server has them, and its
/// counters.
pub(crate) fn record(server: &RedisServer, log: &Log) {
    let mut client = server.client();
    for key in (0..KEYS).map(key) {
        let fences = cmd("LRANGE").arg(&key).arg(0).arg(-1).query(&mut client);
        let fences = fences.expect("a list");
        for is_control in [false, true] {
            let get = Cmd::hmget(counter(&key, is_control), &["updates", "value"]);
            let [updates, value]: [Option<u64>; 2] = get.query(&mut client).expect("a hash");
            log.write(Action::Counted {
                key: key.clone(),
                is_control,
                updates: updates.unwrap_or(0),
                value: value.unwrap_or(0),
            });
        }
        log.write(Action::Stored { key, fences });
    }
}
