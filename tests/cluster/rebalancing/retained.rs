//! Retained leases end when the view changes.

use std::time::Duration;

use ringlock::{Change, Router};
use ringlock_test_support::{ARMS, Cluster, TEST_TIMEOUT, eventually};

use crate::rebalancing::{epoch, key_of};

/// Far longer than it may take until an idle lease is released.
const RETAIN: Duration = Duration::from_secs(20);

/// Acquires until the lease stays: the first one of a node does not.
async fn keep(router: &Router, key: &str) {
    let reused = router.stats().reused;
    let kept = async {
        while router.stats().reused == reused {
            drop(router.acquire(key).await.unwrap());
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, kept)
        .await
        .expect("it is retained");
}

#[tokio::test]
async fn idle_leases_are_released_when_the_membership_changes() {
    for arm in ARMS {
        let cluster = Cluster::start(arm, 2);
        let router = cluster.builder().retain(RETAIN).connect().await.unwrap();
        let keys = ["a", "b"].map(|owner| key_of(&router, owner));
        for key in &keys {
            keep(&router, key).await;
        }
        let is_locked = |key: &String| {
            let mut nodes = cluster.nodes.iter();
            nodes.any(|node| node.locked().contains(key))
        };
        assert!(keys.iter().all(is_locked));
        let rebalancer = router.rebalancer();
        let change = Change::Reweight {
            node: "a".into(),
            weight: 3,
        };
        let plan = rebalancer.plan([change]).await.unwrap();
        let before = epoch(&router);
        // The joint phase takes longer than the test.
        let applying = tokio::spawn(async move { rebalancer.apply(&plan, |_| {}).await });
        eventually(TEST_TIMEOUT, "the view changes", || epoch(&router) > before).await;
        eventually(TEST_TIMEOUT, "they are released", || {
            !keys.iter().any(is_locked)
        })
        .await;
        // Under the new view they are retained again.
        keep(&router, &keys[0]).await;
        applying.abort();
    }
}
