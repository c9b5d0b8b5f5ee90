//! Shutting a router down while it has holders.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_all;
use futures_util::{FutureExt, TryFutureExt};
use ringlock::{Error, Loss, MemoryNode, Router, blocking};
use ringlock_test_support::{ARMS, Arm, Cluster, KEY, TEST_TIMEOUT, eventually, ms};
use tokio::time::timeout;

const LONG: Duration = Duration::from_secs(30);

#[tokio::test(flavor = "multi_thread")]
async fn holders_finish_while_waiters_are_refused() {
    for arm in ARMS {
        let cluster = Cluster::start(arm, 1);
        // A retained lease must not stay with a router that is closed.
        let router = Arc::new(cluster.builder().retain(ms(5_000)).connect().await.unwrap());
        let guard = router.acquire(KEY).keep_alive().await.unwrap();
        let waiter = tokio::spawn(router.acquire(KEY).into_future());
        let closing = Arc::clone(&router);
        let shutdown = tokio::spawn(async move { closing.graceful_shutdown(LONG).await });
        assert!(matches!(waiter.await.unwrap(), Err(Error::Closed)));
        assert!(matches!(router.acquire("other").await, Err(Error::Closed)));
        guard.extend().await.unwrap();
        assert!(!shutdown.is_finished());
        drop(guard);
        let report = timeout(TEST_TIMEOUT, shutdown).await.unwrap().unwrap();
        assert!(report.is_clean(), "{arm:?}: {report:?}");
        assert_eq!(cluster.locked(), [""; 0], "{arm:?}");
    }
}

#[tokio::test]
async fn every_kind_of_lease_is_revoked_at_the_timeout() {
    for arm in ARMS {
        let cluster = Cluster::start(arm, 1);
        let connect = cluster.builder().permits("api/", 2).connect();
        let router = connect.await.unwrap();
        let plain = router.acquire("plain").await.unwrap();
        let set = router.acquire_all(["set/1"]).reading(["set/2"]);
        let set = set.keep_alive().await.unwrap();
        let reader = router.acquire("read").shared().await.unwrap();
        let former_writer = router.acquire("downgraded").await.unwrap();
        former_writer.downgrade().await.unwrap();
        let permit = router.permits("api/x").acquire().weight(2).await.unwrap();
        assert!(!router.clone().shutdown().await, "keys are held");

        let report = router.graceful_shutdown(ms(20)).await;
        assert!(!report.all_released && !report.is_clean());
        assert_eq!(report.revoked.len(), 7, "{report:?}");
        assert_eq!(cluster.locked().len(), 7, "{arm:?}");
        let of_set = set.loss().map(|(_, loss)| loss);
        let of_guards = [plain, reader, former_writer].map(|guard| guard.loss());
        assert_eq!(of_guards, [Some(Loss::Shutdown); 3]);
        assert_eq!([of_set, permit.loss()], [Some(Loss::Shutdown); 2]);
        drop((set, permit));
        assert!(router.shutdown().await);
        assert_eq!(cluster.locked(), [""; 0], "{arm:?}");
    }
}

#[tokio::test]
async fn revoked_work_fails_and_its_grace_keeps_the_key() {
    let cluster = Cluster::start(Arm::Redis, 1);
    let (router, other) = (cluster.router(1).await, cluster.router(1).await);
    let work = router.acquire(KEY).grace(ms(10_000)).scope(async |lease| {
        let (_, loss) = tokio::join!(router.graceful_shutdown(Duration::ZERO), lease.lost());
        Ok(loss)
    });
    let Err(Error::Lost { reason, .. }) = work.await else {
        panic!("revoked work must fail");
    };
    assert_eq!(reason, Loss::Shutdown);
    assert!(other.try_acquire(KEY).await.unwrap_err().is_contention());
}

#[tokio::test]
async fn an_expired_guard_is_no_holder() {
    let router = Router::in_memory(1).await.unwrap();
    let _forgotten = router.acquire(KEY).ttl(ms(300)).await.unwrap();
    let report = timeout(TEST_TIMEOUT, router.graceful_shutdown(Duration::MAX)).await;
    assert!(report.unwrap().is_clean());
}

#[tokio::test]
async fn an_attempt_in_flight_leaves_no_key_locked() {
    let node = MemoryNode::new("a");
    let builder = Router::builder().memory_node(node.clone());
    let router = builder.node_timeout(TEST_TIMEOUT).connect().await.unwrap();
    node.set_delay(ms(100));
    let call = router.acquire(KEY);
    let late = tokio::spawn(async { call.await.unwrap().lost().await });
    eventually(TEST_TIMEOUT, "it is sent", || router.stats().attempts == 1).await;
    let report = router.graceful_shutdown(Duration::ZERO).await;
    assert_eq!((report.revoked.len(), report.all_released), (1, true));
    assert_eq!(late.await.unwrap(), Loss::Shutdown);
    assert!(node.locked().is_empty());
}

/// The waiters are not polled during the shutdown, and their keys are free afterward.
#[tokio::test]
async fn no_waiter_gets_a_key_after_a_clean_report() {
    for arm in ARMS {
        let cluster = Cluster::start(arm, 1);
        let connect = || cluster.builder().permits("api/", 1).connect();
        let (router, other) = (connect().await.unwrap(), connect().await.unwrap());
        let local = router.acquire("local").await.unwrap();
        let remote = other.acquire_all(["watched", "polled", "read"]);
        let remote = remote.await.unwrap();
        let permit = other.permits("api/x").acquire().await.unwrap();
        let mut waiters = [
            router.acquire("local").into_future().map_ok(drop).boxed(),
            router.acquire("watched").into_future().map_ok(drop).boxed(),
            router
                .acquire("polled")
                .retry_delay(LONG / 10)
                .into_future()
                .map_ok(drop)
                .boxed(),
            router
                .acquire("read")
                .shared()
                .into_future()
                .map_ok(drop)
                .boxed(),
            router
                .acquire("read")
                .shared()
                .into_future()
                .map_ok(drop)
                .boxed(),
            router
                .permits("api/x")
                .acquire()
                .into_future()
                .map_ok(drop)
                .boxed(),
        ];
        let all_wait = eventually(TEST_TIMEOUT, "all wait", || router.stats().waiting == 6);
        tokio::select! {
            (ended, index, _) = select_all(&mut waiters) => panic!("{index}: {ended:?}"),
            () = all_wait => {}
        }
        drop((local, remote, permit));
        assert!(other.drained().await);
        let report = timeout(TEST_TIMEOUT, router.graceful_shutdown(LONG)).await;
        assert!(report.unwrap().is_clean(), "{arm:?}");
        for (index, waiter) in waiters.into_iter().enumerate() {
            let ended = waiter.await;
            assert!(matches!(ended, Err(Error::Closed)), "{index}: {ended:?}");
        }
        assert_eq!(cluster.locked(), [""; 0], "{arm:?}");
    }
}

#[tokio::test]
async fn a_retained_lease_that_was_passed_to_a_waiter_is_released() {
    for arm in ARMS {
        let cluster = Cluster::start(arm, 1);
        let router = cluster.builder().retain(ms(5_000)).connect().await.unwrap();
        let retained = async {
            while router.stats().reused == 0 {
                drop(router.acquire(KEY).await.unwrap());
            }
        };
        timeout(TEST_TIMEOUT, retained).await.unwrap();
        let guard = router.acquire(KEY).await.unwrap();
        let mut waiter = router.acquire(KEY).into_future();
        assert!((&mut waiter).now_or_never().is_none());
        drop(guard);
        assert_eq!(cluster.locked().len(), 1, "{arm:?}: it is retained");
        assert!(router.graceful_shutdown(LONG).await.is_clean());
        assert_eq!(cluster.locked(), [""; 0], "{arm:?}");
        assert!(matches!(waiter.await, Err(Error::Closed)));
    }
}

#[tokio::test]
async fn a_set_that_waits_gives_its_keys_back_before_the_report() {
    let cluster = Cluster::start(Arm::Redis, 1);
    let (router, other) = (cluster.router(1).await, cluster.router(1).await);
    let _last = other.acquire("z").keep_alive().await.unwrap();
    let set = tokio::spawn(router.acquire_all(["a", "z"]).into_future());
    eventually(TEST_TIMEOUT, "it waits", || router.stats().waiting == 1).await;
    assert_eq!(cluster.locked().len(), 2);
    assert!(router.graceful_shutdown(LONG).await.is_clean());
    assert_eq!(cluster.locked().len(), 1);
    assert!(matches!(set.await.unwrap(), Err(Error::Closed)));
}

/// More releases than may wait for a node are given up.
#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn releases_that_were_given_up_are_reported_until_their_keys_expire() {
    let node = MemoryNode::new("a");
    let builder = Router::builder().memory_node(node.clone());
    let router = builder.ttl(LONG).connect().await.unwrap();
    let mut guards = Vec::new();
    for key in 0..66_000 {
        guards.push(router.acquire(format!("{key}")).await.unwrap());
    }
    node.stop();
    drop(guards);
    eventually(TEST_TIMEOUT, "given up", || {
        router.stats().release_failures > 0
    })
    .await;
    node.start();
    let given_up = router.stats().release_failures as usize;
    eventually(LONG, "the others", || node.locked().len() <= given_up).await;
    assert!(!router.graceful_shutdown(LONG).await.all_released);
    tokio::time::sleep(2 * LONG).await;
    assert!(router.drained().await);
}

#[test]
fn a_release_that_no_node_confirms_is_reported() {
    let node = MemoryNode::new("a");
    let router = blocking::Router::build(Router::builder().memory_node(node.clone())).unwrap();
    let guard = router.acquire(KEY).lock().unwrap();
    node.stop();
    let report = router.graceful_shutdown(Duration::ZERO);
    assert_eq!(report.revoked, [guard.key().clone()]);
    assert!(!report.all_released);
    node.start();
}

#[tokio::test]
async fn a_failed_attempt_on_a_dead_replica_leaves_the_shutdown_clean() {
    let mut cluster = Cluster::start(Arm::Redis, 3);
    let _held = cluster.router(3).await.acquire("busy").await.unwrap();
    let router = cluster.router(3).await;
    cluster.nodes[2].stop();
    assert!(
        router
            .try_acquire("busy")
            .await
            .unwrap_err()
            .is_contention()
    );
    cluster.nodes.pop();
    assert!(router.shutdown().await);
}
