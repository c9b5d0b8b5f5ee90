//! Waits for what sends no event.

use std::time::{Duration, Instant};

/// The pause before the next look of a wait that has `begun`. It grows with the wait: a look
/// may cost a connection or a process, and many tests wait at once.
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

/// The same, blocking its thread.
pub fn wait_until(limit: Duration, what: &str, mut condition: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !condition() {
        std::thread::sleep(next_pause(begun, limit, what));
    }
}

fn next_pause(begun: Instant, limit: Duration, what: &str) -> Duration {
    assert!(
        begun.elapsed() < limit,
        "in {limit:?} it did not come about that {what}"
    );
    pause_since(begun)
}
