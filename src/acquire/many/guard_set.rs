//! Leases that are held as one.

use std::pin::pin;
use std::time::Duration;
use std::{fmt, mem, slice, vec};

use futures_util::stream::{FuturesUnordered, StreamExt};

use crate::acquire::Acquiring;
use crate::acquire::many::complete;
use crate::clock;
use crate::error::{Error, Loss};
use crate::lease::cancel::{OnLoss, unless_lost};
use crate::lease::guard::{Guard, Released};
use crate::lease::scoped::WithError;
use crate::lease::set_warning::SetWarning;
use crate::proto::lease::{Fence, IntoKey, Key};
use crate::proto::time::Instant;
use crate::runtime::cork::corked;
use crate::telemetry::handles;
use crate::telemetry::stats::CallMetrics;

/// The leases of an [`acquire_all`](crate::Router::acquire_all) or a
/// [`try_acquire_some`](crate::Router::try_acquire_some), held, extended and released as one.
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
/// [`Guard`]. To keep or release them separately, take the set apart with [`into_iter`](Self::into_iter).
#[must_use = "dropping a guard set releases its leases"]
pub struct GuardSet {
    /// Never empty, and sorted by key.
    guards: Vec<Guard>,
    pub(super) skipped: Box<[(Key, Error)]>,
    /// `None` for a single lease.
    warning: Option<SetWarning>,
}

impl GuardSet {
    /// Hands `guards` to the caller of a call that `started` at this time.
    pub(crate) fn begin(guards: Vec<Guard>, started: Instant, metrics: &mut CallMetrics) -> Self {
        let warning = (guards.len() > 1).then(SetWarning::default);
        for guard in &guards {
            guard.lease().share_warning(warning.as_ref());
            guard.begin(None);
        }
        metrics.granted(|| clock::now().saturating_since(started));
        guards.iter().for_each(Guard::announce);
        let skipped = Box::default();
        Self {
            guards,
            skipped,
            warning,
        }
    }

    /// Runs `work` under the set that `acquiring` yields, and releases the set.
    pub(super) async fn with<T>(
        on_loss: OnLoss,
        acquiring: Acquiring<Self>,
        work: impl AsyncFnOnce(&Self) -> T,
    ) -> Result<T, WithError<T>> {
        let guards = acquiring.await.map_err(WithError::NotRun)?;
        let output = unless_lost(guards.as_slice(), on_loss, pin!(work(&guards))).await;
        // If the nodes do not reply, the local clock decides and the scheduler retries the release.
        let (_, lost) = guards.give_back().await;
        WithError::from_work(output, lost)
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

    /// Returns the leases in byte order of their keys.
    pub fn iter(&self) -> slice::Iter<'_, Guard> {
        self.guards.iter()
    }

    /// Returns the keys that [`try_acquire_some`](crate::Router::try_acquire_some) has skipped, in byte order, each
    /// with the reason. [`Error::is_contention`] tells a busy key from an unavailable one.
    ///
    /// A call that has reached its [`limit`](crate::AcquireSome::limit) does not look at every key, and lists only
    /// those that it has found busy or unavailable.
    pub fn skipped(&self) -> &[(Key, Error)] {
        &self.skipped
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
    pub(crate) async fn give_back(mut self) -> (Released, Option<(Key, Loss)>) {
        if self.first().is_forked_child() {
            let key = self.first().key().clone();
            return (Released::Unknown, Some((key, Loss::Forked)));
        }
        let (mut released, mut lost) = (Released::InTime, None);
        let end = |guard: Guard| (guard.key().clone(), guard.end(self.warning.as_ref()));
        let releases: Vec<_> = corked(|| self.guards.drain(..).map(end).collect());
        for (key, release) in releases {
            let (one, loss) = release.await;
            lost = lost.or(loss.map(|reason| (key, reason)));
            // `TooLate` is definite, so it takes precedence over `Unknown`.
            if released != Released::TooLate && one != Released::InTime {
                released = one;
            }
        }
        handles::report_after_call();
        (released, lost)
    }
}

/// Takes the set apart. Each guard is then held, lost and released by itself.
impl IntoIterator for GuardSet {
    type Item = Guard;
    type IntoIter = vec::IntoIter<Guard>;

    fn into_iter(mut self) -> vec::IntoIter<Guard> {
        let own = self.iter().filter(|guard| !guard.is_forked_child());
        own.for_each(|guard| guard.lease().share_warning(None));
        mem::take(&mut self.guards).into_iter()
    }
}

impl<'a> IntoIterator for &'a GuardSet {
    type Item = &'a Guard;
    type IntoIter = slice::Iter<'a, Guard>;

    fn into_iter(self) -> slice::Iter<'a, Guard> {
        self.iter()
    }
}

impl Drop for GuardSet {
    fn drop(&mut self) {
        corked(|| self.guards.clear());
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
