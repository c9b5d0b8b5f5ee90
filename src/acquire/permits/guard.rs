//! The guard through which a caller holds permits.

use std::fmt;
use std::time::Duration;

use crate::acquire::many::GuardSet;
use crate::acquire::permits::history::HoldTimer;
use crate::clock;
use crate::error::{Error, Loss};
use crate::lease::guard::{Guard, Released};
use crate::proto::lease::{Fence, Key, Permit};
use crate::proto::time::Instant;

/// A permit of a semaphore, or several that were taken at once.
///
/// Like a lock, the permit is valid while [`remaining`](Self::remaining) is above zero. Dropping
/// the guard releases the permit in the background.
#[must_use = "dropping a permit releases it"]
pub struct PermitGuard {
    leases: GuardSet,
    _timer: HoldTimer,
}

impl PermitGuard {
    /// Creates the guard from the leases of its permits.
    pub(super) fn new(leases: GuardSet, timer: HoldTimer) -> Self {
        Self {
            leases,
            _timer: timer,
        }
    }

    /// Returns the permit's zero-based number, which is below the number of permits. No other
    /// holder has the same number, so it can identify a connection, a port or a license. With
    /// several permits, returns the lowest.
    pub fn slot(&self) -> u16 {
        slot(self.first().key())
    }

    /// Returns the guards of the individual permits.
    pub(super) fn as_slice(&self) -> &[Guard] {
        self.leases.as_slice()
    }

    /// Returns the guard of the lowest-numbered permit.
    pub(crate) fn first(&self) -> &Guard {
        self.leases.first()
    }

    /// Returns the fencing token, which increases with every grant of this [`slot`](Self::slot). A
    /// resource that checks tokens must track the highest one per slot.
    pub fn fence(&self) -> Fence {
        self.first().fence()
    }

    /// Returns each held slot with its fencing token, in ascending order.
    pub fn slots(&self) -> impl Iterator<Item = (u16, Fence)> {
        let fences = self.leases.fences();
        fences.map(|(key, fence)| (slot(key), fence))
    }

    /// Like [`Guard::valid_until`].
    pub fn valid_until(&self) -> Instant {
        self.leases.valid_until()
    }

    /// Like [`Guard::remaining`]. With several permits, returns zero once any of them has ended.
    pub fn remaining(&self) -> Duration {
        self.leases.remaining()
    }

    /// Like [`Guard::deadline`].
    pub fn deadline(&self) -> std::time::Instant {
        clock::deadline(|| self.remaining())
    }

    /// Like [`Guard::time_to_stop`].
    #[doc(hidden)]
    pub fn time_to_stop(&self) -> Duration {
        let times = self.as_slice().iter().map(Guard::time_to_stop);
        times.min().unwrap_or_default()
    }

    /// Returns why the permit has ended, or `None` while it is valid.
    pub fn loss(&self) -> Option<Loss> {
        self.leases.loss().map(|(_, loss)| loss)
    }

    /// Waits until the permit ends, and returns the reason; see [`Guard::lost`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub fn lost(&self) -> impl Future<Output = Loss> + Send + 'static {
        let lost = self.leases.lost();
        async move { lost.await.1 }
    }

    /// Extends the permit by its TTL, from now.
    ///
    /// # Errors
    /// Like [`Guard::extend`].
    ///
    /// # Cancel safety
    /// Like [`Guard::extend`].
    pub async fn extend(&self) -> Result<(), Error> {
        self.leases.extend().await
    }

    /// Releases the permit.
    ///
    /// # Errors
    /// Like [`Guard::release`].
    ///
    /// # Cancel safety
    /// A dropped call still releases the permit.
    pub async fn release(self) -> Result<Released, Error> {
        self.leases.release().await
    }

    /// Releases the permit. Returns its key and the reason if it had already ended.
    pub(crate) async fn give_back(self) -> Option<(Key, Loss)> {
        self.leases.give_back().await.1
    }
}

/// Returns the permit number in `key`.
pub(super) fn slot(key: &Key) -> u16 {
    match key.as_permit() {
        Some(Permit::Number(number)) => number,
        // Unreachable: a granted permit always has a number.
        Some(Permit::Any) | None => u16::MAX,
    }
}

/// Returns the fencing token of the lowest-numbered permit.
impl From<&PermitGuard> for Fence {
    fn from(permit: &PermitGuard) -> Self {
        permit.fence()
    }
}

impl fmt::Debug for PermitGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("PermitGuard").field(&self.leases).finish()
    }
}
