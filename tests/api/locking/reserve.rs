//! Keys that stay locked beyond their lease: `at_least` and `grace`.

use std::time::Duration;

use ringlock::{Error, Loss, Released};
use ringlock_test_support::node::now;
use ringlock_test_support::{ARMS, Arm, BRIEF_TTL, Cluster, KEY, MARGIN, TEST_TIMEOUT, ms};
use tokio::time::timeout;

const LONG: Duration = Duration::from_secs(20);

/// A server counts the life of an entry in whole milliseconds.
const ROUNDING_MARGIN: Duration = Duration::from_millis(2);

/// What the nodes would keep if the process died now.
async fn remaining(router: &ringlock::Router) -> Duration {
    let held = router.inspect(KEY).await.unwrap().expect("it is held");
    held.remaining.expect("a ttl")
}

#[tokio::test]
async fn a_key_stays_locked_for_its_minimum_hold_time() {
    for arm in ARMS {
        for replicas in [1, 3] {
            let cluster = Cluster::start(arm, 3);
            let (router, other) = (
                cluster.router(replicas).await,
                cluster.router(replicas).await,
            );
            let (least, ttl) = (MARGIN + ms(300), MARGIN);
            // Longer than the ttl: it must not end with the lease. Shorter: nor with the ttl.
            for ttl in [ttl, LONG] {
                let started = now();
                let guard = router.acquire(KEY).ttl(ttl).at_least(least).await.unwrap();
                let fence = guard.fence();
                assert!(guard.remaining() <= ttl);
                assert_eq!(guard.release().await.unwrap(), Released::InTime);
                let next = timeout(TEST_TIMEOUT, other.acquire(KEY).into_future()).await;
                assert!(next.unwrap().unwrap().fence() > fence);
                let took = now().saturating_since(started);
                assert!(
                    took + ROUNDING_MARGIN >= least,
                    "{arm:?} n={replicas}: {took:?}"
                );
            }
            // After it, a release frees the key at once.
            let guard = router.acquire(KEY).at_least(ms(20)).await.unwrap();
            tokio::time::sleep(ms(20)).await;
            guard.release().await.unwrap();
            assert!(other.inspect(KEY).await.unwrap().is_none());
            // Should the process die, the servers hold it for as long.
            let short = router.acquire(KEY).ttl(ttl).at_least(LONG);
            drop(short.await.unwrap());
            assert!(remaining(&other).await > LONG - TEST_TIMEOUT, "{arm:?}");
        }
    }
}

#[tokio::test]
async fn nobody_gets_the_key_for_a_while_after_a_lapse() {
    for arm in ARMS {
        for replicas in [1, 3] {
            let cluster = Cluster::start(arm, 3);
            let (router, other) = (
                cluster.router(replicas).await,
                cluster.router(replicas).await,
            );
            let (ttl, grace) = (ms(400), ms(600));
            let lapses = router.acquire(KEY).ttl(ttl).grace(grace);
            let guard = lapses.await.unwrap();
            assert!(guard.remaining() <= ttl);
            assert!(remaining(&other).await > ttl, "{arm:?}");
            let end = guard.valid_until();
            assert_eq!(guard.lost().await, Loss::Expired);
            // To release it now is too late, and frees nothing.
            assert_eq!(guard.release().await.unwrap(), Released::TooLate);
            drop(other.acquire(KEY).await.unwrap());
            let took = now().saturating_since(end);
            assert!(
                took + ROUNDING_MARGIN >= grace,
                "{arm:?} n={replicas}: {took:?}"
            );

            let released = router.acquire(KEY).grace(LONG / 2);
            released.await.unwrap().release().await.unwrap();
            assert!(other.inspect(KEY).await.unwrap().is_none(), "{arm:?}");
        }
    }
}

#[tokio::test]
async fn an_extend_proves_the_ttl_and_not_the_grace() {
    for arm in ARMS {
        let cluster = Cluster::start(arm, 3);
        let router = cluster.router(3).await;
        let guard = router
            .acquire(KEY)
            .ttl(TEST_TIMEOUT)
            .grace(LONG)
            .await
            .unwrap();
        let end = guard.valid_until();
        guard.extend().await.unwrap();
        assert!(guard.valid_until() > end, "{arm:?}");
        assert!(guard.remaining() <= TEST_TIMEOUT, "{:?}", guard.remaining());
        let limited = router.acquire("other").ttl(TEST_TIMEOUT).grace(LONG);
        let limited = limited.max_hold(BRIEF_TTL).keep_alive().await.unwrap();
        assert_eq!(limited.lost().await, Loss::MaxHold);
        assert!(router.inspect("other").await.unwrap().is_some(), "{arm:?}");
    }
}

#[tokio::test]
async fn what_the_cluster_does_not_grant_is_refused() {
    let cluster = Cluster::start(Arm::Memory, 1);
    let router = cluster.router(1).await;
    for acquire in [
        router.acquire(KEY).ttl(LONG).at_least(2 * LONG),
        router.acquire(KEY).max_hold(LONG).at_least(3 * LONG),
        router.acquire(KEY).ttl(LONG).grace(LONG),
        router.acquire(KEY).grace(Duration::MAX),
    ] {
        let refused = acquire.await.unwrap_err();
        assert!(matches!(refused, Error::Ttl(_)), "{refused}");
    }
    assert!(router.acquire(KEY).ttl(LONG).grace(LONG / 2).await.is_ok());
    // The servers keep the key for the last `max_ttl`.
    let renewed = router.acquire("other").max_hold(LONG).at_least(2 * LONG);
    assert!(renewed.await.is_ok());
}

#[tokio::test]
async fn the_servers_free_the_key_at_its_minimum_hold_time() {
    for arm in ARMS {
        for (replicas, is_shared) in [(1, false), (3, false), (1, true)] {
            let cluster = Cluster::start(arm, 3);
            let builder = cluster
                .builder()
                .replicas(replicas)
                .configure(|it| it.router.shared_leases = true);
            let router = builder.connect().await.unwrap();
            let call = router.acquire(KEY).ttl(LONG).at_least(TEST_TIMEOUT);
            let guard = if is_shared { call.shared() } else { call }.await.unwrap();
            guard.release().await.unwrap();
            assert!(router.drained().await);
            let left = remaining(&router).await;
            assert!(
                left <= TEST_TIMEOUT + ROUNDING_MARGIN && left > MARGIN,
                "{arm:?}: {left:?}"
            );
        }
    }
}

#[tokio::test]
async fn a_minimum_hold_time_beyond_max_ttl_is_renewed_until_the_rest_fits() {
    let (max_ttl, least) = (2 * MARGIN, 5 * MARGIN);
    let cluster = Cluster::start(Arm::Redis, 1);
    let connect = || {
        cluster
            .builder()
            .ttl(max_ttl)
            .configure(|it| it.router.max_ttl = max_ttl)
            .connect()
    };
    let (router, other, started) = (connect().await.unwrap(), connect().await.unwrap(), now());
    drop(router.acquire("dropped").at_least(least).await.unwrap());
    let guard = router.acquire(KEY).at_least(least).await.unwrap();
    assert_eq!(guard.release().await.unwrap(), Released::InTime);
    assert!(now() >= started + (least - max_ttl) && router.shutdown().await);
    for key in [KEY, "dropped"] {
        assert!(other.try_acquire(key).await.unwrap_err().is_contention());
    }
    drop(other.acquire(KEY).await.unwrap());
    assert!(now() + ROUNDING_MARGIN >= started + least);
}
