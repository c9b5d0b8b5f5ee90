//! Leases that are held as one.

use std::fmt;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};

use crate::acquire::many::complete;
use crate::clock;
use crate::error::{Error, Loss};
use crate::lease::guard::{Guard, Released};
use crate::proto::lease::{Fence, IntoKey, Key};
use crate::proto::time::Instant;

/// Leases on all keys of an [`acquire_all`](crate::Router::acquire_all), held,
/// extended and released as one.
///
/// The set is valid while [`remaining`](Self::remaining) is above zero, that is,
/// while *every* lease in it is valid. If one is lost, the set is lost. The others
/// stay locked until the set is released or dropped, so that the work on them can
/// be finished.
///
/// Each key has its own [`fence`](Self::fence). A resource that one key guards uses
/// the fence of that key. A resource that several keys guard together must use the
/// fence of one of them, the same for every writer, because the fences of different
/// keys do not compare.
///
/// Dropping the set releases all leases in the background, like dropping a
/// [`Guard`].
#[must_use = "dropping a guard set releases its leases"]
pub struct GuardSet {
    /// Never empty, and sorted by key.
    guards: Vec<Guard>,
}

impl GuardSet {
    pub(crate) fn new(guards: Vec<Guard>) -> Self {
        Self { guards }
    }

    pub(crate) fn as_slice(&self) -> &[Guard] {
        &self.guards
    }

    /// Returns the guard of the first key.
    pub(crate) fn first(&self) -> &Guard {
        &self.guards[0]
    }

    /// Returns the locked keys in byte order.
    pub fn keys(&self) -> impl ExactSizeIterator<Item = &Key> {
        self.guards.iter().map(Guard::key)
    }

    /// Returns the number of locked keys, which is at least one.
    #[expect(clippy::len_without_is_empty, reason = "a set is never empty")]
    pub fn len(&self) -> usize {
        self.guards.len()
    }

    /// Returns the lease of `key`, or `None` if the key is not in this set.
    pub fn get(&self, key: impl IntoKey) -> Option<&Guard> {
        let key = key.into_key().ok()?;
        let index = self.guards.binary_search_by_key(&&key, Guard::key).ok()?;
        Some(&self.guards[index])
    }

    /// Returns the fencing token of `key`, or `None` if the key is not in this set.
    pub fn fence(&self, key: impl IntoKey) -> Option<Fence> {
        self.get(key).map(Guard::fence)
    }

    /// Returns every key with its fencing token, in byte order of the keys.
    pub fn fences(&self) -> impl ExactSizeIterator<Item = (&Key, Fence)> {
        self.guards.iter().map(|guard| (guard.key(), guard.fence()))
    }

    /// Returns when the set expires unless it is extended: the earliest expiry of its leases.
    pub fn valid_until(&self) -> Instant {
        let ends = self.guards.iter().map(Guard::valid_until);
        ends.min().unwrap_or_default()
    }

    /// Returns the time left on the set, or zero once any of its leases has ended.
    pub fn remaining(&self) -> Duration {
        match self.loss() {
            Some(_) => Duration::ZERO,
            None => self.valid_until().saturating_since(clock::now()),
        }
    }

    /// Returns the key of an ended lease and the reason, or `None` while all leases are valid.
    pub fn loss(&self) -> Option<(&Key, Loss)> {
        let mut guards = self.guards.iter();
        guards.find_map(|guard| Some((guard.key(), guard.loss()?)))
    }

    /// Waits until one of the leases is over, and returns its key and the reason;
    /// see [`Guard::lost`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub fn lost(&self) -> impl Future<Output = (Key, Loss)> + Send + 'static {
        let losses = self.guards.iter().map(|guard| {
            let (key, lost) = (guard.key().clone(), guard.lost());
            async move { (key, lost.await) }
        });
        let mut losses: FuturesUnordered<_> = losses.collect();
        async move {
            match losses.next().await {
                Some(first) => first,
                None => std::future::pending().await,
            }
        }
    }

    /// Extends every lease by its ttl, from now.
    ///
    /// # Errors
    /// [`Error::Lost`]: one of the leases is over permanently, and so is the set.
    /// [`Error::NoQuorum`]: too few nodes answered for one of the leases. It stays
    /// valid as long as before, and another extend may succeed.
    ///
    /// # Cancel safety
    /// A dropped call may extend some leases and not others. It never shortens or
    /// releases one.
    pub async fn extend(&self) -> Result<(), Error> {
        extend_each(&self.guards).await
    }

    /// Releases all leases.
    ///
    /// Returns [`Released::TooLate`] if any lease had already ended, and otherwise
    /// [`Released::Unknown`] if too few nodes replied for any lease.
    ///
    /// # Errors
    /// Like [`Guard::release`].
    ///
    /// # Cancel safety
    /// A dropped call still releases the leases.
    pub async fn release(self) -> Result<Released, Error> {
        match self.give_back().await {
            (_, Some((_, Loss::Forked))) => Err(Error::Forked),
            (released, _) => Ok(released),
        }
    }

    /// Like `release`, but also returns the key and reason if a lease had already ended.
    pub(crate) async fn give_back(self) -> (Released, Option<(Key, Loss)>) {
        let (mut released, mut lost) = (Released::InTime, None);
        let give_back = |guard: Guard| async move {
            let key = guard.key().clone();
            (key, guard.release_with_loss().await)
        };
        complete(self.guards.into_iter().map(give_back), |(key, one)| {
            let (one, loss) = one.unwrap_or((Released::Unknown, Some(Loss::Forked)));
            lost = lost.take().or(loss.map(|reason| (key, reason)));
            // `TooLate` is definite, so it takes precedence over `Unknown`.
            if released != Released::TooLate && one != Released::InTime {
                released = one;
            }
        })
        .await;
        (released, lost)
    }
}

/// Extends all `guards`. A lost lease takes precedence over other errors.
pub(crate) async fn extend_each(guards: impl IntoIterator<Item = &Guard>) -> Result<(), Error> {
    let mut outcome = Ok(());
    let extends = guards.into_iter().map(Guard::extend);
    complete(extends, |one| {
        if outcome.is_ok() || matches!(one, Err(Error::Lost { .. })) {
            outcome = one;
        }
    })
    .await;
    outcome
}

impl fmt::Debug for GuardSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(&self.guards).finish()
    }
}
