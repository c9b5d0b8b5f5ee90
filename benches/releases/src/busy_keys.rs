//! The scenes in which calls wait for holders.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use redis::InfoDict;
use ringlock::{Error, Router};
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until};

use crate::throughput::{TURN, WARM_UP, cpu_time};

const TASKS_PER_ROUTER: usize = 4;
const PERMITS: u16 = 10;

/// tokio's timer makes this 1 to 2 ms.
const HOLD: Duration = Duration::from_millis(1);

/// What the tasks of all routers compete for.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Hot {
    Key,
    KeyWithoutHold,
    Permits,
}

#[derive(Default)]
struct Counts {
    holders: AtomicU16,
    grants: AtomicU64,
}

async fn work(hot: Hot, counts: &Counts) -> Result<(), Error> {
    let limit = if hot == Hot::Permits { PERMITS } else { 1 };
    assert!(counts.holders.fetch_add(1, Relaxed) < limit, "an overlap");
    if hot != Hot::KeyWithoutHold {
        sleep(HOLD).await;
    }
    counts.holders.fetch_sub(1, Relaxed);
    counts.grants.fetch_add(1, Relaxed);
    Ok(())
}

/// Returns the grants per second, and what each has cost: the CPU time of this process and of the servers in
/// microseconds, and the commands, including those of scripts.
pub(crate) async fn contend(urls: &[String], hot: Hot, routers: usize) -> Vec<f64> {
    let builder = || crate::builder(urls).replicas(urls.len());
    let mut connected = Vec::new();
    for _ in 0..routers {
        connected.push(builder().permits("api", PERMITS).connect().await.unwrap());
    }
    let (counts, end) = (Arc::<Counts>::default(), Instant::now() + WARM_UP + TURN);
    let mut callers = JoinSet::new();
    for router in connected.iter().cycle().take(routers * TASKS_PER_ROUTER) {
        let (router, counts) = (router.clone(), Arc::clone(&counts));
        callers.spawn(async move {
            while Instant::now() < end {
                let done = match hot {
                    Hot::Permits => {
                        router
                            .permits("api")
                            .scope(|_: &_| work(hot, &counts))
                            .await
                    }
                    _ => router.scope("hot", |_: &_| work(hot, &counts)).await,
                };
                done.unwrap();
            }
        });
    }
    let sample = async |at: Instant| {
        sleep_until(at.into()).await;
        let (grants, client) = (counts.grants.load(Relaxed), cpu_time());
        let [user, system, commands] = server_totals(urls);
        let costs = [client.as_secs_f64() * 1e6, (user + system) * 1e6, commands];
        (Instant::now(), grants, costs)
    };
    let (first, last) = (sample(end - TURN).await, sample(end).await);
    callers.join_all().await;
    let grants = (last.1 - first.1) as f64;
    let costs = (last.2.iter().zip(first.2)).map(|(last, first)| (last - first) / grants);
    let rate = grants / (last.0 - first.0).as_secs_f64();
    [rate].into_iter().chain(costs).collect()
}

fn server_totals(urls: &[String]) -> [f64; 3] {
    let read = |url: &String| -> InfoDict {
        let mut client = redis::Client::open(url.as_str()).unwrap();
        redis::cmd("INFO").query(&mut client).unwrap()
    };
    let infos: Vec<_> = urls.iter().map(read).collect();
    ["used_cpu_user", "used_cpu_sys", "total_commands_processed"]
        .map(|field| infos.iter().map(|it| it.get::<f64>(field).unwrap()).sum())
}

/// One stream waits for keys that its own router holds, and then gets them all. Returns by how many bytes for each key
/// the process's memory has grown while the stream waits, and at its peak.
pub(crate) async fn memory_of_waiters(router: Router) -> Vec<f64> {
    const KEYS: u64 = 16_000;

    let guards = join_all((0..KEYS).map(|key| router.acquire(key).into_future())).await;
    let before = memory("VmRSS:");
    let waiter = router.clone();
    let waiters = tokio::spawn(async move {
        let lock = |key| waiter.scope(key, async |_| Ok::<_, Error>(()));
        let locks = stream::iter(0..KEYS).map(lock);
        let results = locks.buffer_unordered(KEYS as usize);
        results.for_each(async |it| it.unwrap()).await;
    });
    while router.stats().waiting < KEYS {
        sleep(HOLD).await;
    }
    let waiting = memory("VmRSS:");
    guards.into_iter().for_each(|it| drop(it.unwrap()));
    waiters.await.unwrap();
    Vec::from([waiting, memory("VmHWM:")].map(|it| (it - before) / KEYS as f64))
}

fn memory(field: &str) -> f64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let value = status.lines().find_map(|it| it.strip_prefix(field));
    let kibibytes = value.unwrap().trim_end_matches("kB").trim();
    kibibytes.parse::<f64>().unwrap() * 1024.0
}
