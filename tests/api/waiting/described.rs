//! What `inspect` and a timeout say about a key that others wait for. Each router stands for a process.

use std::time::Duration;

use futures_util::TryFutureExt;
use ringlock::{Guard, HeldKey, Router};
use ringlock_test_support::{ARMS, Cluster, KEY, TEST_TIMEOUT, ms};

const WAIT: Duration = Duration::from_secs(60);

async fn process(cluster: &Cluster, replicas: usize, label: &str) -> Router {
    let builder = cluster
        .builder()
        .replicas(replicas)
        .configure(|it| it.router.label = Some(label.into()));
    let builder = builder.permits("api/", 3);
    builder.connect().await.unwrap()
}

async fn write_elsewhere(cluster: &Cluster) -> Guard {
    let writer = process(cluster, 1, "writer").await;
    writer.acquire(KEY).await.unwrap()
}

async fn inspect_until(router: &Router, key: &str, is_done: impl Fn(&HeldKey) -> bool) -> HeldKey {
    let found = async {
        loop {
            match router.inspect(key).await.unwrap().filter(&is_done) {
                Some(held) => return held,
                None => tokio::time::sleep(ms(10)).await,
            }
        }
    };
    tokio::time::timeout(2 * TEST_TIMEOUT, found).await.unwrap()
}

#[tokio::test]
async fn a_renewal_does_not_reset_the_age_of_a_hold() {
    for arm in ARMS {
        let cluster = Cluster::start(arm, 1);
        let (holder, other) = (process(&cluster, 1, "hung").await, cluster.builder());
        let other = other.permits("api/", 3).connect().await.unwrap();
        let guard = holder.acquire(KEY).await.unwrap();
        let age = |held: &HeldKey| held.holders[0].held_for.unwrap().as_secs();
        inspect_until(&other, KEY, |held| age(held) >= 2).await;
        guard.extend().await.unwrap();
        let held = other.inspect(KEY).await.unwrap().unwrap();
        assert!((2..20).contains(&age(&held)), "{held:?}");
        let error = other.try_acquire(KEY).await.unwrap_err().to_string();
        assert!(error.contains("held by hung (taken "), "{error}");
    }
}

#[tokio::test]
async fn readers_and_the_writer_behind_them_are_named() {
    for (arm, replicas) in ARMS.into_iter().flat_map(|arm| [(arm, 1), (arm, 3)]) {
        let cluster = Cluster::start(arm, 3);
        let slow = process(&cluster, replicas, "slow").await;
        let _read = slow.acquire(KEY).shared().note("report").await.unwrap();
        let writer = process(&cluster, replicas, "writer").await;
        let _writing = tokio::spawn(writer.acquire(KEY).wait(WAIT).into_future());
        let held = inspect_until(&slow, KEY, |held| held.queue.len() == 1).await;
        let (reader, waiter) = (&held.holders[0].holder, &held.queue[0]);
        assert_eq!(
            (reader.label(), reader.note()),
            (Some("slow"), Some("report")),
            "{arm:?} {replicas} {held:?}"
        );
        assert_eq!(
            (waiter.label.as_deref(), waiter.is_reader),
            (Some("writer"), false)
        );
        assert!(waiter.waited.unwrap() < WAIT);

        let late = process(&cluster, replicas, "late").await;
        let error = late
            .acquire(KEY)
            .shared()
            .wait(ms(1_500))
            .await
            .unwrap_err();
        assert!(
            error.to_string().contains("behind the writer writer"),
            "{error}"
        );
    }
}

#[tokio::test]
async fn a_semaphore_shows_its_permits_and_what_the_waiters_need() {
    for (arm, replicas) in ARMS.into_iter().flat_map(|arm| [(arm, 1), (arm, 3)]) {
        let cluster = Cluster::start(arm, 3);
        let holder = process(&cluster, replicas, "holder").await;
        assert_eq!(holder.inspect("api/x").await.unwrap(), None);
        let _two = holder.permits("api/x").acquire().weight(2).await.unwrap();
        let large = process(&cluster, replicas, "large").await.permits("api/x");
        let _waiting = tokio::spawn(large.acquire().weight(3).wait(WAIT).into_future());
        let is_settled = |held: &HeldKey| held.queue.len() == 1 && held.holders.len() == 2;
        let held = inspect_until(&holder, "api/x", is_settled).await;
        assert_eq!((held.permits, held.queue[0].permits), (Some(3), Some(3)));
        assert_eq!(held.queue[0].label.as_deref(), Some("large"));
        assert!(held.holders[0].permit < held.holders[1].permit);
    }
}

#[tokio::test]
async fn a_set_with_its_own_schedule_keeps_no_reader_from_a_free_key() {
    let cluster = Cluster::start(ARMS[0], 1);
    let written = write_elsewhere(&cluster).await;
    let readers = process(&cluster, 1, "readers").await;
    let read = |account: u64| readers.acquire_all([account]).reading([KEY]).wait(WAIT);
    let _polling = tokio::spawn(read(1).retry_delay(WAIT / 2).into_future());
    inspect_until(&readers, KEY, |_| readers.stats().waiting == 1).await;
    let queued = tokio::spawn(read(2).into_future());
    inspect_until(&readers, KEY, |held| held.queue.len() == 1).await;
    drop(written);
    let granted = tokio::time::timeout(TEST_TIMEOUT, queued).await;
    assert!(granted.unwrap().unwrap().is_ok());
}

#[tokio::test]
async fn a_set_inherits_the_place_of_one_that_gives_up() {
    let cluster = Cluster::start(ARMS[0], 1);
    let holder = process(&cluster, 1, "holder").await;
    let _written = holder.acquire(KEY).await.unwrap();
    let readers = process(&cluster, 1, "readers").await;
    let read = |account: u64| {
        tokio::spawn(
            readers
                .acquire_all([account])
                .reading([KEY])
                .wait(WAIT)
                .into_future(),
        )
    };
    let first = read(1);
    inspect_until(&holder, KEY, |held| held.queue.len() == 1).await;
    let (_second, writer) = (read(2), process(&cluster, 1, "writer").await);
    let _writing = tokio::spawn(writer.acquire(KEY).wait(WAIT).into_future());
    inspect_until(&holder, KEY, |held| {
        held.queue.len() == 2 && readers.stats().waiting == 2
    })
    .await;
    first.abort();
    assert!(first.await.unwrap_err().is_cancelled());
    let held = inspect_until(&holder, KEY, |held| held.queue.len() == 2).await;
    assert_eq!(held.queue[0].label.as_deref(), Some("readers"));
}

#[tokio::test]
async fn readers_that_have_waited_share_one_lease_however_briefly_they_hold_it() {
    let cluster = Cluster::start(ARMS[1], 1);
    let written = write_elsewhere(&cluster).await;
    let readers = process(&cluster, 1, "readers").await;
    let read = |_| {
        tokio::spawn(
            readers
                .acquire(KEY)
                .shared()
                .wait(WAIT)
                .into_future()
                .map_ok(drop),
        )
    };
    let calls: Vec<_> = (0..20).map(read).collect();
    inspect_until(&readers, KEY, |_| readers.stats().waiting == 20).await;
    drop(written);
    let reads = futures_util::future::try_join_all(calls).await.unwrap();
    assert!(reads.iter().all(Result::is_ok), "{reads:?}");
    assert_eq!(readers.stats().granted, 1);
}

#[tokio::test]
async fn sets_that_wait_to_read_share_one_place_and_are_all_served() {
    for arm in ARMS {
        let cluster = Cluster::start(arm, 1);
        let writer = process(&cluster, 1, "writer").await;
        let written = writer.acquire(KEY).await.unwrap();
        let readers = process(&cluster, 1, "readers").await;
        let read = |account: u64| readers.acquire_all([account]).reading([KEY]).wait(WAIT);
        let calls: Vec<_> = (0..30)
            .map(|it| tokio::spawn(read(it).into_future()))
            .collect();
        let all_wait = |held: &HeldKey| readers.stats().waiting == 30 && !held.queue.is_empty();
        inspect_until(&writer, KEY, all_wait).await;
        assert_eq!(writer.inspect(KEY).await.unwrap().unwrap().queue.len(), 1);
        drop(written);
        let sets = futures_util::future::try_join_all(calls).await.unwrap();
        assert!(sets.iter().all(Result::is_ok), "{sets:?}");
    }
}
