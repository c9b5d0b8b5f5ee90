//! The lease information that a guard exposes.

use ringlock_test_support::{ARMS, Cluster, KEY, TEST_TIMEOUT, eventually, ms};
use tokio::time::timeout;

#[tokio::test]
async fn a_guard_counts_the_attempts_that_it_took() {
    for arm in ARMS {
        let cluster = Cluster::start(arm, 1);
        let (router, other) = (cluster.router(1).await, cluster.router(1).await);
        let held = other.acquire(KEY).await.unwrap();
        assert_eq!(held.attempts(), 1);
        let polling = router
            .acquire(KEY)
            .wait(4 * TEST_TIMEOUT)
            .retry_delay(ms(5));
        let polling = tokio::spawn(polling.into_future());
        let many = || router.stats().attempts >= 3;
        eventually(TEST_TIMEOUT, "it has tried three times", many).await;
        held.release().await.unwrap();
        let guard = polling.await.unwrap().unwrap();
        assert_eq!(u64::from(guard.attempts()), router.stats().attempts);
        assert_eq!(guard.view(), router.view().id());
    }
}

/// By hand and by keep-alive, while they are awaited and before.
#[tokio::test]
async fn extends_are_reported_with_the_new_deadline() {
    for arm in ARMS {
        let cluster = Cluster::start(arm, 1);
        let router = cluster.router(1).await;
        let guard = router.acquire(KEY).await.unwrap();
        let before = guard.deadline();
        let mut renewals = guard.renewals();
        guard.extend().await.unwrap();
        let first = timeout(TEST_TIMEOUT, renewals.next())
            .await
            .unwrap()
            .unwrap();
        assert!(first > before, "{arm:?}");
        let (next, extended) = tokio::join!(renewals.next(), guard.extend());
        extended.unwrap();
        assert!(next.unwrap() > first, "{arm:?}");
        guard.release().await.unwrap();
        assert_eq!(timeout(TEST_TIMEOUT, renewals.next()).await, Ok(None));
        let kept = router.acquire(KEY).keep_alive_every(ms(20)).await.unwrap();
        let mut renewals = kept.renewals();
        for _ in 0..3 {
            assert!(
                timeout(TEST_TIMEOUT, renewals.next())
                    .await
                    .unwrap()
                    .is_some()
            );
        }
    }
}
