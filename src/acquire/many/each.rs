//! Acquires several keys independently.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_core::Stream;
use futures_util::stream::{FuturesUnordered, StreamExt};
use ringlock_ring::NodeIndex;
use tokio::task::coop;

use crate::acquire::Acquire;
use crate::acquire::limiter::AttemptLimiter;
use crate::acquire::many::check_count;
use crate::acquire::settings::settings;
use crate::clock;
use crate::error::{Error, Loss};
use crate::lease::guard::Guard;
use crate::lease::leases::Leases;
use crate::proto::lease::{IntoKey, Key};
use crate::proto::time::Instant;

/// A builder that locks each of several keys independently. Change any settings, then either stream
/// the [`outcomes`](Self::outcomes), or await a `Vec<(K, Result<Guard, Error>)>` in the order of
/// the keys.
///
/// The `Vec` arrives only once the slowest key has its result, and the other keys are locked
/// all that time. `attempts(1)` skips the keys that are busy.
///
/// # Errors
/// One result per key: the errors of [`Acquire`]; and, without contacting a node,
/// [`Error::Key`], [`Error::Duplicate`] for a key that occurs earlier in the list,
/// and for all keys [`Error::TooManyKeys`] (more than 16,384). [`Error::Lost`] for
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
        attempts(attempts: u32) ", for each key";
        retry_delay(delay: Duration);
        keep_alive();
        keep_alive_every(interval: Duration);
        max_hold(limit: Duration);
        retain(time: Duration);
        label(label: &str);
        shared() ", for every lease";
        note(note: &str);
    }
}

impl<K> AcquireMany<K> {
    pub(crate) fn new(leases: Arc<Leases>, keys: Vec<K>) -> Self {
        Self {
            each: Acquire::for_many_keys(leases),
            keys,
        }
    }

    /// Returns a stream of the results in completion order. Nothing is sent until it is polled.
    pub fn outcomes(self) -> Outcomes<K>
    where
        K: IntoKey + Clone,
    {
        let mut seen = HashSet::new();
        let mut groups = BTreeMap::<_, Group>::new();
        let mut arrived = VecDeque::new();
        let count = check_count(self.keys.len());
        let view = Arc::clone(&self.each.leases.nodes().view);
        for (index, key) in self.keys.iter().enumerate() {
            let checked = match (&count, self.each.leases.check_key(key.clone())) {
                (Err(error), _) => Err(error.clone()),
                (Ok(()), Err(error)) => Err(error.into()),
                (Ok(()), Ok(key)) if seen.contains(&key) => Err(Error::Duplicate { key }),
                (Ok(()), Ok(key)) => Ok(key),
            };
            match checked {
                Ok(key) => {
                    seen.insert(key.clone());
                    let owner = view.place(&key).nodes().first().copied();
                    groups
                        .entry(owner)
                        .or_default()
                        .open
                        .push_back((index, key));
                }
                Err(error) => arrived.push_back((index, Err(error))),
            }
        }
        Outcomes {
            each: self.each,
            started: clock::now(),
            groups,
            under_way: FuturesUnordered::new(),
            arrived,
            keys: self.keys.into_iter().map(Some).collect(),
        }
    }
}

impl<K: IntoKey + Clone> IntoFuture for AcquireMany<K> {
    type Output = Vec<(K, Result<Guard, Error>)>;
    type IntoFuture = Gathering<K>;

    fn into_future(self) -> Gathering<K> {
        let mut gathered = Vec::new();
        gathered.resize_with(self.keys.len(), || None);
        Gathering {
            outcomes: self.outcomes(),
            gathered,
        }
    }
}

type Underway = Pin<Box<dyn Future<Output = (usize, Result<Guard, Error>)> + Send>>;

/// A stream of the results of an [`AcquireMany`] in completion order, with an inherent
/// [`next`](Self::next) method.
///
/// The stream makes progress only while it is polled. Move long work on a lease to a separate task.
#[must_use = "an acquire does nothing until it is awaited"]
pub struct Outcomes<K> {
    each: Acquire,
    started: Instant,
    groups: BTreeMap<Option<NodeIndex>, Group>,
    /// Bounded by the number of keys; attempts are bounded by their groups'
    /// permits.
    under_way: FuturesUnordered<Underway>,
    /// Results that are not handed out yet, by index of the key.
    arrived: VecDeque<(usize, Result<Guard, Error>)>,
    keys: Vec<Option<K>>,
}

/// The keys of one owner.
#[derive(Default)]
struct Group {
    pace: Arc<AttemptLimiter>,
    /// Keys that have not started, with their index.
    open: VecDeque<(usize, Key)>,
}

impl<K> Outcomes<K> {
    /// Waits for the next result. Returns `None` after the last one.
    ///
    /// # Cancel safety
    /// Cancel safe: results that arrive between two calls are kept for the next.
    pub async fn next(&mut self) -> Option<(K, Result<Guard, Error>)> {
        std::future::poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }

    fn poll_arrival(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<(usize, Result<Guard, Error>)>> {
        loop {
            // Takes in every result that has arrived, so that leases with keep-alive
            // are extended and there is room for other attempts.
            loop {
                match self.under_way.poll_next_unpin(context) {
                    Poll::Ready(Some(arrival)) => self.arrived.push_back(arrival),
                    _ if self.begin_more() => {}
                    _ => break,
                }
            }
            let Some((index, result)) = self.arrived.pop_front() else {
                return if self.under_way.is_empty() {
                    Poll::Ready(None)
                } else {
                    Poll::Pending
                };
            };
            match result.and_then(|guard| self.check(guard)) {
                // A grant that arrived between two polls was not renewed yet.
                Err(Error::Lost {
                    key,
                    reason: Loss::Expired,
                }) if self.each.renewal().is_some() => self.acquire_again(index, key),
                result => return Poll::Ready(Some((index, result))),
            }
        }
    }

    /// Starts a new call for `key`. The wait counts from now, because a request whose deadline has
    /// passed would time out at once.
    fn acquire_again(&mut self, index: usize, key: Key) {
        let placement = self.each.leases.nodes().view.place(&key);
        let owner = placement.nodes().first().copied();
        let pace = &self.groups.entry(owner).or_default().pace;
        self.under_way
            .push(start(index, self.each.one(key, clock::now(), pace)));
    }

    /// Fails if no work may start under `guard`: the router is shutting down, or the lease has ended.
    fn check(&self, guard: Guard) -> Result<Guard, Error> {
        self.each.leases.lifecycle().check()?;
        let key = guard.key().clone();
        match guard.loss() {
            Some(reason) => Err(Error::Lost { key, reason }),
            None => Ok(guard),
        }
    }

    /// Starts as many acquires as there are permits. Returns true if any were started.
    fn begin_more(&mut self) -> bool {
        let before = self.under_way.len();
        for Group { pace, open } in self.groups.values_mut() {
            let room = open.len().min(pace.window.available_permits());
            for (index, key) in open.drain(..room) {
                self.under_way
                    .push(start(index, self.each.one(key, self.started, pace)));
            }
        }
        self.under_way.len() > before
    }
}

/// Starts the acquire of one key. It is exempt from the task's budget, which the whole call pays.
/// Otherwise it might stop before it takes its place in the window, so that all keys would start at
/// once, and be polled again after every few attempts.
fn start(index: usize, acquire: Acquire) -> Underway {
    let acquiring = coop::unconstrained(acquire.into_future());
    Box::pin(async move { (index, acquiring.await) })
}

/// No field is structurally pinned.
impl<K> Unpin for Outcomes<K> {}

impl<K> Stream for Outcomes<K> {
    type Item = (K, Result<Guard, Error>);

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let budget = std::task::ready!(coop::poll_proceed(context));
        self.poll_arrival(context).map(|arrival| {
            budget.made_progress();
            let (index, result) = arrival?;
            Some((self.keys[index].take()?, result))
        })
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let open: usize = self.groups.values().map(|group| group.open.len()).sum();
        let left = open + self.under_way.len() + self.arrived.len();
        (left, Some(left))
    }
}

/// A future of all results of an [`AcquireMany`], in the order of its keys.
#[must_use = "an acquire does nothing until it is awaited"]
pub struct Gathering<K> {
    outcomes: Outcomes<K>,
    gathered: Vec<Option<Result<Guard, Error>>>,
}

/// No field is structurally pinned.
impl<K> Unpin for Gathering<K> {}

impl<K> Future for Gathering<K> {
    type Output = Vec<(K, Result<Guard, Error>)>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        std::task::ready!(coop::poll_proceed(context)).made_progress();
        let this = self.get_mut();
        while let Some((index, result)) = std::task::ready!(this.outcomes.poll_arrival(context)) {
            this.gathered[index] = Some(result);
        }
        let keys = std::mem::take(&mut this.outcomes.keys);
        let results = std::mem::take(&mut this.gathered);
        let both = keys.into_iter().zip(results);
        let check = |guard| this.outcomes.check(guard);
        Poll::Ready(
            both.filter_map(|(key, result)| Some((key?, result?.and_then(check))))
                .collect(),
        )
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
            .field("under_way", &self.under_way.len())
            .field("arrived", &self.arrived.len())
            .finish_non_exhaustive()
    }
}

impl<K> fmt::Debug for Gathering<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Gathering").field(&self.outcomes).finish()
    }
}
