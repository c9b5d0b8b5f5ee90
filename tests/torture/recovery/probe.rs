//! Locks a key on every node, to find out whether the cluster really works.

use std::time::{Duration, Instant};

use redis::cmd;
use ringlock::{Init, Router};
use tokio::runtime::Builder;

use crate::recovery::cluster::Cluster;

/// The limit for each step. It is shorter than `max_ttl`, so that the probe cannot sit out a
/// quarantine, and its router cannot end one.
const STEP_TIMEOUT: Duration = Duration::from_millis(750);

const ENTRY_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Connects a new router that never bootstraps, and locks one key on each member of its view.
pub(super) fn lock_on_every_node(cluster: &Cluster) -> Result<(), String> {
    let mut config = cluster.config();
    config.router.init = Init::Never;
    config.router.connect_timeout = STEP_TIMEOUT;
    // The router's background tasks end with this runtime.
    let runtime = Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(async {
        let router = ringlock::RouterBuilder::from(config)
            .on_current_runtime()
            .connect()
            .await;
        let router = router.map_err(|error| format!("the probe cannot connect: {error:#}"))?;
        // A key of an earlier probe stays locked if its release was cut short.
        let prefix = format!("probe/{}", rand::random::<u64>());
        for node in &router.view().topology().nodes {
            let result = lock_on(cluster, &router, &node.name, &prefix).await;
            result.map_err(|error| format!("the probe fails on node {}: {error}", node.name))?;
        }
        Ok(())
    })
}

async fn lock_on(
    cluster: &Cluster,
    router: &Router,
    node: &str,
    prefix: &str,
) -> Result<(), String> {
    let is_owned = |key: &String| router.route(key).is_ok_and(|route| &*route.owner == node);
    let mut keys = (0..10_000).map(|number| format!("{prefix}/{number}"));
    let (key, guard) = loop {
        // A change that ends during the probe may remove the node, or move its key.
        if router.view().index_of(node).is_none() {
            return Ok(());
        }
        let key = keys.find(is_owned).ok_or("the node owns no key")?;
        let guard = router.acquire(&key).wait(STEP_TIMEOUT).await;
        let guard = guard.map_err(|error| format!("{error:#}"))?;
        if is_owned(&key) {
            break (key, guard);
        }
    };
    // A quorum grants the lock without this node, or before this node has answered.
    let exists = cmd("EXISTS").arg(format!("ringlock:{key}")).take();
    let deadline = Instant::now() + STEP_TIMEOUT;
    while cluster.query(node, &exists) != Some(true) {
        if Instant::now() >= deadline {
            return Err("the lock was granted without this node".into());
        }
        tokio::time::sleep(ENTRY_POLL_INTERVAL).await;
    }
    let released = guard.release().await;
    released.map(drop).map_err(|error| format!("{error:#}"))
}

#[cfg(test)]
mod tests {
    use ringlock_test_support::ms;

    use super::*;
    use crate::recovery::journal::Journal;
    use crate::recovery::scenario::{Data, Layout};

    #[test]
    fn the_probe_finds_a_node_that_lost_its_data() {
        for replicas in [1, 3] {
            let layout = Layout {
                nodes: 3,
                replicas,
                is_durable: false,
                has_router: false,
                max_ttl: ms(10_000),
                view_lease: ms(1_000),
            };
            let mut cluster = Cluster::start(layout, &Journal::new());
            assert_eq!(lock_on_every_node(&cluster), Ok(()));
            cluster.restart(&["b".into()], Data::Empty);
            let error = lock_on_every_node(&cluster).unwrap_err();
            assert!(error.starts_with("the probe fails on node b"), "{error}");
        }
    }
}
