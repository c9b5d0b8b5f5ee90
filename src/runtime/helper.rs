//! Helper threads: the one way off a thread that renews leases.
//!
//! Files, name lookups and the application's code can block for any time. ringlock's threads post
//! such work to a helper, and never wait for it.

use std::cell::Cell;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak, mpsc};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use crate::runtime::application::ApplicationContext;
use crate::runtime::fork::PerProcess;
use crate::runtime::signals;

/// A helper that needs longer than this for its backlog does not keep up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(200);

/// The most jobs that a helper keeps; it drops later ones. A router can lose this many leases at once.
const MAX_BACKLOG: u64 = 1_000_000;

/// Writes the log, and takes the jobs for which the system refuses another thread. So it starts with
/// the first of ringlock's threads, and ends with the last.
pub(crate) static SHARED: Slot = Slot::new();

/// The events that wait for the log. Every call checks this, so it is outside of the mutexes.
static BACKLOG: AtomicUsize = AtomicUsize::new(0);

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
    let _restore = scopeguard::guard(MUST_NOT_BLOCK.replace(true), |it| MUST_NOT_BLOCK.set(it));
    work()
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
pub(crate) struct Helper {
    jobs: mpsc::Sender<Job>,
    progress: Mutex<Progress>,
    has_advanced: Condvar,
}

#[derive(Debug, Default)]
struct Progress {
    posted: u64,
    finished: u64,
    /// Set when a wait has timed out, until the backlog is gone.
    is_behind: bool,
}

impl Helper {
    pub(crate) fn start() -> io::Result<Arc<Self>> {
        let (jobs, queue) = mpsc::channel::<Job>();
        start_thread("ringlock-helper", || {
            queue.into_iter().for_each(|job| job())
        })?;
        Ok(Arc::new(Self {
            jobs,
            progress: Mutex::default(),
            has_advanced: Condvar::new(),
        }))
    }

    /// Queues `job`, which will run in the application's context.
    pub(crate) fn post(self: Arc<Self>, job: impl FnOnce() + Send + 'static) {
        let job = ApplicationContext::bind(job);
        let helper = Arc::clone(&self);
        let mut progress = self.progress.lock();
        if progress.posted - progress.finished >= MAX_BACKLOG {
            return;
        }
        progress.posted += 1;
        let _ = self.jobs.send(Box::new(move || {
            // A subscriber that panics must not lose the later events.
            let _ = catch_unwind(AssertUnwindSafe(job));
            let mut progress = helper.progress.lock();
            progress.finished += 1;
            progress.is_behind &= progress.finished < progress.posted;
            helper.has_advanced.notify_all();
        }));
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

/// Queues `write`, which adds to the log. Runs it here if there is no helper, as with `on_current_runtime`.
pub(crate) fn post_event(write: impl FnOnce() + Send + 'static) {
    let Some(helper) = SHARED.running() else {
        return write();
    };
    let application = ApplicationContext::current();
    BACKLOG.fetch_add(1, Ordering::Relaxed);
    let counted = scopeguard::guard(Arc::clone(&*application.exit_work.events), |_| {
        BACKLOG.fetch_sub(1, Ordering::Release);
    });
    helper.post(move || {
        application.with_signals(write);
        drop(counted);
    });
}

#[inline]
pub(crate) fn has_backlog() -> bool {
    BACKLOG.load(Ordering::Acquire) > 0
}

/// Waits for the jobs that the shared helper has now, unless it does not keep up.
pub(crate) fn catch_up() {
    if let Some(Some(helper)) = has_backlog().then(|| SHARED.running()) {
        let mut progress = helper.progress.lock();
        let target = progress.posted;
        let is_waiting = |it: &mut Progress| it.finished < target && !it.is_behind;
        (helper.has_advanced).wait_while_for(&mut progress, is_waiting, CATCH_UP_TIMEOUT);
        progress.is_behind |= progress.finished < target;
    }
}
