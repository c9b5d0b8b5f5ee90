//! No healthy pair is ever stopped, at the default settings.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Instant;

use ringlock_test_support::{amount, ms};
use tokio::task::JoinSet;

use super::*;

/// What a pair and its clients do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Activity {
    /// 64 tasks lock as fast as they can.
    FullLoad,
    /// A router without a lease locks every 13 s, which outlasts `view_lease`.
    Idle,
    /// Each lock has a router of its own, and none runs in between.
    ShortJobs,
    /// Every 10 s the primary takes a snapshot, and its replica copies all data again.
    Resynchronizations,
    /// A round trip to the replica takes 300 ms.
    DistantReplica,
}

#[derive(Debug, Default)]
struct Counts {
    calls: AtomicU64,
    failed_calls: AtomicU64,
    lost_leases: AtomicU64,
}

/// Tries `key` once after each `pause` until `end`, with a new router if there is none.
async fn lock(
    client: Result<Router, String>,
    key: String,
    pause: Duration,
    end: Instant,
    counts: Arc<Counts>,
) {
    while Instant::now() < end {
        let locked = async {
            let router = match &client {
                Ok(router) => router.clone(),
                Err(url) => Router::connect(url).await?,
            };
            router.try_acquire(&key).await?.release().await
        };
        counts.calls.fetch_add(1, Relaxed);
        if let Err(error) = locked.await {
            println!("{error}");
            counts.failed_calls.fetch_add(1, Relaxed);
        }
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
    }
}

async fn resynchronize(pair: &Pair, end: Instant) {
    let mut client = pair.primary.client();
    let data = (0..100_000).map(|it| (format!("data:{it}"), format!("{it:0100}")));
    redis::Cmd::mset(&data.collect::<Vec<_>>())
        .exec(&mut client)
        .unwrap();
    while Instant::now() < end {
        let copies = pair.primary.info("sync_full");
        redis::cmd("BGSAVE")
            .arg("SCHEDULE")
            .exec(&mut client)
            .unwrap();
        // With a history of its own, the replica cannot continue where it was.
        let address = pair.link.address();
        redis::pipe()
            .cmd("REPLICAOF")
            .arg(("NO", "ONE"))
            .cmd("REPLICAOF")
            .arg(address.split_once(':').unwrap())
            .exec(&mut pair.replica.client())
            .unwrap();
        tokio::time::sleep(ms(10_000)).await;
        assert_ne!(pair.primary.info("sync_full"), copies);
    }
}

async fn run(activity: Activity) -> Arc<Counts> {
    let pair = Pair::start("60").await;
    let url = format!("redis://127.0.0.1:{}", pair.port);
    let router = Router::connect(format!("{url}?init=now")).await.unwrap();
    let end = Instant::now() + ms(1_000) * amount(30, 600) as u32;
    let (counts, mut tasks) = (Arc::<Counts>::default(), JoinSet::new());
    let (callers, pause) = match activity {
        Activity::FullLoad => (64, 0),
        Activity::Idle => (1, 13_000),
        Activity::ShortJobs => (1, 2_000),
        _ => (1, 50),
    };
    let mut guard = None;
    if !matches!(activity, Activity::Idle | Activity::ShortJobs) {
        guard = Some(router.acquire("held").await.unwrap());
    }
    let client = (activity != Activity::ShortJobs)
        .then_some(router)
        .ok_or(url);
    for key in (0..callers).map(|it| format!("key-{it}")) {
        tasks.spawn(lock(
            client.clone(),
            key,
            ms(pause),
            end,
            Arc::clone(&counts),
        ));
    }
    match activity {
        Activity::Resynchronizations => resynchronize(&pair, end).await,
        Activity::DistantReplica => pair.link.set(Mode::Slow(ms(150))),
        _ => {}
    }
    tasks.join_all().await;
    let is_lost = guard.is_some_and(|it| it.loss().is_some());
    counts.lost_leases.store(is_lost.into(), Relaxed);
    println!("{activity:?}: {counts:?}");
    counts
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "minutes: scripts/nightly.sh healthy-pairs"]
async fn locks_under_load_for_minutes() {
    let activities = [
        Activity::FullLoad,
        Activity::Idle,
        Activity::ShortJobs,
        Activity::Resynchronizations,
        Activity::DistantReplica,
    ];
    for counts in JoinSet::from_iter(activities.map(run)).join_all().await {
        assert!(counts.calls.load(Relaxed) > 1, "{counts:?}");
        let failures = counts.failed_calls.load(Relaxed) + counts.lost_leases.load(Relaxed);
        assert_eq!(failures, 0, "{counts:?}");
    }
}
