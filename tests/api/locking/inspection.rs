//! Inspecting who holds a key, by a single query or by watching.

use std::time::Duration;

use ringlock::{Error, HeldKey, Holders, Loss};
use ringlock_test_support::{ARMS, Arm, Cluster, KEY, TEST_TIMEOUT, eventually, ms};
use tokio::time::timeout;

const TTL: Duration = Duration::from_secs(20);

#[tokio::test]
async fn it_names_the_holder_and_takes_nothing() {
    for arm in ARMS {
        for replicas in [1, 3] {
            let cluster = Cluster::start(arm, 3);
            let (router, other) = (
                cluster.router(replicas).await,
                cluster.router(replicas).await,
            );
            assert_eq!(other.inspect(KEY).await.unwrap(), None);
            let acquire = router.acquire(KEY).label("web-1").note("job 17");
            let guard = acquire.ttl(TTL).await.unwrap();
            let waiting = other.acquire(KEY).into_future();
            let waiting = tokio::spawn(async move { waiting.await.unwrap().fence() });
            eventually(TEST_TIMEOUT, "a caller waits", || other.stats().waiting > 0).await;
            let held = other.inspect(KEY).await.unwrap().expect("it is held");
            let HeldKey {
                holder, remaining, ..
            } = &held;
            assert_eq!(
                (holder.label(), holder.note()),
                (Some("web-1"), Some("job 17"))
            );
            let remaining = remaining.expect("a ttl");
            assert!(
                remaining <= TTL && remaining > TTL - TEST_TIMEOUT,
                "{remaining:?}"
            );
            assert_eq!((held.is_idle, held.waiters), (Some(false), 1), "{arm:?}");
            assert_eq!((held.on.len(), held.disagreeing.len()), (replicas, 0));
            assert!(held.is_quorum);
            // Its holder still has it, and the next one gets it.
            assert_eq!(guard.loss(), None);
            let fence = guard.fence();
            guard.release().await.unwrap();
            assert!(timeout(TEST_TIMEOUT, waiting).await.unwrap().unwrap() > fence);
        }
    }
}

#[tokio::test]
async fn a_majority_decides_and_disagreement_is_reported() {
    for arm in ARMS {
        let cluster = Cluster::start(arm, 3);
        let router = cluster.router(3).await;
        let _guard = router.acquire(KEY).ttl(TTL).await.unwrap();
        // The late grant of the third node would make the entry again.
        drop(router.acquire("barrier").await.unwrap());
        assert!(router.drained().await);
        cluster.nodes[0].delete(KEY);
        let held = router.inspect(KEY).await.unwrap().expect("it is held");
        assert_eq!((held.on.len(), &*held.disagreeing[0]), (2, "a"), "{arm:?}");
        assert!(held.is_quorum);
        // Of two nodes that answer, neither majority is known.
        cluster.nodes[1].stop();
        let unknown = router.inspect(KEY).await.unwrap_err();
        assert!(matches!(unknown, Error::NoQuorum { .. }), "{unknown}");
        cluster.nodes[2].delete(KEY);
        assert_eq!(router.inspect(KEY).await.unwrap(), None);
        cluster.nodes[1].start();
    }
}

#[tokio::test]
async fn an_idle_lease_is_reported_as_one() {
    let cluster = Cluster::start(Arm::Memory, 1);
    let builder = cluster.builder().retain(TTL);
    let (router, other) = (builder.connect().await.unwrap(), cluster.router(1).await);
    let guard = router.acquire(KEY).await.unwrap();
    let idle = async |router: &ringlock::Router| {
        let held = router.inspect(KEY).await.unwrap().expect("it is held");
        held.is_idle
    };
    assert_eq!(idle(&router).await, Some(false));
    drop(guard);
    assert_eq!(idle(&router).await, Some(true));
    // Its process alone knows.
    assert_eq!(idle(&other).await, None);
}

async fn next(holders: &mut Holders) -> Option<String> {
    let next = timeout(TEST_TIMEOUT, holders.next())
        .await
        .expect("a change");
    let held = next.expect("it goes on").unwrap();
    held.map(|held| held.holder.to_string())
}

#[tokio::test]
async fn a_watch_reports_one_holder_after_the_other() {
    for arm in ARMS {
        for replicas in [1, 3] {
            let cluster = Cluster::start(arm, 3);
            let (router, other) = (
                cluster.router(replicas).await,
                cluster.router(replicas).await,
            );
            let mut holders = other.watch(KEY);
            assert_eq!(next(&mut holders).await, None);
            for label in ["first", "second"] {
                let guard = router.acquire(KEY).label(label).ttl(TTL).await.unwrap();
                assert_eq!(next(&mut holders).await, Some(label.into()), "{arm:?}");
                drop(guard);
                assert_eq!(next(&mut holders).await, None, "{arm:?}");
            }
        }
    }
}

#[tokio::test]
async fn a_watch_outlasts_an_outage_and_ends_with_its_router() {
    let cluster = Cluster::start(Arm::Memory, 1);
    let router = cluster.router(1).await;
    let mut holders = router.watch(KEY);
    assert_eq!(next(&mut holders).await, None);
    cluster.nodes[0].stop();
    let outage = timeout(TEST_TIMEOUT, holders.next())
        .await
        .unwrap()
        .unwrap();
    assert!(matches!(outage, Err(Error::NoQuorum { .. })), "{outage:?}");
    let silent = timeout(ms(100), holders.next()).await;
    assert!(silent.is_err(), "an outage is reported once");
    cluster.nodes[0].start();
    assert_eq!(next(&mut holders).await, None);
    router.shutdown().await;
    let closed = timeout(TEST_TIMEOUT, holders.next()).await.unwrap();
    assert!(matches!(closed, Some(Err(Error::Closed))), "{closed:?}");
    assert!(holders.next().await.is_none());
}

#[tokio::test]
async fn a_handed_over_lease_names_its_last_holder() {
    let cluster = Cluster::start(Arm::Memory, 3);
    let router = cluster.router(3).await;
    let guard = router.acquire(KEY).label("first").await.unwrap();
    let lost = guard.lost();
    let text = guard.hand_over().unwrap();
    assert_eq!(lost.await, Loss::HandedOver);
    let label = async || {
        let held = router.inspect(KEY).await.unwrap().expect("it is held");
        held.holder.label().map(ToOwned::to_owned)
    };
    assert_eq!(label().await.as_deref(), Some("first"));
    let _guard = router.adopt(&text).label("second").await.unwrap();
    assert_eq!(label().await.as_deref(), Some("second"));
}
