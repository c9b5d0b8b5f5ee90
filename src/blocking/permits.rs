//! The blocking semaphore API.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use crate::blocking::guard::Held;
use crate::blocking::runtime::BackgroundRuntime;
use crate::error::{Error, Loss};
use crate::lease::guard::Released;
use crate::lease::scoped::{Fallible, WithError, flatten, flatten_fallible};
use crate::proto::lease::{Fence, Key};

/// A semaphore; see [`ringlock::Permits`](crate::Permits).
#[derive(Clone, Debug)]
pub struct Permits {
    permits: crate::Permits,
    home: Arc<BackgroundRuntime>,
}

/// A builder for a blocking acquire of a permit. Set any options, then call [`lock`](Self::lock).
#[must_use = "an acquire does nothing until it locks"]
#[derive(Debug)]
pub struct AcquirePermit {
    pub(super) call: crate::AcquirePermit,
    pub(super) home: Arc<BackgroundRuntime>,
}

/// A held permit. It derefs to the async [`ringlock::PermitGuard`](crate::PermitGuard),
/// which has the methods that do not wait, such as `slot` and `fence`.
///
/// Dropping it releases the permit in the background.
#[must_use = "dropping a permit releases it"]
pub struct PermitGuard(Held<crate::PermitGuard>);

impl Permits {
    pub(super) fn new(home: &Arc<BackgroundRuntime>, permits: crate::Permits) -> Self {
        let home = Arc::clone(home);
        Self { permits, home }
    }

    /// Returns the total number of permits; see
    /// [`ringlock::Permits::limit`](crate::Permits::limit).
    ///
    /// # Errors
    /// Like that method.
    pub fn limit(&self) -> Result<u16, Error> {
        self.permits.limit()
    }

    /// Returns a builder that acquires a permit, waiting if all are in use. Call
    /// [`lock`](AcquirePermit::lock) to run it.
    pub fn acquire(&self) -> AcquirePermit {
        AcquirePermit::new(&self.home, self.permits.acquire())
    }

    /// Returns a builder that acquires a permit only if one is free.
    pub fn try_acquire(&self) -> AcquirePermit {
        AcquirePermit::new(&self.home, self.permits.try_acquire())
    }

    /// Runs `work` under a permit; see [`AcquirePermit::scope`].
    ///
    /// # Errors
    /// Like [`ringlock::Router::scope`](crate::Router::scope).
    pub fn scope<T, E: From<Error>>(
        &self,
        work: impl FnOnce(&PermitGuard) -> Result<T, E>,
    ) -> Result<T, E> {
        self.acquire().scope(work)
    }

    /// Runs `work` under a permit; see [`AcquirePermit::with`].
    ///
    /// # Errors
    /// Like [`AcquirePermit::with`].
    pub fn with<T>(&self, work: impl FnOnce(&PermitGuard) -> T) -> Result<T, WithError<T>> {
        self.acquire().with(work)
    }

    /// Like [`with`](Self::with), for work that can fail; see
    /// [`ringlock::Router::run`](crate::Router::run).
    ///
    /// # Errors
    /// Like [`ringlock::Router::run`](crate::Router::run).
    pub fn run<T>(&self, work: impl FnOnce(&PermitGuard) -> Fallible<T>) -> Result<T, Error> {
        flatten_fallible(self.with(work))
    }
}

impl AcquirePermit {
    /// Acquires the permit, blocking while all are in use.
    ///
    /// # Errors
    /// Like [`ringlock::AcquirePermit`](crate::AcquirePermit).
    pub fn lock(self) -> Result<PermitGuard, Error> {
        let permit = self.home.run(self.call.into_future())??;
        Ok(PermitGuard(Held::new(&self.home, permit)))
    }

    /// Acquires the permit, runs `work` on the calling thread while the permit is renewed, and
    /// releases it.
    ///
    /// # Errors
    /// Like [`ringlock::Router::scope`](crate::Router::scope).
    pub fn scope<T, E: From<Error>>(
        self,
        work: impl FnOnce(&PermitGuard) -> Result<T, E>,
    ) -> Result<T, E> {
        flatten(self.with(work))
    }

    /// Runs `work` on the calling thread while the permit is renewed, then releases the permit.
    ///
    /// # Errors
    /// Like [`ringlock::AcquirePermit::with`](crate::AcquirePermit::with).
    pub fn with<T>(mut self, work: impl FnOnce(&PermitGuard) -> T) -> Result<T, WithError<T>> {
        self.call = self.call.kept_alive();
        let permit = self.lock().map_err(WithError::NotRun)?;
        let output = work(&permit);
        WithError::unless_lost(output, permit.release_and_check())
    }

    /// Like [`with`](Self::with), for work that can fail; see
    /// [`ringlock::Router::run`](crate::Router::run).
    ///
    /// # Errors
    /// Like [`ringlock::Router::run`](crate::Router::run).
    pub fn run<T>(self, work: impl FnOnce(&PermitGuard) -> Fallible<T>) -> Result<T, Error> {
        flatten_fallible(self.with(work))
    }
}

impl PermitGuard {
    /// Blocks until the permit's lease ends, and returns the reason; see
    /// [`ringlock::PermitGuard::lost`](crate::PermitGuard::lost).
    pub fn lost(&self) -> Loss {
        let lost = self.0.home.run(self.0.guard.lost());
        lost.unwrap_or(Loss::Forked)
    }

    /// Extends the permit to one full TTL from now.
    ///
    /// # Errors
    /// Like [`ringlock::PermitGuard::extend`](crate::PermitGuard::extend).
    pub fn extend(&self) -> Result<(), Error> {
        self.0.home.run(self.0.guard.extend())?
    }

    /// Releases the permit.
    ///
    /// # Errors
    /// Like [`ringlock::PermitGuard::release`](crate::PermitGuard::release).
    pub fn release(self) -> Result<Released, Error> {
        self.0.end(crate::PermitGuard::release)?
    }

    /// Releases the permit. Returns its key and the reason if the permit was already lost.
    fn release_and_check(self) -> Option<(Key, Loss)> {
        let key = self.first().key().clone();
        let ended = self.0.end(crate::PermitGuard::give_back);
        ended.unwrap_or(Some((key, Loss::Forked)))
    }
}

impl Deref for PermitGuard {
    type Target = crate::PermitGuard;

    fn deref(&self) -> &crate::PermitGuard {
        &self.0.guard
    }
}

/// If the guard holds several permits, returns the fencing token of the lowest one.
impl From<&PermitGuard> for Fence {
    fn from(permit: &PermitGuard) -> Self {
        permit.fence()
    }
}

impl fmt::Debug for PermitGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.guard.fmt(f)
    }
}
