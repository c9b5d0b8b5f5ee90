//! The scenes about a lone caller, an idle router and held leases.

use std::time::{Duration, Instant};

use ringlock::{Error, Router};
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::throughput::{TURN, WARM_UP};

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
