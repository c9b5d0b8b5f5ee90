//! Gives a router's last requests time to finish when the application's runtime shuts down.
//!
//! That shutdown usually precedes the exit of the process, which does not wait for ringlock's
//! threads. A guard that is dropped at the end of `main` could then leave its key locked.

use std::cell::RefCell;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use tokio::runtime::{Handle, Id};
use tokio::sync::watch;

use crate::runtime::fork::ProcessOrigin;

/// How long servers that do not answer can delay the shutdown of a runtime.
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

    /// Returns true if [`EXIT_TIMEOUT`] does not apply.
    fn has_own_timeout(&self) -> bool {
        false
    }
}

type List = Vec<Weak<dyn Flush>>;

/// What one router must flush. Each of its tasks has a handle.
#[derive(Clone, Debug, Default)]
pub(crate) struct ExitWork {
    list: watch::Sender<List>,
    /// The application's runtime, once its shutdown has begun.
    ending: Arc<OnceLock<Id>>,
}

impl ExitWork {
    pub(crate) fn add(&self, work: Weak<dyn Flush>) {
        self.list.send_if_modified(|list| {
            list.retain(|it| it.strong_count() > 0);
            list.push(work);
            false
        });
    }

    /// Spawns an idle task on `runtime`, whose cancellation waits for the work. The task ends with
    /// the last handle.
    pub(crate) fn flush_at_shutdown_of(&self, runtime: &Handle) {
        let flush = FlushOnDrop {
            list: self.list.subscribe(),
            ending: Arc::clone(&self.ending),
            runtime: runtime.id(),
            origin: ProcessOrigin::current(),
        };
        runtime.spawn(flush.until_closed());
    }

    /// During the shutdown, makes the current worker wait for the work before it ends. The worker that
    /// has flushed may be gone already.
    pub(crate) fn on_guard_dropped(&self) {
        if let Some(&runtime) = self.ending.get()
            && Handle::try_current().is_ok_and(|it| it.id() == runtime)
        {
            Shutdown::with(runtime, |shutdown| shutdown.add(&self.list.borrow()));
        }
    }
}

struct FlushOnDrop {
    list: watch::Receiver<List>,
    ending: Arc<OnceLock<Id>>,
    runtime: Id,
    origin: ProcessOrigin,
}

impl FlushOnDrop {
    async fn until_closed(mut self) {
        while self.list.changed().await.is_ok() {}
    }

    fn has_tasks(&self) -> bool {
        !self.origin.is_forked_child() && self.list.has_changed().is_ok()
    }
}

impl Drop for FlushOnDrop {
    fn drop(&mut self) {
        if !self.has_tasks() {
            return;
        }
        self.ending.get_or_init(|| self.runtime);
        let work = self.list.borrow().clone();
        work.iter()
            .filter_map(Weak::upgrade)
            .for_each(|it| it.start_flush());
        Shutdown::with(self.runtime, |shutdown| {
            shutdown.wait_for(&work);
            shutdown.add(&work);
        });
    }
}

/// The routers of one runtime, which share a deadline.
struct Shutdown {
    runtime: Id,
    deadline: Instant,
    work: List,
    origin: ProcessOrigin,
}

impl Shutdown {
    /// Calls `update` with this thread's record of the shutdown of `runtime`.
    fn with(runtime: Id, update: impl FnOnce(&mut Self)) {
        let _ = SHUTDOWN.try_with(|shutdown| {
            let mut shutdown = shutdown.borrow_mut();
            shutdown.take_if(|it| it.runtime != runtime);
            update(shutdown.get_or_insert_with(|| Self {
                runtime,
                deadline: Instant::now() + EXIT_TIMEOUT,
                work: List::new(),
                origin: ProcessOrigin::current(),
            }));
        });
    }

    fn add(&mut self, work: &List) {
        for work in work {
            if !self.work.iter().any(|it| it.ptr_eq(work)) {
                self.work.push(Weak::clone(work));
            }
        }
    }

    fn wait_for(&self, work: &List) {
        for work in work {
            while work.upgrade().is_some_and(|it| {
                !it.is_flushed() && (it.has_own_timeout() || Instant::now() < self.deadline)
            }) {
                std::thread::sleep(POLL_INTERVAL);
            }
        }
    }
}

impl Drop for Shutdown {
    /// Waits again when the thread ends, for the guards of tasks that the runtime has dropped later.
    fn drop(&mut self) {
        if !self.origin.is_forked_child() {
            self.wait_for(&self.work);
        }
    }
}
