//! The guarantees of a lock, on in-memory nodes and on real servers.

use ringlock::{MemoryNode, Router};
use ringlock_test_support::{ARMS, Cluster, KEY, name};

#[tokio::test]
async fn a_held_key_is_held_until_it_is_released() {
    for arm in ARMS {
        for replicas in [1, 3, 5] {
            let cluster = Cluster::start(arm, 5);
            let router = cluster.router(replicas).await;
            let other = cluster.router(replicas).await;
            let guard = router.acquire("orders/42").await.unwrap();
            let refused = other.try_acquire("orders/42").await.unwrap_err();
            assert!(refused.is_contention(), "{arm:?} n={replicas}: {refused}");
            guard.release().await.unwrap();
            let second = other.try_acquire("orders/42").await.unwrap();
            drop(second);
        }
    }
}

/// Where the counters of the nodes are equal, as they are without failures.
#[tokio::test]
async fn a_lock_takes_one_request_of_each_replica_and_its_release_another() {
    for replicas in [1, 3, 5] {
        let nodes: Vec<_> = (0..5).map(|index| MemoryNode::new(name(index))).collect();
        let builder = Router::builder().replicas(replicas);
        let all = nodes.iter().cloned();
        let router = all.fold(builder, |builder, node| builder.memory_node(node));
        let router = router.connect().await.unwrap();
        let requests = || nodes.iter().map(MemoryNode::requests).sum::<u64>();
        drop(router.acquire(KEY).await.unwrap());
        assert!(router.drained().await);
        let before = requests();
        assert_eq!(router.route(KEY).unwrap().replicas.len(), replicas);
        assert_eq!(requests(), before, "to route a key asks no node");
        for pairs in 1..=10 {
            let guard = router.acquire(KEY).await.unwrap();
            guard.release().await.unwrap();
            assert!(router.drained().await);
            assert_eq!(requests() - before, 2 * pairs * replicas as u64);
        }
    }
}
