//! One task per router that runs items when they are due.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::clock;
use crate::proto::time::Instant;
use crate::telemetry::stats::Counters;

/// How often the timers of ended leases are looked for. Each keeps its lease in memory.
const PURGE_INTERVAL: Duration = Duration::from_secs(2);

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
    inbox: Mutex<Inbox>,
    wake: Notify,
    /// Operations that a shutdown waits for.
    outstanding: AtomicUsize,
    /// Until when abandoned releases may leave keys locked, in nanoseconds.
    unreleased_until: AtomicU64,
    all_done: Notify,
}

#[derive(Debug, Default)]
struct Inbox {
    /// New items, which the task takes in one batch: one per lease timer and per release retry.
    arrived: Vec<Entry>,
    /// There is a newer view: leases that failed under the old one need not wait.
    has_new_view: bool,
    is_closed: bool,
}

impl Scheduler {
    /// Runs `item` at `due`. Returns false once the task has ended; the item is
    /// then never run.
    pub(crate) fn schedule(&self, item: Arc<dyn Due>, due: Instant) -> bool {
        let mut inbox = self.inbox.lock();
        if inbox.is_closed {
            return false;
        }
        inbox.arrived.push(Entry { due, item });
        drop(inbox);
        self.wake.notify_one();
        true
    }

    /// Signals a newer view: items that wait for one run at once.
    pub(crate) fn on_view_change(&self) {
        self.inbox.lock().has_new_view = true;
        self.wake.notify_one();
    }

    /// Records that a release was given up, so that its key may stay locked `until` then.
    pub(crate) fn record_unreleased(&self, until: Instant) {
        self.unreleased_until
            .fetch_max(until.as_nanos(), Ordering::AcqRel);
    }

    /// Waits up to `deadline` for all outstanding operations. Returns false if some remain, or an
    /// abandoned release may have left a key locked.
    pub(crate) async fn drained(&self, deadline: Instant) -> bool {
        let all_gone = async {
            loop {
                let changed = self.all_done.notified();
                if self.outstanding.load(Ordering::Acquire) == 0 {
                    return;
                }
                changed.await;
            }
        };
        let are_gone = clock::within(Some(deadline), all_gone).await.is_some();
        are_gone && self.unreleased_until.load(Ordering::Acquire) <= clock::now().as_nanos()
    }

    /// Ends [`Self::run`].
    pub(crate) fn close(&self) {
        self.inbox.lock().is_closed = true;
        self.wake.notify_one();
    }

    /// Handles the end of the task: items that it has not taken over are given up.
    pub(crate) fn end(&self) {
        let left = {
            let mut inbox = self.inbox.lock();
            inbox.is_closed = true;
            inbox.take().arrived
        };
        left.iter().for_each(|entry| entry.item.give_up());
    }

    /// Runs each item when it is due, until the scheduler is closed.
    pub(crate) async fn run(self: Arc<Self>, counters: Arc<Counters>) {
        let mut purge_at = Instant::default();
        let mut timer_queue = TimerQueue::default();
        loop {
            let Inbox {
                arrived,
                has_new_view,
                is_closed,
            } = self.inbox.lock().take();
            if is_closed {
                return;
            }
            let now = clock::now();
            if has_new_view {
                timer_queue.on_view_change(now);
            }
            for Entry { due, item } in arrived {
                timer_queue.add(due, item);
            }
            while let Some(items) = timer_queue.take_due(now) {
                for item in items {
                    if let Some(due) = Arc::clone(&item).run(now) {
                        timer_queue.add(due, item);
                    }
                }
            }
            if now >= purge_at {
                purge_at = now + PURGE_INTERVAL;
                timer_queue.purge(counters.held.level() as usize, now);
            }
            let due = timer_queue.next().map(|due| due.min(purge_at));
            clock::within(due, self.wake.notified()).await;
        }
    }
}

/// Items grouped by due time. Renewal times are rounded, so that many items share one. With a
/// million leases, popping from a heap would cost more than the extend itself.
#[derive(Default)]
struct TimerQueue(BTreeMap<Instant, Vec<Arc<dyn Due>>>);

impl TimerQueue {
    fn add(&mut self, due: Instant, item: Arc<dyn Due>) {
        self.0.entry(due).or_default().push(item);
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
        if self.0.values().map(Vec::len).sum::<usize>() > 2 * held {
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

/// An item and its time.
#[derive(Debug)]
struct Entry {
    due: Instant,
    item: Arc<dyn Due>,
}

impl Inbox {
    /// Takes what has arrived since the last call. A closed inbox stays closed.
    fn take(&mut self) -> Self {
        let is_closed = self.is_closed;
        let taken = std::mem::take(self);
        self.is_closed = is_closed;
        taken
    }
}

/// An operation is outstanding while this value lives.
#[derive(Debug)]
pub(crate) struct Outstanding(Arc<Scheduler>);

impl Outstanding {
    /// Starts an operation that a shutdown waits for.
    pub(crate) fn new(scheduler: &Arc<Scheduler>) -> Self {
        scheduler.outstanding.fetch_add(1, Ordering::AcqRel);
        Self(Arc::clone(scheduler))
    }
}

impl Drop for Outstanding {
    fn drop(&mut self) {
        if self.0.outstanding.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.0.all_done.notify_waiters();
        }
    }
}
