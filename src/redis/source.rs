//! The token of a fenced call, and the lease that it belongs to.

use std::sync::Arc;

use crate::acquire::election::Term;
use crate::acquire::permits::PermitGuard;
use crate::blocking;
use crate::lease::guard::Guard;
use crate::lease::state::Lease;
use crate::proto::lease::Fence;
use crate::proto::time::Instant;

/// The fencing token of a [fenced](super::Fenced::fenced) call: a reference to a guard, a term or a permit,
/// or a bare [`Fence`].
///
/// **Pass the guard if you have it.** A guard knows when its lease has ended, so a write that is sent after that is
/// rejected even if the fence key has expired or been evicted. A bare token is then accepted.
#[derive(Clone, Debug)]
pub struct FenceSource {
    fence: Fence,
    lease: Option<Arc<Lease>>,
}

impl FenceSource {
    pub(super) fn fence(&self) -> Fence {
        self.fence
    }

    pub(super) fn is_guard(&self) -> bool {
        self.lease.is_some()
    }

    /// Returns true if the lease is known to have ended by `now`.
    pub(super) fn has_ended(&self, now: Instant) -> bool {
        let lease = self.lease.as_ref();
        lease.is_some_and(|lease| lease.loss(now).is_some())
    }
}

impl From<Fence> for FenceSource {
    fn from(fence: Fence) -> Self {
        Self { fence, lease: None }
    }
}

impl From<&Guard> for FenceSource {
    fn from(guard: &Guard) -> Self {
        Self {
            fence: guard.fence(),
            lease: Some(Arc::clone(guard.lease())),
        }
    }
}

/// Uses the lowest-numbered permit.
impl From<&PermitGuard> for FenceSource {
    fn from(permit: &PermitGuard) -> Self {
        permit.first().into()
    }
}

macro_rules! from_deref {
    ($($guard:ty),*) => {$(
        impl From<&$guard> for FenceSource {
            fn from(guard: &$guard) -> Self {
                Self::from(&**guard)
            }
        }
    )*};
}

from_deref!(Term, blocking::Guard, blocking::PermitGuard);
