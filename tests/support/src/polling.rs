//! Polling for conditions that have no notification.

use std::time::{Duration, Instant};

/// Returns the delay before the next poll of a wait that started at `begun`. The delay grows,
/// because a poll may cost a connection or a process, and many tests wait concurrently.
pub fn pause_since(begun: Instant) -> Duration {
    (begun.elapsed() / 4).clamp(Duration::from_millis(1), Duration::from_millis(50))
}

/// Polls until `condition` holds, for at most `limit`.
pub async fn eventually(limit: Duration, what: &str, mut condition: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !condition() {
        tokio::time::sleep(next_pause(begun, limit, what)).await;
    }
}

/// Like [`eventually`], but blocks the thread.
pub fn wait_until(limit: Duration, what: &str, mut condition: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !condition() {
        std::thread::sleep(next_pause(begun, limit, what));
    }
}

fn next_pause(begun: Instant, limit: Duration, what: &str) -> Duration {
    assert!(
        begun.elapsed() < limit,
        "timed out after {limit:?} while waiting until {what}"
    );
    pause_since(begun)
}
