//! What each connection attempt reads anew, and what can block: addresses, passwords and files.
//!
//! A read cannot be canceled, so it has a helper thread, which no runtime and no exit waits for.
//! Concurrent attempts share it. If it stays silent, another read starts beside it. If none can
//! start, the last answer is used.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::clock;
use crate::proto::time::Instant;
use crate::runtime::helper::{self, Helper};

/// How long a read may be silent before another one is due.
const HEDGE_DELAY: Duration = Duration::from_secs(1);

/// A second read of a file would wait for the same volume.
pub(super) const MAX_FILE_READS: usize = 1;

/// Whether a call takes the last answer when no read can start, or keeps waiting.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fallback {
    LastAnswer,
    None,
}

/// The reads of one source.
#[derive(Clone)]
pub(super) struct Reread<T>(Arc<watch::Sender<Reads<T>>>);

struct Reads<T> {
    running: usize,
    max_running: usize,
    max_answer_ttl: Duration,
    /// The number of the latest read. The first has number 1.
    latest: u64,
    /// When another read is due. In the past once the latest has ended.
    next_at: Instant,
    answer: Option<Answer<T>>,
    /// The latest read that has failed, and its error.
    failure: Option<(u64, Arc<io::Error>)>,
}

struct Answer<T> {
    read: u64,
    value: T,
    expires_at: Instant,
}

impl<T: Clone + Send + Sync + 'static> Reread<T> {
    /// Creates a source that occupies at most `max_running` threads.
    pub(super) fn new(max_running: usize) -> Self {
        Self(Arc::new(watch::Sender::new(Reads {
            running: 0,
            max_running,
            max_answer_ttl: Duration::ZERO,
            latest: 0,
            next_at: Instant::default(),
            answer: None,
            failure: None,
        })))
    }

    /// Reuses each answer for as long as its read took, up to `limit`.
    pub(super) fn reusing_answers(self, limit: Duration) -> Self {
        self.0.send_modify(|reads| reads.max_answer_ttl = limit);
        self
    }

    /// Sets the answer that counts as the last one until a read has succeeded.
    pub(super) fn with_answer(self, value: T) -> Self {
        let answer = Answer {
            read: 0,
            value,
            expires_at: Instant::default(),
        };
        self.0.send_modify(|reads| reads.answer = Some(answer));
        self
    }

    /// Returns true if this is the only handle, so no read is running or awaited.
    pub(super) fn is_unused(&self) -> bool {
        Arc::strong_count(&self.0) == 1
    }

    /// Returns true if the last answer may be outdated, because the reads since then are silent.
    pub(super) fn is_silent(&self) -> bool {
        let reads = self.0.borrow();
        let failed = reads.failure.as_ref().map(|(read, _)| *read);
        let ended = reads.answer.as_ref().map(|it| it.read).max(failed);
        ended < Some(reads.latest) && clock::now() >= reads.next_at
    }

    /// Returns the result of `read`, without a time limit. Cancel safe.
    pub(super) async fn get(
        &self,
        fallback: Fallback,
        read: impl FnOnce() -> io::Result<T> + Clone + Send + 'static,
    ) -> io::Result<T> {
        let (asked_at, mut changes) = (clock::now(), self.0.subscribe());
        // The first read that this call has started or joined. Earlier failures do not count.
        let mut first = u64::MAX;
        loop {
            if let Some(result) = changes.borrow_and_update().result(asked_at, first) {
                return result;
            }
            let (latest, is_stuck) = self.join_or_start(read.clone());
            if is_stuck
                && fallback == Fallback::LastAnswer
                && let Some(answer) = &changes.borrow().answer
            {
                return Ok(answer.value.clone());
            }
            first = first.min(latest);
            let due = if is_stuck {
                clock::now() + HEDGE_DELAY
            } else {
                self.0.borrow().next_at
            };
            clock::within(Some(due), changes.changed()).await;
        }
    }

    /// Starts `read` if one is due. Returns the number of the latest read, and whether the one that
    /// was due could not start.
    fn join_or_start(&self, read: impl FnOnce() -> io::Result<T> + Send + 'static) -> (u64, bool) {
        let (mut number, mut is_due, mut started) = (0, false, None);
        self.0.send_if_modified(|reads| {
            is_due = clock::now() >= reads.next_at;
            if is_due {
                started = reads.start();
            }
            number = reads.latest;
            false
        });
        let Some(thread) = started else {
            return (number, is_due);
        };
        let source = self.clone();
        let job = move || {
            let started_at = clock::now();
            let result = catch_unwind(AssertUnwindSafe(read));
            let result = result.unwrap_or_else(|_| Err(io::Error::other("the read panicked")));
            (source.0).send_modify(|reads| reads.finish(number, started_at, result));
        };
        match thread.or_else(|| helper::SHARED.running()) {
            Some(helper) => helper.post(job),
            // No thread of ringlock's is running, or the process has room for only one.
            None => job(),
        }
        (number, false)
    }
}

impl<T: Clone> Reads<T> {
    fn result(&self, asked_at: Instant, first: u64) -> Option<io::Result<T>> {
        if let Some(answer) = self.answer.as_ref().filter(|it| asked_at <= it.expires_at) {
            return Some(Ok(answer.value.clone()));
        }
        let (_, error) = self.failure.as_ref().filter(|(read, _)| *read >= first)?;
        Some(Err(match error.raw_os_error() {
            Some(code) => io::Error::from_raw_os_error(code),
            None => io::Error::new(error.kind(), Arc::clone(error)),
        }))
    }

    /// Counts a new read, and returns its thread. If the system refuses a thread, one read may still
    /// use the shared helper, which `Some(None)` stands for.
    fn start(&mut self) -> Option<Option<Arc<Helper>>> {
        let thread = (self.running < self.max_running).then(|| Helper::start().ok())?;
        if thread.is_none() && self.running > 0 {
            return None;
        }
        self.running += 1;
        self.latest += 1;
        self.next_at = clock::now() + HEDGE_DELAY;
        Some(thread)
    }

    fn finish(&mut self, read: u64, started_at: Instant, result: io::Result<T>) {
        self.running -= 1;
        if read == self.latest {
            self.next_at = Instant::default();
        }
        let now = clock::now();
        let expires_at = now + now.saturating_since(started_at).min(self.max_answer_ttl);
        match result {
            Ok(value) if self.answer.as_ref().is_none_or(|it| it.read < read) => {
                self.answer = Some(Answer {
                    read,
                    value,
                    expires_at,
                });
            }
            Err(error) if self.failure.as_ref().is_none_or(|(it, _)| *it < read) => {
                self.failure = Some((read, Arc::new(error)));
            }
            // A later read has overtaken this one, whose answer may be outdated.
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures_util::FutureExt;
    use futures_util::future::join_all;
    use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

    use super::*;

    type Found = io::Result<u16>;

    /// Returns a source whose reads wait until the test answers them.
    fn source() -> (
        impl Fn() -> Found + Clone + Send,
        UnboundedReceiver<mpsc::Sender<Found>>,
    ) {
        let (started, reads) = unbounded_channel();
        let read = move || {
            let (answer, answered) = mpsc::channel();
            let _ = started.send(answer);
            answered.recv().map_err(io::Error::other)?
        };
        (read, reads)
    }

    #[tokio::test]
    async fn concurrent_calls_share_one_read_and_its_error() {
        let (reread, (read, mut reads)) = (Reread::new(2).with_answer(0), source());
        let calls = join_all((0..20).map(|_| reread.get(Fallback::LastAnswer, read.clone())));
        let fail = async {
            let answer = reads.recv().await.unwrap();
            answer.send(Err(io::Error::from_raw_os_error(24)))
        };
        for result in tokio::join!(calls, fail).0 {
            assert_eq!(result.unwrap_err().raw_os_error(), Some(24));
        }
        assert_eq!(reread.get(Fallback::None, || Ok(1)).await.unwrap(), 1);
    }

    #[tokio::test]
    async fn a_silent_read_is_hedged_and_its_outdated_answer_is_ignored() {
        let (reread, (read, mut reads)) = (Reread::new(2).with_answer(0), source());
        let (found, first) = tokio::join!(reread.get(Fallback::LastAnswer, read), async {
            let first = reads.recv().await.unwrap();
            reads.recv().await.unwrap().send(Ok(2)).unwrap();
            first
        });
        assert_eq!(found.unwrap(), 2);
        let mut changes = reread.0.subscribe();
        first.send(Ok(1)).unwrap();
        changes.changed().await.unwrap();
        assert_eq!(changes.borrow().answer.as_ref().unwrap().value, 2);
    }

    #[tokio::test]
    async fn the_last_answer_serves_while_no_read_can_start() {
        let (reread, (read, mut reads)) = (Reread::new(1).with_answer(1), source());
        let get = |fallback| reread.get(fallback, read.clone());
        assert_eq!(get(Fallback::LastAnswer).await.unwrap(), 1);
        assert_eq!(
            get(Fallback::LastAnswer).now_or_never().unwrap().unwrap(),
            1
        );
        let answer = async { reads.recv().await.unwrap().send(Ok(2)).unwrap() };
        let (fresh, ()) = tokio::join!(biased; get(Fallback::None), answer);
        assert_eq!(fresh.unwrap(), 2);
        assert!(reads.is_empty(), "only one read has started");
    }

    /// A password may have changed since.
    #[tokio::test]
    async fn by_default_a_slow_answer_serves_no_later_call() {
        let (reread, started_at) = (Reread::new(1), clock::now() - 60 * HEDGE_DELAY);
        reread.0.send_modify(|reads| {
            assert!(reads.start().is_some());
            reads.finish(1, started_at, Ok(1));
        });
        tokio::time::sleep(Duration::from_millis(1)).await;
        assert_eq!(reread.get(Fallback::LastAnswer, || Ok(2)).await.unwrap(), 2);
    }

    #[tokio::test]
    async fn a_late_answer_serves_the_next_attempt_for_a_limited_time() {
        let limit = Duration::from_secs(5);
        let (reread, started_at) = (
            Reread::new(1).reusing_answers(limit),
            clock::now() - 4 * limit,
        );
        reread.0.send_modify(|reads| {
            assert!(reads.start().is_some());
            reads.finish(1, started_at, Ok(1));
        });
        let next = reread.get(Fallback::None, || Ok(2)).now_or_never();
        assert_eq!(next.unwrap().unwrap(), 1);
        let later = clock::now() + 2 * limit;
        assert!(reread.0.borrow().result(later, u64::MAX).is_none());
    }
}
