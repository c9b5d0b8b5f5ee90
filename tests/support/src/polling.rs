//! Polling for conditions that have no notification.

use std::fmt::Display;
use std::time::{Duration, Instant};

/// Returns the delay before the next poll of a wait that started at `begun`. The delay grows,
/// because a poll may cost a connection or a process, and many tests wait concurrently.
pub fn pause_since(begun: Instant) -> Duration {
    (begun.elapsed() / 4).clamp(Duration::from_millis(1), Duration::from_millis(50))
}

/// Polls until `condition` holds, for at most `limit`.
pub async fn eventually(limit: Duration, what: &str, mut condition: impl FnMut() -> bool) {
    let attempt = || std::future::ready(condition().then_some(()).ok_or(what));
    until_ok(limit, attempt).await;
}

/// Repeats `attempt` until it succeeds, for at most `limit`. A timeout reports the last error.
pub async fn until_ok<T, E: Display, F>(limit: Duration, mut attempt: impl FnMut() -> F) -> T
where
    F: IntoFuture<Output = Result<T, E>>,
{
    let begun = Instant::now();
    loop {
        let pause = match attempt().await {
            Ok(value) => return value,
            Err(error) => next_pause(begun, limit, error),
        };
        tokio::time::sleep(pause).await;
    }
}

/// Like [`eventually`], but blocks the thread.
pub fn wait_until(limit: Duration, what: &str, mut condition: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !condition() {
        std::thread::sleep(next_pause(begun, limit, what));
    }
}

fn next_pause(begun: Instant, limit: Duration, what: impl Display) -> Duration {
    assert!(
        begun.elapsed() < limit,
        "timed out after {limit:?} of polling: {what}"
    );
    pause_since(begun)
}
