//! Gives a router's last requests time to finish when the application's runtime shuts down.
//!
//! That shutdown usually precedes the exit of the process, which does not wait for ringlock's
//! threads. A guard that is dropped at the end of `main` could then leave its key locked.

use std::cell::RefCell;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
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

/// Work that would be lost, or leave something on a server, if the process exited before it was done.
pub(crate) trait Flush: Send + Sync {
    /// Starts what was put off until later, and returns a mark for the work so far. Other runtimes
    /// may keep the router busy, so later work is not awaited.
    fn start_flush(&self) -> u64 {
        0
    }

    fn is_flushed(&self, mark: u64) -> bool;

    /// Returns true if [`EXIT_TIMEOUT`] does not apply.
    fn has_own_timeout(&self) -> bool {
        false
    }

    /// Returns true if guards are left, which the runtime may yet drop.
    fn has_guards(&self) -> bool {
        false
    }
}

type List = Vec<Weak<dyn Flush>>;

/// What one router must flush.
#[derive(Clone, Debug, Default)]
pub(crate) struct ExitWork {
    list: watch::Sender<List>,
    /// The runtimes that have a [`FlushOnDrop`].
    runtimes: Arc<ArcSwap<Vec<Id>>>,
}

impl ExitWork {
    pub(crate) fn add(&self, work: Weak<dyn Flush>) {
        self.list.send_if_modified(|list| {
            list.retain(|it| it.strong_count() > 0);
            list.push(work);
            false
        });
    }

    /// Makes sure that `runtime` has an idle task whose cancellation waits for the work. The task
    /// ends with the last handle. A runtime that is shutting down cancels it at once.
    pub(super) fn flush_at_shutdown_of(&self, runtime: &Handle) {
        if self.runtimes.load().contains(&runtime.id()) {
            return;
        }
        self.runtimes.rcu(|it| [&it[..], &[runtime.id()]].concat());
        let mut flush = FlushOnDrop {
            list: self.list.subscribe(),
            runtimes: Arc::clone(&self.runtimes),
            runtime: runtime.id(),
            origin: ProcessOrigin::current(),
        };
        runtime.spawn(async move { while flush.list.changed().await.is_ok() {} });
    }
}

struct FlushOnDrop {
    list: watch::Receiver<List>,
    runtimes: Arc<ArcSwap<Vec<Id>>>,
    runtime: Id,
    origin: ProcessOrigin,
}

impl Drop for FlushOnDrop {
    fn drop(&mut self) {
        if self.origin.is_forked_child() || self.list.has_changed().is_err() {
            return;
        }
        let is_other = |id: &Id| *id != self.runtime;
        (self.runtimes).rcu(|it| it.iter().copied().filter(is_other).collect::<Vec<_>>());
        let _ = SHUTDOWN.try_with(|shutdown| {
            let mut shutdown = shutdown.borrow_mut();
            shutdown.take_if(|it| it.runtime != self.runtime);
            let shutdown = shutdown.get_or_insert_with(|| Shutdown {
                runtime: self.runtime,
                deadline: Instant::now() + EXIT_TIMEOUT,
                routers: Vec::new(),
                origin: ProcessOrigin::current(),
            });
            // The runtime drops its other tasks in any order, and each of their guards leads here
            // again. Only the last one waits, so that their releases share round trips.
            let work = self.list.borrow().clone();
            if !shutdown
                .routers
                .iter()
                .any(|it| it.same_channel(&self.list))
            {
                shutdown.routers.push(self.list.clone());
            } else if work
                .iter()
                .filter_map(Weak::upgrade)
                .any(|it| it.has_guards())
            {
                return;
            }
            shutdown.wait_for(&work);
        });
    }
}

/// The routers of one runtime, which share a deadline.
struct Shutdown {
    runtime: Id,
    deadline: Instant,
    routers: Vec<watch::Receiver<List>>,
    origin: ProcessOrigin,
}

impl Shutdown {
    fn wait_for(&self, work: &List) {
        // The second round is for what the first has caused, such as the release of a late grant.
        for _ in 0..2 {
            let start = |it: &Weak<dyn Flush>| it.upgrade().map_or(0, |it| it.start_flush());
            let marks: Vec<_> = work.iter().map(start).collect();
            for (work, mark) in work.iter().zip(marks) {
                while work.upgrade().is_some_and(|it| {
                    !it.is_flushed(mark) && (it.has_own_timeout() || Instant::now() < self.deadline)
                }) {
                    #[expect(clippy::disallowed_methods, reason = "delays only the exit")]
                    std::thread::sleep(POLL_INTERVAL);
                }
            }
        }
    }
}

impl Drop for Shutdown {
    /// Waits again when the thread ends. A guard outside of the runtime's tasks hides which one was last.
    fn drop(&mut self) {
        if !self.origin.is_forked_child() {
            let work = self.routers.iter().flat_map(|it| it.borrow().clone());
            self.wait_for(&work.collect());
        }
    }
}
