//! A real cache that is full, and whose application keeps writing.

use std::time::{Duration, Instant};

use redis::Commands;
use ringlock::Router;
use ringlock_test_support::{RedisServer, TEST_TIMEOUT, amount, ms};

/// The cache holds about 3,000 pages, and its application replaces that many in 15 s.
const MEMORY: &str = "5mb";
const PAGES_PER_SECOND: u64 = 200;

/// A recovery uses 16 epochs, or twice that if a new process has lost the race with a running one.
const MAX_EPOCHS_PER_TURNOVER: u64 = 3 * 32;

/// Locks a key every `interval` until `end`. Returns the number of grants and the longest wait.
async fn keep_locking(
    end: Instant,
    interval: Duration,
    mut lock: impl AsyncFnMut(),
) -> (u64, Duration) {
    let (mut grants, mut longest) = (0, Duration::ZERO);
    while Instant::now() < end {
        let began = Instant::now();
        lock().await;
        (grants, longest) = (grants + 1, longest.max(began.elapsed()));
        tokio::time::sleep(interval).await;
    }
    (grants, longest)
}

async fn locking_continues(policy: &str) {
    let (server, port) =
        RedisServer::start_on_tcp(&["--maxmemory", MEMORY, "--maxmemory-policy", policy]);
    let url = format!("redis://127.0.0.1:{port}?on_data_loss=continue");
    let (mut client, mut pages) = (server.client(), 0..);
    let mut write = |count| {
        for page in pages.by_ref().take(count) {
            let () = client
                .set(format!("page:{page}"), [0_u8; 1000].as_slice())
                .unwrap();
        }
    };
    write(5_000);
    let service = Router::connect(&*url).await.unwrap();
    let (first_epoch, seconds) = (service.view().id().epoch, amount(3, 600) as u64);
    let end = Instant::now() + Duration::from_secs(seconds);
    let lock = async |router: &Router| {
        let guard = router.acquire("job").wait(TEST_TIMEOUT).await.unwrap();
        guard.release().await.unwrap();
    };
    let job = async || {
        let router = Router::connect(&*url).await.unwrap();
        lock(&router).await;
        router.shutdown().await;
    };
    let (calls, jobs, _) = tokio::join!(
        keep_locking(end, ms(10), async || lock(&service).await),
        keep_locking(end, ms(1_000), job),
        keep_locking(end, ms(100), async || write(PAGES_PER_SECOND as usize / 10)),
    );
    let used = service.view().id().epoch - first_epoch;
    let evicted = server.info("evicted_keys").unwrap();
    println!(
        "{policy}, {seconds} s: (grants, longest pause) {calls:.0?} for a service, {jobs:.0?} for jobs; {used} epochs; {evicted} evictions"
    );
    assert_ne!(evicted, "0");
    assert!(u64::from(used) <= MAX_EPOCHS_PER_TURNOVER * (2 + seconds / 15));
}

#[tokio::test]
async fn with_allkeys_lru() {
    locking_continues("allkeys-lru").await;
}

#[tokio::test]
async fn with_allkeys_random() {
    locking_continues("allkeys-random").await;
}
