//! Leases that are handed over during a membership change.

use ringlock::rebalancer::Change;
use ringlock_test_support::{Arm, Cluster, KEY, TEST_TIMEOUT, eventually, is_waiting, name};

use crate::rebalancing::{apply, newcomer, stretched};

#[tokio::test]
async fn a_canceled_adoption_leaves_the_entry_on_the_new_owner() {
    let cluster = Cluster::start(Arm::Redis, 2);
    let router = stretched(&cluster, 1, 10).connect().await.unwrap();
    let change = Change::Replace {
        node: name(0),
        by: newcomer(&cluster, 1),
    };
    let adopt_twice = async {
        eventually(TEST_TIMEOUT, "the joint view", || {
            router.view().next().is_some()
        })
        .await;
        let text = router.acquire(KEY).await.unwrap().hand_over().unwrap();
        let mut adoption = router.adopt(&text).into_future();
        assert!(is_waiting(&mut adoption).await);
        eventually(TEST_TIMEOUT, "both nodes swap", || router.stats().held == 1).await;
        drop(adoption);
        assert!(router.drained().await);
        assert_eq!(cluster.nodes[1].locked(), [KEY]);
        assert_eq!(router.adopt(&text).await.unwrap().loss(), None);
    };
    tokio::select! {
        _ = apply(&router, [change]) => panic!("the change has ended first"),
        () = adopt_twice => {}
    }
}
