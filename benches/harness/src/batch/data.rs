//! The data that batch workers write: one number for each key, all on one server.

use std::sync::Arc;
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Client, Cmd, Connection, RedisResult, cmd};
use ringlock::GuardSet;
use ringlock::redis::{Fenced as _, FencedBatch};

use super::Batch;
use crate::Fault;
use crate::deployment::Deployment;
use crate::keys::KeySpace;

/// How long a connection or a reply may take. The `redis` crate's default is too short for a large batch.
const SERVER_TIMEOUT: Duration = Duration::from_secs(30);

/// The command that writes a key. With both, the value is the number of writes so far.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Write {
    Set,
    IncrBy,
}

/// One contender's data.
#[derive(Debug)]
pub(crate) struct Data {
    /// The data is on the first node.
    pub(crate) deployment: Deployment,
    pub(crate) keys: KeySpace,
    pub(crate) write: Write,
    pub(crate) is_fenced: bool,
}

impl Data {
    fn command(&self, key: &str, batch: &Batch) -> Cmd {
        match self.write {
            Write::Set => Cmd::set(key, batch.pass),
            Write::IncrBy => Cmd::incr(key, 1),
        }
    }

    fn keys(&self, batch: &Batch) -> impl Iterator<Item = &str> {
        batch.keys.clone().map(|index| self.keys.get(index))
    }

    /// Fails unless the keys of `batches` have their values, and a fence key if the writes were fenced.
    /// Deletes them, so that later contenders do not run on a fuller server.
    pub(super) fn verify_and_delete(
        &self,
        batches: impl Iterator<Item = Batch>,
    ) -> Result<(), Fault> {
        let mut connection = connect(&self.deployment)?;
        for batch in batches {
            let keys = Vec::from_iter(self.keys(&batch));
            let fence_keys = Vec::from_iter(keys.iter().map(|key| fence_key(key)));
            let mut pipeline = redis::pipe();
            pipeline.cmd("MGET").arg(&keys);
            pipeline.del(&keys).ignore().del(fence_keys);
            let (values, fences): (Vec<Option<usize>>, usize) = pipeline.query(&mut connection)?;
            let mut values = keys.iter().zip(values);
            if let Some((key, value)) = values.find(|(_, value)| *value != Some(batch.pass)) {
                return Err(format!("{key} is {value:?} after {} writes", batch.pass).into());
            }
            if self.is_fenced && fences < keys.len() {
                return Err(format!("{batch:?} has only {fences} fence keys").into());
            }
        }
        Ok(())
    }
}

/// One worker's connection to the data.
pub(super) struct Writer {
    data: Arc<Data>,
    connection: AnyConnection,
}

enum AnyConnection {
    Async(MultiplexedConnection),
    Blocking(Box<Connection>),
}

impl Writer {
    pub(super) async fn connect(data: &Arc<Data>, is_blocking: bool) -> Result<Self, Fault> {
        let connection = if is_blocking {
            AnyConnection::Blocking(Box::new(connect(&data.deployment)?))
        } else {
            let config = AsyncConnectionConfig::new()
                .set_connection_timeout(Some(SERVER_TIMEOUT))
                .set_response_timeout(Some(SERVER_TIMEOUT));
            let client = client(&data.deployment)?;
            let connection = client.get_multiplexed_async_connection_with_config(&config);
            AnyConnection::Async(connection.await?)
        };
        let data = Arc::clone(data);
        Ok(Self { data, connection })
    }

    /// Writes every key of `batch`. Fails if the server refuses one, or rejects it as late.
    pub(super) async fn write(
        &mut self,
        batch: &Batch,
        guards: Option<&GuardSet>,
    ) -> Result<(), Fault> {
        if self.data.is_fenced {
            let guards = guards.ok_or("a fenced write needs ringlock's guards")?;
            Ok(self.write_fenced(batch, guards).await?)
        } else {
            Ok(self.write_plain(batch).await?)
        }
    }

    async fn write_plain(&mut self, batch: &Batch) -> RedisResult<()> {
        let mut pipeline = redis::Pipeline::with_capacity(batch.keys.len());
        for key in self.data.keys(batch) {
            pipeline.add_command(self.data.command(key, batch));
        }
        match &mut self.connection {
            AnyConnection::Async(connection) => pipeline.exec_async(connection).await,
            AnyConnection::Blocking(connection) => pipeline.exec(&mut **connection),
        }
    }

    async fn write_fenced(&mut self, batch: &Batch, guards: &GuardSet) -> RedisResult<()> {
        let mut writes = FencedBatch::new();
        for (key, guard) in self.data.keys(batch).zip(guards) {
            writes.add(self.data.command(key, batch).fenced(key, guard));
        }
        let results = match &mut self.connection {
            AnyConnection::Async(connection) => writes.exec_async(connection).await,
            AnyConnection::Blocking(connection) => writes.exec(&mut **connection),
        };
        results.into_iter().collect()
    }
}

/// Fails unless the user may write, fence and remove data in `namespace`. A fenced write would work
/// without some of these commands, but more slowly.
pub(crate) fn check_rights(deployment: &Deployment, namespace: &str) -> Result<(), Fault> {
    let mut connection = connect(deployment)?;
    let key = fence_key(&format!("{namespace}:rights"));
    // Data does not expire, so nothing is written before it is known that the cleanup can find it.
    let commands: [&[&str]; 7] = [
        &["SCAN", "0"],
        &["EVAL", "return 0", "0"],
        &["EXISTS", &key],
        &["TTL", &key],
        &["MSET", &key, "0"],
        &["INCRBY", &key, "1"],
        &["DEL", &key],
    ];
    for parts in commands {
        match cmd(parts[0]).arg(&parts[1..]).exec(&mut connection) {
            Err(error) if error.code() == Some("NOPERM") => {
                return Err(
                    "the user may not write fenced data. To allow that, run on the first server: \
                    ACL SETUSER USERNAME ~{bench-* +scan +eval +exists +ttl +mset +incrby"
                        .into(),
                );
            }
            result => result?,
        }
    }
    Ok(())
}

fn fence_key(key: &str) -> String {
    format!("{{{key}}}!f")
}

fn client(deployment: &Deployment) -> Result<Client, Fault> {
    let first = deployment.clients()?.into_iter().next();
    Ok(first.ok_or("the deployment has no node")?)
}

fn connect(deployment: &Deployment) -> Result<Connection, Fault> {
    let connection = client(deployment)?.get_connection_with_timeout(SERVER_TIMEOUT)?;
    connection.set_read_timeout(Some(SERVER_TIMEOUT))?;
    connection.set_write_timeout(Some(SERVER_TIMEOUT))?;
    Ok(connection)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::servers::Server;

    #[tokio::test]
    async fn a_missing_repeated_or_unfenced_write_is_detected() {
        let servers = Server::start_all(1).unwrap();
        let data = |is_fenced| Data {
            deployment: Deployment::from_urls([servers[0].url()]),
            keys: KeySpace::new("k", 3, 0.0),
            write: Write::IncrBy,
            is_fenced,
        };
        let batch = || Batch {
            keys: 0..3,
            pass: 2,
        };
        let mut writer = Writer::connect(&data(false).into(), false).await.unwrap();
        for (writes, is_fenced, expected) in [
            (1, false, Some("k00000000 is Some(1) after 2 writes")),
            (3, false, Some("k00000000 is Some(3) after 2 writes")),
            (
                2,
                true,
                Some("Batch { keys: 0..3, pass: 2 } has only 0 fence keys"),
            ),
            (2, false, None),
        ] {
            for _ in 0..writes {
                writer.write(&batch(), None).await.unwrap();
            }
            let result = data(is_fenced).verify_and_delete([batch()].into_iter());
            assert_eq!(result.err().map(|it| it.to_string()).as_deref(), expected);
        }
    }
}
