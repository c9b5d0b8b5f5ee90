//! Wakes the callers that await replies.
//!
//! A task that is woken from another thread goes through its runtime's shared queue. That can cost
//! a system call each time, and a busy runtime takes only one task from there in a few dozen. So after
//! a batch of replies, a connection spawns one task that wakes the callers inside their runtime.
//!
//! This applies to every caller that waits on one of that runtime's workers. A [`Nested`] caller may be
//! blocking that worker. So if no worker comes in time, the connection wakes such callers itself until one
//! does. Others gain nothing from that, and would starve in the shared queue of a runtime that is merely busy.
//!
//! A large stream in `main` would be woken by each reply, and park again before the next. So an idle worker wakes
//! its callers too. They need no worker to run, so they never wait for a busy one.
//!
//! A connection's own thread reads each reply at once, however busy the application is. Its callers
//! would always find it idle, and write their requests one by one. So the connection holds requests
//! back while many callers are about to run.

use std::cell::RefCell;
use std::future::poll_fn;
use std::mem::DropGuard;
use std::mem::replace;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::{Handle, Id};
use tokio::time::{Instant, sleep};

use crate::runtime::application::ApplicationContext;
use crate::runtime::helper;
use crate::runtime::worker::{self, Nested, Place};

/// For fewer replies, the extra task would cost more than it saves.
const MIN_BATCH: usize = 3;

/// From this many callers that have their replies and have yet to run, the runtime counts as busy.
const MIN_BUSY: usize = 4;

/// For a smaller stream in `main`, the hop through a worker would cost more than it saves.
const MIN_MAIN_STREAM: usize = 64;

/// How long a nested caller waits for a worker. The timer adds up to 2 ms.
const WORKER_TIMEOUT: Duration = Duration::from_millis(1);

/// The same after its task has yielded. It blocks a worker only if it has moved into another executor since.
const YIELDED_TIMEOUT: Duration = Duration::from_millis(250);

/// The sending end of a connection.
pub(crate) trait Batching: Send + Sync + 'static {
    /// Collects new requests until [`Self::send_held`], or for a moment if the callers block their runtime.
    fn hold_requests(&self);

    fn send_held(&self);
}

thread_local! {
    /// Inside [`Relay::batch`], whom it relays. Also the callers that it has answered.
    static BATCH: RefCell<(Option<Audience>, Answered)> = RefCell::default();
}

#[derive(Clone, Copy)]
struct Audience {
    runtime: Id,
    /// How long nested callers have been waiting for a worker.
    waited: Duration,
    has_idle_worker: bool,
}

/// Callers that have their replies, and have yet to be woken.
#[derive(Default)]
struct Answered {
    tasks: Vec<Waker>,
    nested: Vec<(Waker, Nested)>,
}

impl Answered {
    fn len(&self) -> usize {
        self.tasks.len() + self.nested.len()
    }

    fn shrink(&mut self) {
        self.tasks.shrink_to_fit();
        self.nested.shrink_to_fit();
    }
}

fn is_overdue(caller: &Nested, waited: Duration) -> bool {
    waited >= YIELDED_TIMEOUT || waited >= WORKER_TIMEOUT && !caller.has_yielded()
}

/// The caller that awaits a reply, if any.
#[derive(Debug, Default)]
pub(crate) struct Caller {
    waker: Option<Waker>,
    place: Option<Place>,
}

impl Caller {
    pub(crate) fn register(&mut self, context: &Context<'_>) {
        if !(self.waker.as_ref()).is_some_and(|it| it.will_wake(context.waker())) {
            self.waker = Some(context.waker().clone());
            self.place = Place::current(context.waker());
        }
    }

    /// Adds the caller to the current batch, or else returns its waker.
    #[must_use = "wake it outside of all mutexes"]
    pub(crate) fn answer(&mut self) -> Option<Waker> {
        let mut waker = self.waker.take();
        let Some(place) = self.place.take() else {
            return waker;
        };
        let _ = BATCH.try_with(|batch| {
            let (audience, answered) = &mut *batch.borrow_mut();
            let Some(audience) = audience.filter(|it| it.runtime == place.runtime) else {
                return;
            };
            match place.nested {
                None => answered.tasks.extend(waker.take()),
                Some(caller) if is_overdue(&caller, audience.waited) => {}
                Some(caller)
                    if !place.is_task
                        && (caller.callers() < MIN_MAIN_STREAM || !audience.has_idle_worker) => {}
                Some(caller) => answered.nested.extend(waker.take().zip(Some(caller))),
            }
        });
        waker
    }
}

/// Wakes the callers of one connection.
pub(crate) struct Relay {
    /// The runtime that created the router, unless the connection runs there itself.
    runtime: Option<Handle>,
    relayed: Arc<Mutex<Relayed>>,
}

#[derive(Default)]
struct Relayed {
    callers: Answered,
    /// Since when nested callers have been waiting for a worker.
    since: Option<Instant>,
    has_timer: bool,
    /// The tasks that have been spawned to wake the callers, and have yet to run.
    tasks: usize,
}

impl Relayed {
    fn waited(&self) -> Duration {
        self.since.map_or(Duration::ZERO, |it| it.elapsed())
    }
}

impl Relay {
    /// Must be called by a background task.
    pub(crate) fn new() -> Self {
        let runtime = ApplicationContext::current().runtime;
        Self {
            runtime: runtime.filter(|_| helper::must_not_block()),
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
        let audience = Audience {
            runtime: runtime.id(),
            waited: self.relayed.lock().waited(),
            has_idle_worker: worker::is_any_idle(runtime),
        };
        BATCH.with_borrow_mut(|it| it.0 = Some(audience));
        // The batch ends even in a panic, because other routers share the thread.
        let _end = DropGuard::new((), |()| BATCH.with_borrow_mut(|it| it.0 = None));
        deliver();
        if BATCH.with_borrow(|it| it.1.len() == 0) {
            return;
        }
        let mut relayed = self.relayed.lock();
        BATCH.with_borrow_mut(|(_, answered)| {
            relayed.callers.tasks.append(&mut answered.tasks);
            relayed.callers.nested.append(&mut answered.nested);
        });
        if !relayed.callers.nested.is_empty() {
            relayed.since.get_or_insert_with(Instant::now);
            if !replace(&mut relayed.has_timer, true) {
                tokio::spawn(wake_when_overdue(Arc::clone(&self.relayed)));
            }
        }
        if relayed.callers.len() >= MIN_BUSY {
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
        BATCH.with_borrow_mut(|it| it.1.shrink());
        self.relayed.lock().callers.shrink();
    }
}

async fn wake_in_runtime(relayed: Arc<Mutex<Relayed>>, sender: Arc<impl Batching>) {
    worker::mark();
    let woken = {
        let mut relayed = relayed.lock();
        (relayed.tasks, relayed.since) = (relayed.tasks - 1, None);
        let Answered { tasks, nested } = &mut relayed.callers;
        let wakers = tasks.drain(..).chain(nested.drain(..).map(|it| it.0));
        wakers.map(Waker::wake).count()
    };
    if woken >= MIN_BUSY {
        requeue().await;
        sender.send_held();
    }
}

/// Sends the task to the back of its worker's queue, from where another worker can take it.
///
/// tokio's `yield_now` leaves the waker with the worker until that has nothing else to do. A blocking call
/// inside a task has parked that worker, and would never be polled again.
pub(crate) async fn requeue() {
    let mut has_yielded = false;
    poll_fn(|context| {
        if replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

async fn wake_when_overdue(relayed: Arc<Mutex<Relayed>>) {
    loop {
        sleep(WORKER_TIMEOUT).await;
        let mut relayed = relayed.lock();
        let (waited, nested) = (relayed.waited(), &mut relayed.callers.nested);
        let overdue = nested.extract_if(.., |it| is_overdue(&it.1, waited));
        overdue.for_each(|it| it.0.wake());
        if nested.is_empty() {
            relayed.has_timer = false;
            return;
        }
    }
}
