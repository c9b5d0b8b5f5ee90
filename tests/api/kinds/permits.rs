//! Semaphores: the cluster's permit limit holds across all processes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use ringlock::{Error, Loss, PermitGuard, Released, Router, WithError};
use ringlock_test_support::{
    ARMS, Arm, BRIEF_TTL, Cluster, TEST_TIMEOUT, TestNode, eventually, is_waiting, ms,
};
use tokio::task::JoinSet;
use tokio::time::timeout;

const KEY: &str = "api/stripe";
const PERMITS: u16 = 3;

async fn router(cluster: &Cluster, replicas: usize) -> Router {
    let builder = cluster.builder().replicas(replicas);
    builder.permits("api/", PERMITS).connect().await.unwrap()
}

fn locked(cluster: &Cluster) -> BTreeSet<String> {
    cluster.locked().into_iter().collect()
}

/// Asserts that nothing is locked once the pending releases are answered.
async fn assert_free(cluster: &Cluster, router: &Router) {
    assert!(router.drained().await, "releases are still owed");
    assert_eq!(locked(cluster), BTreeSet::new());
}

#[tokio::test]
async fn a_polling_call_waits_only_for_a_free_permit() {
    for (arm, replicas) in ARMS.into_iter().flat_map(|arm| [(arm, 1), (arm, 3)]) {
        let cluster = Cluster::start(arm, 3);
        let router = router(&cluster, replicas).await;
        let permits = router.permits(KEY);
        let polling = |wait| {
            permits
                .acquire()
                .retry_delay(ms(10))
                .wait(wait)
                .keep_alive()
        };
        let _long = polling(TEST_TIMEOUT).await.unwrap();
        let large = permits.acquire().weight(PERMITS).wait(TEST_TIMEOUT);
        let large = tokio::spawn(large.into_future());
        eventually(TEST_TIMEOUT, "it waits", || router.stats().waiting == 1).await;

        let second = polling(TEST_TIMEOUT).weight(PERMITS - 1).await.unwrap();
        let error = polling(ms(100)).await.unwrap_err();
        assert!(matches!(error, Error::TimedOut { .. }), "{error}");
        let third = tokio::spawn(polling(TEST_TIMEOUT).into_future());
        eventually(TEST_TIMEOUT, "both wait", || router.stats().waiting == 2).await;
        drop(second);
        drop(third.await.unwrap().unwrap());
        assert!(!large.is_finished());
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn polling_callers_take_turns() {
    let router = router(&Cluster::start(Arm::Memory, 1), 1).await;
    let permits = router.permits(KEY);
    let all = permits.acquire().weight(PERMITS).await.unwrap();
    let call = |_| permits.acquire().retry_delay(ms(100)).with(async |_| ());
    let calls: JoinSet<_> = (0..100).map(call).collect();
    tokio::time::sleep(ms(900)).await;
    assert!(router.stats().attempts < 150, "{:?}", router.stats());
    drop(all);
    let results = timeout(ms(150), calls.join_all()).await.unwrap();
    assert!(results.iter().all(Result::is_ok));
}

#[tokio::test]
async fn permit_holders_are_limited() {
    for (arm, replicas) in ARMS.into_iter().flat_map(|arm| [(arm, 1), (arm, 3)]) {
        let cluster = Cluster::start(arm, 3);
        let routers = [
            router(&cluster, replicas).await,
            router(&cluster, replicas).await,
        ];
        let [one, other] = routers.each_ref().map(|router| router.permits(KEY));
        assert_eq!(one.limit().unwrap(), PERMITS);
        let mut held = Vec::new();
        for permits in [&one, &other, &one] {
            let permit = permits.try_acquire().label("web-1").note("job 17");
            held.push(permit.await.unwrap());
        }
        let slots: BTreeSet<u16> = held.iter().map(PermitGuard::slot).collect();
        assert!(slots.iter().copied().eq(0..PERMITS), "{slots:?}");
        let refused = other.try_acquire().await.unwrap_err();
        let Error::Exhausted {
            permits,
            holder,
            remaining,
            ..
        } = &refused
        else {
            panic!("{arm:?} n={replicas}: {refused}")
        };
        assert!(refused.is_contention());
        assert_eq!(*permits, PERMITS);
        let holder = holder.as_ref().unwrap();
        assert_eq!(
            (holder.label(), holder.note()),
            (Some("web-1"), Some("job 17"))
        );
        assert!(remaining.unwrap() <= Duration::from_secs(10));
        // Another semaphore of the same prefix has permits of its own.
        drop(other.try_acquire().await.err());
        drop(routers[1].permits("api/other").try_acquire().await.unwrap());

        let ended = held.swap_remove(1);
        let (slot, fence) = (ended.slot(), ended.fence());
        assert_eq!(ended.release().await.unwrap(), Released::InTime);
        let next = other.try_acquire().await.unwrap();
        assert_eq!(next.slot(), slot, "{arm:?} n={replicas}: the only free one");
        assert!(next.fence() > fence);
        drop((next, held));
        for router in &routers {
            assert!(router.drained().await);
        }
        assert_free(&cluster, &routers[0]).await;
    }
}

/// Callers of two processes that wait and work, and drop their calls now and then.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crowd_never_holds_more_than_there_are() {
    for (arm, replicas) in ARMS.into_iter().flat_map(|arm| [(arm, 1), (arm, 3)]) {
        let cluster = Cluster::start(arm, 3);
        let routers = [
            router(&cluster, replicas).await,
            router(&cluster, replicas).await,
        ];
        let in_use = Arc::new(AtomicUsize::new(0));
        let most = Arc::new(AtomicUsize::new(0));
        let mut callers = JoinSet::new();
        for caller in 0..24_u16 {
            let permits = routers[usize::from(caller % 2)].permits(KEY);
            let (in_use, most) = (Arc::clone(&in_use), Arc::clone(&most));
            callers.spawn(async move {
                for round in 0..4 {
                    let weight = 1 + (caller + round) % 2;
                    let call = permits.acquire().weight(weight).wait(6 * TEST_TIMEOUT);
                    if (caller + round) % 7 == 0 {
                        let _ = timeout(ms(2), call.into_future()).await;
                        continue;
                    }
                    let permit = call.await.unwrap();
                    let weight = usize::from(weight);
                    assert_eq!(permit.slots().count(), weight);
                    let now = in_use.fetch_add(weight, Ordering::SeqCst) + weight;
                    most.fetch_max(now, Ordering::SeqCst);
                    tokio::task::yield_now().await;
                    in_use.fetch_sub(weight, Ordering::SeqCst);
                    assert_eq!(permit.loss(), None);
                    drop(permit);
                }
            });
        }
        while let Some(ended) = callers.join_next().await {
            ended.unwrap();
        }
        let most = most.load(Ordering::SeqCst);
        assert!(
            (1..=PERMITS.into()).contains(&most),
            "{arm:?} n={replicas}: {most}"
        );
        for router in &routers {
            assert!(router.drained().await);
        }
        assert_free(&cluster, &routers[0]).await;
    }
}

#[tokio::test]
async fn a_waiter_gets_the_first_permit_that_is_freed() {
    for (arm, replicas) in ARMS.into_iter().flat_map(|arm| [(arm, 1), (arm, 3)]) {
        let cluster = Cluster::start(arm, 3);
        let (one, other) = (
            router(&cluster, replicas).await,
            router(&cluster, replicas).await,
        );
        let ttl = Duration::from_secs(25);
        let held = one.permits(KEY).acquire().weight(PERMITS).ttl(ttl).await;
        let waiting = [&other, &other, &one].map(|router| {
            let call = router.permits(KEY).acquire().wait(4 * TEST_TIMEOUT);
            tokio::spawn(call.into_future())
        });
        eventually(TEST_TIMEOUT, "all wait", || {
            one.stats().waiting + other.stats().waiting >= 3
        })
        .await;
        drop(held.unwrap());
        for call in waiting {
            let permit = timeout(2 * TEST_TIMEOUT, call).await.expect("it is free");
            drop(permit.unwrap().unwrap());
        }
        for router in [&one, &other] {
            assert!(router.drained().await);
        }
        assert_free(&cluster, &one).await;
    }
}

#[tokio::test]
async fn waiters_of_one_process_get_permits_in_their_order() {
    for arm in ARMS {
        let cluster = Cluster::start(arm, 3);
        let router = router(&cluster, 3).await;
        // One permit goes from hand to hand.
        let others = router.permits(KEY).acquire().weight(PERMITS - 1).await;
        let held = router.permits(KEY).acquire().await;
        let order = Arc::new(Mutex::new(Vec::new()));
        let mut waiters = JoinSet::new();
        for number in 0..20 {
            let (permits, order) = (router.permits(KEY), Arc::clone(&order));
            waiters.spawn(async move {
                let permit = permits.acquire().wait(4 * TEST_TIMEOUT).await.unwrap();
                order.lock().push(number);
                permit.release().await.unwrap();
            });
            let queued = || router.stats().waiting > number;
            eventually(TEST_TIMEOUT, "it waits", queued).await;
        }
        drop(held.unwrap());
        waiters.join_all().await;
        drop(others.unwrap());
        let order = order.lock().clone();
        assert!(order.is_sorted(), "{arm:?}: {order:?}");
    }
}

#[tokio::test]
async fn several_permits_are_taken_at_once_or_not_at_all() {
    for (arm, replicas) in ARMS.into_iter().flat_map(|arm| [(arm, 1), (arm, 3)]) {
        let cluster = Cluster::start(arm, 3);
        let router = router(&cluster, replicas).await;
        let permits = router.permits(KEY);
        let two = permits.try_acquire().weight(2).await.unwrap();
        let slots: Vec<u16> = two.slots().map(|(slot, _)| slot).collect();
        assert!(slots[0] < slots[1] && slots[0] == two.slot());
        let refused = permits.try_acquire().weight(2).await.unwrap_err();
        assert!(refused.is_contention(), "{arm:?} n={replicas}: {refused}");
        let last = permits.try_acquire().await.unwrap();
        two.extend().await.unwrap();
        assert_eq!(two.release().await.unwrap(), Released::InTime);
        drop(last);
        assert_free(&cluster, &router).await;
        for weight in [0, PERMITS + 1] {
            let refused = permits.acquire().weight(weight).await.unwrap_err();
            assert!(
                matches!(
                    refused,
                    Error::Weight {
                        permits: PERMITS,
                        ..
                    }
                ),
                "{refused}"
            );
        }
    }
}

#[tokio::test]
async fn a_semaphore_without_a_number_says_what_to_configure() {
    let cluster = Cluster::start(Arm::Memory, 1);
    let router = router(&cluster, 1).await;
    for refused in [
        router.permits("orders/1").acquire().await.unwrap_err(),
        router.permits("orders/1").limit().unwrap_err(),
    ] {
        assert!(matches!(refused, Error::NoPermits { .. }) && !refused.is_transient());
        let message = refused.to_string();
        assert!(message.contains("[[permits]]") && message.contains("ringlock plan permits"));
    }
    assert!(matches!(
        router.permits("").acquire().await,
        Err(Error::Key(_))
    ));
}

/// A permit is no lock of the same name, whatever the name.
#[tokio::test]
async fn permits_and_locks_do_not_meet() {
    for arm in ARMS {
        let cluster = Cluster::start(arm, 1);
        let router = router(&cluster, 1).await;
        let longest = format!("api/{}", "#".repeat(1020));
        for key in [KEY, &longest] {
            let permits = router.permits(key);
            let all = permits.try_acquire().weight(PERMITS).await.unwrap();
            for lock in [key.to_owned(), format!("{KEY}#0"), format!("{KEY}#*")] {
                drop(router.try_acquire(lock).await.unwrap());
            }
            drop(all);
        }
        assert_free(&cluster, &router).await;
    }
}

#[tokio::test]
async fn dropped_calls_leave_no_permit_taken() {
    for (arm, replicas) in ARMS.into_iter().flat_map(|arm| [(arm, 1), (arm, 3)]) {
        let cluster = Cluster::start(arm, 3);
        let router = router(&cluster, replicas).await;
        let permits = router.permits(KEY);
        for polls in 0..6 {
            let mut call = permits.acquire().weight(2).into_future();
            for _ in 0..polls {
                if !is_waiting(&mut call).await {
                    break;
                }
                tokio::task::yield_now().await;
            }
            drop(call);
            assert_free(&cluster, &router).await;
        }
        // A node answers only after the caller is gone.
        if let (Arm::Memory, 1) = (arm, replicas) {
            let owner = router.route(KEY).unwrap().owner;
            let node = cluster.memory(usize::from(owner.as_bytes()[0] - b'a'));
            node.hang();
            let refused = permits.try_acquire().await.unwrap_err();
            assert!(!refused.is_contention(), "{refused}");
            node.start();
            eventually(TEST_TIMEOUT, "what the node took is released", || {
                locked(&cluster).is_empty()
            })
            .await;
        }
    }
}

#[tokio::test]
async fn a_quorum_grants_permits_without_one_of_its_nodes() {
    for arm in ARMS {
        let cluster = Cluster::start(arm, 3);
        let router = router(&cluster, 3).await;
        let permits = router.permits(KEY);
        let first = permits.try_acquire().await.unwrap();
        cluster.nodes[1].stop();
        let mut held = vec![first];
        while let Ok(permit) = permits.acquire().wait(ms(500)).await {
            held.push(permit);
        }
        let slots: BTreeSet<u16> = held.iter().map(PermitGuard::slot).collect();
        assert_eq!(
            (held.len(), slots.len()),
            (PERMITS.into(), PERMITS.into()),
            "{arm:?}"
        );
        held[0].extend().await.unwrap();
        cluster.nodes[1].start();
    }
}

#[cfg_attr(feature = "test-util", tokio::test(start_paused = true))]
#[cfg_attr(not(feature = "test-util"), tokio::test)]
async fn work_under_a_permit_is_told_of_its_loss() {
    let cluster = Cluster::start(Arm::Memory, 1);
    let router = router(&cluster, 1).await;
    let permits = router.permits(KEY);
    let slot = permits.with(async |permit| permit.slot()).await.unwrap();
    assert!(slot < PERMITS);
    let work = async |permit: &PermitGuard| {
        assert_eq!(permit.loss(), None);
        permit.lost().await
    };
    let lost = permits
        .acquire()
        .ttl(ms(500))
        .max_hold(BRIEF_TTL)
        .with(work)
        .await;
    let Err(WithError::Lost { output, .. }) = lost else {
        panic!("{lost:?}")
    };
    assert_eq!(output, Loss::MaxHold);
    assert_free(&cluster, &router).await;
}

/// What a permit costs: as much as a lock.
#[tokio::test]
async fn a_permit_takes_one_request_and_its_release_another() {
    for replicas in [1, 3] {
        let cluster = Cluster::start(Arm::Memory, 3);
        let router = router(&cluster, replicas).await;
        let requests = || -> u64 {
            let nodes = cluster.nodes.iter().map(|node| match node {
                TestNode::Memory(node) => node.requests(),
                TestNode::Redis(_) => 0,
            });
            nodes.sum()
        };
        drop(router.permits(KEY).acquire().await.unwrap());
        let before = requests();
        for _ in 0..10 {
            router
                .permits(KEY)
                .acquire()
                .await
                .unwrap()
                .release()
                .await
                .unwrap();
        }
        assert_eq!(requests() - before, 10 * 2 * replicas as u64);
    }
}

#[cfg(feature = "test-util")]
#[tokio::test(start_paused = true)]
async fn a_single_attempt_does_not_wait_for_a_slow_view_refresh() {
    let cluster = Cluster::start(Arm::Memory, 3);
    let router = router(&cluster, 3).await;
    cluster.memory(0).wipe();
    [1, 2]
        .into_iter()
        .for_each(|node| cluster.memory(node).hang());
    // The node timeout is 50 ms, and the refresh waits a second for the frozen nodes.
    let attempt = router.permits(KEY).try_acquire().ttl(ms(1_000));
    let error = timeout(ms(200), attempt).await.unwrap().unwrap_err();
    assert!(error.is_transient(), "{error}");
}

/// The script builds the names of permits by itself, and a release must find them.
#[tokio::test]
async fn every_permit_of_the_largest_semaphore_has_its_own_entry() {
    let cluster = Cluster::start(Arm::Redis, 1);
    let builder = cluster
        .builder()
        .permits(KEY, 1_024)
        .node_timeout(TEST_TIMEOUT);
    let router = builder.connect().await.unwrap();
    let calls = (0..16).map(|_| router.permits(KEY).acquire().weight(64).into_future());
    let held = futures_util::future::try_join_all(calls).await.unwrap();
    assert_eq!(
        locked(&cluster),
        (0..1_024).map(|it| format!("{KEY}#{it}")).collect()
    );
    drop(held);
    eventually(TEST_TIMEOUT, "all are released", || {
        locked(&cluster).is_empty()
    })
    .await;
}
