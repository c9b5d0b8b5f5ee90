//! Acquires several keys independently.

use std::collections::HashSet;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_core::Stream;
use futures_util::future::BoxFuture;
use tokio::task::coop;

use crate::acquire::Acquire;
use crate::acquire::many::arrivals::Arrivals;
use crate::acquire::many::gather::gather;
use crate::acquire::many::{MAX_KEYS, MAX_LISTED, check_count};
use crate::acquire::settings::settings;
use crate::clock;
use crate::error::Error;
use crate::lease::guard::Guard;
use crate::lease::leases::Leases;
use crate::proto::lease::{IntoKey, Key};
use crate::runtime::fork::SameProcess;

/// A builder that locks each of several keys independently. Change any settings, then either stream
/// the [`outcomes`](Self::outcomes), or await a `Vec<(K, Result<Guard, Error>)>` in the order of
/// the keys.
///
/// The `Vec` arrives only once the slowest key has its result. The call waits for all keys at once, except where that
/// could deadlock. If a key is held by another multi-key call, by readers or as a retained lease, the call releases the
/// keys that follow that key in byte order, and waits for that key alone. If the key stays busy, the following keys are
/// acquired only during the last tenth of the wait. A call with [`attempts`](Self::attempts) never waits in order. To skip busy keys, use
/// [`try_acquire_some`](crate::Router::try_acquire_some).
///
/// The stream waits for all keys at once. A caller that keeps its guards until the stream ends can deadlock with
/// another one, until their waits end.
///
/// # Errors
/// One result per key: the errors of [`Acquire`]; and, without contacting a node,
/// [`Error::Key`], [`Error::Duplicate`] for a key that occurs earlier in the list,
/// and for all keys [`Error::TooManyKeys`] (more than 16,384; an iterator of unknown length is read no further).
/// [`Error::Lost`] for
/// a lease that ended before the caller took it, such as one with its own [`ttl`](Self::ttl) and no
/// [`keep_alive`](Self::keep_alive). Any other lease is renewed from the stream's next poll, and if it
/// has expired by then, its key is acquired again with a new wait.
/// After a shutdown, leases that were not taken are released and reported as [`Error::Closed`].
///
/// # Cancel safety
/// Dropping it at any point leaves nothing locked except the leases that it has
/// handed out.
#[must_use = "an acquire does nothing until it is awaited"]
pub struct AcquireMany<K> {
    each: Acquire,
    keys: Vec<K>,
}

settings! {
    [K] AcquireMany.each, like Acquire {
        ttl(ttl: Duration);
        wait(wait: Duration) ", for all keys, from the start of the call. Every key gets a full attempt, even if its turn comes later";
        attempts(attempts: u32) ", for each key. `attempts(1)` skips every busy key, also one that this router holds";
        retry_delay(delay: Duration);
        keep_alive();
        keep_alive_every(interval: Duration);
        max_hold(limit: Duration);
        retain(time: Duration);
        label(label: &str);
        shared() ", for every lease";
        note(note: &str);
        class(class: &str);
    }
}

impl<K> AcquireMany<K> {
    pub(crate) fn new(leases: Arc<Leases>, keys: impl IntoIterator<Item = K>) -> Self {
        let keys = keys.into_iter();
        // A list that is too long gets an error for each key, unless it may be endless.
        let length = keys.size_hint().1.filter(|&length| length <= MAX_LISTED);
        Self {
            each: Acquire::for_many_keys(leases),
            keys: keys.take(length.unwrap_or(MAX_KEYS + 1)).collect(),
        }
    }
}

impl<K: IntoKey + Clone> AcquireMany<K> {
    /// Returns a stream of the results in completion order. Nothing is sent until it is polled.
    pub fn outcomes(self) -> Outcomes<K> {
        let checked = self.checked_keys().into_iter().enumerate();
        Outcomes {
            arrivals: Arrivals::new(self.settings(), clock::now(), checked),
            keys: self.keys.into_iter().map(Some).collect(),
        }
    }

    fn checked_keys(&self) -> Vec<Result<Key, Error>> {
        let (count, mut seen) = (check_count(self.keys.len(), MAX_KEYS), HashSet::new());
        let check = |key: &K| {
            count.clone()?;
            let key = self.each.leases.check_key(key.clone())?;
            if !seen.insert(key.clone()) {
                return Err(Error::Duplicate { key });
            }
            Ok(key)
        };
        self.keys.iter().map(check).collect()
    }

    /// Returns the settings of each key. One attempt does not wait behind another caller of this router either,
    /// because the call's other keys would stay locked meanwhile.
    fn settings(&self) -> Acquire {
        let mut each = self.each.clone();
        if each.retry.skips() {
            each.retry.wait.get_or_insert_default();
        }
        each
    }
}

impl<K: IntoKey + Clone> IntoFuture for AcquireMany<K> {
    type Output = Vec<(K, Result<Guard, Error>)>;
    type IntoFuture = Gathering<K>;

    fn into_future(self) -> Gathering<K> {
        let results: BoxFuture<'static, _> = Box::pin(gather(self.settings(), self.checked_keys()));
        Gathering {
            results: SameProcess::new(&self.each.leases.lifecycle().origin, results, Vec::new),
            keys: self.keys,
        }
    }
}

/// A stream of the results of an [`AcquireMany`] in completion order, with an inherent
/// [`next`](Self::next) method.
///
/// The stream makes progress only while it is polled. Move long work on a lease to a separate task.
#[must_use = "an acquire does nothing until it is awaited"]
pub struct Outcomes<K> {
    arrivals: Arrivals,
    keys: Vec<Option<K>>,
}

impl<K> Outcomes<K> {
    /// Waits for the next result. Returns `None` after the last one.
    ///
    /// # Cancel safety
    /// Cancel safe: results that arrive between two calls are kept for the next.
    pub async fn next(&mut self) -> Option<(K, Result<Guard, Error>)> {
        std::future::poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }
}

/// No field is structurally pinned.
impl<K> Unpin for Outcomes<K> {}

impl<K> Stream for Outcomes<K> {
    type Item = (K, Result<Guard, Error>);

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let budget = ready!(coop::poll_proceed(context));
        self.arrivals.poll_next(context).map(|arrival| {
            budget.made_progress();
            let (index, result) = arrival?;
            Some((self.keys[index].take()?, result))
        })
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let left = self.arrivals.len();
        (left, Some(left))
    }
}

/// A future of all results of an [`AcquireMany`], in the order of its keys.
#[must_use = "an acquire does nothing until it is awaited"]
pub struct Gathering<K> {
    /// Yields no results in a forked child.
    results: SameProcess<BoxFuture<'static, Vec<Result<Guard, Error>>>>,
    keys: Vec<K>,
}

/// No field is structurally pinned.
impl<K> Unpin for Gathering<K> {}

impl<K> Future for Gathering<K> {
    type Output = Vec<(K, Result<Guard, Error>)>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        ready!(coop::poll_proceed(context)).made_progress();
        let mut results = ready!(Pin::new(&mut self.results).poll(context)).into_iter();
        let with_result = |key| (key, results.next().unwrap_or(Err(Error::Forked)));
        Poll::Ready(self.keys.drain(..).map(with_result).collect())
    }
}

impl<K: fmt::Debug> fmt::Debug for AcquireMany<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AcquireMany")
            .field("each", &self.each)
            .field("keys", &self.keys)
            .finish_non_exhaustive()
    }
}

impl<K> fmt::Debug for Outcomes<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Outcomes")
            .field("keys", &self.keys.len())
            .field("left", &self.arrivals.len())
            .finish_non_exhaustive()
    }
}

impl<K> fmt::Debug for Gathering<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gathering")
            .field("keys", &self.keys.len())
            .finish_non_exhaustive()
    }
}
