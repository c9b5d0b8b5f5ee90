//! Builders for blocking acquires.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::acquire::settings::settings;
use crate::blocking::guard::{Guard, GuardSet};
use crate::blocking::permits::AcquirePermit;
use crate::blocking::runtime::BackgroundRuntime;
use crate::error::Error;
use crate::lease::scoped::{Fallible, WithError, flatten, flatten_fallible};
use crate::proto::lease::IntoKey;

/// A builder for a blocking acquire. Set any options, then call [`lock`](Self::lock).
#[must_use = "an acquire does nothing until it locks"]
#[derive(Debug)]
pub struct Acquire {
    call: crate::Acquire,
    home: Arc<BackgroundRuntime>,
}

/// A builder for a blocking, all-or-nothing acquire of several keys. Set any options, then call
/// [`lock`](Self::lock).
#[must_use = "an acquire does nothing until it locks"]
#[derive(Debug)]
pub struct AcquireAll {
    call: crate::AcquireAll,
    home: Arc<BackgroundRuntime>,
}

/// A builder that locks the first free keys of a list. Set any options, then call [`lock`](Self::lock).
#[must_use = "an acquire does nothing until it locks"]
#[derive(Debug)]
pub struct AcquireSome {
    call: crate::AcquireSome,
    home: Arc<BackgroundRuntime>,
}

/// A builder for a blocking acquire of several independent keys. Set any options, then iterate over
/// the results, or call [`lock`](Self::lock).
#[must_use = "an acquire does nothing until it is iterated"]
#[derive(Debug)]
pub struct AcquireMany<K> {
    call: crate::AcquireMany<K>,
    home: Arc<BackgroundRuntime>,
}

/// Defines the constructor of each builder.
macro_rules! calls {
    ($([$($generic:ident)?] $owner:ident;)*) => {$(
        impl$(<$generic>)? $owner$(<$generic>)? {
            pub(super) fn new(home: &Arc<BackgroundRuntime>, call: crate::$owner$(<$generic>)?) -> Self {
                let home = Arc::clone(home);
                Self { call, home }
            }
        }
    )*};
}

calls! {
    [] Acquire;
    [] AcquireAll;
    [] AcquireSome;
    [] AcquirePermit;
    [K] AcquireMany;
}

settings! {
    [] Acquire.call, like Acquire {
        ttl(ttl: Duration);
        wait(wait: Duration);
        attempts(attempts: u32);
        retry_delay(delay: Duration);
        keep_alive();
        keep_alive_every(interval: Duration);
        max_hold(limit: Duration);
        retain(time: Duration);
        label(label: &str);
        shared();
        note(note: &str);
        class(class: &str);
        at_least(time: Duration);
        grace(time: Duration);
    }
    [] AcquireAll.call, like AcquireAll {
        ttl(ttl: Duration);
        wait(wait: Duration);
        attempts(attempts: u32);
        retry_delay(delay: Duration);
        keep_alive();
        keep_alive_every(interval: Duration);
        max_hold(limit: Duration);
        retain(time: Duration);
        label(label: &str);
        reading(keys: impl IntoIterator<Item = impl IntoKey>);
        note(note: &str);
        class(class: &str);
    }
    [] AcquireSome.call, like AcquireSome {
        limit(keys: usize);
        ttl(ttl: Duration);
        keep_alive();
        keep_alive_every(interval: Duration);
        max_hold(limit: Duration);
        retain(time: Duration);
        label(label: &str);
        note(note: &str);
        class(class: &str);
    }
    [] AcquirePermit.call, like AcquirePermit {
        weight(permits: u16);
        ttl(ttl: Duration);
        wait(wait: Duration);
        retry_delay(delay: Duration);
        keep_alive();
        keep_alive_every(interval: Duration);
        max_hold(limit: Duration);
        label(label: &str);
        note(note: &str);
        class(class: &str);
    }
    [K] AcquireMany.call, like AcquireMany {
        ttl(ttl: Duration);
        wait(wait: Duration);
        attempts(attempts: u32);
        retry_delay(delay: Duration);
        keep_alive();
        keep_alive_every(interval: Duration);
        max_hold(limit: Duration);
        retain(time: Duration);
        label(label: &str);
        shared();
        note(note: &str);
        class(class: &str);
    }
}

impl Acquire {
    /// Acquires the lock, blocking while another caller holds it.
    ///
    /// # Errors
    /// Like [`ringlock::Acquire`](crate::Acquire).
    pub fn lock(self) -> Result<Guard, Error> {
        let guard = self.home.run(self.call.into_future())??;
        Ok(Guard::new(&self.home, guard))
    }

    /// Acquires the lock, runs `work` on the calling thread while the lease is renewed, and
    /// releases it.
    ///
    /// # Errors
    /// Like [`ringlock::Router::scope`](crate::Router::scope).
    pub fn scope<T, E: From<Error>>(
        self,
        work: impl FnOnce(&Guard) -> Result<T, E>,
    ) -> Result<T, E> {
        flatten(self.with(work))
    }

    /// Runs `work` on the calling thread while the lease is renewed, then releases the lease.
    ///
    /// # Errors
    /// Like [`ringlock::Acquire::with`](crate::Acquire::with).
    pub fn with<T>(mut self, work: impl FnOnce(&Guard) -> T) -> Result<T, WithError<T>> {
        self.call = self.call.kept_alive();
        let guard = self.lock().map_err(WithError::NotRun)?;
        let output = work(&guard);
        WithError::unless_lost(output, guard.release_and_check())
    }

    /// Like [`with`](Self::with), for work that can fail; see
    /// [`ringlock::Router::run`](crate::Router::run).
    ///
    /// # Errors
    /// Like [`ringlock::Router::run`](crate::Router::run).
    pub fn run<T>(self, work: impl FnOnce(&Guard) -> Fallible<T>) -> Result<T, Error> {
        flatten_fallible(self.with(work))
    }
}

/// Defines the methods that run a builder whose result is a [`GuardSet`].
macro_rules! set_calls {
    ($($owner:ident $lock:literal;)*) => {$(
        impl $owner {
            #[doc = $lock]
            ///
            /// # Errors
            #[doc = concat!("Like [`ringlock::", stringify!($owner), "`](crate::", stringify!($owner), ").")]
            pub fn lock(self) -> Result<GuardSet, Error> {
                let guards = self.home.run(self.call.into_future())??;
                Ok(GuardSet::new(&self.home, guards))
            }

            /// Acquires the keys, runs `work` on the calling thread while their leases are renewed, and
            /// releases them.
            ///
            /// # Errors
            /// Like [`ringlock::Router::scope`](crate::Router::scope).
            pub fn scope<T, E: From<Error>>(
                self,
                work: impl FnOnce(&GuardSet) -> Result<T, E>,
            ) -> Result<T, E> {
                flatten(self.with(work))
            }

            /// Runs `work` on the calling thread while all leases are renewed, then releases them.
            ///
            /// # Errors
            /// Like [`ringlock::AcquireAll::with`](crate::AcquireAll::with).
            pub fn with<T>(mut self, work: impl FnOnce(&GuardSet) -> T) -> Result<T, WithError<T>> {
                self.call = self.call.kept_alive();
                let guards = self.lock().map_err(WithError::NotRun)?;
                let output = work(&guards);
                WithError::unless_lost(output, guards.release_and_check())
            }

            /// Like [`with`](Self::with), for work that can fail; see
            /// [`ringlock::Router::run`](crate::Router::run).
            ///
            /// # Errors
            /// Like [`ringlock::Router::run`](crate::Router::run).
            pub fn run<T>(self, work: impl FnOnce(&GuardSet) -> Fallible<T>) -> Result<T, Error> {
                flatten_fallible(self.with(work))
            }
        }
    )*};
}

set_calls! {
    AcquireAll "Acquires all keys, blocking while other callers hold any of them.";
    AcquireSome "Acquires the free keys.";
}

impl<K: IntoKey + Clone + Send + 'static> AcquireMany<K> {
    /// Returns a result for each key, in the order of the keys, like an awaited
    /// [`ringlock::AcquireMany`](crate::AcquireMany).
    ///
    /// # Errors
    /// [`Error::Forked`]. Every other error is the result of a key.
    #[expect(
        clippy::type_complexity,
        reason = "an alias would hide what the caller gets"
    )]
    pub fn lock(self) -> Result<Vec<(K, Result<Guard, Error>)>, Error> {
        let results = self.home.run(self.call.into_future())?.into_iter();
        let wrap = |guard| Guard::new(&self.home, guard);
        Ok(results
            .map(|(key, result)| (key, result.map(wrap)))
            .collect())
    }
}

impl<K: IntoKey + Clone + Send + 'static> IntoIterator for AcquireMany<K> {
    type Item = (K, Result<Guard, Error>);
    type IntoIter = Outcomes<K>;

    fn into_iter(self) -> Outcomes<K> {
        Outcomes {
            outcomes: self.call.outcomes(),
            home: self.home,
        }
    }
}

/// An iterator over the results of an [`AcquireMany`], in order of completion.
///
/// The acquires make progress only during [`next`](Iterator::next).
#[must_use = "an acquire does nothing until it is iterated"]
pub struct Outcomes<K> {
    outcomes: crate::Outcomes<K>,
    home: Arc<BackgroundRuntime>,
}

impl<K: Send + 'static> Iterator for Outcomes<K> {
    type Item = (K, Result<Guard, Error>);

    fn next(&mut self) -> Option<Self::Item> {
        let next = self.home.run(self.outcomes.next()).ok()?;
        next.map(|(key, result)| (key, result.map(|guard| Guard::new(&self.home, guard))))
    }
}

impl<K> fmt::Debug for Outcomes<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Outcomes").field(&self.outcomes).finish()
    }
}
