//! Checks that servers and routers return to their state from before the load.

use std::time::{Duration, Instant};

use ringlock_test_support::{RedisServer, pause_since};

use crate::heap::heap_bytes;
use crate::service::ledger::{Finding, Ledger};

/// What a router may keep: its second connections and the spare capacity of its tables take about
/// 200 kB, and a node that has joined takes 130 kB.
const MAX_GROWTH_PER_ROUTER: usize = 448 * 1024;

/// Longer than the TTL of a wait queue, and than every cleanup timer of a router.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(20);

/// Waits until nothing is left, and reports what remains at the timeout.
pub(super) fn check(servers: &[RedisServer], heap_before: usize, routers: usize, ledger: &Ledger) {
    let started = Instant::now();
    loop {
        let growth = heap_bytes().saturating_sub(heap_before) / routers;
        let tracked = servers.iter().map(RedisServer::tracked_keys).sum();
        let mut left = vec![
            (Finding::KeysLeft, servers.iter().map(keys).sum(), 0),
            (Finding::TrackedKeysLeft, tracked, 0),
            (Finding::HeapLeft, growth, MAX_GROWTH_PER_ROUTER),
        ];
        left.retain(|(_, amount, limit)| amount > limit);
        if left.is_empty() || started.elapsed() > CLEANUP_TIMEOUT {
            println!("  heap growth per router: {growth} bytes");
            for (finding, amount, _) in left {
                ledger.report(finding, amount);
            }
            return;
        }
        std::thread::sleep(pause_since(started));
    }
}

/// Counts the locks, permits, queues and hints. Only their names contain a slash.
fn keys(server: &RedisServer) -> usize {
    let keys = redis::cmd("KEYS")
        .arg("*/*")
        .query::<Vec<String>>(&mut server.client());
    keys.unwrap().len()
}
