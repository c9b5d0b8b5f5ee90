//! Held leases that are extended and released by blocking calls.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use crate::blocking::runtime::BackgroundRuntime;
use crate::error::{Error, Loss};
use crate::lease::guard::Released;
use crate::proto::lease::{Fence, Key};

/// A lease on a key. It derefs to the async [`ringlock::Guard`](crate::Guard), which has
/// the methods that do not wait, such as `fence` and `remaining`.
///
/// Dropping the guard releases the lease in the background.
#[must_use = "dropping a guard releases its lease"]
pub struct Guard(Held<crate::Guard>);

/// Leases on several keys, held together. Derefs to the async
/// [`ringlock::GuardSet`](crate::GuardSet) for the non-blocking methods, such as `fence` and
/// `remaining`.
///
/// Dropping the set releases all leases in the background.
#[must_use = "dropping a guard set releases its leases"]
pub struct GuardSet(Held<crate::GuardSet>);

/// An async guard, and the router that runs its calls.
pub(super) struct Held<G> {
    /// Must be dropped first: dropping the last `home` waits for the release that this starts.
    pub(super) guard: G,
    pub(super) home: Arc<BackgroundRuntime>,
}

impl<G> Held<G> {
    pub(super) fn new(home: &Arc<BackgroundRuntime>, guard: G) -> Self {
        let home = Arc::clone(home);
        Self { guard, home }
    }

    /// Runs a call that consumes the guard.
    pub(super) fn end<T: Send, F>(self, call: impl FnOnce(G) -> F) -> Result<T, Error>
    where
        F: Future<Output = T> + Send,
    {
        self.home.run(call(self.guard))
    }
}

impl Guard {
    pub(super) fn new(home: &Arc<BackgroundRuntime>, guard: crate::Guard) -> Self {
        Self(Held::new(home, guard))
    }

    /// Blocks until the lease ends, and returns the reason; see
    /// [`ringlock::Guard::lost`](crate::Guard::lost).
    pub fn lost(&self) -> Loss {
        let lost = self.0.home.run(self.0.guard.lost());
        lost.unwrap_or(Loss::Forked)
    }

    /// Extends the lease to one full TTL from now.
    ///
    /// # Errors
    /// Like [`ringlock::Guard::extend`](crate::Guard::extend).
    pub fn extend(&self) -> Result<(), Error> {
        self.0.home.run(self.0.guard.extend())?
    }

    /// Extends the lease so that its entries have at least `ttl` left.
    ///
    /// # Errors
    /// Like [`ringlock::Guard::extend_to`](crate::Guard::extend_to).
    pub fn extend_to(&self, ttl: Duration) -> Result<(), Error> {
        self.0.home.run(self.0.guard.extend_to(ttl))?
    }

    /// Downgrades the exclusive lease to a shared (read) lease.
    ///
    /// # Errors
    /// Like [`ringlock::Guard::downgrade`](crate::Guard::downgrade).
    pub fn downgrade(&self) -> Result<(), Error> {
        self.0.home.run(self.0.guard.downgrade())?
    }

    /// Hands the lease over to another process; see
    /// [`ringlock::Guard::hand_over`](crate::Guard::hand_over).
    ///
    /// # Errors
    /// Like [`ringlock::Guard::hand_over`](crate::Guard::hand_over).
    pub fn hand_over(self) -> Result<String, Error> {
        self.0.end(async |guard: crate::Guard| guard.hand_over())?
    }

    /// Releases the lease.
    ///
    /// # Errors
    /// Like [`ringlock::Guard::release`](crate::Guard::release).
    pub fn release(self) -> Result<Released, Error> {
        self.0.end(crate::Guard::release)?
    }

    /// Releases the lease. Returns its key and the reason if the lease was already lost.
    pub(super) fn release_and_check(self) -> Option<(Key, Loss)> {
        let key = self.key().clone();
        let ended = self
            .0
            .end(crate::Guard::release_with_loss)
            .and_then(|ended| ended);
        let loss = ended.map_or(Some(Loss::Forked), |(_, loss)| loss);
        loss.map(|loss| (key, loss))
    }
}

impl GuardSet {
    pub(super) fn new(home: &Arc<BackgroundRuntime>, guards: crate::GuardSet) -> Self {
        Self(Held::new(home, guards))
    }

    /// Blocks until one of the leases ends, and returns its key and the reason; see
    /// [`ringlock::GuardSet::lost`](crate::GuardSet::lost).
    ///
    /// # Errors
    /// [`Error::Forked`].
    pub fn lost(&self) -> Result<(Key, Loss), Error> {
        self.0.home.run(self.0.guard.lost())
    }

    /// Extends every lease to one full TTL from now.
    ///
    /// # Errors
    /// Like [`ringlock::GuardSet::extend`](crate::GuardSet::extend).
    pub fn extend(&self) -> Result<(), Error> {
        self.0.home.run(self.0.guard.extend())?
    }

    /// Releases all leases.
    ///
    /// # Errors
    /// Like [`ringlock::GuardSet::release`](crate::GuardSet::release).
    pub fn release(self) -> Result<Released, Error> {
        self.0.end(crate::GuardSet::release)?
    }

    /// Releases all leases. If any was already lost, returns the key and the reason for one.
    pub(super) fn release_and_check(self) -> Option<(Key, Loss)> {
        let key = self.keys().next().cloned();
        match self.0.end(crate::GuardSet::give_back) {
            Ok((_, lost)) => lost,
            Err(_) => key.map(|key| (key, Loss::Forked)),
        }
    }
}

impl Deref for Guard {
    type Target = crate::Guard;

    fn deref(&self) -> &crate::Guard {
        &self.0.guard
    }
}

impl Deref for GuardSet {
    type Target = crate::GuardSet;

    fn deref(&self) -> &crate::GuardSet {
        &self.0.guard
    }
}

/// Takes the set apart. Each guard is then held, lost and released by itself.
impl IntoIterator for GuardSet {
    type Item = Guard;
    type IntoIter = std::vec::IntoIter<Guard>;

    fn into_iter(self) -> Self::IntoIter {
        let Held { guard: set, home } = self.0;
        Vec::from_iter(set.into_iter().map(|guard| Guard::new(&home, guard))).into_iter()
    }
}

impl<'a> IntoIterator for &'a GuardSet {
    type Item = &'a crate::Guard;
    type IntoIter = std::slice::Iter<'a, crate::Guard>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl From<&Guard> for Fence {
    fn from(guard: &Guard) -> Self {
        guard.fence()
    }
}

impl fmt::Debug for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.guard.fmt(f)
    }
}

impl fmt::Debug for GuardSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.guard.fmt(f)
    }
}
