//! Requests for a refresh of the cluster state, and waiting for its result.

use std::fmt;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::clock;
use crate::error::Error;
use crate::proto::time::Instant;

/// The channel through which callers request a check from the
/// [reconciler](crate::cluster::background::reconciler) and receive its result.
#[derive(Debug)]
pub(crate) struct RefreshSignal {
    wanted: Notify,
    begun: AtomicU64,
    /// The highest epoch whose fence counters need a new range.
    epoch_to_renew: AtomicU32,
    outcome: watch::Sender<RefreshOutcome>,
    /// Has a receiver while the steps that were due at the connect are being taken (M13).
    first_steps: watch::Sender<()>,
    /// Has a receiver while a process that exits must wait for steps, including those.
    exit_steps: watch::Sender<()>,
    outage_hook: OutageHook,
}

/// Called when the first attempt fails on a member that may have to fail over.
#[derive(Default)]
struct OutageHook(Mutex<Option<Box<dyn FnOnce() + Send>>>);

impl fmt::Debug for OutageHook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OutageHook").finish_non_exhaustive()
    }
}

/// The result of a refresh.
#[derive(Clone, Debug, Default)]
pub(crate) struct RefreshOutcome {
    number: u64,
    /// Whether a lagging node adopted the view, and may now grant a request that it rejected.
    pub(crate) made_progress: bool,
    /// Whether another step is due at once.
    pub(crate) has_more: bool,
    /// The error that keeps the router from following the cluster, if any.
    pub(crate) error: Option<Error>,
}

impl Default for RefreshSignal {
    fn default() -> Self {
        Self {
            wanted: Notify::new(),
            begun: AtomicU64::new(0),
            epoch_to_renew: AtomicU32::new(0),
            outcome: watch::Sender::default(),
            first_steps: watch::Sender::default(),
            exit_steps: watch::Sender::default(),
            outage_hook: OutageHook::default(),
        }
    }
}

impl RefreshSignal {
    /// Requests a refresh as soon as possible.
    pub(crate) fn wake(&self) {
        self.wanted.notify_one();
    }

    /// Records that the fence counters of `epoch` need a new range, and wakes the reconciler (B16).
    pub(crate) fn request_renewal(&self, epoch: u32) {
        if self.epoch_to_renew.fetch_max(epoch, Ordering::Relaxed) < epoch {
            self.wake();
        }
    }

    /// Returns the highest epoch whose fence counters need a new range, or 0 if none.
    pub(crate) fn epoch_to_renew(&self) -> u32 {
        self.epoch_to_renew.load(Ordering::Relaxed)
    }

    /// Requests a refresh that starts after this call, and waits for it up to
    /// `deadline`.
    pub(crate) async fn poll(&self, deadline: Option<Instant>) -> Option<RefreshOutcome> {
        let needed = self.begun.load(Ordering::Acquire) + 1;
        let mut over = self.outcome.subscribe();
        self.wake();
        let done = over.wait_for(|refreshed| refreshed.number >= needed);
        let refreshed = clock::within(deadline, done).await?.ok()?;
        Some(refreshed.clone())
    }

    /// Marks the steps that were due at the connect as running, until the result is dropped.
    pub(crate) fn begin_first_steps(&self) -> watch::Receiver<()> {
        self.first_steps.subscribe()
    }

    pub(crate) fn has_first_steps(&self) -> bool {
        !self.first_steps.is_closed()
    }

    pub(crate) async fn await_first_steps(&self, deadline: Instant) {
        if self.has_first_steps() {
            clock::within(Some(deadline), self.first_steps.closed()).await;
        }
    }

    /// Marks steps as running that an exit waits for, until the result is dropped.
    pub(crate) fn begin_exit_steps(&self) -> watch::Receiver<()> {
        self.exit_steps.subscribe()
    }

    /// Ends the wait for a failover that would delay the exit.
    pub(crate) fn cancel_exit_steps(&self) {
        let _hook = self.outage_hook.0.lock().take();
        self.exit_steps.send_replace(());
    }

    pub(crate) async fn await_exit_steps(&self, deadline: Instant) {
        if !self.exit_steps.is_closed() {
            clock::within(Some(deadline), self.exit_steps.closed()).await;
        }
    }

    pub(crate) fn set_outage_hook(&self, hook: impl FnOnce() + Send + 'static) {
        *self.outage_hook.0.lock() = Some(Box::new(hook));
    }

    /// Records that an attempt has failed on a member that may have to fail over.
    pub(crate) fn on_outage(&self) {
        let hook = self.outage_hook.0.lock().take();
        hook.into_iter().for_each(|it| it());
    }

    /// Waits for a refresh request. Returns false if none arrives by `due`.
    pub(crate) async fn wanted(&self, due: Instant) -> bool {
        let wanted = self.wanted.notified();
        clock::within(Some(due), wanted).await.is_some()
    }

    /// Records the start of a refresh.
    pub(crate) fn begin(&self) {
        self.begun.fetch_add(1, Ordering::AcqRel);
    }

    /// Closes the signal. Current and future waiters get [`Error::Closed`].
    pub(crate) fn close(&self) {
        self.outcome.send_replace(RefreshOutcome {
            number: u64::MAX,
            made_progress: false,
            has_more: false,
            error: Some(Error::Closed),
        });
    }

    /// Publishes the result of the current refresh, and wakes its waiters.
    pub(crate) fn finish(&self, made_progress: bool, has_more: bool, error: Option<Error>) {
        self.outcome.send_replace(RefreshOutcome {
            number: self.begun.load(Ordering::Acquire),
            made_progress,
            has_more,
            error,
        });
    }
}
