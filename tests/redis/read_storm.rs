//! Many readers and one writer on real servers: how long the writer waits.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use ringlock::Router;
use ringlock_test_support::{Arm, Cluster, KEY, MARGIN, TEST_TIMEOUT, amount, ms, random_fraction};
use tokio::task::JoinSet;

const READERS: usize = 64;

/// Reads without a pause for 10 to 20 ms each. Keeps the longest time for which it had the
/// key: on a busy machine that is longer.
async fn read_for_ever(router: Router, longest: Arc<Mutex<Duration>>) {
    loop {
        let guard = router.acquire(KEY).shared().await.unwrap();
        let begun = Instant::now();
        tokio::time::sleep(ms(10).mul_f64(1.0 + random_fraction())).await;
        guard.release().await.unwrap();
        let mut longest = longest.lock();
        *longest = begun.elapsed().max(*longest);
    }
}

/// Readers who do not give way leave a writer no gap: it would wait for ever.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_writer_waits_for_the_readers_that_are_there() {
    let writes = amount(30, 100);
    for replicas in [1, 3] {
        let cluster = Cluster::start(Arm::Redis, replicas);
        let mut routers = Vec::new();
        for _ in 0..4 {
            routers.push(cluster.router(replicas).await);
        }
        let longest = Arc::new(Mutex::new(Duration::ZERO));
        let mut readers = JoinSet::new();
        for index in 0..READERS {
            readers.spawn(read_for_ever(
                routers[index % 4].clone(),
                Arc::clone(&longest),
            ));
        }
        let (mut waits, mut trips) = (Vec::new(), Vec::new());
        for round in 0..writes {
            let router = &routers[round % 4];
            let begun = Instant::now();
            let free = router.acquire("free").await.unwrap();
            trips.push(begun.elapsed());
            free.release().await.unwrap();
            let begun = Instant::now();
            let written = router.acquire(KEY).wait(TEST_TIMEOUT).await;
            waits.push(begun.elapsed());
            written.expect("it is not starved").release().await.unwrap();
        }
        readers.shutdown().await;
        let late = |mut times: Vec<Duration>| {
            times.sort_unstable();
            times[writes * 99 / 100 - 1]
        };
        let (wait, trip, read) = (late(waits), late(trips), *longest.lock());
        let bound = read + 4 * trip;
        println!("n={replicas}: p99 {wait:?}; longest read {read:?}, p99 of a round trip {trip:?}");
        assert!(wait <= bound + MARGIN, "n={replicas}: {wait:?}, {bound:?}");
    }
}
