//! Handing a lease over to another process.

use std::time::Duration;

use ringlock::{Error, Loss, Router};
use ringlock_test_support::{
    ARMS, Arm, BRIEF_TTL, Cluster, KEY, TEST_TIMEOUT, TestNode, eventually, is_waiting, ms,
};
use tokio::time::timeout;

fn loss(result: Result<ringlock::Guard, Error>) -> Loss {
    match result {
        Err(Error::Lost { reason, .. }) => reason,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn one_adopter_gets_the_lease_under_a_higher_fence() {
    for arm in ARMS {
        for replicas in [1, 3, 5] {
            let cluster = Cluster::start(arm, 5);
            let (router, other) = (
                cluster.router(replicas).await,
                cluster.router(replicas).await,
            );
            let guard = router.acquire(KEY).keep_alive().await.unwrap();
            let (fence, lost) = (guard.fence(), guard.lost());
            let text = guard.hand_over().unwrap();
            assert_eq!(lost.await, Loss::HandedOver);
            for router in [&router, &other] {
                let busy = router.try_acquire(KEY).await.unwrap_err();
                assert!(busy.is_contention(), "{arm:?} n={replicas}: {busy}");
            }
            let adopts = |router: &Router| router.adopt(&text).keep_alive().into_future();
            let (one, two) = tokio::join!(adopts(&router), adopts(&other));
            let (won, lost) = if one.is_ok() { (one, two) } else { (two, one) };
            let won = won.unwrap();
            assert!(won.fence() > fence, "{arm:?} n={replicas}");
            assert_eq!(loss(lost), Loss::TakenOver, "{arm:?} n={replicas}");
            won.extend().await.unwrap();
            won.release().await.unwrap();
            // A majority has answered. The others may still have the adopter's entry.
            let is_free = || cluster.locked().is_empty();
            eventually(TEST_TIMEOUT, "every node has released it", is_free).await;
            assert_eq!(loss(other.adopt(&text).await), Loss::Gone);
            assert!(other.try_acquire(KEY).await.is_ok());
        }
    }
}

/// Callers of both processes wait for the key in that time.
#[tokio::test]
async fn waiters_get_the_key_after_the_adopter() {
    for arm in ARMS {
        let cluster = Cluster::start(arm, 3);
        let (router, other) = (cluster.router(3).await, cluster.router(3).await);
        let guard = router.acquire(KEY).ttl(TEST_TIMEOUT).await.unwrap();
        let wait = |router: &Router| {
            let waiting = router.acquire(KEY).wait(4 * TEST_TIMEOUT).into_future();
            tokio::spawn(async move { waiting.await.unwrap().fence() })
        };
        let waiting = [wait(&router), wait(&other)];
        let count = || router.stats().waiting + other.stats().waiting;
        eventually(TEST_TIMEOUT, "they wait", || count() == 2).await;
        let text = guard.hand_over().unwrap();
        let adopted = other.adopt(&text).keep_alive().await.unwrap();
        let fence = adopted.fence();
        assert!(
            waiting.iter().all(|waiting| !waiting.is_finished()),
            "{arm:?}"
        );
        adopted.release().await.unwrap();
        for waiting in waiting {
            let next = timeout(TEST_TIMEOUT, waiting).await.expect("its turn");
            assert!(next.unwrap() > fence);
        }
    }
}

/// As at a restart: the first router is gone before the next one starts.
#[tokio::test]
async fn a_lease_outlasts_its_router() {
    for arm in ARMS {
        for replicas in [1, 3] {
            let cluster = Cluster::start(arm, 3);
            let router = cluster.router(replicas).await;
            let guard = router.acquire(KEY).ttl(4 * TEST_TIMEOUT).keep_alive().await;
            let (fence, text) = guard
                .map(|guard| (guard.fence(), guard.hand_over()))
                .unwrap();
            assert!(router.shutdown().await, "{arm:?}");
            let router = cluster.router(replicas).await;
            let adopted = router.adopt(&text.unwrap()).await.unwrap();
            assert!(adopted.fence() > fence, "{arm:?} n={replicas}");
        }
    }
}

#[tokio::test]
async fn a_lease_that_nobody_adopts_frees_its_key() {
    for arm in ARMS {
        let cluster = Cluster::start(arm, 3);
        let (router, other) = (cluster.router(3).await, cluster.router(3).await);
        let guard = router.acquire(KEY).ttl(BRIEF_TTL).await.unwrap();
        let text = guard.hand_over().unwrap();
        let next = other.acquire(KEY).await.unwrap();
        assert_eq!(loss(router.adopt(&text).await), Loss::TakenOver);
        assert_eq!(next.loss(), None, "{arm:?}");
        drop(next);
        // One that is over cannot be handed over.
        let guard = router.acquire(KEY).ttl(ms(100)).await.unwrap();
        assert_eq!(guard.lost().await, Loss::Expired);
        assert!(matches!(guard.hand_over(), Err(Error::Lost { .. })));
    }
}

#[tokio::test]
async fn a_lease_is_adopted_without_a_minority_of_its_nodes() {
    for arm in ARMS {
        let cluster = Cluster::start(arm, 3);
        let (router, other) = (cluster.router(3).await, cluster.router(3).await);
        let guard = router.acquire(KEY).ttl(4 * TEST_TIMEOUT).await.unwrap();
        let fence = guard.fence();
        let text = guard.hand_over().unwrap();
        cluster.nodes[1].stop();
        let adopted = other.adopt(&text).wait(TEST_TIMEOUT).await.unwrap();
        assert!(adopted.fence() > fence, "{arm:?}");
        cluster.nodes[1].start();
    }
}

/// What most of the nodes have, and whether all have it.
async fn noted(router: &Router) -> Option<(String, bool)> {
    let held = router.inspect(KEY).await.ok()??;
    Some((held.holder.note()?.to_owned(), held.on.len() == 3))
}

#[tokio::test]
async fn an_adoption_that_fails_gives_the_lease_back() {
    for arm in ARMS {
        let cluster = Cluster::start(arm, 3);
        let (router, other) = (cluster.router(3).await, cluster.router(3).await);
        let guard = router.acquire(KEY).ttl(5 * TEST_TIMEOUT).note("first");
        let guard = guard.await.unwrap();
        let fence = guard.fence();
        let text = guard.hand_over().unwrap();
        let stopped = &cluster.nodes[..2];
        stopped.iter().for_each(TestNode::stop);
        let adopt = || other.adopt(&text).note("second");
        let failed = adopt().await.unwrap_err();
        assert!(matches!(failed, Error::NoQuorum { .. }), "{failed}");
        stopped.iter().for_each(TestNode::start);
        // Nodes that were asked carry it out only now, and then give it back too.
        let given_back = Some(("first".to_owned(), true));
        timeout(TEST_TIMEOUT, async {
            while noted(&router).await != given_back {
                tokio::time::sleep(ms(1)).await;
            }
        })
        .await
        .expect("it is given back");
        let adopted = adopt().await.unwrap();
        assert!(adopted.fence() > fence, "{arm:?}");
        assert_eq!(noted(&router).await.unwrap().0, "second");
    }
}

#[tokio::test]
async fn a_canceled_adoption_gives_the_lease_back_in_a_later_view() {
    for arm in ARMS {
        let cluster = Cluster::start(arm, 3);
        for node in &cluster.nodes {
            if let TestNode::Memory(node) = node {
                node.set_delay(ms(1));
            }
        }
        let router = cluster.router_on_this_thread(3).await;
        let guard = router.acquire(KEY).ttl(TEST_TIMEOUT).await.unwrap();
        let text = guard.hand_over().unwrap();
        let mut adoption = router.adopt(&text).note("second").into_future();
        assert!(is_waiting(&mut adoption).await);
        router.rebalancer().outdate_plans(|_| {}).await.unwrap();
        assert_eq!(noted(&router).await.unwrap().0, "second");
        drop(adoption);
        assert_eq!(router.adopt(&text).await.unwrap().loss(), None);
    }
}

#[tokio::test]
async fn only_a_successful_adoption_changes_the_expiry() {
    for arm in ARMS {
        let cluster = Cluster::start(arm, 3);
        let router = cluster.router(3).await;
        let text = router
            .acquire(KEY)
            .ttl(ms(20_000))
            .await
            .unwrap()
            .hand_over()
            .unwrap();
        let remaining = async || {
            router
                .inspect(KEY)
                .await
                .unwrap()
                .unwrap()
                .remaining
                .unwrap()
        };
        for ttl in [ms(1_000), ms(30_000)] {
            cluster.nodes[..2].iter().for_each(TestNode::stop);
            let failed = router.adopt(&text).ttl(ttl).await.unwrap_err();
            assert!(matches!(failed, Error::NoQuorum { .. }), "{failed}");
            cluster.nodes[..2].iter().for_each(TestNode::start);
            assert!(router.drained().await);
            let left = remaining().await;
            assert!(ms(2_000) < left && left < ms(23_000), "{arm:?}: {left:?}");
        }
        let _adopted = router.adopt(&text).ttl(ms(30_000)).await.unwrap();
        assert!(remaining().await > ms(23_000), "{arm:?}");
    }
}

#[tokio::test]
async fn an_invalid_serialized_lease_is_refused() {
    let cluster = Cluster::start(Arm::Memory, 1);
    let router = cluster.router(1).await;
    let text = router.acquire(KEY).await.unwrap().hand_over().unwrap();
    for text in [
        "",
        "ringlock-lease:9:00",
        &text[1..],
        &text[..text.len() - 1],
    ] {
        let refused = router.adopt(text).await.unwrap_err();
        assert!(
            matches!(refused, Error::HandedOver(_)),
            "{text:?}: {refused}"
        );
    }
    let guard = router
        .adopt(&text)
        .ttl(Duration::from_secs(9))
        .await
        .unwrap();
    assert_eq!(guard.key().as_bytes(), KEY.as_bytes());
}
