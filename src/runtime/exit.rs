//! Gives a router's last requests time to finish when an application's runtime shuts down.
//!
//! That shutdown usually precedes the exit of the process, which does not wait for ringlock's
//! threads. A guard that is dropped at the end of `main` could then leave its key locked.
//!
//! One runtime at a time waits: the one that has created the router, or else the next one that uses it.

use std::cell::RefCell;
use std::mem::DropGuard;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tokio::runtime::{Handle, Id};
use tokio::sync::watch;

use crate::runtime::fork::ProcessOrigin;
use crate::runtime::{log_queue, worker};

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

/// What one router must flush. Each of its tasks and helper jobs has a handle.
#[derive(Clone, Debug, Default)]
pub(crate) struct ExitWork {
    list: watch::Sender<Vec<Weak<dyn Flush>>>,
    /// The position of the router's last event in the log's queue.
    pub(super) last_event: Arc<AtomicU64>,
    /// Whether a runtime has yet to wait for this work.
    is_awaited: Arc<AtomicBool>,
}

impl ExitWork {
    pub(crate) fn add(&self, work: Weak<dyn Flush>) {
        self.list.send_if_modified(|list| {
            list.retain(|it| it.strong_count() > 0);
            list.push(work);
            false
        });
    }

    /// Unless another runtime will wait, gives the current one an idle task whose cancellation waits for
    /// the work. The task ends with the last clone of this value.
    ///
    /// The shutdown drops the other tasks in any order, so their guards may come here after that wait.
    /// Only the last guard waits again, so that their releases share round trips.
    pub(super) fn flush_at_shutdown(&self, own: &Handle, is_last_guard: impl FnOnce() -> bool) {
        if self.is_awaited.load(SeqCst) {
            return;
        }
        // A blocking call enters the router's `own` runtime.
        let Some(handle) = Handle::try_current().ok().filter(|it| it.id() != own.id()) else {
            return;
        };
        let work = Awaited {
            list: self.list.subscribe(),
            last_event: Arc::clone(&self.last_event),
            runtime: handle.id(),
        };
        if Shutdown::has_begun(work.runtime) {
            return Shutdown::with(work, |shutdown, work| {
                if !std::mem::replace(&mut shutdown.has_late_guards, true) {
                    shutdown.time_left = EXIT_TIMEOUT;
                }
                is_last_guard().then(|| shutdown.finish(work));
            });
        }
        if self.is_awaited.swap(true, SeqCst) {
            return;
        }
        let (origin, is_awaited) = (ProcessOrigin::current(), Arc::clone(&self.is_awaited));
        let mut work = DropGuard::new(work, move |work| {
            if !origin.is_forked_child() && work.list.has_changed().is_ok() {
                // First, so that no guard on another worker relies on a wait that is about to end.
                is_awaited.store(false, SeqCst);
                Shutdown::with(work, Shutdown::finish);
            }
        });
        handle.spawn(async move {
            worker::mark();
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
    runtime: Id,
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
    fn has_begun(runtime: Id) -> bool {
        let is_same = |it: &Self| it.routers[0].runtime == runtime;
        SHUTDOWN.try_with(|it| it.borrow().as_ref().is_some_and(is_same)) == Ok(true)
    }

    /// Adds `work` to this thread's record of its runtime's shutdown, and calls `update` with both.
    fn with(work: Awaited, update: impl FnOnce(&mut Self, &Awaited)) {
        let _ = SHUTDOWN.try_with(|shutdown| {
            let mut shutdown = shutdown.borrow_mut();
            shutdown.take_if(|it| it.routers[0].runtime != work.runtime);
            let shutdown = shutdown.get_or_insert_with(|| Self {
                time_left: EXIT_TIMEOUT,
                has_late_guards: false,
                log_deadline: Instant::now() + log_queue::EXIT_TIMEOUT,
                routers: Vec::new(),
                origin: ProcessOrigin::current(),
            });
            let is_same = |it: &Awaited| it.list.same_channel(&work.list);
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
