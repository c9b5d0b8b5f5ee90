//! Runs one acquire for each of many keys, all at once, and yields the results as they arrive.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::stream::{FuturesUnordered, StreamExt};
use ringlock_ring::NodeIndex;
use tokio::task::coop;

use crate::acquire::Acquire;
use crate::acquire::limiter::AttemptLimiter;
use crate::clock;
use crate::error::{Error, Loss};
use crate::lease::guard::Guard;
use crate::lease::leases::Leases;
use crate::proto::lease::Key;
use crate::proto::time::Instant;
use crate::runtime::cork::corked;

/// The index of a key in the caller's list, and its result.
pub(super) type Arrival = (usize, Result<Guard, Error>);

type Underway = Pin<Box<dyn Future<Output = Arrival> + Send>>;

/// The acquires whose results the caller has yet to take.
pub(super) struct Arrivals {
    each: Acquire,
    started: Instant,
    groups: BTreeMap<Option<NodeIndex>, Group>,
    /// Bounded by the number of keys; attempts are bounded by their groups'
    /// permits.
    under_way: FuturesUnordered<Underway>,
    arrived: VecDeque<Arrival>,
}

/// The keys of one owner.
#[derive(Default)]
struct Group {
    pace: Arc<AttemptLimiter>,
    /// Keys that have not started, with their index.
    open: VecDeque<(usize, Key)>,
}

impl Arrivals {
    /// Creates the acquires of `keys`, whose wait counts from `started`. An invalid key has its error instead.
    pub(super) fn new(
        each: Acquire,
        started: Instant,
        keys: impl Iterator<Item = (usize, Result<Key, Error>)>,
    ) -> Self {
        let (mut groups, mut arrived) = (BTreeMap::<_, Group>::new(), VecDeque::new());
        let view = Arc::clone(&each.leases.nodes().view);
        for (index, key) in keys {
            match key {
                Ok(key) => {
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
        Self {
            each,
            started,
            groups,
            under_way: FuturesUnordered::new(),
            arrived,
        }
    }

    /// Returns the number of results that are still to come.
    pub(super) fn len(&self) -> usize {
        let open: usize = self.groups.values().map(|group| group.open.len()).sum();
        open + self.under_way.len() + self.arrived.len()
    }

    pub(super) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Arrival>> {
        loop {
            // Takes in every result that has arrived, so that leases with keep-alive
            // are extended and there is room for other attempts.
            corked(|| {
                loop {
                    match self.under_way.poll_next_unpin(context) {
                        Poll::Ready(Some(arrival)) => self.arrived.push_back(arrival),
                        _ if self.begin_more() => {}
                        _ => break,
                    }
                }
            });
            let Some((index, result)) = self.arrived.pop_front() else {
                return if self.under_way.is_empty() {
                    Poll::Ready(None)
                } else {
                    Poll::Pending
                };
            };
            match result.and_then(|guard| check(&self.each.leases, guard)) {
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

/// Fails if no work may start under `guard`: the router is shutting down, or the lease has ended.
pub(super) fn check(leases: &Leases, guard: Guard) -> Result<Guard, Error> {
    leases.lifecycle().check()?;
    let key = guard.key().clone();
    match guard.loss() {
        Some(reason) => Err(Error::Lost { key, reason }),
        None => Ok(guard),
    }
}
