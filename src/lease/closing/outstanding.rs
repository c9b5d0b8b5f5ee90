//! Counts the releases and extends in flight, which a shutdown waits for.
//!
//! Every release is counted, so each thread has its own stripe of the count.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};

use tokio::sync::Notify;

use crate::clock;
use crate::proto::time::Instant;
use crate::runtime::stripes::Striped;

/// The outstanding operations of one router.
#[derive(Debug, Default)]
pub(crate) struct OutstandingOperations {
    stripes: Striped<Arc<Count>>,
    /// Until when abandoned releases may leave keys locked, in nanoseconds.
    unreleased_until: AtomicU64,
}

#[derive(Debug, Default)]
#[repr(align(64))]
struct Count {
    started: AtomicU64,
    finished: AtomicU64,
    /// Whether a task has ever waited for `idle`.
    is_watched: AtomicBool,
    idle: Notify,
}

impl OutstandingOperations {
    /// Counts an operation until the result is dropped.
    pub(crate) fn start(&self) -> Outstanding {
        let count = self.stripes.local();
        count.started.fetch_add(1, SeqCst);
        Outstanding(Arc::clone(count))
    }

    /// Records that a release was given up, so that its key may stay locked `until` then.
    pub(crate) fn record_unreleased(&self, until: Instant) {
        self.unreleased_until.fetch_max(until.as_nanos(), SeqCst);
    }

    /// Waits up to `deadline` for all operations. Returns false if some remain, or an abandoned
    /// release may have left a key locked.
    pub(crate) async fn drained(&self, deadline: Instant) -> bool {
        let all_gone = async {
            // An operation may start another one on a stripe that was already idle.
            while !self.is_empty() {
                for stripe in self.stripes.iter() {
                    stripe.wait_until_idle().await;
                }
                tokio::task::coop::consume_budget().await;
            }
        };
        let are_gone = clock::within(Some(deadline), all_gone).await.is_some();
        are_gone && self.unreleased_until.load(SeqCst) <= clock::now().as_nanos()
    }

    pub(crate) fn is_empty(&self) -> bool {
        // Read `finished` first, so that every operation seen finishing is also seen starting.
        let finished: u64 = self.stripes.iter().map(|it| it.finished.load(SeqCst)).sum();
        finished
            == self
                .stripes
                .iter()
                .map(|it| it.started.load(SeqCst))
                .sum::<u64>()
    }
}

impl Count {
    async fn wait_until_idle(&self) {
        self.is_watched.store(true, SeqCst);
        let idle = self.idle.notified();
        if self.finished.load(SeqCst) != self.started.load(SeqCst) {
            idle.await;
        }
    }
}

/// An operation is outstanding while this value lives.
#[derive(Debug)]
pub(crate) struct Outstanding(Arc<Count>);

impl Drop for Outstanding {
    fn drop(&mut self) {
        let count = &self.0;
        let finished = count.finished.fetch_add(1, SeqCst) + 1;
        if count.is_watched.load(SeqCst) && finished == count.started.load(SeqCst) {
            count.idle.notify_waiters();
        }
    }
}
