//! Leases that are handed over during a membership change.

use redis::Commands;
use ringlock::rebalancer::Change;
use ringlock::{Error, Router};
use ringlock_test_support::{
    Arm, Cluster, KEY, TEST_TIMEOUT, TestNode, eventually, is_waiting, name,
};

use crate::rebalancing::{apply, newcomer, stretched};

/// Runs `test` while the first of `replicas` nodes is being replaced by one more.
async fn during_replacement(replicas: usize, test: impl AsyncFnOnce(&Cluster, &Router)) {
    let cluster = Cluster::start(Arm::Redis, replicas + 1);
    let builder = stretched(&cluster, replicas, 10).replicas(replicas);
    let router = builder.connect().await.unwrap();
    let change = Change::Replace {
        node: name(0),
        by: newcomer(&cluster, replicas),
    };
    let in_joint_view = async {
        eventually(TEST_TIMEOUT, "the joint view", || {
            router.view().next().is_some()
        })
        .await;
        test(&cluster, &router).await;
    };
    tokio::select! {
        _ = apply(&router, [change]) => panic!("the change has ended first"),
        () = in_joint_view => {}
    }
}

fn client(node: &TestNode) -> redis::Connection {
    node.server().client()
}

fn token_on(node: &TestNode) -> Option<String> {
    client(node).get(format!("ringlock:{KEY}")).unwrap()
}

#[tokio::test]
async fn a_canceled_adoption_leaves_the_entry_on_the_new_owner() {
    during_replacement(1, async |cluster, router| {
        let text = router.acquire(KEY).await.unwrap().hand_over().unwrap();
        let mut adoption = router.adopt(&text).into_future();
        // No reply may arrive before the first poll has ended.
        cluster.nodes.iter().for_each(TestNode::stop);
        assert!(is_waiting(&mut adoption).await);
        cluster.nodes.iter().for_each(TestNode::start);
        eventually(TEST_TIMEOUT, "both nodes swap", || router.stats().held == 1).await;
        drop(adoption);
        assert!(router.drained().await);
        assert_eq!(cluster.nodes[1].locked(), [KEY]);
        assert_eq!(router.adopt(&text).await.unwrap().loss(), None);
    })
    .await;
}

#[tokio::test]
async fn an_adoption_that_the_new_owner_blocks_leaves_the_entry_on_the_old_one() {
    during_replacement(1, async |cluster, router| {
        let text = router.acquire(KEY).await.unwrap().hand_over().unwrap();
        let (old, new) = (&cluster.nodes[0], &cluster.nodes[1]);
        let previous = token_on(old).unwrap();
        let () = client(new)
            .set_ex(format!("ringlock:{KEY}"), "leftover", 60)
            .unwrap();
        router.adopt(&text).await.unwrap_err();
        assert!(router.drained().await);
        assert_eq!(token_on(old), Some(previous));
        new.delete(KEY);
        assert_eq!(router.adopt(&text).await.unwrap().loss(), None);
    })
    .await;
}

#[tokio::test]
async fn an_adoption_reaches_a_joining_node_that_its_quorum_does_not_need() {
    during_replacement(3, async |cluster, router| {
        let (leaving, staying, joining) = (&cluster.nodes[0], &cluster.nodes[1], &cluster.nodes[3]);
        let guard = router.acquire(KEY).await.unwrap();
        while token_on(joining).is_none() {
            guard.extend().await.unwrap();
            assert!(router.drained().await);
        }
        let text = guard.hand_over().unwrap();
        leaving.stop();
        let _adopted = router.adopt(&text).await.unwrap();
        let token = token_on(staying).unwrap();
        eventually(TEST_TIMEOUT, "the swap", || {
            token_on(joining).unwrap() == token
        })
        .await;
    })
    .await;
}

#[tokio::test]
async fn an_adoption_looks_for_a_later_view_before_it_reports_a_missing_lease() {
    let mut cluster = Cluster::start(Arm::Memory, 3);
    let (router, operator) = (cluster.router(1).await, cluster.router(1).await);
    let text = router.acquire(KEY).await.unwrap().hand_over().unwrap();
    let owner = cluster.owner(&router, KEY);
    owner.delete(KEY);
    owner.stop();
    operator.rebalancer().outdate_plans(|_| {}).await.unwrap();
    owner.start();
    assert_ne!(router.view().id(), operator.view().id());
    let error = router.adopt(&text).await.unwrap_err();
    assert!(matches!(error, Error::Lost { .. }), "{error}");
    assert_eq!(router.view().id(), operator.view().id());
}
