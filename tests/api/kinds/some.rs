//! Locking the first free keys of a list.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use ringlock::{Error, GuardSet, KeyError, Loss, Released, Router, blocking};
use ringlock_test_support::{ARMS, Arm, Cluster, TEST_TIMEOUT, ms};

use super::many::{assert_free, locked, names};

fn keys(set: &GuardSet) -> Vec<String> {
    set.keys().map(ToString::to_string).collect()
}

fn modes() -> impl Iterator<Item = (Arm, usize)> {
    ARMS.into_iter().flat_map(|arm| [(arm, 1), (arm, 3)])
}

#[tokio::test]
async fn the_first_free_keys_in_the_callers_order_are_locked() {
    for (arm, replicas) in modes() {
        let cluster = Cluster::start(arm, 3);
        let (router, other) = (
            cluster.router(replicas).await,
            cluster.router(replicas).await,
        );
        let theirs = other.acquire_all(["g", "d"]).await.unwrap();
        let own = router.acquire("e").await.unwrap();
        let list = ["g", "f", "f", "e", "d", "c", "b", "a"];

        let two = router.try_acquire_some(list).limit(2).await.unwrap();
        assert_eq!(keys(&two), ["c", "f"], "{arm:?} n={replicas}");
        assert_eq!(router.stats().granted, 3, "it locked more than it needed");
        assert_eq!(two.release().await.unwrap(), Released::InTime);

        let all = router.try_acquire_some(list).await.unwrap();
        assert_eq!(keys(&all), ["a", "b", "c", "f"]);
        let skipped = all.skipped().iter();
        let skipped = skipped.map(|(key, error)| (key.as_bytes(), error.is_contention()));
        assert!(skipped.eq([b"d", b"e", b"g"].map(|key| (&key[..], true))));

        for limit in [1, 100] {
            let none = other.try_acquire_some(list).limit(limit).await.unwrap_err();
            assert!(matches!(none, Error::Contended { .. }), "{none}");
        }
        drop((all, own, theirs));
        assert!(other.drained().await);
        assert_free(&cluster, &router).await;
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn one_free_key_among_a_thousand_takes_five_round_trips() {
    const ROUND_TRIP: Duration = Duration::from_millis(10);
    for replicas in [1, 3] {
        let cluster = Cluster::start(Arm::Memory, 3);
        let (router, other) = (
            cluster.router(replicas).await,
            cluster.router(replicas).await,
        );
        let list = names(1_000);
        let _theirs = other.acquire_all(&list[..999]).await.unwrap();
        (0..3).for_each(|node| cluster.memory(node).set_delay(ROUND_TRIP));
        let start = tokio::time::Instant::now();
        let set = router.try_acquire_some(&list).limit(1).await.unwrap();
        assert_eq!(keys(&set), list[999..]);
        assert_eq!(set.skipped().len(), 999);
        assert!(start.elapsed() < 6 * ROUND_TRIP, "{:?}", start.elapsed());
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_lease_that_expires_during_the_search_is_replaced() {
    let cluster = Cluster::start(Arm::Memory, 1);
    let (router, other) = (cluster.router(1).await, cluster.router(1).await);
    let list = names(1_000);
    let _theirs = other.acquire_all(&list[1..997]).await.unwrap();
    cluster.memory(0).set_delay(ms(30));
    let call = router.try_acquire_some(&list).ttl(ms(110));
    let set = call.limit(2).await.unwrap();
    assert_eq!(keys(&set), list[997..999]);
    assert!(matches!(set.skipped()[0].1, Error::TooSlow { .. }));
}

/// There are exactly as many free keys as the callers need, so one that took more would leave another without.
#[tokio::test(flavor = "multi_thread")]
async fn callers_that_race_for_a_list_all_get_work() {
    for (arm, replicas) in modes() {
        let cluster = Cluster::start(arm, 3);
        let routers = join_all([(); 4].map(|()| cluster.router(replicas))).await;
        let list = names(224);
        let _busy = routers[0].acquire_all(&list[..200]).await.unwrap();
        let callers = routers
            .iter()
            .cycle()
            .take(12)
            .map(|router| tokio::spawn(router.try_acquire_some(&list).limit(2).into_future()));
        let sets = join_all(callers).await;
        let sets = sets
            .iter()
            .map(|set| set.as_ref().unwrap().as_ref().unwrap());
        let taken: Vec<_> = sets.flat_map(keys).collect();
        assert_eq!(taken.len(), 24, "{arm:?} n={replicas}");
        assert!(BTreeSet::from_iter(&taken).into_iter().eq(&list[200..]));
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn the_callers_of_one_router_divide_a_list_without_a_race() {
    let cluster = Cluster::start(Arm::Memory, 1);
    let router = cluster.router(1).await;
    cluster.memory(0).set_delay(ms(10));
    let call = |_| router.try_acquire_some(names(100)).limit(1).into_future();
    let sets = join_all((0..50).map(call)).await;
    assert!(sets.iter().all(Result::is_ok));
    assert_eq!(router.stats().attempts, 50);
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_dead_shard_stops_only_its_own_keys() {
    for is_silent in [false, true] {
        let cluster = Cluster::start(Arm::Memory, 3);
        let (router, other) = (cluster.router(1).await, cluster.router(1).await);
        let list = names(900);
        let is_dead = |key: &&String| &*router.route(key).unwrap().owner == "b";
        let (dead, live): (Vec<_>, Vec<_>) = list.iter().partition(is_dead);
        let (free, busy) = live.split_last().unwrap();
        let _theirs = other.acquire_all(busy).await.unwrap();
        if is_silent {
            cluster.memory(1).hang();
        } else {
            cluster.memory(1).stop();
        }
        for limit in [1, 2, usize::MAX] {
            let start = tokio::time::Instant::now();
            let set = router.try_acquire_some(&list).limit(limit).await.unwrap();
            assert!(start.elapsed() < ms(600), "{:?}", start.elapsed());
            assert_eq!(keys(&set), [free.as_str()]);
            assert!(set.skipped().len() > 890);
            for (key, error) in set.skipped() {
                assert_eq!(error.is_contention(), !dead.contains(&&key.to_string()));
                assert!(error.is_transient() && error.to_string().contains(&key.to_string()));
            }
            let none = router
                .try_acquire_some(&list)
                .limit(limit)
                .await
                .unwrap_err();
            assert!(none.is_transient() && !none.is_contention(), "{none}");
        }
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_silent_replica_does_not_delay_a_search() {
    let cluster = Cluster::start(Arm::Memory, 3);
    let (router, other) = (cluster.router(3).await, cluster.router(3).await);
    let list = names(300);
    let _theirs = other.acquire_all(&list[..299]).await.unwrap();
    cluster.memory(1).hang();
    let start = tokio::time::Instant::now();
    let set = router.try_acquire_some(&list).limit(1).await.unwrap();
    assert_eq!(
        (keys(&set), start.elapsed()),
        (list[299..].into(), Duration::ZERO)
    );
}

#[tokio::test]
async fn a_key_that_another_router_retains_is_free() {
    let cluster = Cluster::start(Arm::Memory, 1);
    let (router, other) = (cluster.router(1).await, cluster.router(1).await);
    let _busy = other.acquire_all(["a", "b", "d"]).await.unwrap();
    drop(other.acquire("c").retain(TEST_TIMEOUT).await.unwrap());
    assert_eq!(locked(&cluster), ["a", "b", "c", "d"]);
    let set = router.try_acquire_some(["a", "b", "c", "d"]).limit(1).await;
    assert_eq!(keys(&set.unwrap()), ["c"]);
}

#[tokio::test]
async fn bad_arguments_are_refused_before_any_request() {
    let router = Router::in_memory(3).await.unwrap();
    let none = router.try_acquire_some([""; 0]).await;
    assert!(matches!(none, Err(Error::NoKeys)));
    let zero = router.try_acquire_some(["a"]).limit(0).await;
    assert!(matches!(zero, Err(Error::ZeroLimit)));
    let bad = router.try_acquire_some(["a", ""]).await;
    assert!(matches!(bad, Err(Error::Key(KeyError::Empty))));
    let short = router.try_acquire_some(["a"]).ttl(ms(1)).await;
    assert!(matches!(short, Err(Error::Ttl(_))));
    assert_eq!(router.stats().attempts, 0);
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_call_that_is_dropped_at_any_time_leaves_nothing_locked() {
    let cluster = Cluster::start(Arm::Memory, 3);
    let (router, other) = (cluster.router(3).await, cluster.router(3).await);
    let list = names(100);
    let theirs = other.acquire_all(&list[1..90]).await.unwrap();
    (0..3).for_each(|node| cluster.memory(node).set_delay(ms(4 + node as u64)));
    let mut finished = Vec::new();
    for time in (0..40).map(ms) {
        let call = router.try_acquire_some(&list).limit(5).into_future();
        finished.push(tokio::time::timeout(time, call).await.is_ok());
        assert!(router.drained().await);
        assert_eq!(BTreeSet::from_iter(locked(&cluster)).len(), theirs.len());
    }
    assert_eq!((finished[10], finished[39]), (false, true));
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_scope_is_renewed_and_stops_when_one_lease_is_lost() {
    let cluster = Cluster::start(Arm::Memory, 1);
    let router = cluster.router(1).await;
    let call = router.try_acquire_some(["a", "b"]).ttl(ms(300));
    let result: Result<(), Error> = call
        .scope(async |leases| {
            tokio::time::sleep(ms(1_000)).await;
            assert_eq!(leases.loss(), None);
            cluster.nodes[0].delete("b");
            std::future::pending().await
        })
        .await;
    assert!(
        matches!(
            result,
            Err(Error::Lost {
                reason: Loss::Gone,
                ..
            })
        ),
        "{result:?}"
    );
    assert_free(&cluster, &router).await;
}

#[tokio::test]
async fn the_guards_of_a_set_that_is_taken_apart_are_independent() {
    let cluster = Cluster::start(Arm::Redis, 3);
    let router = cluster.router(1).await;
    let set = router.try_acquire_some(["c", "a", "b"]).await.unwrap();
    let [a, b, c] = Vec::from_iter(set).try_into().unwrap();
    assert_eq!(b.release().await.unwrap(), Released::InTime);
    assert_eq!(locked(&cluster), ["a", "c"]);
    assert_eq!((a.loss(), c.loss()), (None, None));
}

#[test]
fn the_blocking_form_has_the_same_results() {
    let router = blocking::Router::in_memory(3).unwrap();
    let _busy = router.acquire("a").lock().unwrap();
    let call = || router.try_acquire_some(["a", "b", "c", "d"]).limit(2);
    let scoped = call().scope(|leases| Ok::<_, Error>(keys(leases)));
    assert_eq!(scoped.unwrap(), ["b", "c"]);
    let set = call().lock().unwrap();
    assert_eq!(set.skipped().len(), 1);
    let [b, _c] = Vec::from_iter(set).try_into().unwrap();
    assert_eq!(b.release().unwrap(), Released::InTime);
    assert_eq!(keys(&call().lock().unwrap()), ["b", "d"]);
}
