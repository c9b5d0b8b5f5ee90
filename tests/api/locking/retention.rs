//! Retained leases: the next caller in the process needs no request, and other processes still get
//! the key on demand.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ringlock::{Fence, Loss, Released, Router, Stats};
use ringlock_test_support::{ARMS, Arm, Cluster, KEY, TEST_TIMEOUT, eventually, ms, name};
use tokio::time::timeout;

/// Longer than any test waits for a key that is recalled.
const RETAIN: Duration = Duration::from_secs(20);

/// A router that keeps its leases, and hears recalls.
async fn keeping(cluster: &Cluster, replicas: usize) -> Router {
    let builder = cluster.builder().replicas(replicas).retain(RETAIN);
    let router = builder.connect().await.unwrap();
    // Each server is asked for the subscription by the first acquire of one of its keys.
    let mut cold: BTreeSet<_> = (0..cluster.nodes.len()).map(name).collect();
    let deadline = Instant::now() + TEST_TIMEOUT;
    for key in (0_u64..).map(|key| format!("warm/{}", key % 100)) {
        let owner = router.route(&key).unwrap().owner;
        if cold.contains(&*owner) {
            assert!(
                Instant::now() < deadline,
                "no lease is retained at {cold:?}"
            );
            drop(router.acquire(&key).await.unwrap());
            let reused = router.stats().reused;
            drop(router.acquire(&key).await.unwrap());
            if router.stats().reused > reused {
                cold.remove(&*owner);
            }
        }
        if cold.is_empty() {
            break;
        }
    }
    router
}

/// Has `router` keep `key`, and returns the last fence. Keys may share a history: after the
/// recall of one, the next leases of the other are not retained.
async fn kept(router: &Router, cluster: &Cluster, key: &str) -> Fence {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let fence = router.acquire(key).await.unwrap().fence();
        if is_locked(cluster, key) {
            return fence;
        }
        assert!(Instant::now() < deadline, "{key} is not retained");
    }
}

fn is_locked(cluster: &Cluster, key: &str) -> bool {
    let mut nodes = cluster.nodes.iter();
    nodes.any(|node| node.locked().iter().any(|locked| locked == key))
}

#[tokio::test]
async fn the_next_caller_of_the_process_needs_no_request() {
    for arm in ARMS {
        for replicas in [1, 3] {
            let cluster = Cluster::start(arm, 3);
            let router = keeping(&cluster, replicas).await;
            let mut last: Option<Fence> = None;
            let mut grown = |fence: Fence| {
                let before = last.replace(fence);
                assert!(before < Some(fence), "{before:?}, {fence:?}");
            };
            let first = router.acquire(KEY).await.unwrap();
            grown(first.fence());
            drop(first);
            let before = router.stats();
            // Each way to take the key, and each way to give it back.
            let guard = router.try_acquire(KEY).ttl(ms(10_000)).await.unwrap();
            let remaining = guard.remaining();
            assert!(
                remaining > ms(9_000) && remaining < ms(10_000),
                "{remaining:?}"
            );
            grown(guard.fence());
            assert_eq!(guard.release().await.unwrap(), Released::InTime);
            let fence = router.with(KEY, async |guard| guard.fence()).await;
            grown(fence.unwrap());
            let guards = router.acquire_all([KEY]).await.unwrap();
            grown(guards.fence(KEY).unwrap());
            drop(guards);
            let after = router.stats();
            assert_eq!(after.attempts, before.attempts, "{arm:?} n={replicas}");
            assert_eq!(after.reused, before.reused + 3);
            assert_eq!(after.held, 0);
            // The block is used up: a new lease continues.
            for _ in 0..20 {
                let guard = router.acquire_many([KEY]).await.remove(0).1.unwrap();
                grown(guard.fence());
            }
            assert!(is_locked(&cluster, KEY), "{arm:?} n={replicas}");
            assert!(router.shutdown().await);
            assert!(!is_locked(&cluster, KEY), "{arm:?} n={replicas}");
        }
    }
}

#[tokio::test]
async fn another_process_gets_an_idle_key_at_once() {
    for arm in ARMS {
        for replicas in [1, 3] {
            let cluster = Cluster::start(arm, 3);
            let router = keeping(&cluster, replicas).await;
            let other = cluster.router(replicas).await;
            let ways = ["acquire", "try_acquire", "acquire_all", "polling"];
            for (way, key) in ways.iter().map(|way| (way, format!("idle/{way}"))) {
                let before = kept(&router, &cluster, &key).await;
                let got = async {
                    match *way {
                        "acquire" => other.acquire(&key).await.map(|guard| guard.fence()),
                        "try_acquire" => other.try_acquire(&key).await.map(|guard| guard.fence()),
                        "polling" => {
                            let polling = other.acquire(&key).retry_delay(ms(20));
                            polling.await.map(|guard| guard.fence())
                        }
                        _ => {
                            let all = other.acquire_all([&*key, "another"]).await;
                            all.map(|guards| guards.fence(&key).unwrap())
                        }
                    }
                };
                let got = timeout(TEST_TIMEOUT, got).await.expect("it is recalled");
                assert!(got.unwrap() > before, "{arm:?} n={replicas} {way}");
            }
            assert_eq!(router.stats().recalled, 4, "{arm:?} n={replicas}");
            drop(router.acquire("idle/acquire").await.unwrap());
        }
    }
}

#[tokio::test]
async fn a_lease_in_use_is_released_at_the_end_of_its_caller() {
    for arm in ARMS {
        let cluster = Cluster::start(arm, 1);
        let (router, other) = (keeping(&cluster, 1).await, cluster.router(1).await);
        let guard = router.acquire(KEY).await.unwrap();
        let busy = other.try_acquire(KEY).await.unwrap_err();
        assert!(busy.is_contention(), "{busy}");
        assert_eq!(guard.loss(), None);
        let fence = guard.fence();
        let waiting = tokio::spawn(async move { other.acquire(KEY).await });
        drop(guard);
        let next = timeout(TEST_TIMEOUT, waiting)
            .await
            .expect("it is released");
        assert!(next.unwrap().unwrap().fence() > fence);
    }
}

/// For the nodes the lease stays exclusive, until somebody else wants the key.
#[tokio::test]
async fn readers_take_over_what_their_process_keeps() {
    for arm in ARMS {
        for replicas in [1, 3] {
            let what = format!("{arm:?} n={replicas}");
            let cluster = Cluster::start(arm, 3);
            let router = keeping(&cluster, replicas).await;
            let other = cluster.router(replicas).await;
            let before = router.acquire(KEY).await.unwrap().fence();
            let attempts = router.stats().attempts;
            let one = router.acquire(KEY).shared().await.unwrap();
            let two = router.try_acquire(KEY).shared().await.unwrap();
            assert!(one.is_shared() && two.is_shared(), "{what}");
            assert!(one.fence() > before && two.remaining() > ms(9_000));
            assert!(router.try_acquire(KEY).await.is_err(), "{what}");
            drop(one);
            let fence = two.fence();
            assert_eq!(two.release().await.unwrap(), Released::InTime);
            let written = router.try_acquire(KEY).await.unwrap();
            assert!(!written.is_shared() && written.fence() > fence, "{what}");
            drop(written);
            assert_eq!(router.stats().attempts, attempts, "{what}");

            let one = router.acquire(KEY).shared().await.unwrap();
            let read = timeout(TEST_TIMEOUT, other.acquire(KEY).shared()).await;
            let read = read.expect("readers have company").unwrap();
            assert!(read.fence() > fence && other.try_acquire(KEY).await.is_err());
            one.extend().await.unwrap();
            assert_eq!(one.release().await.unwrap(), Released::InTime, "{what}");
            // The process no longer has the key for itself.
            assert!(router.try_acquire(KEY).await.is_err(), "{what}");
            let highest = read.fence();
            drop(read);
            let next = timeout(TEST_TIMEOUT, router.acquire(KEY)).await.unwrap();
            assert!(next.unwrap().fence() > highest, "{what}");
            assert_eq!(router.stats().held, 0, "{what}");
        }
    }
}

#[tokio::test]
async fn readers_that_cannot_join_others_of_their_process_need_not_wait() {
    for arm in ARMS {
        let cluster = Cluster::start(arm, 1);
        let router = keeping(&cluster, 1).await;
        drop(router.acquire(KEY).ttl(ms(5_000)).await.unwrap());
        let brief = router.acquire(KEY).shared().ttl(ms(5_000)).await.unwrap();
        let longer = router.acquire(KEY).shared().ttl(ms(28_000));
        let longer = timeout(TEST_TIMEOUT, longer).await.expect("it is let in");
        let lasting = router.acquire(KEY).shared().keep_alive();
        let lasting = timeout(TEST_TIMEOUT, lasting).await.expect("it is let in");
        assert!(longer.unwrap().remaining() > ms(27_000));
        assert_eq!((brief.loss(), lasting.unwrap().loss()), (None, None));
    }
}

#[tokio::test]
async fn an_idle_lease_is_released_in_time() {
    for arm in ARMS {
        let cluster = Cluster::start(arm, 1);
        let router = keeping(&cluster, 1).await;
        let started = Instant::now();
        drop(router.acquire(KEY).retain(ms(300)).await.unwrap());
        assert!(is_locked(&cluster, KEY) || started.elapsed() > ms(140));
        eventually(TEST_TIMEOUT, "it is released", || !is_locked(&cluster, KEY)).await;
        assert!(started.elapsed() > ms(140));
        // Not at all, for this call.
        drop(router.acquire(KEY).retain(Duration::ZERO).await.unwrap());
        assert!(router.drained().await);
        assert!(!is_locked(&cluster, KEY));
    }
}

/// The next caller would get less than it asks for, or another name.
#[tokio::test]
async fn a_lease_that_does_not_suit_the_next_caller_is_replaced() {
    for arm in ARMS {
        let cluster = Cluster::start(arm, 1);
        let router = keeping(&cluster, 1).await;
        let mut last = router.acquire(KEY).await.unwrap().fence();
        let longer = router.acquire(KEY).ttl(Duration::from_secs(30));
        let named = router.acquire(KEY).label("somebody else");
        let noted = router.acquire(KEY).note("job 17");
        let others = [(longer, ms(29_000)), (named, ms(9_000)), (noted, ms(9_000))];
        for (acquire, least) in others {
            let reused = router.stats().reused;
            let guard = acquire.await.unwrap();
            assert!(guard.fence() > last);
            assert!(guard.remaining() > least, "{:?}", guard.remaining());
            assert_eq!(router.stats().reused, reused);
            last = guard.fence();
        }
    }
}

#[tokio::test]
async fn each_caller_has_a_lease_of_its_own() {
    let cluster = Cluster::start(Arm::Memory, 1);
    let router = keeping(&cluster, 1).await;
    let first = router.acquire(KEY).keep_alive().await.unwrap();
    let lost = first.lost();
    drop(first);
    let second = router
        .acquire(KEY)
        .max_hold(ms(500))
        .keep_alive()
        .await
        .unwrap();
    assert_eq!(lost.await, Loss::Released);
    assert_eq!(second.loss(), None);
    // Its own limit ends it, and with it the lease.
    assert_eq!(second.lost().await, Loss::MaxHold);
    drop(second);
    eventually(TEST_TIMEOUT, "it is released", || !is_locked(&cluster, KEY)).await;
    assert_eq!(router.stats().held, 0);
}

/// Callers of several threads take a kept key from each other, some as they find it and some
/// with settings of their own, while another process asks for it again and again.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_retained_key_has_one_holder_at_a_time() {
    const PAIRS: u64 = 300;
    let cluster = Cluster::start(Arm::Memory, 1);
    let router = keeping(&cluster, 1).await;
    let other = cluster.router(1).await;
    let before = router.stats();
    let (last, holders) = <(Arc<AtomicU64>, Arc<AtomicU64>)>::default();
    let mut callers = tokio::task::JoinSet::new();
    for caller in 0..8 {
        let (router, other) = (router.clone(), other.clone());
        let (last, holders) = (Arc::clone(&last), Arc::clone(&holders));
        callers.spawn(async move {
            for pair in 0..PAIRS {
                let call = match (caller, pair % 8) {
                    (0, 0) => other.acquire(KEY),
                    (0, _) => continue,
                    (1, _) => router.acquire(KEY).ttl(ms(5_000)),
                    (2, _) => router.acquire(KEY).keep_alive(),
                    _ => router.acquire(KEY),
                };
                let guard = call.wait(TEST_TIMEOUT).await.unwrap();
                assert_eq!(holders.fetch_add(1, Ordering::SeqCst), 0);
                let fence = guard.fence().get();
                assert!(last.swap(fence, Ordering::SeqCst) < fence);
                let lost = (pair % 16 == 3).then(|| guard.lost());
                if pair % 3 == 0 {
                    tokio::task::yield_now().await;
                }
                assert_eq!(guard.loss(), None);
                holders.fetch_sub(1, Ordering::SeqCst);
                match pair % 2 {
                    0 => drop(guard),
                    _ => assert_eq!(guard.release().await.unwrap(), Released::InTime),
                }
                if let Some(lost) = lost {
                    assert_eq!(lost.await, Loss::Released);
                }
            }
        });
    }
    while let Some(ended) = callers.join_next().await {
        ended.unwrap();
    }
    let after = router.stats();
    assert_eq!(after.held, 0);
    assert_eq!(after.released - before.released, 7 * PAIRS);
    let granted = |stats: &Stats| stats.granted + stats.reused;
    assert_eq!(granted(&after) - granted(&before), 7 * PAIRS);
    assert!(after.reused > before.reused);
}

/// Its next request would always be there before theirs.
#[tokio::test]
async fn a_process_that_locks_a_retained_key_repeatedly_leaves_it_to_others() {
    for arm in ARMS {
        let cluster = Cluster::start(arm, 1);
        let router = keeping(&cluster, 1).await;
        let other = cluster.router(1).await;
        kept(&router, &cluster, KEY).await;
        let got = tokio::spawn(async move {
            let guard = other.acquire(KEY).wait(RETAIN / 2).await;
            guard.unwrap().release().await.unwrap()
        });
        let deadline = Instant::now() + RETAIN / 2;
        while !got.is_finished() {
            assert!(Instant::now() < deadline, "{arm:?}");
            drop(router.acquire(KEY).await.unwrap());
        }
        assert_eq!(got.await.unwrap(), Released::InTime);
    }
}

/// Nothing of such a call waits: the task must return to its runtime all the same.
#[tokio::test]
async fn a_task_that_locks_a_retained_key_repeatedly_lets_others_run() {
    let cluster = Cluster::start(Arm::Memory, 1);
    let router = keeping(&cluster, 1).await;
    let other = tokio::spawn(async {});
    let deadline = Instant::now() + TEST_TIMEOUT;
    while !other.is_finished() {
        assert!(Instant::now() < deadline);
        drop(router.acquire(KEY).await.unwrap());
    }
}

/// Kept alive from the moment when the lease would no longer last for a whole ttl.
#[cfg_attr(feature = "test-util", tokio::test(start_paused = true))]
#[cfg_attr(not(feature = "test-util"), tokio::test)]
async fn a_caller_that_stays_for_long_is_kept_alive() {
    let cluster = Cluster::start(Arm::Memory, 1);
    // A third of the ttl is longer than a busy machine stalls.
    let router = cluster.builder().ttl(ms(1_500)).retain(ms(1_500));
    let router = router.connect().await.unwrap();
    drop(router.acquire(KEY).await.unwrap());
    let guard = router.acquire(KEY).keep_alive().await.unwrap();
    assert_eq!(router.stats().reused, 1);
    tokio::time::sleep(ms(4_500)).await;
    assert_eq!(guard.loss(), None);
    assert!(router.stats().extended >= 3);
}

/// A set that queues behind a caller of its process takes over what that caller leaves.
/// It would otherwise wait for a key that its own process keeps.
#[tokio::test]
async fn a_set_that_waited_for_its_turn_needs_no_request() {
    let cluster = Cluster::start(Arm::Memory, 1);
    let router = keeping(&cluster, 1).await;
    let first = router.acquire(KEY).await.unwrap();
    let set = router.acquire_all([KEY]).wait(TEST_TIMEOUT).into_future();
    let set = tokio::spawn(set);
    eventually(TEST_TIMEOUT, "it queues", || router.stats().waiting == 1).await;
    let (before, fence) = (router.stats(), first.fence());
    assert_eq!(first.release().await.unwrap(), Released::InTime);
    let guards = set.await.unwrap().unwrap();
    assert!(guards.fence(KEY) > Some(fence));
    let after = router.stats();
    assert_eq!(after.attempts, before.attempts);
    assert_eq!(after.reused, before.reused + 1);
}

/// Others could not ask for it yet.
#[tokio::test]
async fn the_first_lease_on_a_server_is_not_kept() {
    let cluster = Cluster::start(Arm::Redis, 1);
    let router = cluster.builder().retain(RETAIN).connect().await.unwrap();
    assert_eq!(
        router.acquire(KEY).await.unwrap().release().await.unwrap(),
        Released::InTime
    );
    assert!(router.drained().await);
    assert!(!is_locked(&cluster, KEY));
}

/// No node is asked.
#[tokio::test]
async fn a_lease_that_is_kept_is_given_back_by_the_local_clock() {
    let cluster = Cluster::start(Arm::Memory, 1);
    let router = keeping(&cluster, 1).await;
    let guard = router.acquire(KEY).await.unwrap();
    cluster.nodes[0].delete(KEY);
    assert_eq!(guard.release().await.unwrap(), Released::InTime);
}

/// An answer to the extend that comes late would release the entry of the next caller.
#[tokio::test]
async fn a_lease_that_was_extended_is_not_kept() {
    for arm in ARMS {
        let cluster = Cluster::start(arm, 1);
        let router = keeping(&cluster, 1).await;
        let guard = router.acquire(KEY).await.unwrap();
        guard.extend().await.unwrap();
        drop(guard);
        assert!(router.drained().await);
        assert!(!is_locked(&cluster, KEY), "{arm:?}");
    }
}
