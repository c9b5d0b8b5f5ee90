//! The scenes about the blocking API, and their references.

use std::time::Instant;

use ringlock::blocking::Router;
use ringlock::{Error, RouterBuilder};

use crate::throughput::{TURN, WARM_UP};

/// The keys of one call of `acquire_many`.
const BATCH: u64 = 7_500;

/// Returns the keys per second that `acquire_many` locks and releases.
pub(crate) fn many(builder: RouterBuilder) -> f64 {
    let router = Router::build(builder).unwrap();
    keys_per_second(|keys| {
        let outcomes = router.acquire_many(keys).into_iter();
        outcomes.for_each(|(_, guard)| drop(guard.unwrap()));
    })
}

/// Like [`many`], in an async task.
pub(crate) fn many_async(builder: RouterBuilder) -> f64 {
    let runtime = crate::runtime();
    let router = runtime.block_on(builder.connect()).unwrap();
    keys_per_second(|keys| {
        let router = router.clone();
        let task = runtime.spawn(async move {
            let mut outcomes = router.acquire_many(keys).outcomes();
            while let Some((_, guard)) = outcomes.next().await {
                drop(guard.unwrap());
            }
        });
        runtime.block_on(task).unwrap();
    })
}

fn keys_per_second(lock: impl Fn(Vec<u64>)) -> f64 {
    let batch = |number| (number * BATCH..(number + 1) * BATCH).collect();
    lock(batch(0));
    let (start, mut batches) = (Instant::now(), 0);
    while start.elapsed() < TURN {
        batches += 1;
        lock(batch(batches));
    }
    (batches * BATCH) as f64 / start.elapsed().as_secs_f64()
}

/// Returns one thread's median wait for a free key, in microseconds.
pub(crate) fn wait(builder: RouterBuilder) -> f64 {
    let router = Router::build(builder).unwrap();
    median_wait(|key| {
        let granted = router.scope(key, |_| Ok::<_, Error>(Instant::now()));
        granted.unwrap()
    })
}

/// Like [`wait`], for `SET NX PX` on a connection of the thread's own.
pub(crate) fn wait_on_own_connection(url: &str) -> f64 {
    let mut connection = redis::Client::open(url).unwrap().get_connection().unwrap();
    median_wait(|key| {
        let mut set = redis::cmd("SET");
        set.arg((key, "token", "NX", "PX", 10_000));
        assert!(set.query::<bool>(&mut connection).unwrap());
        let granted = Instant::now();
        redis::cmd("DEL").arg(key).exec(&mut connection).unwrap();
        granted
    })
}

/// `pair` locks and releases a key, and returns the time of the grant.
fn median_wait(mut pair: impl FnMut(u64) -> Instant) -> f64 {
    let (start, mut waits) = (Instant::now(), Vec::new());
    for key in (0..).take_while(|_| start.elapsed() < WARM_UP + TURN) {
        let called = Instant::now();
        let wait = pair(key) - called;
        if called > start + WARM_UP {
            waits.push(wait.as_secs_f64() * 1e6);
        }
    }
    crate::median(&mut waits)
}
