//! Tracks whether a router is usable. It stops being usable after a shutdown, when its tasks
//! stop, and in a forked child.

use std::sync::atomic::{AtomicU8, Ordering};

use tokio::runtime::{Handle, Id};

use crate::clock::StallAwareTimeout;
use crate::error::Error;
use crate::proto::time::Instant;
use crate::runtime::executor::Executor;
use crate::runtime::fork::ProcessOrigin;

/// The router is open.
const OPEN: u8 = 0;

/// The router was shut down. New operations fail, but held leases continue.
const SHUT: u8 = 1;

/// The background tasks have stopped, so no request or renewal can complete.
const DEAD: u8 = 2;

/// The state that a router's handles and leases share.
#[derive(Debug)]
pub(crate) struct Lifecycle {
    pub(crate) origin: ProcessOrigin,
    /// The runtime of the router's background tasks, if that belongs to the application.
    runtime: Option<Id>,
    /// One of the states above. The value only increases.
    state: AtomicU8,
}

impl Lifecycle {
    /// Creates an open lifecycle for a router whose tasks run on `executor`.
    pub(crate) fn new(executor: &Executor) -> Self {
        Self {
            origin: ProcessOrigin::current(),
            runtime: executor.blockable_runtime(),
            state: AtomicU8::new(OPEN),
        }
    }

    /// Fails unless new operations may start.
    pub(crate) fn check(&self) -> Result<(), Error> {
        self.check_below(SHUT)
    }

    /// Fails unless held leases can still be extended.
    pub(crate) fn check_tasks(&self) -> Result<(), Error> {
        self.check_below(DEAD)
    }

    fn check_below(&self, state: u8) -> Result<(), Error> {
        self.check_origin()?;
        // Sequentially consistent, like `shut`: see `lease/closing/active_calls.rs`.
        if self.state.load(Ordering::SeqCst) >= state {
            return Err(Error::Closed);
        }
        Ok(())
    }

    /// Fails in a forked child of the process that created the router.
    #[inline]
    pub(crate) fn check_origin(&self) -> Result<(), Error> {
        if self.origin.is_forked_child() {
            Err(Error::Forked)
        } else {
            Ok(())
        }
    }

    /// Returns true if the router was shut down, or has lost its tasks.
    #[inline]
    pub(crate) fn is_shut(&self) -> bool {
        self.state.load(Ordering::Acquire) >= SHUT
    }

    /// Refuses new operations from now on.
    pub(crate) fn shut(&self) {
        self.state.fetch_max(SHUT, Ordering::SeqCst);
    }

    /// Records that the tasks are gone.
    pub(crate) fn end(&self) {
        self.state.fetch_max(DEAD, Ordering::AcqRel);
    }

    /// Returns true if the router's tasks are on one runtime of the application, and the caller is
    /// on another. The first may be blocked, so such a caller needs its own timeout.
    pub(crate) fn is_on_other_runtime(&self) -> bool {
        self.runtime
            .is_some_and(|own| Handle::try_current().is_ok_and(|it| it.id() != own))
    }

    /// Awaits `work`, which depends on the router's tasks. On a different runtime, gives up at
    /// `limit` and returns `None`. A pause of the whole process postpones the limit.
    pub(crate) async fn await_tasks<F: Future>(
        &self,
        work: F,
        limit: Instant,
    ) -> Option<F::Output> {
        if self.is_on_other_runtime() {
            // Boxed to keep the future small, because most callers need no timer.
            Box::pin(async { StallAwareTimeout::until(limit).limit(work).await }).await
        } else {
            Some(work.await)
        }
    }
}
