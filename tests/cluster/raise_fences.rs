//! Raising a cluster above a fence that a resource has stored.

use std::time::Duration;

use ringlock::rebalancer::{RaiseLimit, RebalanceError, Report};
use ringlock::{Fence, Init, Router};
use ringlock_test_support::{Arm, Cluster, hours_above, ms};

use crate::paused_router::RouterRuntime;

async fn fence(router: &Router, key: &str) -> Fence {
    let guard = router.acquire(key).await.unwrap();
    let fence = guard.fence();
    guard.release().await.unwrap();
    fence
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
        let stored = hours_above(held.fence(), 1_024);

        let before = operator.view().id();
        let report = raise(&operator, stored, LONG_TIMEOUT).await.unwrap();
        assert_eq!((report.from, report.to.epoch), (before, before.epoch + 1));
        assert_eq!(operator.view().fences().floor, stored.get());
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

/// The new cluster has a later epoch, so only its range shows that it is lower.
#[tokio::test]
async fn a_router_that_remembers_a_raise_repeats_it_after_a_total_loss() {
    let mut cluster = Cluster::start(Arm::Redis, 1);
    let (runtime, router) = RouterRuntime::connect(cluster.builder()).await;
    let stored = hours_above(fence(&router, "k").await, 100);
    let raised = raise(&router, stored, LONG_TIMEOUT).await.unwrap().to;
    let pause = runtime.pause().await;
    loop {
        cluster.nodes[0].wipe();
        let other = cluster.builder().init(Init::Now).connect().await.unwrap();
        if other.view().id().epoch > raised.epoch {
            break;
        }
        tokio::time::sleep(ms(200)).await;
    }
    drop(pause);
    assert!(fence(&router, "k").await > stored);
}

#[tokio::test]
async fn concurrent_raises_end_above_the_higher_fence() {
    let cluster = Cluster::start(Arm::Redis, 3);
    let (first, second) = (cluster.router(3).await, cluster.router(3).await);
    let granted = fence(&first, "k").await;
    let (low, high) = (hours_above(granted, 10), hours_above(granted, 20));
    let (to_low, to_high) = tokio::join!(
        raise(&first, low, LONG_TIMEOUT),
        raise(&second, high, LONG_TIMEOUT)
    );
    assert!(to_low.unwrap().to.epoch <= to_high.unwrap().to.epoch);
    assert!(first.view().fences().floor >= low.get());
    assert_eq!(second.view().fences().floor, high.get());
    assert!(fence(&first, "k").await > high);
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_raise_succeeds_only_when_every_member_has_adopted_it() {
    let cluster = Cluster::start(Arm::Memory, 3);
    let router = cluster.router(3).await;
    let stored = hours_above(fence(&router, "k").await, 100);

    let raised_epoch = router.view().id().epoch + 1;
    cluster.nodes[1..].iter().for_each(|node| node.stop());
    let error = raise(&router, stored, ms(500)).await.unwrap_err();
    assert!(
        matches!(error, RebalanceError::TooFewVotes { .. }),
        "{error}"
    );

    cluster.nodes[1].start();
    // The second call finds the fences high enough, and must still wait for node c.
    for _ in 0..2 {
        let error = raise(&router, stored, ms(500)).await.unwrap_err();
        let RebalanceError::RaiseIncomplete { view, nodes } = &error else {
            panic!("{error}");
        };
        assert_eq!(view.epoch, raised_epoch);
        assert!(matches!(&nodes[..], [(name, _)] if name == "c"), "{error}");
    }

    cluster.nodes[2].start();
    let report = raise(&router, stored, LONG_TIMEOUT).await.unwrap();
    assert_eq!(report.to.epoch, raised_epoch);
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_member_that_lost_its_data_is_readmitted_first() {
    let mut cluster = Cluster::start(Arm::Memory, 3);
    let router = cluster.router(1).await;
    let stored = hours_above(fence(&router, "k").await, 100);
    cluster.nodes[2].wipe();
    let report = raise(&router, stored, LONG_TIMEOUT).await.unwrap();
    assert!(report.elapsed >= router.view().max_ttl(), "{report:?}");
    for key in 0..12 {
        let guard = router.try_acquire(format!("k{key}")).await.unwrap();
        assert!(guard.fence() > stored);
    }
}
