//! What `exec` holds while the command runs: a lock, or a permit of a semaphore.

use std::pin::Pin;
use std::time::Duration;

use ringlock::{Error, Guard, Instant, Loss, PermitGuard, Released};

use super::clock::now;

pub(super) enum Held {
    Lock(Guard),
    Permit(PermitGuard),
}

/// Calls the same method on either a lock or a permit.
macro_rules! delegate {
    ($held:expr, $method:ident) => {
        match $held {
            Held::Lock(guard) => guard.$method(),
            Held::Permit(permit) => permit.$method(),
        }
    };
}

impl Held {
    /// The number of the permit.
    pub(super) fn slot(&self) -> Option<u16> {
        match self {
            Self::Lock(_) => None,
            Self::Permit(permit) => Some(permit.slot()),
        }
    }

    pub(super) fn fence(&self) -> u64 {
        delegate!(self, fence).get()
    }

    /// Returns the lease deadline on the supervisor's clock, which may differ from the library's
    /// clock after a time adjustment.
    pub(super) fn valid_until(&self) -> Instant {
        now() + self.remaining()
    }

    /// Returns when the command must be gone, on the same clock.
    pub(super) fn stop_by(&self) -> Instant {
        now() + delegate!(self, time_to_stop)
    }

    pub(super) fn remaining(&self) -> Duration {
        delegate!(self, remaining)
    }

    pub(super) fn loss(&self) -> Option<Loss> {
        delegate!(self, loss)
    }

    pub(super) fn lost(&self) -> Pin<Box<dyn Future<Output = Loss> + Send>> {
        match self {
            Self::Lock(guard) => Box::pin(guard.lost()),
            Self::Permit(permit) => Box::pin(permit.lost()),
        }
    }

    pub(super) async fn release(self) -> Result<Released, Error> {
        match self {
            Self::Lock(guard) => guard.release().await,
            Self::Permit(permit) => permit.release().await,
        }
    }
}
