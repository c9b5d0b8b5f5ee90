//! Wakes the callers that await replies.
//!
//! A task that is woken from another thread goes through its runtime's shared queue. That can cost
//! a system call each time, and a busy runtime takes only one task from there in a few dozen. So after
//! a batch of replies, a connection spawns one task that wakes the callers inside their runtime.
//!
//! This applies to every caller that waits on one of that runtime's workers. A caller with a waker of its own
//! may be in a stream, or in another executor that blocks the worker. So if no worker comes for a moment, the
//! connection wakes such callers itself until one does. A task gains nothing from that, and would starve in the
//! shared queue of a runtime that is merely busy.
//!
//! A connection's own thread reads each reply at once, however busy the application is. Its callers
//! would always find it idle, and write their requests one by one. So the connection holds requests
//! back while many callers are about to run.

use std::cell::RefCell;
use std::future::poll_fn;
use std::mem::replace;
use std::sync::Arc;
use std::task::{Context, Poll, RawWakerVTable, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::{Handle, Id};
use tokio::time::{Instant, sleep_until};

use crate::runtime::application::ApplicationContext;
use crate::runtime::{helper, worker};

/// For fewer replies, the extra task would cost more than it saves.
const MIN_BATCH: usize = 3;

/// From this many callers that have their replies and have yet to run, the runtime counts as busy.
const MIN_BUSY: usize = 4;

/// How long callers with wakers of their own wait for a worker. The timer adds up to 2 ms.
const WORKER_TIMEOUT: Duration = Duration::from_millis(1);

/// The sending end of a connection.
pub(crate) trait Batching: Send + Sync + 'static {
    /// Collects new requests until [`Self::send_held`], or for a moment if the callers block their runtime.
    fn hold_requests(&self);

    fn send_held(&self);
}

thread_local! {
    /// Inside [`Relay::batch`], whom it relays. Also the callers that it has answered.
    static BATCH: RefCell<(Option<Audience>, Vec<Waker>)> = const { RefCell::new((None, Vec::new())) };
}

#[derive(Clone, Copy)]
struct Audience {
    runtime: Id,
    tasks: TaskWakers,
    is_only_tasks: bool,
}

/// Recognizes the wakers of tokio's tasks.
#[derive(Clone, Copy)]
struct TaskWakers(&'static RawWakerVTable);

impl TaskWakers {
    fn include(self, waker: &Waker) -> bool {
        std::ptr::eq(waker.vtable(), self.0)
    }
}

/// The caller that awaits a reply, if any.
#[derive(Debug, Default)]
pub(crate) struct Caller {
    waker: Option<Waker>,
    /// The runtime on whose worker it waits.
    runtime: Option<Id>,
}

impl Caller {
    pub(crate) fn register(&mut self, context: &Context<'_>) {
        if !(self.waker.as_ref()).is_some_and(|it| it.will_wake(context.waker())) {
            self.waker = Some(context.waker().clone());
            let task = tokio::task::try_id().filter(|_| worker::is_current());
            self.runtime = task.and_then(|_| Some(Handle::try_current().ok()?.id()));
        }
    }

    /// Adds the caller to the current batch, or else returns its waker.
    #[must_use = "wake it outside of all mutexes"]
    pub(crate) fn answer(&mut self) -> Option<Waker> {
        let mut waker = Some(self.waker.take()?);
        let _ = BATCH.try_with(|batch| {
            let (audience, wakers) = &mut *batch.borrow_mut();
            let audience = audience.filter(|it| Some(it.runtime) == self.runtime);
            wakers.extend(waker.take_if(|waker| {
                audience.is_some_and(|it| !it.is_only_tasks || it.tasks.include(waker))
            }));
        });
        waker
    }
}

/// Wakes the callers of one connection.
pub(crate) struct Relay {
    /// The runtime that created the router, unless the connection runs there itself.
    runtime: Option<Handle>,
    tasks: TaskWakers,
    relayed: Arc<Mutex<Relayed>>,
}

#[derive(Default)]
struct Relayed {
    wakers: Vec<Waker>,
    /// When the oldest of them that is not a task stops waiting for a worker.
    deadline: Option<Instant>,
    has_timer: bool,
    /// The tasks that have been spawned to wake them, and have yet to run.
    tasks: usize,
}

impl Relay {
    /// Must be awaited directly by a background task.
    pub(crate) async fn new() -> Self {
        let runtime = ApplicationContext::current().runtime;
        Self {
            runtime: runtime.filter(|_| helper::must_not_block()),
            tasks: poll_fn(|context| Poll::Ready(TaskWakers(context.waker().vtable()))).await,
            relayed: Arc::default(),
        }
    }

    /// Runs `deliver`, which passes on a number of `replies`, and wakes the callers that it answers.
    pub(crate) fn batch(
        &mut self,
        sender: &Arc<impl Batching>,
        replies: usize,
        deliver: impl FnOnce(),
    ) {
        let Some(runtime) = self.runtime.as_ref().filter(|_| replies >= MIN_BATCH) else {
            return deliver();
        };
        let is_overdue = |it: &Relayed| it.deadline.is_some() && !it.has_timer;
        let audience = Audience {
            runtime: runtime.id(),
            tasks: self.tasks,
            is_only_tasks: is_overdue(&self.relayed.lock()),
        };
        BATCH.with_borrow_mut(|it| it.0 = Some(audience));
        // The batch ends even in a panic, because other routers share the thread.
        scopeguard::defer!(BATCH.with_borrow_mut(|it| it.0 = None));
        deliver();
        if BATCH.with_borrow(|it| it.1.is_empty()) {
            return;
        }
        let mut relayed = self.relayed.lock();
        let are_tasks = BATCH.with_borrow(|it| it.1.iter().all(|it| self.tasks.include(it)));
        BATCH.with_borrow_mut(|it| relayed.wakers.append(&mut it.1));
        if !are_tasks {
            let deadline = || Instant::now() + WORKER_TIMEOUT;
            relayed.deadline.get_or_insert_with(deadline);
            if !replace(&mut relayed.has_timer, true) {
                tokio::spawn(wake_when_overdue(Arc::clone(&self.relayed), self.tasks));
            }
        }
        if relayed.wakers.len() >= MIN_BUSY {
            sender.hold_requests();
        }
        // A task may be stuck behind blocking code, so up to one for each worker is pending.
        if relayed.tasks < runtime.metrics().num_workers() {
            relayed.tasks += 1;
            drop(relayed);
            let task = wake_in_runtime(Arc::clone(&self.relayed), Arc::clone(sender));
            runtime.spawn(task);
        }
    }

    /// Frees the capacity that a burst has left.
    pub(crate) fn shrink(&mut self) {
        BATCH.with_borrow_mut(|it| it.1.shrink_to_fit());
        self.relayed.lock().wakers.shrink_to_fit();
    }
}

async fn wake_in_runtime(relayed: Arc<Mutex<Relayed>>, sender: Arc<impl Batching>) {
    worker::mark();
    let woken = {
        let mut relayed = relayed.lock();
        (relayed.tasks, relayed.deadline) = (relayed.tasks - 1, None);
        relayed.wakers.drain(..).map(Waker::wake).count()
    };
    if woken >= MIN_BUSY {
        // Goes to the back of the worker's queue. Unlike after `yield_now`, another worker can take
        // this task from there if the next one blocks.
        let mut has_yielded = false;
        let requeue = poll_fn(|context| {
            if replace(&mut has_yielded, true) {
                return Poll::Ready(());
            }
            context.waker().wake_by_ref();
            Poll::Pending
        });
        requeue.await;
        sender.send_held();
    }
}

async fn wake_when_overdue(relayed: Arc<Mutex<Relayed>>, tasks: TaskWakers) {
    loop {
        let deadline = {
            let mut relayed = relayed.lock();
            let Some(deadline) = relayed.deadline.filter(|it| Instant::now() < *it) else {
                relayed.has_timer = false;
                let others = relayed.wakers.extract_if(.., |it| !tasks.include(it));
                return others.for_each(Waker::wake);
            };
            deadline
        };
        sleep_until(deadline).await;
    }
}
