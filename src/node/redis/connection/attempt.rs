//! The deadline and progress of one connection attempt.
//!
//! No step has a fixed timeout of its own, so a slow handshake or DNS lookup may use the whole
//! attempt. Alternatives start staggered, and a silent connection is hedged with another, so that
//! one dead end does not use up the time.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;

use crate::clock::{self, StallAwareTimeout};
use crate::node::redis::connection::address::Address;
use crate::node::redis::connection::reread::Fallback;
use crate::proto::node::message::{NodeError, NodeErrorKind};
use crate::proto::time::Instant;

/// How long one alternative is tried before the next is tried in parallel (RFC
/// 8305, section 5).
pub(super) const STAGGER_DELAY: Duration = Duration::from_millis(250);

/// The minimum duration of an attempt. It continues even if the router's connect has timed out.
const MIN_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

/// An attempt at a connection.
#[derive(Debug)]
pub(crate) struct Attempt {
    pub(crate) deadline: Instant,
    step: Mutex<&'static str>,
    /// A query must see where a name leads now (C16). A node's own connection may return to the
    /// address that it had, because those queries check it like one that was never lost.
    pub(super) lookup_fallback: Fallback,
}

impl Attempt {
    /// An attempt with nine tenths of `connect_timeout`: the rest is for
    /// reporting why it failed.
    pub(crate) fn begin(connect_timeout: Duration) -> Self {
        Self {
            lookup_fallback: Fallback::LastAnswer,
            ..Self::until(clock::now() + limit(connect_timeout))
        }
    }

    /// An attempt to ask a server's authority. It fits into the time for which requests wait for a connection.
    pub(crate) fn for_authority(connect_timeout: Duration) -> Self {
        Self::until(clock::now() + limit(connect_timeout) / 3)
    }

    pub(crate) fn until(deadline: Instant) -> Self {
        Self {
            deadline,
            step: Mutex::new("connecting"),
            lookup_fallback: Fallback::None,
        }
    }

    /// Runs `future` for as long as the attempt lasts.
    pub(crate) async fn limit<F: Future>(&self, future: F) -> Option<F::Output> {
        StallAwareTimeout::until(self.deadline).limit(future).await
    }

    /// Records that the attempt has reached `step`.
    pub(crate) fn set_step(&self, step: &'static str) {
        *self.step.lock() = step;
    }

    /// Returns a timeout error that names the current step.
    pub(crate) fn timeout_error(&self, address: &Address) -> NodeError {
        let step = *self.step.lock();
        NodeError::new(
            NodeErrorKind::Unreachable,
            format!("no answer from {address} in time: {step}"),
        )
    }

    /// Returns a part of this attempt that leaves half of the remaining time for later steps.
    pub(crate) fn first_half(&self) -> Self {
        let now = clock::now();
        Self {
            lookup_fallback: self.lookup_fallback,
            ..Self::until(now + self.deadline.saturating_since(now) / 2)
        }
    }
}

/// How long an attempt may take.
pub(crate) fn limit(connect_timeout: Duration) -> Duration {
    (connect_timeout / 10)
        .saturating_mul(9)
        .max(MIN_ATTEMPT_TIMEOUT)
}

/// Starts each of `ways` as soon as those before have failed, or some time
/// after the last was started. The first that succeeds counts, and the others
/// are cancelled.
///
/// # Errors
/// All of them failed; the errors are in the order in which they occurred.
pub(crate) async fn staggered<T, E, F>(ways: Vec<F>) -> Result<T, Vec<E>>
where
    F: Future<Output = Result<T, E>>,
{
    let mut ways = ways.into_iter();
    let mut tried = FuturesUnordered::new();
    let mut failures = Vec::new();
    loop {
        let next = ways.next();
        let head_start = next.is_some().then(|| clock::now() + STAGGER_DELAY);
        tried.extend(next);
        match clock::within(head_start, tried.next()).await {
            Some(Some(Ok(done))) => return Ok(done),
            Some(Some(Err(failure))) => failures.push(failure),
            Some(None) if head_start.is_none() => return Err(failures),
            Some(None) | None => {}
        }
    }
}

/// Connections of one attempt that may be open at a time.
const MAX_PARALLEL_CONNECTIONS: u32 = 3;

/// Opens a connection, and another one in parallel each time that `total` divided
/// by [`MAX_PARALLEL_CONNECTIONS`] passes without a result: a connection that was opened while
/// the network lost its state stays silent after the network has recovered. The
/// first result counts.
pub(crate) async fn hedged<T, F>(total: Duration, open: impl Fn() -> F) -> T
where
    F: Future<Output = T>,
{
    let mut opened = FuturesUnordered::from_iter([open()]);
    for _ in 1..MAX_PARALLEL_CONNECTIONS {
        let silence = clock::now() + total / MAX_PARALLEL_CONNECTIONS;
        if let Some(Some(result)) = clock::within(Some(silence), opened.next()).await {
            return result;
        }
        opened.push(open());
    }
    match opened.next().await {
        Some(result) => result,
        None => open().await,
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::{pending, ready};
    use std::pin::Pin;

    use super::*;

    type Way = Pin<Box<dyn Future<Output = Result<u32, &'static str>>>>;

    #[tokio::test]
    async fn the_first_connection_that_succeeds_counts() {
        let silent = || Box::pin(pending()) as Way;
        let ends = |end: Result<u32, &'static str>| Box::pin(ready(end)) as Way;
        let started = std::time::Instant::now();
        let ways = vec![silent(), ends(Err("refused")), ends(Ok(3)), ends(Ok(4))];
        assert_eq!(staggered(ways).await, Ok(3));
        assert!(started.elapsed() >= STAGGER_DELAY);
        let failed = staggered(vec![ends(Err("a")), ends(Err("b"))]).await;
        assert_eq!(failed, Err(vec!["a", "b"]));
        assert_eq!(staggered(Vec::<Way>::new()).await, Err(Vec::new()));
    }

    #[tokio::test]
    async fn a_slow_connection_is_not_given_up() {
        let slow: Way = Box::pin(async {
            tokio::time::sleep(2 * STAGGER_DELAY).await;
            Ok(1)
        });
        let silent: Way = Box::pin(pending());
        assert_eq!(staggered(vec![slow, silent]).await, Ok(1));
    }

    #[tokio::test]
    async fn a_silent_connection_is_backed_by_another() {
        // Which connection answers, and how many are opened until then.
        for (answers, opened) in [(1, 1), (2, 2), (3, 3)] {
            let count = Cell::new(0);
            let result = hedged(Duration::from_millis(60), || {
                count.set(count.get() + 1);
                let own = count.get();
                async move { if own == answers { own } else { pending().await } }
            });
            assert_eq!(result.await, answers);
            assert_eq!(count.get(), opened);
        }
    }

    #[test]
    fn the_limit_follows_the_connect_timeout() {
        let seconds = Duration::from_secs;
        assert_eq!(limit(Duration::ZERO), seconds(2));
        assert_eq!(limit(seconds(5)), Duration::from_millis(4_500));
        assert_eq!(limit(seconds(60)), seconds(54));
        assert!(limit(Duration::MAX) > seconds(60));
    }
}
