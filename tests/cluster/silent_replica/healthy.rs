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

impl Counts {
    fn assert_no_failure(&self) {
        assert!(self.calls.load(Relaxed) > 1, "{self:?}");
        let failures = self.failed_calls.load(Relaxed) + self.lost_leases.load(Relaxed);
        assert_eq!(failures, 0, "{self:?}");
    }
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
        counts.assert_no_failure();
    }
}

/// Routine work on one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Chore {
    /// Two clients keep running queries of 2.5 s.
    Queries,
    /// SAVE takes 15 s.
    Save,
    /// It exits after such a snapshot, and is started again.
    Restart,
    /// It exits without a snapshot, as the guide advises.
    Removal,
}

fn work_on(replica: &mut RedisServer, chore: Chore, end: Instant) {
    let run = |words: &[&str]| {
        redis::cmd(words[0])
            .arg(&words[1..])
            .exec(&mut replica.client())
    };
    if chore == Chore::Queries {
        let query = || {
            let (mut client, mut sleep) = (replica.client(), redis::cmd("DEBUG"));
            client.set_read_timeout(None).unwrap();
            sleep.arg(("SLEEP", "2.5"));
            while Instant::now() < end {
                sleep.exec(&mut client).unwrap();
            }
        };
        return std::thread::scope(|clients| _ = [clients.spawn(query), clients.spawn(query)]);
    }
    run(&["CONFIG", "SET", "rdb-key-save-delay", "15000"]).unwrap();
    let mut client = replica.client();
    client.set_read_timeout(None).unwrap();
    if chore == Chore::Save {
        return redis::cmd("SAVE").exec(&mut client).unwrap();
    }
    assert!(
        redis::cmd("SHUTDOWN")
            .arg(if chore == Chore::Restart {
                "SAVE"
            } else {
                "NOSAVE"
            })
            .exec(&mut client)
            .is_err()
    );
    replica.kill();
    if chore == Chore::Restart {
        replica.spawn();
    }
}

async fn run_beside((chore, replicas, is_service): (Chore, usize, bool)) -> Arc<Counts> {
    let (primary, port) = RedisServer::start_on_tcp(&["--repl-diskless-sync-delay", "0"]);
    let data = Vec::from_iter((0..1_000).map(|it| (format!("data:{it}"), it)));
    redis::Cmd::mset(&data).exec(&mut primary.client()).unwrap();
    let port = port.to_string();
    let arguments = [
        "--enable-debug-command",
        "yes",
        "--replicaof",
        "127.0.0.1",
        &port,
    ];
    let mut others = Vec::from_iter((0..replicas).map(|_| RedisServer::start_on_tcp(&arguments).0));
    let is_linked = |it: &RedisServer| it.info("master_link_status").as_deref() == Some("up");
    eventually(TIMEOUT, "the replicas are linked", || {
        others.iter().all(is_linked)
    })
    .await;
    let url = format!("redis://127.0.0.1:{port}");
    let router = Router::connect(format!("{url}?init=now")).await.unwrap();
    let (guard, client, pause) = if is_service {
        (Some(router.acquire("held").await.unwrap()), Ok(router), 50)
    } else {
        router.shutdown().await;
        (None, Err(url), 2_000)
    };
    // Long enough for the primary's timeout, and for a quarantine to show.
    let (end, counts) = (
        Instant::now() + ms(1_000) * amount(80, 600) as u32,
        Arc::<Counts>::default(),
    );
    let mut replica = others.remove(0);
    let work = tokio::task::spawn_blocking(move || {
        work_on(&mut replica, chore, end);
        replica
    });
    lock(client, "key".into(), ms(pause), end, Arc::clone(&counts)).await;
    (counts.lost_leases).store(guard.is_some_and(|it| it.loss().is_some()).into(), Relaxed);
    println!("{chore:?}, {replicas} replicas, service {is_service}: {counts:?}");
    work.await.unwrap();
    counts
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "minutes: scripts/nightly.sh healthy-pairs"]
async fn locks_beside_work_on_a_replica_for_minutes() {
    let mut rows = JoinSet::new();
    for chore in [Chore::Queries, Chore::Save, Chore::Restart, Chore::Removal] {
        for (replicas, is_service) in [(1, true), (1, false), (3, true), (3, false)] {
            rows.spawn(run_beside((chore, replicas, is_service)));
        }
    }
    rows.join_all()
        .await
        .iter()
        .for_each(|it| it.assert_no_failure());
}
