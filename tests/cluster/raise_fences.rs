//! Raising a cluster above a fence that a resource has stored.

use std::time::Duration;

use ringlock::rebalancer::{RaiseLimit, RebalanceError, Report};
use ringlock::{Fence, Router};
use ringlock_test_support::{Arm, Cluster, ms};

async fn fence(router: &Router, key: &str) -> Fence {
    let guard = router.acquire(key).await.unwrap();
    let fence = guard.fence();
    guard.release().await.unwrap();
    fence
}

fn epochs_above(fence: Fence, epochs: u32) -> Fence {
    Fence::new(fence.epoch() + epochs, 12_345).unwrap()
}

async fn raise(
    router: &Router,
    above: Fence,
    patience: Duration,
) -> Result<Report, RebalanceError> {
    let rebalancer = router.rebalancer().patience(patience);
    rebalancer
        .raise_fences(above, RaiseLimit::OneYear, |_| {})
        .await
}

const LONG_TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::test]
async fn every_router_grants_higher_fences_and_held_leases_survive() {
    for (arm, replicas) in [(Arm::Memory, 3), (Arm::Redis, 1), (Arm::Redis, 3)] {
        let cluster = Cluster::start(arm, 3);
        let operator = cluster.router(replicas).await;
        let client = cluster.router(replicas).await;
        let held = client.acquire("held").keep_alive().await.unwrap();
        let stored = epochs_above(held.fence(), 1_024);

        let report = raise(&operator, stored, LONG_TIMEOUT).await.unwrap();
        assert_eq!(report.from.epoch, held.fence().epoch());
        assert_eq!(report.to.epoch, stored.epoch() + 1);
        for key in 0..12 {
            assert!(fence(&client, &format!("k{key}")).await > stored);
        }
        held.extend().await.unwrap();
        let refused = operator.try_acquire("held").await.unwrap_err();
        assert!(refused.is_contention(), "{refused}");

        let repeated = raise(&client, stored, LONG_TIMEOUT).await.unwrap();
        assert_eq!((repeated.from, repeated.to), (report.to, report.to));
    }
}

#[tokio::test]
async fn concurrent_raises_end_above_the_higher_fence() {
    let cluster = Cluster::start(Arm::Redis, 3);
    let (first, second) = (cluster.router(3).await, cluster.router(3).await);
    let granted = fence(&first, "k").await;
    let (low, high) = (epochs_above(granted, 10), epochs_above(granted, 20));
    let (to_low, to_high) = tokio::join!(
        raise(&first, low, LONG_TIMEOUT),
        raise(&second, high, LONG_TIMEOUT)
    );
    assert!(to_low.unwrap().to.epoch > low.epoch());
    assert_eq!(to_high.unwrap().to.epoch, high.epoch() + 1);
    assert!(fence(&first, "k").await > high);
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_raise_succeeds_only_when_every_member_has_adopted_it() {
    let cluster = Cluster::start(Arm::Memory, 3);
    let router = cluster.router(3).await;
    let stored = epochs_above(fence(&router, "k").await, 100);

    cluster.nodes[1..].iter().for_each(|node| node.stop());
    let error = raise(&router, stored, ms(500)).await.unwrap_err();
    assert!(
        matches!(error, RebalanceError::TooFewVotes { .. }),
        "{error}"
    );

    cluster.nodes[1].start();
    // The second call finds the epoch high enough, and must still wait for node c.
    for _ in 0..2 {
        let error = raise(&router, stored, ms(500)).await.unwrap_err();
        let RebalanceError::RaiseIncomplete { view, nodes } = &error else {
            panic!("{error}");
        };
        assert_eq!(view.epoch, stored.epoch() + 1);
        assert!(matches!(&nodes[..], [(name, _)] if name == "c"), "{error}");
    }

    cluster.nodes[2].start();
    let report = raise(&router, stored, LONG_TIMEOUT).await.unwrap();
    assert_eq!(report.to.epoch, stored.epoch() + 1);
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_member_that_lost_its_data_is_readmitted_first() {
    let mut cluster = Cluster::start(Arm::Memory, 3);
    let router = cluster.router(1).await;
    let stored = epochs_above(fence(&router, "k").await, 100);
    cluster.nodes[2].wipe();
    let report = raise(&router, stored, LONG_TIMEOUT).await.unwrap();
    assert!(report.elapsed >= router.view().max_ttl(), "{report:?}");
    for key in 0..12 {
        let guard = router.try_acquire(format!("k{key}")).await.unwrap();
        assert!(guard.fence() > stored);
    }
}
