//! Gives a router's last requests time to finish when the application's runtime shuts down.
//!
//! That shutdown usually precedes the exit of the process, which does not wait for ringlock's
//! threads. A guard that is dropped at the end of `main` could then leave its key locked.

use std::cell::Cell;
use std::sync::Weak;
use std::time::{Duration, Instant};

use tokio::runtime::{Handle, Id};
use tokio::sync::watch;

use crate::runtime::fork::ProcessOrigin;

/// How long servers that do not answer can delay the shutdown of a runtime.
const EXIT_TIMEOUT: Duration = Duration::from_millis(250);

const POLL_INTERVAL: Duration = Duration::from_micros(200);

thread_local! {
    /// The deadline of the runtime that this thread is shutting down. All of its routers share it.
    static DEADLINE: Cell<Option<(Id, Instant)>> = const { Cell::new(None) };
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
        let deadline = match DEADLINE.get() {
            Some((runtime, deadline)) if runtime == self.runtime => deadline,
            _ => Instant::now() + EXIT_TIMEOUT,
        };
        DEADLINE.set(Some((self.runtime, deadline)));
        let list: Vec<_> = self
            .list
            .borrow()
            .iter()
            .filter_map(Weak::upgrade)
            .collect();
        list.iter().for_each(|work| work.start_flush());
        for work in list {
            while !work.is_flushed() && self.has_tasks() && Instant::now() < deadline {
                std::thread::sleep(POLL_INTERVAL);
            }
        }
    }
}
