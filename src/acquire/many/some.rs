//! Acquires the free keys of a list, like `SKIP LOCKED` in SQL.

use std::sync::Arc;
use std::time::Duration;

use crate::acquire::many::distinct;
use crate::acquire::many::guard_set::GuardSet;
use crate::acquire::many::search::Search;
use crate::acquire::settings::settings;
use crate::acquire::wrapper::{self, Call};
use crate::acquire::{Acquire, Acquiring};
use crate::error::Error;
use crate::lease::leases::Leases;
use crate::lease::scoped::{Fallible, WithError, flatten, flatten_fallible};
use crate::proto::lease::{IntoKey, Key};
use crate::telemetry::events;
use crate::telemetry::stats::CallMetrics;

/// A builder that locks the first free keys of a list. Change any settings, then await it.
///
/// The call skips a key that is busy, or whose nodes are unavailable, and [`GuardSet::skipped`] says which. Without a
/// [`limit`](Self::limit), it takes one round trip. With one, it locks no more keys than it needs: it looks for free
/// ones first, which takes up to five round trips for a list of 1,000, and more if other callers win the keys that it
/// finds. A node that has stopped answering delays the call by one node timeout.
///
/// A key that another caller of this router is trying to lock comes last, and so does one whose lease another router
/// may [retain](Acquire::retain).
///
/// # Errors
/// If the call gets no key, it returns the error of one, as [`try_acquire`](crate::Router::try_acquire) would: an
/// outage if any key was unavailable, and otherwise [`Error::Contended`].
///
/// [`Error::NoKeys`], [`Error::ZeroLimit`], [`Error::TooManyKeys`] (more than 16,384 different ones, or a list of more
/// than 1,048,576), [`Error::Key`], [`Error::Ttl`]: no node was contacted.
///
/// # Cancel safety
/// Dropping it at any point leaves nothing locked.
#[must_use = "an acquire does nothing until it is awaited"]
#[derive(Clone, Debug)]
pub struct AcquireSome {
    each: Acquire,
    keys: Result<Vec<Key>, Error>,
    limit: usize,
}

settings! {
    [] AcquireSome.each, like Acquire {
        ttl(ttl: Duration) ", for every lease";
        keep_alive() ", for every lease";
        keep_alive_every(interval: Duration) ", for every lease";
        max_hold(limit: Duration) ", for every lease";
        retain(time: Duration) ", for every lease";
        label(label: &str) ", for every lease";
        note(note: &str) ", for every lease";
        class(class: &str);
        cancel_on_loss() ", if any of the leases is lost";
    }
}

impl AcquireSome {
    pub(crate) fn new(leases: Arc<Leases>, keys: impl IntoIterator<Item = impl IntoKey>) -> Self {
        Self {
            keys: distinct(&leases, keys),
            each: Acquire::new(leases, "", true),
            limit: usize::MAX,
        }
    }

    /// Locks at most this many keys. By default the call locks every free key.
    pub fn limit(mut self, keys: usize) -> Self {
        self.limit = keys;
        self
    }

    /// Turns keep-alive on, with the interval that was set, if any.
    pub(crate) fn kept_alive(mut self) -> Self {
        self.each = self.each.kept_alive();
        self
    }

    /// Locks the free keys, runs `work` while it renews their leases, and releases them. If one lease is lost,
    /// all of `work` is stopped.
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

    /// Like [`scope`](Self::scope), but lets `work` finish after a lease is lost; see [`Acquire::with`].
    ///
    /// # Errors
    /// Like [`AcquireAll::with`](crate::AcquireAll::with).
    ///
    /// # Cancel safety
    /// Like [`scope`](Self::scope).
    pub async fn with<T>(
        mut self,
        work: impl AsyncFnOnce(&GuardSet) -> T,
    ) -> Result<T, WithError<T>> {
        self = self.kept_alive();
        GuardSet::with(self.each.on_loss, self.into_future(), work).await
    }

    /// Like [`scope`](Self::scope), for work with any error; see [`Router::run`](crate::Router::run).
    ///
    /// # Errors
    /// Like [`Router::run`](crate::Router::run).
    ///
    /// # Cancel safety
    /// Like [`scope`](Self::scope).
    pub async fn run<T>(
        mut self,
        work: impl AsyncFnOnce(&GuardSet) -> Fallible<T>,
    ) -> Result<T, Error> {
        self.each = self.each.stopping_on_loss();
        flatten_fallible(self.with(work).await)
    }
}

impl Call for AcquireSome {
    type Held = GuardSet;

    fn settings(&self) -> &Acquire {
        &self.each
    }

    fn settings_mut(&mut self) -> &mut Acquire {
        &mut self.each
    }

    fn first_key(&self) -> Option<&Key> {
        self.keys.as_ref().ok()?.first().filter(|_| self.limit > 0)
    }

    fn is_lost(held: &GuardSet) -> bool {
        held.loss().is_some()
    }

    async fn take(&self, metrics: &mut CallMetrics) -> Result<GuardSet, Error> {
        self.each.leases.lifecycle().check()?;
        let keys = self.keys.as_ref().map_err(Error::clone)?;
        if self.limit == 0 {
            return Err(Error::ZeroLimit);
        }
        let started = self.each.limits()?.started;
        let (guards, skipped) = Search::new(&self.each, keys, self.limit).run().await?;
        if guards.is_empty() {
            let errors = skipped.into_iter().map(|(_, error)| error);
            let outage_first = errors.min_by_key(Error::is_contention);
            return Err(outage_first.unwrap_or(Error::NoKeys));
        }
        let mut set = GuardSet::begin(guards, started, metrics);
        set.skipped = skipped.into();
        Ok(set)
    }
}

impl IntoFuture for AcquireSome {
    type Output = Result<GuardSet, Error>;
    type IntoFuture = Acquiring<GuardSet>;

    fn into_future(self) -> Acquiring<GuardSet> {
        let span = events::acquire(self.keys.as_ref().map_or(0, Vec::len), None);
        wrapper::start(self, span, |_| None)
    }
}
