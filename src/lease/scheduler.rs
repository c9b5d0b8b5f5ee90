//! One task per router that runs items when they are due.

mod inbox;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::Notify;

use crate::clock;
use crate::lease::scheduler::inbox::Inbox;
use crate::proto::time::Instant;
use crate::telemetry::stats::Counters;

/// How often the timers of ended leases are looked for, unless the timers double sooner. Each keeps its lease in memory.
const PURGE_INTERVAL: Duration = Duration::from_secs(2);

/// How many due items are loaded into the CPU's cache at a time.
const PREFETCH_LEN: usize = 32;

/// An item that the scheduler runs when it is due.
pub(crate) trait Due: fmt::Debug + Send + Sync {
    /// Runs the item. Returns when it is due again, or `None` if it is done.
    fn run(self: Arc<Self>, now: Instant) -> Option<Instant>;

    /// Notifies the item of a newer view. Returns true if the item should run now.
    fn view_changed(&self, _now: Instant) -> bool {
        false
    }

    /// Returns true if running the item would do nothing any more.
    fn is_obsolete(&self, _now: Instant) -> bool {
        false
    }

    /// Notifies the item that it will never run, because the scheduler has stopped.
    fn give_up(&self) {}
}

/// The router's handle to the scheduler task.
#[derive(Debug, Default)]
pub(crate) struct Scheduler {
    inbox: Inbox,
    wake: Notify,
    /// There is a newer view: leases that failed under the old one need not wait.
    has_new_view: AtomicBool,
}

impl Scheduler {
    /// Runs `item` at `due`. Returns false once the task has ended; the item is
    /// then never run.
    pub(crate) fn schedule(&self, item: Arc<dyn Due>, due: Instant) -> bool {
        let added = self.inbox.add(item, due);
        if let Ok(true) = added {
            self.wake.notify_one();
        }
        added.is_ok()
    }

    /// Frees an obsolete item early, if it was scheduled recently. Otherwise a purge frees it.
    pub(crate) fn forget(&self, item: &dyn Due) {
        self.inbox.remove(item);
    }

    /// Signals a newer view: items that wait for one run at once.
    pub(crate) fn on_view_change(&self) {
        self.has_new_view.store(true, Ordering::Release);
        self.wake.notify_one();
    }

    /// Ends [`Self::run`].
    pub(crate) fn close(&self) {
        self.inbox.close();
        self.wake.notify_one();
    }

    /// Handles the end of the task: items that it has not taken over are given up.
    pub(crate) fn end(&self) {
        self.inbox.close();
        self.inbox.take().for_each(|(_, item)| item.give_up());
    }

    /// Runs each item when it is due, until the scheduler is closed.
    pub(crate) async fn run(self: Arc<Self>, counters: Arc<Counters>) {
        let (mut purge_at, mut after_purge) = (Instant::default(), 0);
        let mut timer_queue = TimerQueue::default();
        while !self.inbox.is_closed() {
            let has_new_view = self.has_new_view.swap(false, Ordering::AcqRel);
            let now = clock::now();
            let collects = has_new_view || now >= self.inbox.earliest().min(purge_at);
            if collects {
                self.inbox
                    .take()
                    .for_each(|(due, item)| timer_queue.add(due, item));
            }
            if has_new_view {
                timer_queue.on_view_change(now);
            }
            while let Some(items) = timer_queue.take_due(now) {
                for item in prefetched(items) {
                    if let Some(due) = Arc::clone(&item).run(now) {
                        timer_queue.add(due, item);
                    }
                }
            }
            // Large batches of short leases would pile up in the interval.
            if now >= purge_at || collects && timer_queue.len() > 2 * after_purge {
                purge_at = now + PURGE_INTERVAL;
                timer_queue.purge(counters.held.level() as usize, now);
                after_purge = timer_queue.len();
            }
            let next = timer_queue
                .next()
                .unwrap_or(Instant::MAX)
                .min(self.inbox.earliest());
            let due = (next < Instant::MAX).then(|| next.min(purge_at));
            clock::within(due, self.wake.notified()).await;
        }
    }
}

/// Iterates over `items`, and reads a few of them ahead. With a million leases, each is a cache miss.
/// Plain reads wait for memory together, whereas the atomic operations of [`Due::run`] wait in turn.
fn prefetched(items: Vec<Arc<dyn Due>>) -> impl Iterator<Item = Arc<dyn Due>> {
    let mut items = items.into_iter();
    (0_usize..).map_while(move |index| {
        if index.is_multiple_of(PREFETCH_LEN) {
            for item in items.as_slice().iter().take(PREFETCH_LEN) {
                std::hint::black_box(Arc::strong_count(item));
            }
        }
        items.next()
    })
}

/// Items grouped by due time. Renewal times are rounded, so that many items share one. With a
/// million leases, popping from a heap would cost more than the extend itself.
#[derive(Default)]
struct TimerQueue(BTreeMap<Instant, Vec<Arc<dyn Due>>>);

impl TimerQueue {
    fn add(&mut self, due: Instant, item: Arc<dyn Due>) {
        let items = self.0.entry(due).or_default();
        if items.len() == items.capacity() {
            // Doubling would leave up to 16 unused bytes for each lease.
            items.reserve_exact(items.len() / 8 + 4);
        }
        items.push(item);
    }

    fn len(&self) -> usize {
        self.0.values().map(Vec::len).sum()
    }

    /// Returns when the next item is due.
    fn next(&self) -> Option<Instant> {
        self.0.first_key_value().map(|(&due, _)| due)
    }

    /// Removes and returns the earliest group of items, if it is due.
    fn take_due(&mut self, now: Instant) -> Option<Vec<Arc<dyn Due>>> {
        let first = self.0.first_entry()?;
        (*first.key() <= now).then(|| first.remove())
    }

    /// Drops the obsolete items, if there are more than twice as many items as `held` leases.
    fn purge(&mut self, held: usize, now: Instant) {
        if self.len() > 2 * held {
            self.0.retain(|_, items| {
                items.retain(|item| !item.is_obsolete(now));
                !items.is_empty()
            });
        }
    }

    /// Reschedules the items that wait for a newer view to `now`.
    fn on_view_change(&mut self, now: Instant) {
        for (due, items) in std::mem::take(&mut self.0) {
            for item in items {
                let waits = item.view_changed(now);
                self.add(if waits { now } else { due }, item);
            }
        }
    }
}

impl Drop for TimerQueue {
    /// Runs when the task is dropped, or its router is gone.
    fn drop(&mut self) {
        self.0.values().flatten().for_each(|item| item.give_up());
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    #[derive(Debug)]
    struct Ended;

    impl Due for Ended {
        fn run(self: Arc<Self>, _: Instant) -> Option<Instant> {
            None
        }

        fn is_obsolete(&self, _: Instant) -> bool {
            true
        }
    }

    #[tokio::test]
    async fn batches_of_ended_leases_are_freed_before_the_next_interval() {
        let scheduler = Arc::new(Scheduler::default());
        let mut task = pin!(Arc::clone(&scheduler).run(Arc::default()));
        let later = clock::now() + Duration::from_hours(1);
        for _ in 0..3 {
            let batch: Vec<_> = (0..20_000).map(|_| Arc::new(Ended)).collect();
            for item in &batch {
                assert!(scheduler.schedule(Arc::clone(item) as _, later));
            }
            assert_eq!(task.as_mut().now_or_never(), None);
            assert!(batch.iter().all(|it| Arc::strong_count(it) == 1));
        }
    }
}
