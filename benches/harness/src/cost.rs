//! Minimal loops of one call, for counting instructions and allocations.

use std::time::Duration;

use ringlock::redis::Fenced as _;
use ringlock::{Fence, Router};
use tokio::task::JoinSet;

use crate::servers::Server;
use crate::{Fault, cluster};

/// Starts `nodes` servers and connects a router. The servers stop when dropped.
///
/// # Errors
/// No server is installed, or one cannot be reached.
pub async fn start(nodes: usize, replicas: usize) -> Result<(Vec<Server>, Router), Fault> {
    start_retaining(nodes, replicas, Duration::ZERO).await
}

/// Like [`start`], with a router that retains released leases for `retain`.
///
/// # Errors
/// See [`start`].
pub async fn start_retaining(
    nodes: usize,
    replicas: usize,
    retain: Duration,
) -> Result<(Vec<Server>, Router), Fault> {
    let servers = Server::start_all(nodes)?;
    let builder = cluster::builder(servers.iter().map(Server::socket_url));
    let builder = builder.replicas(replicas).retain(retain);
    Ok((servers, builder.connect().await?))
}

/// The call whose cost is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Call {
    /// An acquire and its release.
    Acquire,
    /// A `scope` without work.
    Scope,
    /// One renewal of a held lease.
    Extend,
    /// A fenced pipeline of SET and INCR.
    Fenced,
}

/// Runs `tasks` tasks that each make `call` on their own key `times` times. Fenced writes go to `server`.
///
/// # Errors
/// Returns the first error of any task.
pub async fn repeat(
    call: Call,
    router: &Router,
    server: &Server,
    tasks: usize,
    times: usize,
) -> Result<(), Fault> {
    match call {
        Call::Acquire => pairs(router, tasks, times).await,
        Call::Scope => {
            on_each_key(router, tasks, |router, key| async move {
                for _ in 0..times {
                    router
                        .scope(&key, async |_| Ok::<(), ringlock::Error>(()))
                        .await?;
                }
                Ok(())
            })
            .await
        }
        Call::Extend => {
            on_each_key(router, tasks, |router, key| async move {
                let guard = router.acquire(&key).await?;
                for _ in 0..times {
                    guard.extend().await?;
                }
                guard.release().await?;
                Ok(())
            })
            .await
        }
        Call::Fenced => {
            let patient = redis::AsyncConnectionConfig::new().set_response_timeout(None);
            let data = redis::Client::open(server.socket_url())?
                .get_multiplexed_async_connection_with_config(&patient)
                .await?;
            on_each_key(&data, tasks, |mut data, key| async move {
                let (key, count) = (format!("{{{key}}}"), format!("{{{key}}}:count"));
                let mut write = redis::pipe();
                write.set(&key, "paid").incr(count, 1);
                for _ in 0..times {
                    write
                        .fenced(key.as_str(), Fence::try_from(1_u64)?)
                        .query_async::<()>(&mut data)
                        .await?;
                }
                Ok(())
            })
            .await
        }
    }
}

/// Runs `tasks` tasks that each lock and release their own key `pairs` times.
///
/// # Errors
/// Returns the first error of any task.
pub async fn pairs(router: &Router, tasks: usize, pairs: usize) -> Result<(), Fault> {
    on_each_key(router, tasks, |router, key| async move {
        for _ in 0..pairs {
            router.acquire(&key).await?.release().await?;
        }
        Ok(())
    })
    .await
}

async fn on_each_key<C: Clone, F>(
    client: &C,
    tasks: usize,
    work: impl Fn(C, String) -> F,
) -> Result<(), Fault>
where
    F: Future<Output = Result<(), Fault>> + Send + 'static,
{
    let mut under_way: JoinSet<_> = (0..tasks)
        .map(|task| work(client.clone(), format!("cost:{task:08}")))
        .collect();
    while let Some(ended) = under_way.join_next().await {
        ended??;
    }
    Ok(())
}
