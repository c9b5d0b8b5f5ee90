//! The awaited `acquire_many`: it cannot deadlock, and has a result for each key.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use ringlock::{Error, Guard, blocking};
use ringlock_test_support::{ARMS, Arm, Cluster, TEST_TIMEOUT, amount, eventually, ms, seed};
use tokio::task::JoinSet;

use super::many::{assert_free, locked, names};

fn granted<K: Copy>(results: &[(K, Result<Guard, Error>)]) -> Vec<K> {
    let granted = results.iter().filter(|(_, result)| result.is_ok());
    granted.map(|(key, _)| *key).collect()
}

/// The calls wait without a limit, so a deadlock would never end.
#[tokio::test(flavor = "multi_thread")]
async fn overlapping_calls_of_readers_and_writers_all_finish() {
    for (arm, replicas) in ARMS.into_iter().flat_map(|arm| [(arm, 1), (arm, 3)]) {
        let (cluster, mut callers) = (Cluster::start(arm, 3), JoinSet::new());
        for caller in 0..6 {
            let builder = cluster.builder().replicas(replicas).shared_leases();
            let router = builder.connect().await.unwrap();
            let mut random = StdRng::seed_from_u64(seed() + caller);
            callers.spawn(async move {
                for _ in 0..amount(8, 40) {
                    let keys: Vec<_> = names(12).sample(&mut random, 6).cloned().collect();
                    let mut call = router.acquire_many(keys).wait(Duration::MAX);
                    if random.random_bool(0.2) {
                        call = call.shared();
                    }
                    let results = call.await;
                    assert!(results.iter().all(|it| it.1.is_ok()), "{results:?}");
                    tokio::task::yield_now().await;
                }
            });
        }
        let finished = tokio::time::timeout(6 * TEST_TIMEOUT, callers.join_all()).await;
        assert!(finished.is_ok(), "{arm:?} n={replicas}: a deadlock");
    }
}

#[tokio::test]
async fn a_call_that_waits_for_a_set_holds_no_later_key() {
    for arm in ARMS {
        let cluster = Cluster::start(arm, 3);
        let (router, other) = (cluster.router(1).await, cluster.router(1).await);
        let theirs = other.acquire_all(["b"]).await.unwrap();
        let call = tokio::spawn(router.acquire_many(["c", "b", "a"]).into_future());
        let is_waiting = || router.stats().waiting == 1 && locked(&cluster) == ["a", "b"];
        eventually(TEST_TIMEOUT, "it waits for b", is_waiting).await;
        drop(theirs);
        assert_eq!(granted(&call.await.unwrap()), ["c", "b", "a"]);
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_key_that_stays_busy_fails_alone() {
    let cluster = Cluster::start(Arm::Memory, 3);
    let (router, other) = (cluster.router(1).await, cluster.router(1).await);
    let _stuck = other.acquire_all(["b"]).await.unwrap();
    // Its holders change, but it is never free.
    for _ in 0..2 {
        let router = cluster.router(1).await;
        tokio::spawn(async move {
            while let Ok(_hot) = router.acquire("c").await {
                tokio::time::sleep(ms(50)).await;
            }
        });
    }
    tokio::time::sleep(ms(10)).await;
    let start = tokio::time::Instant::now();
    let results = router.acquire_many(["d", "c", "b", "a"]).await;
    assert_eq!(granted(&results), ["d", "c", "a"]);
    assert!(results[2].1.as_ref().is_err_and(Error::is_contention));
    assert_eq!(start.elapsed().as_secs_f64().round(), 15.0);
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn the_waits_for_keys_that_others_use_in_turns_do_not_add_up() {
    let cluster = Cluster::start(Arm::Memory, 3);
    let (router, other) = (cluster.router(1).await, cluster.router(1).await);
    let mut random = StdRng::seed_from_u64(seed());
    for key in names(100) {
        let (other, delay) = (other.clone(), ms(random.random_range(0..1_000)));
        tokio::spawn(async move {
            tokio::time::sleep(delay).await;
            while let Ok(turn) = other.acquire(&key).await {
                tokio::time::sleep(ms(1_000)).await;
                drop(turn);
                tokio::time::sleep(ms(50)).await;
            }
        });
    }
    tokio::time::sleep(ms(1_000)).await;
    let start = tokio::time::Instant::now();
    let results = router.acquire_many(names(100)).await;
    assert!(results.iter().all(|it| it.1.is_ok()), "{results:?}");
    assert!(start.elapsed() < ms(1_200), "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_queue_of_calls_for_the_same_keys_is_served_without_a_pause() {
    let (cluster, mut callers) = (Cluster::start(Arm::Memory, 3), JoinSet::new());
    for _ in 0..12 {
        let router = cluster.router(1).await;
        callers.spawn(async move {
            let results = router.acquire_many(names(20)).await;
            assert!(results.iter().all(|it| it.1.is_ok()), "{results:?}");
            tokio::time::sleep(ms(1_000)).await;
        });
    }
    callers.join_all().await;
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_dead_node_fails_only_its_own_keys() {
    let cluster = Cluster::start(Arm::Memory, 3);
    let router = cluster.router(1).await;
    cluster.memory(1).stop();
    for (key, result) in router.acquire_many(names(50)).await {
        let is_dead = &*router.route(&key).unwrap().owner == "b";
        assert_eq!(result.is_err(), is_dead, "{key}: {result:?}");
        assert!(!result.is_err_and(|error| error.is_contention()));
    }
}

#[tokio::test]
async fn a_busy_key_gets_its_attempts_once() {
    let cluster = Cluster::start(Arm::Redis, 1);
    let (router, other) = (cluster.router(1).await, cluster.router(1).await);
    let _theirs = other.acquire("b").await.unwrap();
    let results = router.acquire_many(["a", "b", "c"]).attempts(3).await;
    assert_eq!(granted(&results), ["a", "c"]);
    assert_eq!(router.stats().contended, 3);
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn the_attempts_at_the_keys_of_another_set_run_at_once() {
    let cluster = Cluster::start(Arm::Memory, 3);
    let (router, other) = (cluster.router(1).await, cluster.router(1).await);
    let _theirs = other.acquire_all(names(50)).await.unwrap();
    let start = tokio::time::Instant::now();
    let call = router.acquire_many(names(100)).attempts(3);
    let results = call.retry_delay(ms(200)).await;
    assert_eq!(results.iter().filter(|it| it.1.is_ok()).count(), 50);
    assert!(start.elapsed() < ms(1_000), "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_long_wait_behind_a_plain_holder_takes_few_requests() {
    let cluster = Cluster::start(Arm::Memory, 1);
    let (router, other) = (cluster.router(1).await, cluster.router(1).await);
    let _theirs = other.acquire("a").await.unwrap();
    let before = cluster.memory(0).requests();
    let results = router.acquire_many(["a", "b"]).await;
    assert_eq!(granted(&results), ["b"]);
    let requests = cluster.memory(0).requests() - before;
    assert!(requests < 120, "{requests} in 15 s");
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn one_attempt_does_not_wait_for_its_own_process() {
    let cluster = Cluster::start(Arm::Memory, 1);
    let router = cluster.router(1).await;
    let own = router.acquire("a").await.unwrap();
    let start = tokio::time::Instant::now();
    let results = router.acquire_many(["a", "b"]).attempts(1).await;
    assert_eq!(granted(&results), ["b"]);
    let mut stream = router.acquire_many(["a"]).attempts(1).outcomes();
    assert!(stream.next().await.unwrap().1.unwrap_err().is_contention());
    assert_eq!(start.elapsed(), Duration::ZERO);
    drop((own, results));
    assert_free(&cluster, &router).await;
}

#[test]
fn a_blocking_call_has_its_results_in_the_order_of_the_keys() {
    let router = blocking::Router::in_memory(3).unwrap();
    let _busy = router.acquire("b").lock().unwrap();
    let results = router.acquire_many(["c", "b", "a"]).wait(ms(20)).lock();
    let results = results.unwrap().into_iter().map(|it| (it.0, it.1.is_ok()));
    assert!(results.eq([("c", true), ("b", false), ("a", true)]));
}
