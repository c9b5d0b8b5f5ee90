//! Gives a router's last requests time to finish when an application's runtime shuts down.
//!
//! That shutdown usually precedes the exit of the process, which does not wait for ringlock's
//! threads. A guard that is dropped at the end of `main` could then leave its key locked.
//!
//! The runtime that has created the router waits for all of its work. Any other runtime may be one of
//! many that come and go, so it waits only for the operations that it has started.

use std::cell::RefCell;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use tokio::runtime::{Handle, Id};
use tokio::sync::watch;

use crate::runtime::fork::ProcessOrigin;
use crate::runtime::{log_queue, wake};

/// How long a shutdown waits for the servers, and how long again for the guards that it drops afterward.
const EXIT_TIMEOUT: Duration = Duration::from_millis(250);

const POLL_INTERVAL: Duration = Duration::from_micros(200);

thread_local! {
    /// The runtime that this thread has last shut down.
    static SHUTDOWN: RefCell<Option<Shutdown>> = const { RefCell::new(None) };
}

/// Work that would leave something on a server if the process exited before it was done.
pub(crate) trait Flush: Send + Sync {
    /// Starts what was put off until later. The router may stay in use.
    fn start_flush(&self) {}

    fn is_flushed(&self) -> bool;

    /// Called after the wait, unless the thread is ending and so must not run the application's code.
    fn finish_flush(&self) {}

    /// Returns true if [`EXIT_TIMEOUT`] does not apply.
    fn has_own_timeout(&self) -> bool {
        false
    }
}

/// Counts unfinished work by its clones.
pub(crate) type Token = Arc<()>;

/// What one router must flush. Each of its tasks and helper jobs has a handle.
#[derive(Clone, Debug)]
pub(crate) struct ExitWork {
    list: watch::Sender<Vec<Weak<dyn Flush>>>,
    /// The position of the router's last event in the log's queue.
    pub(super) last_event: Arc<AtomicU64>,
    pub(crate) runtimes: Arc<Runtimes>,
}

/// The runtimes that have used a router. Each has a task that waits for its shutdown.
#[derive(Debug, Default)]
pub(crate) struct Runtimes {
    creator: Option<Id>,
    all: ArcSwap<Vec<Arc<Runtime>>>,
    /// Whether any but the creator has. Most routers have one runtime, and need not ask for it.
    has_others: AtomicBool,
}

#[derive(Debug)]
struct Runtime {
    id: Id,
    /// `None` for the router's creator.
    operations: Option<Token>,
    is_ending: AtomicBool,
}

impl Runtimes {
    /// Returns the record of runtime `id` if it is new or ending.
    fn add(&self, id: Id) -> Option<Arc<Runtime>> {
        let all = self.all.load();
        if let Some(known) = all.iter().find(|it| it.id == id) {
            return known.is_ending.load(SeqCst).then(|| Arc::clone(known));
        }
        let new = Arc::new(Runtime {
            id,
            operations: (self.creator != Some(id)).then(Token::default),
            is_ending: AtomicBool::new(false),
        });
        self.has_others.fetch_or(new.operations.is_some(), SeqCst);
        let alive = all.iter().filter(|it| !it.is_ending.load(SeqCst));
        let next = Arc::new(alive.chain([&new]).cloned().collect());
        let is_added = Arc::ptr_eq(&all, &self.all.compare_and_swap(&all, next));
        if is_added { Some(new) } else { self.add(id) }
    }

    /// Returns the token for an operation that the current runtime starts, if that will wait for it.
    pub(crate) fn token(&self) -> Option<Token> {
        let runtime = self.has_others.load(SeqCst).then(Handle::try_current)?;
        let (id, all) = (runtime.ok()?.id(), self.all.load());
        all.iter().find(|it| it.id == id)?.operations.clone()
    }
}

impl ExitWork {
    pub(super) fn new(creator: Option<Id>) -> Self {
        Self {
            list: watch::Sender::default(),
            last_event: Arc::default(),
            runtimes: Arc::new(Runtimes {
                creator,
                ..Runtimes::default()
            }),
        }
    }

    pub(crate) fn add(&self, work: Weak<dyn Flush>) {
        self.list.send_if_modified(|list| {
            list.retain(|it| it.strong_count() > 0);
            list.push(work);
            false
        });
    }

    /// Makes sure that `handle` has an idle task whose cancellation waits for the work. The task ends
    /// with the last clone of this value.
    ///
    /// The shutdown drops the other tasks in any order, so their guards may come here after that wait.
    /// Only the last guard waits again, so that their releases share round trips.
    pub(super) fn flush_at_shutdown_of(&self, handle: &Handle, is_last: impl FnOnce() -> bool) {
        let Some(runtime) = self.runtimes.add(handle.id()) else {
            return;
        };
        let work = Awaited {
            list: self.list.subscribe(),
            last_event: Arc::clone(&self.last_event),
            runtime,
        };
        if work.runtime.is_ending.load(SeqCst) {
            return Shutdown::with(work, |shutdown, work| {
                if !std::mem::replace(&mut shutdown.has_late_guards, true) {
                    shutdown.time_left = EXIT_TIMEOUT;
                }
                is_last().then(|| shutdown.finish(work));
            });
        }
        let origin = ProcessOrigin::current();
        let mut work = scopeguard::guard(work, move |work| {
            if !origin.is_forked_child() && work.list.has_changed().is_ok() {
                work.runtime.is_ending.store(true, SeqCst);
                Shutdown::with(work, Shutdown::finish);
            }
        });
        handle.spawn(async move {
            wake::mark_worker();
            while work.list.changed().await.is_ok() {}
        });
    }

    /// Waits until the router's events are in the log.
    pub(crate) fn flush_log(&self) {
        let deadline = Instant::now() + log_queue::EXIT_TIMEOUT;
        log_queue::wait_at_exit(self.last_event.load(SeqCst), deadline);
    }
}

/// The work of one router that one runtime waits for.
#[derive(Clone)]
struct Awaited {
    list: watch::Receiver<Vec<Weak<dyn Flush>>>,
    last_event: Arc<AtomicU64>,
    runtime: Arc<Runtime>,
}

/// The routers of one runtime, which share their timeouts.
struct Shutdown {
    time_left: Duration,
    has_late_guards: bool,
    log_deadline: Instant,
    routers: Vec<Awaited>,
    origin: ProcessOrigin,
}

impl Shutdown {
    /// Adds `work` to this thread's record of its runtime's shutdown, and calls `update` with both.
    fn with(work: Awaited, update: impl FnOnce(&mut Self, &Awaited)) {
        let _ = SHUTDOWN.try_with(|shutdown| {
            let mut shutdown = shutdown.borrow_mut();
            shutdown.take_if(|it| it.routers[0].runtime.id != work.runtime.id);
            let shutdown = shutdown.get_or_insert_with(|| Self {
                time_left: EXIT_TIMEOUT,
                has_late_guards: false,
                log_deadline: Instant::now() + log_queue::EXIT_TIMEOUT,
                routers: Vec::new(),
                origin: ProcessOrigin::current(),
            });
            let is_same = |it: &Awaited| Arc::ptr_eq(&it.runtime, &work.runtime);
            if !shutdown.routers.iter().any(is_same) {
                shutdown.routers.push(work.clone());
            }
            update(shutdown, &work);
        });
    }

    fn finish(&mut self, work: &Awaited) {
        self.wait_for(work);
        let list = work.list.borrow().clone();
        (list.iter().filter_map(Weak::upgrade)).for_each(|it| it.finish_flush());
    }

    fn wait_for(&mut self, work: &Awaited) {
        let deadline = Instant::now() + self.time_left;
        let is_early = || Instant::now() < deadline;
        if let Some(own) = &work.runtime.operations {
            wait_while(|| Token::strong_count(own) > 1 && is_early());
            self.time_left = deadline.saturating_duration_since(Instant::now());
            return;
        }
        let list = work.list.borrow().clone();
        (list.iter().filter_map(Weak::upgrade)).for_each(|it| it.start_flush());
        for work in list {
            let is_due =
                |it: Arc<dyn Flush>| !it.is_flushed() && (it.has_own_timeout() || is_early());
            wait_while(|| work.upgrade().is_some_and(is_due));
        }
        self.time_left = deadline.saturating_duration_since(Instant::now());
        log_queue::wait_at_exit(work.last_event.load(SeqCst), self.log_deadline);
    }
}

impl Drop for Shutdown {
    /// Waits again when the thread ends. A guard outside of the runtime's tasks hides which one was last.
    fn drop(&mut self) {
        if self.has_late_guards && !self.origin.is_forked_child() {
            for work in std::mem::take(&mut self.routers) {
                self.wait_for(&work);
            }
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "delays only the exit")]
fn wait_while(is_due: impl Fn() -> bool) {
    while is_due() {
        std::thread::sleep(POLL_INTERVAL);
    }
}
