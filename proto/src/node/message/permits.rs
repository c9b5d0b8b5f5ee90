//! The request for semaphore permits, and the reply if too few are free.

use super::{CurrentHolder, FenceCounterId, ViewId};
use crate::lease::{Key, Permit, Token, Ttl};

/// The input of [`Request::AcquireAny`](super::Request::AcquireAny).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct AcquireAny {
    /// The view by which the client chose this node.
    pub view: ViewId,
    /// The permit to take, or [`Permit::Any`].
    pub key: Key,
    /// How many permits the semaphore has under this view; at most
    /// [`MAX_PERMITS`](crate::lease::MAX_PERMITS).
    pub limit: u16,
    /// The permit at which the search starts, wrapping around at `limit`. If the key names a
    /// specific permit, this is its number.
    pub first: u16,
    /// How many permits to take: all or none.
    pub weight: u16,
    /// The holder's token.
    pub token: Token,
    /// The TTL of the entries.
    pub ttl: Ttl,
    /// The semaphore's fence counter.
    pub slot: FenceCounterId,
    /// The minimum counter value to return.
    pub floor: u64,
}

impl AcquireAny {
    /// Returns all permit numbers in search order.
    pub fn circle(&self) -> impl Iterator<Item = u16> + use<> {
        let (first, limit) = (u32::from(self.first), u32::from(self.limit));
        (first..first + limit).map(move |number| (number % limit) as u16)
    }

    /// Returns the number of candidate permits, starting at [`first`](Self::first).
    pub fn tries(&self) -> u16 {
        match self.key.as_permit() {
            Some(Permit::Number(only)) => u16::from(only < self.limit),
            _ => self.limit,
        }
    }

    /// Returns true if the permit of this number may be taken.
    pub fn may_take(&self, number: u16) -> bool {
        match self.key.as_permit() {
            Some(Permit::Number(only)) => number == only,
            _ => true,
        }
    }
}

/// The state of a semaphore that could not grant the requested permits.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct InUse {
    /// The numbers of the permits that nobody holds, ascending.
    pub free: Vec<u16>,
    /// One of the other holders, and the time until the earliest of their entries expires.
    pub rival: CurrentHolder,
}
