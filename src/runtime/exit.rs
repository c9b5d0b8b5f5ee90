//! Gives a router's last requests time to finish when the application's runtime shuts down.
//!
//! That shutdown usually precedes the exit of the process, which does not wait for ringlock's
//! threads. A guard that is dropped at the end of `main` could then leave its key locked.

use std::cell::RefCell;
use std::sync::Weak;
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
}

type List = Vec<Weak<dyn Flush>>;

/// What one router must flush. Each of its tasks has a handle.
#[derive(Clone, Debug, Default)]
pub(crate) struct ExitWork(watch::Sender<List>);

impl ExitWork {
    pub(crate) fn add(&self, work: Weak<dyn Flush>) {
        self.0.send_if_modified(|list| {
            list.retain(|it| it.strong_count() > 0);
            list.push(work);
            false
        });
    }

    /// Spawns an idle task on `runtime`, whose cancellation waits for the work. The task ends with
    /// the last handle.
    pub(crate) fn flush_at_shutdown_of(&self, runtime: &Handle) {
        let flush = FlushOnDrop {
            list: self.0.subscribe(),
            runtime: runtime.id(),
            origin: ProcessOrigin::current(),
        };
        runtime.spawn(flush.until_closed());
    }
}

struct FlushOnDrop {
    list: watch::Receiver<List>,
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
        let work = self.list.borrow().clone();
        work.iter()
            .filter_map(Weak::upgrade)
            .for_each(|it| it.start_flush());
        let _ = SHUTDOWN.try_with(|shutdown| {
            let mut shutdown = shutdown.borrow_mut();
            shutdown.take_if(|it| it.runtime != self.runtime);
            let shutdown = shutdown.get_or_insert_with(|| Shutdown {
                runtime: self.runtime,
                deadline: Instant::now() + EXIT_TIMEOUT,
                work: List::new(),
                origin: self.origin.clone(),
            });
            shutdown.wait_for(&work);
            shutdown.work.extend(work);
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
    fn wait_for(&self, work: &List) {
        for work in work {
            while Instant::now() < self.deadline
                && work.upgrade().is_some_and(|it| !it.is_flushed())
            {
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
