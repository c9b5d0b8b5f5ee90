//! A minimal acquire and release loop, for counting instructions and allocations.

use std::time::Duration;

use ringlock::Router;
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

/// Runs `tasks` tasks that each lock and release their own key `pairs` times.
///
/// # Errors
/// Returns the first error of any task.
pub async fn pairs(router: &Router, tasks: usize, pairs: usize) -> Result<(), Fault> {
    let mut under_way = JoinSet::new();
    for task in 0..tasks {
        let router = router.clone();
        under_way.spawn(async move {
            let key = format!("cost:{task:08}");
            for _ in 0..pairs {
                router.acquire(&key).await?.release().await?;
            }
            Ok::<(), ringlock::Error>(())
        });
    }
    while let Some(ended) = under_way.join_next().await {
        ended??;
    }
    Ok(())
}
