//! Keeps background tasks running while the application blocks a worker thread.
//!
//! One blocked worker can stop a task in two ways, however many other workers are idle:
//!
//! - A task that the blocking code has woken waits in that worker's LIFO slot, from which tokio
//!   does not steal.
//! - If that worker was the one that polled the sockets and timers, the others stay asleep.
//!
//! So one thread per process reads the runtime's metrics. While a worker makes no progress, the
//! thread moves each background future into a new task. A spawn from outside the runtime uses the
//! shared queue and wakes an idle worker, which solves both problems.
//!
//! Running the futures on a separate thread would be simpler, but every reply would then have to
//! wake its caller across threads, which costs throughput even when nothing blocks.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use futures_core::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime::{Handle, RuntimeMetrics};

use crate::runtime::fork::ProcessOrigin;

/// A blocked worker delays the background tasks for at most twice this time.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The process's watchdog. A mutex would not do, because a forked child could inherit it locked.
static CURRENT: ArcSwapOption<Weak<Watchdog>> = ArcSwapOption::const_empty();

/// Spawns `future` on the current runtime. A forked child neither polls nor drops it.
pub(super) fn spawn(future: BoxFuture<'static, ()>) {
    let runtime = Handle::current();
    let has_other_workers = runtime.metrics().num_workers() > 1;
    let watchdog = has_other_workers.then(Watchdog::get_or_start).flatten();
    let work = Work {
        future,
        _watchdog: watchdog.clone(),
    };
    let slot = Runner::spawn(&runtime, work);
    if let Some(watchdog) = watchdog {
        let _ = watchdog.new_tasks.send((runtime, slot));
    }
}

/// A handle to the watchdog thread, which ends when the last handle is dropped.
struct Watchdog {
    origin: ProcessOrigin,
    new_tasks: Sender<(Handle, Weak<Mutex<Slot>>)>,
}

impl Watchdog {
    /// Returns `None` if the system refuses another thread. The tasks then run unwatched.
    fn get_or_start() -> Option<Arc<Self>> {
        let current = CURRENT.load().as_deref().and_then(Weak::upgrade);
        if let Some(current) = current.filter(|it| !it.origin.is_forked_child()) {
            return Some(current);
        }
        let (new_tasks, receiver) = mpsc::channel();
        let thread = std::thread::Builder::new().name("ringlock-watch".into());
        thread.spawn(move || watch(&receiver)).ok()?;
        let origin = ProcessOrigin::current();
        let watchdog = Arc::new(Self { origin, new_tasks });
        CURRENT.store(Some(Arc::new(Arc::downgrade(&watchdog))));
        Some(watchdog)
    }
}

fn watch(new_tasks: &Receiver<(Handle, Weak<Mutex<Slot>>)>) {
    let mut runtimes = HashMap::new();
    loop {
        let first = match runtimes.is_empty().then(|| new_tasks.recv()) {
            Some(Err(_)) => return,
            first => first.and_then(Result::ok),
        };
        for (runtime, slot) in first.into_iter().chain(new_tasks.try_iter()) {
            let watched = runtimes.entry(runtime.id()).or_insert(WatchedRuntime {
                runtime,
                workers: Vec::new(),
                slots: Vec::new(),
            });
            watched.slots.push(slot);
        }
        runtimes.values_mut().for_each(WatchedRuntime::check);
        runtimes.retain(|_, watched| !watched.slots.is_empty());
        std::thread::sleep(CHECK_INTERVAL);
    }
}

struct WatchedRuntime {
    runtime: Handle,
    /// The progress of each worker at the previous check.
    workers: Vec<Option<Progress>>,
    slots: Vec<Weak<Mutex<Slot>>>,
}

/// Counters that a worker publishes when it parks or wakes, and after every few dozen tasks.
type Progress = (u64, Duration);

/// Returns `None` for a parked worker.
fn progress(metrics: &RuntimeMetrics, worker: usize) -> Option<Progress> {
    let transitions = metrics.worker_park_unpark_count(worker);
    let is_awake = transitions.is_multiple_of(2);
    is_awake.then(|| (transitions, metrics.worker_total_busy_duration(worker)))
}

impl WatchedRuntime {
    fn check(&mut self) {
        self.slots.retain(|slot| slot.strong_count() > 0);
        if !self.has_blocked_worker() {
            return;
        }
        for slot in &mut self.slots {
            // A locked slot is being polled, so its task is not stuck.
            let taken = slot.upgrade().and_then(|slot| slot.try_lock()?.take_work());
            if let Some(work) = taken {
                *slot = Runner::spawn(&self.runtime, work);
            }
        }
        // The blocked worker may have fetched the tasks of the previous check. Wake another worker
        // to steal them.
        if self.runtime.metrics().global_queue_depth() == 0 {
            self.runtime.spawn(async {});
        }
    }

    fn has_blocked_worker(&mut self) -> bool {
        let metrics = self.runtime.metrics();
        self.workers.resize(metrics.num_workers(), None);
        let mut is_blocked = false;
        for (worker, before) in self.workers.iter_mut().enumerate() {
            let now = progress(&metrics, worker);
            is_blocked |= now.is_some() && now == *before;
            *before = now;
        }
        is_blocked
    }
}

struct Work {
    future: BoxFuture<'static, ()>,
    _watchdog: Option<Arc<Watchdog>>,
}

/// Where a task keeps its future, so that the watchdog can take it away.
struct Slot {
    work: Option<Work>,
    /// Set by the task's first poll.
    waker: Option<Waker>,
}

impl Slot {
    /// Ends the task and returns its work, unless the task has yet to run. Such a task would only
    /// lose its place in the queue, and a fully blocked runtime would accumulate tasks.
    fn take_work(&mut self) -> Option<Work> {
        self.waker.take()?.wake();
        self.work.take()
    }
}

/// The task that polls the future in a slot.
struct Runner {
    origin: ProcessOrigin,
    slot: Arc<Mutex<Slot>>,
}

impl Runner {
    fn spawn(runtime: &Handle, work: Work) -> Weak<Mutex<Slot>> {
        let slot = Arc::new(Mutex::new(Slot {
            work: Some(work),
            waker: None,
        }));
        let (origin, weak) = (ProcessOrigin::current(), Arc::downgrade(&slot));
        runtime.spawn(Self { origin, slot });
        weak
    }
}

impl Future for Runner {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.origin.is_forked_child() {
            return Poll::Pending;
        }
        let mut slot = self.slot.lock();
        slot.waker.get_or_insert_with(|| context.waker().clone());
        // The work leaves the slot for the poll, so that it is not moved after it ends or panics.
        let Some(mut work) = slot.work.take() else {
            return Poll::Ready(());
        };
        let polled = work.future.as_mut().poll(context);
        slot.work = polled.is_pending().then_some(work);
        polled
    }
}

impl Drop for Runner {
    fn drop(&mut self) {
        if self.origin.is_forked_child() {
            std::mem::forget(Arc::clone(&self.slot));
        }
    }
}
