//! Wakes the application's runtime once for a batch of replies.
//!
//! A task that is woken from another thread goes through its runtime's shared queue. That can cost
//! a system call each time, and a busy runtime takes only one task from there in a few dozen. So a
//! connection collects the wakers, and spawns one task that wakes them inside their runtime.
//!
//! With several workers, even a single caller is woken in that way. Such a caller cannot overtake the
//! task in a worker's LIFO slot, which spares it a task of its own in `lease/resume.rs`.
//!
//! A connection's own thread reads each reply at once, however busy the application is. Its callers
//! would always find it idle, and write their requests one by one. So the connection holds requests
//! back while many callers are about to run.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, RawWakerVTable, Waker};

use parking_lot::Mutex;
use tokio::runtime::{Handle, Id};

use crate::runtime::application::ApplicationContext;

/// For fewer callers on a single worker, the extra task would cost more than it saves.
const MIN_RELAYED: usize = 3;

/// From this many callers that have their replies and have yet to run, the runtime counts as busy.
const MIN_BUSY: usize = 4;

/// The sending end of a connection.
pub(crate) trait Batching: Send + Sync + 'static {
    /// Collects new requests until [`Self::send_held`], or for a moment if the callers block their runtime.
    fn hold_requests(&self);

    fn send_held(&self);
}

thread_local! {
    /// The callers that have been woken inside [`Relay::batch`].
    static BATCH: RefCell<Option<Vec<CallerWaker>>> = const { RefCell::new(None) };
    static HAS_WOKEN: Cell<bool> = const { Cell::new(false) };
}

/// The waker of a call that awaits a reply.
#[derive(Debug)]
pub(crate) struct CallerWaker {
    waker: Waker,
    runtime: Option<Id>,
}

impl CallerWaker {
    /// Stores the waker of `context` in `slot`, unless it is there already.
    pub(crate) fn register(slot: &mut Option<Self>, context: &Context<'_>) {
        if slot
            .as_ref()
            .is_none_or(|it| !it.waker.will_wake(context.waker()))
        {
            *slot = Some(Self {
                waker: context.waker().clone(),
                runtime: Handle::try_current().ok().map(|it| it.id()),
            });
        }
    }

    /// Wakes the caller now, or at the end of the current batch.
    pub(crate) fn wake(self) {
        let mut caller = Some(self);
        let _ = BATCH.try_with(|batch| {
            batch
                .borrow_mut()
                .as_mut()
                .map(|it| it.extend(caller.take()))
        });
        if let Some(caller) = caller {
            caller.waker.wake();
        }
    }
}

/// Records that the current call has woken another caller, which may now wait for this thread.
#[inline]
pub(crate) fn record_wake() {
    HAS_WOKEN.set(true);
}

/// Returns true if [`record_wake`] has been called on this thread since the last call.
#[inline]
pub(crate) fn take_wake() -> bool {
    HAS_WOKEN.take()
}

/// Returns true, once, if a [`Relay`] has woken this task. A collision in the table makes it false,
/// which is always safe.
#[inline]
pub(crate) fn take_relayed(waker: &Waker) -> bool {
    let (slot, task) = (relayed_slot(waker), waker.data().addr());
    let is_relayed = task != 0 && slot.load(Ordering::Relaxed) == task;
    if is_relayed {
        slot.store(0, Ordering::Relaxed);
    }
    is_relayed
}

fn relayed_slot(waker: &Waker) -> &'static AtomicUsize {
    const BITS: u32 = 14;
    static TASKS: [AtomicUsize; 1 << BITS] = [const { AtomicUsize::new(0) }; 1 << BITS];
    // Fibonacci hashing, which spreads evenly spaced addresses with few collisions.
    let hash = (waker.data().addr() as u64 / 128).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    &TASKS[(hash >> (u64::BITS - BITS)) as usize]
}

/// Wakes the callers of one connection.
pub(crate) struct Relay {
    /// The runtime that created the router, unless the connection runs there itself.
    runtime: Option<Handle>,
    workers: usize,
    /// Identifies the wakers of tokio's tasks. Other callers, as in `block_on`, have a thread of their
    /// own, and must not wait for a worker.
    task_vtable: &'static RawWakerVTable,
    /// Empty between batches, and kept for its allocation.
    callers: Vec<CallerWaker>,
    relayed: Arc<Mutex<Relayed>>,
}

#[derive(Default)]
struct Relayed {
    wakers: Vec<Waker>,
    /// The tasks that have been spawned to wake them, and have yet to run.
    tasks: usize,
}

impl Relayed {
    /// Ends one task, and returns how many callers it has woken.
    fn wake_all(&mut self) -> usize {
        self.tasks -= 1;
        let count = self.wakers.len();
        for waker in self.wakers.drain(..) {
            relayed_slot(&waker).store(waker.data().addr(), Ordering::Relaxed);
            waker.wake();
        }
        count
    }
}

impl Relay {
    /// Must be awaited directly by a background task.
    pub(crate) async fn new() -> Self {
        let runtime = ApplicationContext::current()
            .runtime
            .filter(|it| it.id() != Handle::current().id());
        Self {
            workers: runtime.as_ref().map_or(0, |it| it.metrics().num_workers()),
            runtime,
            task_vtable: poll_fn(|context| Poll::Ready(context.waker().vtable())).await,
            callers: Vec::new(),
            relayed: Arc::default(),
        }
    }

    /// Runs `deliver`, and then wakes the callers that it has answered.
    pub(crate) fn batch(&mut self, sender: &Arc<impl Batching>, deliver: impl FnOnce()) {
        let Some(runtime) = &self.runtime else {
            return deliver();
        };
        BATCH.set(Some(std::mem::take(&mut self.callers)));
        // The batch ends even in a panic, because other routers share the thread.
        let open = scopeguard::guard(&mut self.callers, |it| {
            *it = BATCH.take().unwrap_or_default()
        });
        deliver();
        drop(open);
        let is_its_task = |it: &CallerWaker| {
            it.runtime == Some(runtime.id()) && std::ptr::eq(it.waker.vtable(), self.task_vtable)
        };
        let min = if self.workers > 1 { 1 } else { MIN_RELAYED };
        if self.callers.iter().filter(|it| is_its_task(it)).count() >= min {
            let tasks = self.callers.extract_if(.., |it| is_its_task(it));
            let mut relayed = self.relayed.lock();
            relayed.wakers.extend(tasks.map(|it| it.waker));
            if relayed.wakers.len() >= MIN_BUSY {
                sender.hold_requests();
            }
            // A task may be stuck behind blocking code, so up to one for each worker is pending.
            if relayed.tasks < self.workers {
                relayed.tasks += 1;
                drop(relayed);
                let (relayed, sender) = (Arc::clone(&self.relayed), Arc::clone(sender));
                runtime.spawn(async move {
                    let woken = relayed.lock().wake_all();
                    if woken >= MIN_BUSY {
                        requeue().await;
                        sender.send_held();
                    }
                });
            }
        }
        self.callers.drain(..).for_each(|it| it.waker.wake());
    }

    /// Frees the capacity that a burst has left.
    pub(crate) fn shrink(&mut self) {
        self.callers.shrink_to_fit();
        self.relayed.lock().wakers.shrink_to_fit();
    }
}

/// Moves the current task to the back of its worker's queue. Unlike after `yield_now`, another worker
/// can take it from there if the next task blocks.
async fn requeue() {
    let mut has_yielded = false;
    poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
