//! Epochs whose fence counters are nearly exhausted.

use std::time::Duration;

use redis::Commands;
use ringlock::Router;
use ringlock::proto::lease::EPOCH_RENEWAL_THRESHOLD;
use ringlock_test_support::{Arm, Cluster, TestNode, eventually};

/// Routers wait up to a second for each other before one of them proposes the epoch.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(10);

fn epoch(router: &Router) -> u32 {
    router.route("k").unwrap().view.epoch
}

/// Sets every count of the epoch to `count`, as if that many locks had been granted.
fn count_to(cluster: &Cluster, count: u64) {
    for node in &cluster.nodes {
        let TestNode::Redis(server) = node else {
            unreachable!("the arm has servers only")
        };
        let mut client = server.client();
        let slots: Vec<String> = client.hkeys("ringlock!c").unwrap();
        for slot in slots {
            let () = client.hset("ringlock!c", slot, count).unwrap();
        }
    }
}

#[tokio::test]
async fn an_epoch_is_renewed_long_before_its_counts_end() {
    for replicas in [1, 3] {
        let cluster = Cluster::start(Arm::Redis, 3);
        let routers = [
            cluster.router(replicas).await,
            cluster.router(replicas).await,
        ];
        let held = routers[0].acquire("held").keep_alive().await.unwrap();
        let first = held.fence().epoch();
        routers[1]
            .acquire("k")
            .await
            .unwrap()
            .release()
            .await
            .unwrap();
        count_to(&cluster, EPOCH_RENEWAL_THRESHOLD);
        let last = routers[1].acquire("k").await.unwrap();
        assert_eq!(
            (last.fence().epoch(), last.fence().counter()),
            (first, EPOCH_RENEWAL_THRESHOLD + 1)
        );
        for router in &routers {
            eventually(RENEWAL_TIMEOUT, "the epoch is renewed", || {
                epoch(router) == first + 1
            })
            .await;
        }
        assert_eq!(last.loss(), None);
        let fence = last.fence();
        last.release().await.unwrap();
        let next = routers[0].acquire("k").await.unwrap();
        assert!(next.fence() > fence);
        assert!(
            next.fence().counter() < EPOCH_RENEWAL_THRESHOLD,
            "{:?}",
            next.fence()
        );
        // The lease of the earlier epoch is extended in the later one.
        held.extend().await.unwrap();
        assert_eq!(epoch(&routers[0]), first + 1, "it goes on by itself");
        held.release().await.unwrap();
    }
}
