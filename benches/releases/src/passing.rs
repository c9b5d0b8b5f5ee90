//! The scene in which a call for all permits meets workers that take one at a time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ringlock::Permits;
use tokio::task::JoinSet;
use tokio::time::sleep;

const PERMITS: u16 = 4;
const WORKERS: u32 = 3;

/// The semaphores of one row, whose large calls come at different times.
const TRIALS: u32 = 20;

/// The hold in milliseconds, and whether the small calls have the default wait.
const JOBS: [(u64, bool); 4] = [(50, false), (5_000, false), (25_000, false), (25_000, true)];

/// Prints one row for each length of a job and number of routers. All run at once.
pub(crate) async fn report(urls: &[String]) {
    let mut rows = Vec::new();
    for (hold, is_default) in JOBS {
        for routers in [1, 4] {
            let (hold, name) = (Duration::from_millis(hold), format!("api/{}", rows.len()));
            rows.push(tokio::spawn(row(
                urls.to_vec(),
                name,
                hold,
                is_default,
                routers,
            )));
        }
    }
    for row in rows {
        println!("    {}", row.await.unwrap());
    }
}

async fn row(
    urls: Vec<String>,
    name: String,
    hold: Duration,
    is_default: bool,
    count: usize,
) -> String {
    let mut routers = Vec::new();
    for _ in 0..count {
        let builder = crate::builder(&urls).permits("api/", PERMITS);
        routers.push(builder.connect().await.unwrap());
    }
    let promise = 3 * hold + Duration::from_secs(1);
    let small_wait = (!is_default).then_some(promise);
    let start = |index| {
        let semaphore = routers
            .iter()
            .map(|it| it.permits(format!("{name}/{index}")));
        trial(
            semaphore.collect(),
            hold,
            hold * index / TRIALS,
            promise,
            small_wait,
        )
    };
    let trials = (0..TRIALS)
        .map(start)
        .collect::<JoinSet<_>>()
        .join_all()
        .await;
    let large: Vec<_> = trials.iter().map(|it| it.0).collect();
    let small: Vec<_> = trials.into_iter().flat_map(|it| it.1).collect();
    let wait = if is_default { ", default wait" } else { "" };
    format!(
        "holds of {hold:?}{wait}, routers: {count}; large {}; small {}",
        summary(&large),
        summary(&small)
    )
}

/// Returns the waits of the large call, and of the small calls beside it. `None` is a failure.
async fn trial(
    routers: Vec<Permits>,
    hold: Duration,
    delay: Duration,
    large_wait: Duration,
    small_wait: Option<Duration>,
) -> (Option<Duration>, Vec<Option<Duration>>) {
    let is_over = Arc::new(AtomicBool::new(false));
    let mut routers = routers.into_iter().cycle();
    let mut workers = JoinSet::new();
    for permits in routers.by_ref().take(WORKERS as usize) {
        let is_over = Arc::clone(&is_over);
        workers.spawn(async move {
            let mut waits = Vec::new();
            while !is_over.load(Ordering::Relaxed) {
                let (call, called) = (permits.acquire().keep_alive(), Instant::now());
                let permit = small_wait
                    .into_iter()
                    .fold(call, |call, it| call.wait(it))
                    .await;
                waits.push(permit.as_ref().ok().map(|_| called.elapsed()));
                if permit.is_ok() && !is_over.load(Ordering::Relaxed) {
                    sleep(hold).await;
                }
            }
            waits
        });
        sleep(hold / WORKERS).await;
    }
    sleep(delay).await;
    let (call, called) = (routers.next().unwrap().acquire(), Instant::now());
    let permits = call.weight(PERMITS).wait(large_wait).await;
    let waited = permits.as_ref().ok().map(|_| called.elapsed());
    is_over.store(true, Ordering::Relaxed);
    drop(permits);
    (waited, workers.join_all().await.concat())
}

fn summary(calls: &[Option<Duration>]) -> String {
    let failed = calls.iter().filter(|it| it.is_none()).count();
    let longest = calls.iter().flatten().max();
    let longest = longest.map_or(String::new(), |it| format!(", longest wait {it:.2?}"));
    format!("calls failed: {failed} of {}{longest}", calls.len())
}
