//! The scenes with exclusive locks on free keys.

use std::time::{Duration, Instant};

use ringlock::{Error, Router};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep};

const WARM_UP: Duration = Duration::from_millis(300);
const TURN: Duration = Duration::from_millis(1_200);

/// Returns the calls of `scope` per second.
pub(crate) async fn throughput(router: Router, tasks: usize) -> f64 {
    let start = Instant::now() + WARM_UP;
    let lock_in_a_loop = |task| {
        let router = router.clone();
        async move {
            let mut keys: Vec<_> = (0..64).map(|it| (format!("{task}/{it}"), None)).collect();
            let (mut calls, mut counted) = (0, 0);
            loop {
                let (key, previous) = &mut keys[calls % 64];
                let fence = router.scope(&*key, async |lease| Ok::<_, Error>(lease.fence()));
                let fence = fence.await.unwrap();
                assert!(
                    previous.replace(fence) < Some(fence),
                    "a fencing token fell"
                );
                calls += 1;
                match Instant::now() {
                    now if now > start + TURN => return (calls, counted),
                    now => counted += u32::from(now > start),
                }
            }
        }
    };
    let counts = (0..tasks)
        .map(lock_in_a_loop)
        .collect::<JoinSet<_>>()
        .join_all()
        .await;
    let calls: usize = counts.iter().map(|it| it.0).sum();
    assert_eq!(router.stats().granted, calls as u64, "grants by the server");
    f64::from(counts.iter().map(|it| it.1).sum::<u32>()) / TURN.as_secs_f64()
}

/// Returns the median wait for a lock at 1,000 locks a second, in microseconds.
pub(crate) async fn median_wait(router: Router) -> f64 {
    let (mut ticks, mut waits) = (interval(Duration::from_millis(1)), Vec::new());
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    for key in 0..(WARM_UP + TURN).as_millis() as u64 {
        ticks.tick().await;
        let called = Instant::now();
        let wait = router.scope(key, async |_| Ok::<_, Error>(called.elapsed()));
        waits.push(wait.await.unwrap().as_secs_f64() * 1e6);
    }
    crate::median(&mut waits[WARM_UP.as_millis() as usize..])
}

/// Returns how often the threads of this process wake per second, while it holds no lock.
pub(crate) async fn idle_wake_ups(router: Router) -> f64 {
    const IDLE_TIME: Duration = Duration::from_secs(15);

    let switches = || -> f64 {
        let of_thread = |thread: std::fs::DirEntry| -> f64 {
            let status = std::fs::read_to_string(thread.path().join("status")).unwrap();
            let count = status
                .lines()
                .find_map(|it| it.strip_prefix("voluntary_ctxt_switches:"));
            count.unwrap().trim().parse().unwrap()
        };
        std::fs::read_dir("/proc/self/task")
            .unwrap()
            .flatten()
            .map(of_thread)
            .sum()
    };
    sleep(TURN).await;
    let before = switches();
    sleep(IDLE_TIME).await;
    let rate = (switches() - before) / IDLE_TIME.as_secs_f64();
    drop(router.try_acquire("key").await.unwrap());
    rate
}

/// Adds leases in steps of 15 %, and returns the last number that all outlived their TTL.
pub(crate) async fn leases_kept(router: Router) -> f64 {
    const TTL: Duration = Duration::from_secs(3);
    const KEYS_PER_CALL: usize = 4_096;
    const MAX_LEASES: usize = 3_000_000;

    let (mut guards, mut kept, mut wanted) = (Vec::new(), 0, 60_000);
    while wanted < MAX_LEASES {
        for first in (kept..wanted).step_by(KEYS_PER_CALL) {
            let keys = (first..wanted.min(first + KEYS_PER_CALL)).map(|it| it.to_string());
            let results = router.acquire_many(keys).ttl(TTL).keep_alive().await;
            guards.extend(results.into_iter().filter_map(|it| it.1.ok()));
        }
        sleep(TTL * 5 / 4).await;
        if guards.iter().filter(|it| it.loss().is_none()).count() < wanted {
            break;
        }
        (kept, wanted) = (wanted, wanted * 115 / 100);
    }
    assert!(kept > 0, "leases were lost in the first step");
    kept as f64
}
