//! Shared leases: readers hold a key together, and a writer that waits comes next.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ringlock::{Change, Error, Guard, Loss, MemoryNode, Released, Router, blocking};
use ringlock_test_support::{ARMS, Arm, Cluster, KEY, TEST_TIMEOUT, ms};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::timeout;

/// In each arm with one node and with a quorum of three.
async fn everywhere(test: impl AsyncFn(&Cluster, usize, &str)) {
    for arm in ARMS {
        for replicas in [1, 3] {
            let cluster = Cluster::start(arm, 3);
            test(&cluster, replicas, &format!("{arm:?} n={replicas}")).await;
        }
    }
}

#[tokio::test]
async fn readers_share_a_key_that_no_writer_gets() {
    everywhere(async |cluster, replicas, what| {
        let router = cluster.router(replicas).await;
        let other = cluster.router(replicas).await;
        let written = router.acquire(KEY).await.unwrap();
        let refused = other.try_acquire(KEY).shared().await.unwrap_err();
        assert!(refused.is_contention(), "{what}: {refused}");
        assert!(!written.is_shared());
        let before = written.fence();
        drop(written);

        let one = router.acquire(KEY).shared().await.unwrap();
        let two = other.acquire(KEY).shared().await.unwrap();
        assert!(one.is_shared() && two.is_shared());
        assert!(one.fence() > before && two.fence() > before, "{what}");
        let highest = one.fence().max(two.fence());
        for router in [&router, &other] {
            let refused = router.try_acquire(KEY).await.unwrap_err();
            assert!(refused.is_contention(), "{what}: {refused}");
            assert!(refused.to_string().contains("readers"), "{what}: {refused}");
        }
        one.extend().await.unwrap();
        assert_eq!(one.release().await.unwrap(), Released::InTime);
        assert!(other.try_acquire(KEY).await.is_err(), "{what}");
        assert_eq!(two.release().await.unwrap(), Released::InTime);
        let written = other.try_acquire(KEY).await.unwrap();
        assert!(written.fence() > highest, "{what}");
    })
    .await;
}

/// Reads again and again, so that the key is never without a reader, until told to stop.
async fn read_on(router: Router, stop: Arc<AtomicBool>) {
    while !stop.load(Ordering::Relaxed) {
        let guard = router.acquire(KEY).shared().await.unwrap();
        tokio::time::sleep(ms(10)).await;
        // The next reader comes before this one goes.
        let next = router.acquire(KEY).shared().wait(ms(20)).await;
        drop(guard);
        drop(next);
    }
}

#[tokio::test]
async fn a_writer_is_not_starved_by_readers() {
    everywhere(async |cluster, replicas, what| {
        let routers = [
            cluster.router(replicas).await,
            cluster.router(replicas).await,
        ];
        for writer in &routers {
            let stop = Arc::<AtomicBool>::default();
            let mut readers = JoinSet::new();
            for index in 0..8 {
                readers.spawn(read_on(routers[index % 2].clone(), Arc::clone(&stop)));
            }
            tokio::time::sleep(ms(30)).await;
            let written = timeout(TEST_TIMEOUT, writer.acquire(KEY).wait(TEST_TIMEOUT)).await;
            let written = written.unwrap_or_else(|_| panic!("{what}: starved"));
            stop.store(true, Ordering::Relaxed);
            drop(written.unwrap());
            while let Some(reader) = readers.join_next().await {
                reader.unwrap();
            }
        }
    })
    .await;
}

/// The first reader finds the lease expired, so both leave while its release is in flight.
#[tokio::test]
async fn readers_that_release_together_all_return() {
    everywhere(async |cluster, replicas, what| {
        let router = cluster.router_on_this_thread(replicas).await;
        let read = |ttl| router.acquire(KEY).shared().ttl(ms(ttl));
        let readers = [read(1_000).await.unwrap(), read(100).await.unwrap()];
        assert_eq!(router.stats().reused, 1, "{what}");
        std::thread::sleep(readers[0].remaining() + ms(1));
        let releases: JoinSet<_> = readers.into_iter().map(Guard::release).collect();
        let results = timeout(TEST_TIMEOUT, releases.join_all()).await;
        for released in results.expect(what) {
            assert_eq!(released.unwrap(), Released::TooLate, "{what}");
        }
    })
    .await;
}

#[tokio::test]
async fn readers_of_one_process_need_one_lease() {
    everywhere(async |cluster, replicas, what| {
        let router = cluster.router(replicas).await;
        let first = router.acquire(KEY).shared().await.unwrap();
        let before = router.stats();
        let second = router.acquire(KEY).shared().await.unwrap();
        let third = router.try_acquire(KEY).shared().await.unwrap();
        assert_eq!(router.stats().attempts, before.attempts, "{what}");
        assert_eq!(router.stats().reused, before.reused + 2, "{what}");
        assert!(second.remaining() > ms(9_000), "{:?}", second.remaining());
        assert_eq!(first.fence(), third.fence());
        drop(first);
        assert_eq!(third.release().await.unwrap(), Released::InTime);
        assert!(second.loss().is_none());
        let other = cluster.router(replicas).await;
        assert!(other.try_acquire(KEY).await.is_err(), "{what}");
        assert_eq!(second.release().await.unwrap(), Released::InTime);
        assert!(other.try_acquire(KEY).await.is_ok(), "{what}");
        assert_eq!(router.stats().held, 0);
        // Those that are kept alive have a lease of their own.
        let lasting = router.acquire(KEY).shared().await.unwrap();
        let brief = router.acquire(KEY).shared().ttl(ms(10_000)).await.unwrap();
        assert_eq!(router.stats().attempts, before.attempts + 2, "{what}");
        let read = router
            .acquire(KEY)
            .shared()
            .with(async |guard| guard.fence());
        assert_eq!(read.await.unwrap(), lasting.fence());
        drop(brief);
    })
    .await;
}

#[tokio::test]
async fn a_writer_downgrades_to_a_reader() {
    everywhere(async |cluster, replicas, what| {
        let router = cluster.router(replicas).await;
        let other = cluster.router(replicas).await;
        let written = router.acquire(KEY).await.unwrap();
        let (fence, end) = (written.fence(), written.valid_until());
        written.downgrade().await.unwrap();
        assert!(
            written.is_shared() && written.valid_until() >= end,
            "{what}"
        );
        let read = other.try_acquire(KEY).shared().await.unwrap();
        assert!(read.fence() > fence, "{what}");
        assert!(other.try_acquire(KEY).await.is_err(), "{what}");
        written.extend().await.unwrap();
        assert_eq!(written.release().await.unwrap(), Released::InTime);
        assert!(router.try_acquire(KEY).await.is_err(), "{what}");
        drop(read);
        let next = router.acquire(KEY).await.unwrap();
        assert!(next.fence() > fence, "{what}");
    })
    .await;
}

/// An extend that is under way asks for the writer's entry, which is a reader's by then.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn no_extend_in_flight_loses_a_lease_that_becomes_shared() {
    for replicas in [1, 3] {
        let cluster = Cluster::start(Arm::Memory, 3);
        let router = cluster.router(replicas).await;
        for round in 0..1000 {
            let written = Arc::new(router.acquire(KEY).await.unwrap());
            let mut extends = JoinSet::new();
            for _ in 0..3 {
                let written = Arc::clone(&written);
                extends.spawn(async move { written.extend().await });
            }
            let downgraded = written.downgrade().await;
            assert!(downgraded.is_ok(), "n={replicas} {round}: {downgraded:?}");
            while let Some(extended) = extends.join_next().await {
                if let Err(error) = extended.unwrap() {
                    assert!(error.is_transient(), "n={replicas} {round}: {error}");
                }
            }
            assert_eq!(written.loss(), None, "n={replicas} {round}");
        }
    }
}

/// The process keeps the key for its next writer, and a reader comes.
#[tokio::test]
async fn a_reader_gets_what_its_process_keeps() {
    everywhere(async |cluster, replicas, what| {
        let router = cluster.router(replicas).await;
        for round in 0..20 {
            let written = router.acquire(KEY).retain(ms(5_000)).await.unwrap();
            drop(written);
            let begun = Instant::now();
            drop(router.acquire(KEY).shared().await.unwrap());
            assert!(begun.elapsed() < ms(4_000), "{what}: {round}");
            drop(router.try_acquire(KEY).shared().await.unwrap());
        }
    })
    .await;
}

/// Less than after a notification that never comes.
const NOTIFICATION_TIMEOUT: Duration = Duration::from_secs(3);

/// A caller that has waited for an exclusive holder for five seconds, and then asked again:
/// only what it reads of the key makes it ask once more.
async fn waiting(cluster: &Cluster, replicas: usize, is_reader: bool) -> (Guard, Waiter) {
    let held = cluster.router(replicas).await.acquire(KEY).await.unwrap();
    let router = cluster.router(replicas).await;
    let acquire = if is_reader {
        router.acquire(KEY).shared()
    } else {
        router.acquire(KEY)
    };
    let waiter = tokio::spawn(acquire.into_future());
    let begun = Instant::now();
    while router.stats().attempts < 3 {
        assert!(begun.elapsed() < 2 * TEST_TIMEOUT, "it does not ask again");
        held.extend().await.unwrap();
        tokio::time::sleep(ms(10)).await;
    }
    (held, waiter)
}

type Waiter = JoinHandle<Result<Guard, Error>>;

async fn a_reader_joins_readers(replicas: usize) {
    let cluster = Cluster::start(Arm::Redis, replicas);
    let (held, reader) = waiting(&cluster, replicas, true).await;
    held.downgrade().await.unwrap();
    let read = timeout(NOTIFICATION_TIMEOUT, reader)
        .await
        .expect("it is let in");
    drop((read.unwrap().unwrap(), held));
}

async fn a_writer_tells_readers(replicas: usize) {
    let cluster = Cluster::start(Arm::Redis, replicas);
    let (held, writer) = waiting(&cluster, replicas, false).await;
    held.downgrade().await.unwrap();
    let (begun, other) = (Instant::now(), cluster.router(replicas).await);
    while other.try_acquire(KEY).shared().await.is_ok() {
        assert!(
            begun.elapsed() < NOTIFICATION_TIMEOUT,
            "no reader hears of the writer"
        );
    }
    drop(held);
    drop(
        timeout(TEST_TIMEOUT, writer)
            .await
            .unwrap()
            .unwrap()
            .unwrap(),
    );
}

/// Readers that follow each other leave no moment in which the key is free. All at once:
/// they mostly wait.
#[tokio::test]
async fn a_waiter_learns_that_the_holder_reads() {
    tokio::join!(
        a_reader_joins_readers(1),
        a_reader_joins_readers(3),
        a_writer_tells_readers(1),
        a_writer_tells_readers(3),
    );
}

/// Only one holder at a time can hand a lease over, and go on with it.
#[tokio::test]
async fn a_shared_lease_is_shown_and_not_handed_over() {
    everywhere(async |cluster, replicas, what| {
        let router = cluster.router(replicas).await;
        let other = cluster.router(replicas).await;
        let one = router.acquire(KEY).shared().await.unwrap();
        let two = other.acquire(KEY).shared().await.unwrap();
        let held = other.inspect(KEY).await.unwrap().expect("it is read");
        assert!(
            held.holder.is_shared() && held.is_quorum,
            "{what}: {held:?}"
        );
        assert!(
            held.remaining.is_some_and(|left| left > ms(9_000)),
            "{held:?}"
        );
        let refused = one.hand_over().unwrap_err();
        assert!(matches!(refused, Error::Unadoptable { .. }), "{refused}");
        assert_eq!(two.release().await.unwrap(), Released::InTime);
        let written = other.acquire(KEY).await.unwrap();
        let text = written.hand_over().unwrap();
        let adopted = router.adopt(&text).shared().await.unwrap();
        assert!(!adopted.is_shared(), "{what}");
        assert!(other.try_acquire(KEY).shared().await.is_err(), "{what}");
        adopted.downgrade().await.unwrap();
        assert!(other.try_acquire(KEY).shared().await.is_ok(), "{what}");
    })
    .await;
}

#[tokio::test]
async fn a_writer_that_gives_up_lets_readers_in_again() {
    everywhere(async |cluster, replicas, what| {
        let router = cluster.router(replicas).await;
        let other = cluster.router(replicas).await;
        let read = router.acquire(KEY).shared().await.unwrap();
        let refused = other.acquire(KEY).wait(ms(100)).await.unwrap_err();
        assert!(refused.is_contention(), "{what}: {refused}");
        let late = timeout(TEST_TIMEOUT, other.acquire(KEY).shared()).await;
        drop(late.unwrap().unwrap());
        drop(read);
    })
    .await;
}

/// By a paused clock, so that the second reader is in time to join the first.
#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_reader_learns_that_its_lease_is_over() {
    let cluster = Cluster::start(Arm::Memory, 1);
    let router = cluster.router(1).await;
    let short = || router.acquire(KEY).shared().ttl(ms(60));
    let (one, other) = (short().await.unwrap(), short().await.unwrap());
    let lost = timeout(Duration::from_secs(10), one.lost()).await;
    assert_eq!(lost.unwrap(), Loss::Expired);
    assert_eq!(other.loss(), Some(Loss::Expired));
    assert_eq!(other.release().await.unwrap(), Released::TooLate);
    assert!(router.try_acquire(KEY).await.is_ok());
}

#[tokio::test]
async fn a_set_of_keys_is_partly_written_and_partly_read() {
    everywhere(async |cluster, replicas, what| {
        let router = cluster.router(replicas).await;
        let other = cluster.router(replicas).await;
        let sets = [
            (&router, ["account/1", "account/2"]),
            (&router, ["account/3", "account/4"]),
            (&other, ["account/5", "rates/local"]),
        ];
        let mut held = Vec::new();
        for (router, written) in sets {
            // What is written is not merely read.
            let set = router.acquire_all(written).reading([written[0], "rates"]);
            held.push(set.wait(Duration::ZERO).await.unwrap());
        }
        for key in ["rates", "account/1"] {
            assert!(other.try_acquire(key).await.is_err(), "{what}: {key}");
        }
        assert!(other.try_acquire("account/1").shared().await.is_err());
        assert!(other.try_acquire("rates").shared().await.is_ok(), "{what}");
        for set in held {
            assert_eq!(set.release().await.unwrap(), Released::InTime);
        }
        let each = other.acquire_many(["account/1", "rates"]).shared().await;
        assert!(
            each.iter().all(|(_, read)| read.is_ok()),
            "{what}: {each:?}"
        );
        assert!(
            router
                .acquire_all(["rates"])
                .wait(Duration::ZERO)
                .await
                .is_err()
        );
    })
    .await;
}

/// Routers that do not know readers could still work there.
#[tokio::test]
async fn a_cluster_has_shared_leases_once_it_is_told_so() {
    let node = MemoryNode::new("a");
    let builder = Router::builder().memory_node(node).configure(|config| {
        let router = &mut config.router;
        // The change waits for both.
        (router.max_ttl, router.view_lease) = (ms(300), ms(100));
        router.ttl = ms(300);
    });
    let router = builder.connect().await.unwrap();
    let refused = router.acquire(KEY).shared().await.unwrap_err();
    assert!(matches!(refused, Error::NotShared { .. }), "{refused}");
    let set = router.acquire_all([""; 0]).reading([KEY]).await;
    assert!(matches!(set, Err(Error::NotShared { .. })), "{set:?}");
    assert_eq!(router.stats().attempts, 0);
    let changes = router.rebalancer();
    let plan = changes.plan([Change::SharedLeases(true)]).await.unwrap();
    assert!(plan.to_string().contains("shared_leases"), "{plan}");
    changes.apply(&plan, |_| {}).await.unwrap();
    drop(router.acquire(KEY).shared().await.unwrap());
}

#[test]
fn threads_read_together() {
    for arm in ARMS {
        let cluster = Cluster::start(arm, 3);
        let connect = || blocking::Router::build(cluster.builder().replicas(3)).unwrap();
        let (router, other) = (connect(), connect());
        let written = router.acquire(KEY).lock().unwrap();
        written.downgrade().unwrap();
        let read = other.acquire(KEY).shared().lock().unwrap();
        assert!(written.is_shared() && read.is_shared(), "{arm:?}");
        assert!(other.try_acquire(KEY).lock().is_err(), "{arm:?}");
    }
}
