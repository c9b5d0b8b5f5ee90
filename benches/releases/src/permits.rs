//! The scenes with one semaphore on a distant server.

use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use ringlock::{Error, Permits};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep};

pub(crate) const ROUND_TRIP: Duration = Duration::from_millis(2);

const PERMITS: u16 = 100;
const HOLD: Duration = Duration::from_millis(50);
const WARM_UP: Duration = Duration::from_secs(1);
const TURN: Duration = Duration::from_secs(3);

async fn connect(urls: &[String], routers: usize) -> Vec<Permits> {
    let mut semaphores = Vec::new();
    for _ in 0..routers {
        let builder = crate::builder(urls)
            .replicas(urls.len())
            .permits("api", PERMITS);
        semaphores.push(builder.connect().await.unwrap().permits("api"));
    }
    semaphores
}

/// Holds a permit, and returns when the work started and ended.
async fn work(permits: &Permits) -> (Instant, Instant) {
    static IN_USE: AtomicU16 = AtomicU16::new(0);

    let work = permits.scope(async |_| {
        let granted = Instant::now();
        assert!(
            IN_USE.fetch_add(1, Ordering::Relaxed) < PERMITS,
            "too many holders"
        );
        sleep(HOLD).await;
        IN_USE.fetch_sub(1, Ordering::Relaxed);
        Ok::<_, Error>((granted, Instant::now()))
    });
    work.await.unwrap()
}

/// Returns the percentage of permits in use, with three callers for each.
pub(crate) async fn share_in_use(urls: &[String], routers: usize) -> f64 {
    let semaphores = connect(urls, routers).await;
    let start = Instant::now() + WARM_UP;
    let caller = |permits| async move {
        let mut held = Duration::ZERO;
        while start.elapsed() < TURN {
            let (from, to) = work(&permits).await;
            held += to.min(start + TURN) - from.max(start);
        }
        held
    };
    let callers = semaphores
        .into_iter()
        .cycle()
        .take(3 * usize::from(PERMITS));
    let held = callers.map(caller).collect::<JoinSet<_>>().join_all().await;
    100.0
        * held
            .iter()
            .sum::<Duration>()
            .div_duration_f64(TURN * PERMITS.into())
}

/// Uses 40 % of the permits, and adds one burst of 150 calls. Returns the milliseconds from the burst
/// to the grant of the last call that has waited longer than a hold.
pub(crate) async fn recovery_time(urls: &[String], routers: usize) -> f64 {
    const TICK: Duration = Duration::from_millis(10);

    let mut semaphores = connect(urls, routers).await.into_iter().cycle();
    let (mut ticks, mut calls, mut burst_at) = (interval(TICK), JoinSet::new(), Instant::now());
    // A pause of this process must not become a second burst.
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    for tick in 0..(WARM_UP + TURN).div_duration_f32(TICK) as u32 {
        ticks.tick().await;
        let (called, is_burst) = (Instant::now(), tick * TICK == WARM_UP);
        if is_burst {
            burst_at = called;
        }
        for permits in semaphores.by_ref().take(if is_burst { 150 } else { 8 }) {
            calls.spawn(async move { (called, work(&permits).await.0) });
        }
    }
    let calls = calls.join_all().await.into_iter();
    let slow = calls.filter(|&(called, granted)| granted > called + HOLD);
    (slow.map(|it| it.1).max().unwrap() - burst_at).as_secs_f64() * 1e3
}
