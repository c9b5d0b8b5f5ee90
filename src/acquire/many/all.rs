//! Acquires several keys, all or nothing.

use std::sync::Arc;
use std::time::Duration;

use crate::acquire::many::call::AcquireAllCall;
use crate::acquire::many::guard_set::GuardSet;
use crate::acquire::many::{MAX_KEYS, check_count, distinct};
use crate::acquire::settings::settings;
use crate::acquire::wrapper::{self, Call};
use crate::acquire::{Acquire, Acquiring};
use crate::error::Error;
use crate::lease::leases::Leases;
use crate::lease::scoped::{Fallible, WithError, flatten, flatten_fallible};
use crate::proto::lease::{IntoKey, Key};
use crate::telemetry::events;
use crate::telemetry::stats::CallMetrics;

/// A builder for an all-or-nothing acquire of several keys. Change any settings, then await it.
///
/// The call waits for busy keys in byte order. While it waits for a key, it holds the keys before
/// that one and none after it. Leases that are granted early are extended until all are granted.
/// During an outage of one key's nodes, the call releases all other keys.
///
/// # Errors
/// [`Error::TimedOut`] when the wait is used up; it contains the key that could not
/// be locked and the reason. [`Error::NoKeys`], [`Error::TooManyKeys`] (more than
/// 16,384 different ones, or a list of more than 1,048,576), [`Error::Key`], [`Error::Ttl`]: no node was contacted.
/// On any error, everything that had been locked is released.
///
/// # Cancel safety
/// Dropping it at any point leaves nothing locked.
#[must_use = "an acquire does nothing until it is awaited"]
#[derive(Clone, Debug)]
pub struct AcquireAll {
    each: Acquire,
    keys: Result<Vec<Key>, Error>,
    /// The subset of `keys` to lock in shared mode, sorted.
    shared: Vec<Key>,
}

settings! {
    [] AcquireAll.each, like Acquire {
        ttl(ttl: Duration) ", for every lease";
        wait(wait: Duration)
            ", for all keys together. [`Duration::ZERO`] waits for no holder: it makes one attempt \
             at each key";
        attempts(attempts: u32) ", for each key";
        retry_delay(delay: Duration);
        keep_alive() ", for every lease";
        keep_alive_every(interval: Duration) ", for every lease";
        max_hold(limit: Duration) "; each lease counts from its own attempt";
        retain(time: Duration) ", for every lease";
        label(label: &str) ", for every lease";
        note(note: &str) ", for every lease";
        class(class: &str);
        cancel_on_loss() ", if any of the leases is lost";
    }
}

impl AcquireAll {
    pub(crate) fn new(leases: Arc<Leases>, keys: impl IntoIterator<Item = impl IntoKey>) -> Self {
        Self {
            keys: in_order(&leases, keys),
            shared: Vec::new(),
            each: Acquire::for_many_keys(leases),
        }
    }

    /// Adds keys to lock in shared mode; see [`Acquire::shared`]. A key that is also among the
    /// exclusive keys is locked exclusively.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> Result<(), ringlock::Error> {
    /// # let router = ringlock::Router::in_memory(5).await?;
    /// # async fn transfer() -> ringlock::Result<()> { Ok(()) }
    /// let accounts = router.acquire_all(["account/7", "account/9"]);
    /// accounts.reading(["rates"]).scope(async |_| transfer().await).await?;
    /// # Ok(()) }
    /// ```
    pub fn reading(mut self, keys: impl IntoIterator<Item = impl IntoKey>) -> Self {
        let Ok(own) = &mut self.keys else { return self };
        match in_order(&self.each.leases, keys) {
            Ok(mut shared) => {
                shared.retain(|key| own.binary_search(key).is_err());
                own.extend(shared.iter().cloned());
                own.sort_unstable();
                self.shared.extend(shared);
                self.shared.sort_unstable();
            }
            Err(error) => self.keys = Err(error),
        }
        self
    }

    /// Turns keep-alive on, with the interval that was set, if any.
    pub(crate) fn kept_alive(mut self) -> Self {
        self.each = self.each.kept_alive();
        self
    }

    /// Acquires all keys, runs `work` while it renews their leases, and releases them.
    /// See [`Router::scope`](crate::Router::scope).
    ///
    /// ```
    /// # use ringlock::Fence;
    /// # async fn transfer(_: Option<Fence>, _: Option<Fence>) -> ringlock::Result<()> { Ok(()) }
    /// # #[tokio::main] async fn main() -> ringlock::Result<()> {
    /// # let router = ringlock::Router::in_memory(5).await?;
    /// router
    ///     .acquire_all(["account/7", "account/9"])
    ///     .scope(async |leases| transfer(leases.fence("account/7"), leases.fence("account/9")).await)
    ///     .await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Like [`Router::scope`](crate::Router::scope).
    ///
    /// # Cancel safety
    /// Dropping the future drops `work` and releases what was acquired.
    pub async fn scope<T, E: From<Error>>(
        mut self,
        work: impl AsyncFnOnce(&GuardSet) -> Result<T, E>,
    ) -> Result<T, E> {
        self.each = self.each.stopping_on_loss();
        flatten(self.with(work).await)
    }

    /// Runs `work` under all leases, keeps them alive, and releases them
    /// afterwards; see [`Acquire::with`].
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> Result<(), ringlock::Error> {
    /// # let router = ringlock::Router::in_memory(5).await?;
    /// # async fn transfer() {}
    /// router.acquire_all(["account/7", "account/9"]).with(async |_| transfer().await).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Like [`Acquire::with`]; [`WithError::Lost`] names a key whose lease was over
    /// before `work` was done.
    ///
    /// # Cancel safety
    /// Dropping it drops `work` and releases the leases.
    pub async fn with<T>(
        mut self,
        work: impl AsyncFnOnce(&GuardSet) -> T,
    ) -> Result<T, WithError<T>> {
        self = self.kept_alive();
        GuardSet::with(self.each.on_loss, self.into_future(), work).await
    }

    /// Like [`with`](Self::with), for work that can fail; see
    /// [`Router::run`](crate::Router::run).
    ///
    /// # Errors
    /// Like [`Router::run`](crate::Router::run).
    ///
    /// # Cancel safety
    /// Like [`with`](Self::with).
    pub async fn run<T>(
        mut self,
        work: impl AsyncFnOnce(&GuardSet) -> Fallible<T>,
    ) -> Result<T, Error> {
        self.each = self.each.stopping_on_loss();
        flatten_fallible(self.with(work).await)
    }
}

impl Call for AcquireAll {
    type Held = GuardSet;

    fn settings(&self) -> &Acquire {
        &self.each
    }

    fn settings_mut(&mut self) -> &mut Acquire {
        &mut self.each
    }

    fn first_key(&self) -> Option<&Key> {
        self.keys.as_ref().ok()?.first()
    }

    fn is_lost(held: &GuardSet) -> bool {
        held.loss().is_some()
    }

    fn was_too_slow(error: &Error) -> bool {
        match error {
            Error::TimedOut { last, .. } => Self::was_too_slow(last),
            error => matches!(error, Error::TooSlow { .. }),
        }
    }

    async fn take(&self, metrics: &mut CallMetrics) -> Result<GuardSet, Error> {
        self.each.leases.lifecycle().check()?;
        let keys = self.keys.as_ref().map_err(Error::clone)?;
        match keys.len() {
            0 => return Err(Error::NoKeys),
            given => check_count(given, MAX_KEYS)?,
        }
        let limits = self.each.limits()?;
        let call = AcquireAllCall::new(self.each.clone(), &self.shared, limits);
        let guards = call.lock_all(keys).await?;
        // A key that needed more attempts has recorded them.
        if guards.iter().all(|guard| guard.attempts() == 1) {
            events::attempts(1);
        }
        Ok(GuardSet::begin(guards, limits.started, metrics))
    }
}

impl IntoFuture for AcquireAll {
    type Output = Result<GuardSet, Error>;
    type IntoFuture = Acquiring<GuardSet>;

    fn into_future(self) -> Acquiring<GuardSet> {
        let span = events::acquire(self.keys.as_ref().map_or(0, Vec::len), None);
        wrapper::start(self, span, |_| None)
    }
}

/// Validates, sorts and deduplicates the keys. A common order prevents deadlocks.
fn in_order(
    leases: &Leases,
    keys: impl IntoIterator<Item = impl IntoKey>,
) -> Result<Vec<Key>, Error> {
    let mut keys = distinct(leases, keys)?;
    keys.sort_unstable();
    Ok(keys)
}
