//! Helper threads: the one way off a thread that renews leases.
//!
//! Files, name lookups and the application's code can block for any time. ringlock's threads post
//! such work to a helper, and never wait for it.

use std::cell::Cell;
use std::io;
use std::mem::DropGuard;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak, mpsc};

use parking_lot::Mutex;

use crate::runtime::application::ApplicationContext;
use crate::runtime::fork::PerProcess;
use crate::runtime::{log_queue, signals};

/// Writes the log, and takes the jobs for which the system refuses another thread. So it starts with
/// the first of ringlock's threads, and ends with the last.
pub(crate) static SHARED: Slot = Slot::new();

thread_local! {
    static MUST_NOT_BLOCK: Cell<bool> = const { Cell::new(false) };
}

/// Returns true on ringlock's threads, and inside [`without_blocking`].
#[inline]
pub(crate) fn must_not_block() -> bool {
    MUST_NOT_BLOCK.get()
}

/// Runs `work`, whose events and metrics go to a helper. For ringlock's threads, and for callers
/// that hold a mutex which those threads need.
#[inline]
pub(crate) fn without_blocking<T>(work: impl FnOnce() -> T) -> T {
    let _restore = DropGuard::new(MUST_NOT_BLOCK.replace(true), |it| MUST_NOT_BLOCK.set(it));
    work()
}

/// Queues an event with `text` bytes for the log's helper. Returns false if the queue has reached `limit`.
/// Writes here if there is no helper, as with `on_current_runtime`.
pub(crate) fn post_event(limit: usize, text: usize, write: impl FnOnce() + Send + 'static) -> bool {
    let Some(helper) = SHARED.running() else {
        write();
        return true;
    };
    log_queue::push(limit, text, |position, written| {
        let application = ApplicationContext::current();
        (application.exit_work.last_event).store(position, Ordering::Relaxed);
        helper.post(move || _ = (written, application.with_signals(write)));
    })
}

/// Starts a thread that takes none of the application's signals.
#[expect(clippy::disallowed_methods, reason = "the one place for it")]
pub(super) fn start_thread(name: &str, run: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let thread = std::thread::Builder::new().name(name.into());
    // A thread inherits its mask. If it set the mask itself, a signal could arrive before that.
    signals::Mask::all()
        .apply_during(|| thread.spawn(run))
        .map(drop)
}

type Job = Box<dyn FnOnce() + Send>;

/// A thread that runs jobs in order. It ends when it has neither jobs nor handles.
#[derive(Debug)]
pub(crate) struct Helper(mpsc::Sender<Job>);

impl Helper {
    pub(crate) fn start() -> io::Result<Arc<Self>> {
        let (jobs, queue) = mpsc::channel::<Job>();
        // A subscriber that panics must not lose the later events.
        let run = |job| _ = catch_unwind(AssertUnwindSafe(job));
        start_thread("ringlock-helper", move || queue.into_iter().for_each(run))?;
        Ok(Arc::new(Self(jobs)))
    }

    /// Queues `job`, which will run in the application's context.
    pub(crate) fn post(self: Arc<Self>, job: impl FnOnce() + Send + 'static) {
        // While the job holds a handle, no second helper takes this one's slot and overtakes it.
        let (job, handle) = (ApplicationContext::bind(job), Arc::clone(&self));
        let _ = self.0.send(Box::new(move || _ = (job(), handle)));
    }
}

/// A helper for the whole process, which runs while it has users.
pub(crate) type Slot = PerProcess<Mutex<Weak<Helper>>>;

impl Slot {
    pub(crate) fn running(&self) -> Option<Arc<Helper>> {
        self.get().lock().upgrade()
    }

    pub(crate) fn running_or_start(&self) -> Option<Arc<Helper>> {
        let slot = self.get();
        let mut slot = slot.lock();
        let helper = slot.upgrade().or_else(|| Helper::start().ok());
        helper.inspect(|it| *slot = Arc::downgrade(it))
    }
}
