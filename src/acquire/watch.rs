//! A stream of a key's successive holders, for display.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_core::Stream;
use futures_util::future::BoxFuture;

use crate::acquire::inspect::{HeldKey, Replies};
use crate::clock;
use crate::error::Error;
use crate::lease::leases::Leases;
use crate::proto::lease::{Holder, Key};
use crate::runtime::fork::SameProcess;

/// The polling interval for a key that is free, or whose nodes cannot notify. A watched key is
/// polled too, because a watch may fail silently.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The minimum time between two polls. A key may change hands thousands of times per second.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A stream of a key's holders; see [`Router::watch`](crate::Router::watch).
#[must_use = "a stream does nothing until it is polled"]
pub struct Holders {
    /// `None` once the stream has ended.
    next: Option<SameProcess<BoxFuture<'static, Step>>>,
}

/// An item, and the state that produces the next one.
type Step = (Result<Option<HeldKey>, Error>, Option<KeyWatch>);

/// The stream's state between two items.
struct KeyWatch {
    leases: Arc<Leases>,
    key: Result<Key, Error>,
    last: Reported,
}

/// The last item that the stream yielded.
#[derive(PartialEq)]
enum Reported {
    Nothing,
    Error,
    Key(Option<Holder>),
}

impl Holders {
    pub(crate) fn new(leases: Arc<Leases>, key: Result<Key, Error>) -> Self {
        let last = Reported::Nothing;
        let next = Some(KeyWatch { leases, key, last }.start());
        Self { next }
    }

    /// Waits for the next item. Returns `None` after a permanent error.
    ///
    /// # Cancel safety
    /// Cancel safe: a change between two calls is reported by the second.
    pub async fn next(&mut self) -> Option<Result<Option<HeldKey>, Error>> {
        poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }
}

impl Stream for Holders {
    type Item = Result<Option<HeldKey>, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(next) = &mut self.next else {
            return Poll::Ready(None);
        };
        let (item, rest) = ready!(Pin::new(next).poll(context));
        self.next = rest.map(KeyWatch::start);
        Poll::Ready(Some(item))
    }
}

impl KeyWatch {
    fn start(self) -> SameProcess<BoxFuture<'static, Step>> {
        let origin = self.leases.lifecycle().origin.clone();
        let step: BoxFuture<'static, _> = Box::pin(self.step());
        SameProcess::new(&origin, step, || (Err(Error::Forked), None))
    }

    /// Polls the key until the result differs from the last item.
    async fn step(mut self) -> Step {
        let key = match &self.key {
            Ok(key) => key.clone(),
            Err(error) => return (Err(error.clone()), None),
        };
        loop {
            let mut found = self.leases.find_holder(&key, Replies::All).await;
            let now = match &found {
                Err(error) if !error.is_transient() => return (found, None),
                Err(_) => Reported::Error,
                Ok(found) => Reported::Key(found.as_ref().map(|held| held.holder.clone())),
            };
            if self.last != now {
                self.last = now;
                if let Ok(Some(held)) = &mut found {
                    self.leases.add_crowd(&key, held).await;
                }
                return (found, Some(self));
            }
            self.wait_for_change(&key, found.ok().flatten()).await;
        }
    }

    /// Waits until the key may have another holder than the one that was `found`.
    async fn wait_for_change(&self, key: &Key, found: Option<HeldKey>) {
        let now = clock::now();
        let view_nodes = self.leases.nodes();
        // W9: a watch reports a key that readers hold as available at once, so poll instead.
        let found = found.filter(|held| !held.holder.is_shared());
        let held_on = found.map(|held| held.on).unwrap_or_default();
        let nodes = view_nodes.handles().iter();
        let mut watches: Vec<_> = nodes
            .filter(|handle| held_on.contains(&handle.name))
            .filter_map(|handle| handle.node.observe(key))
            .collect();
        let changed = poll_fn(|context| {
            let mut watches = watches.iter_mut();
            if watches.any(|watch| Pin::new(watch).poll(context).is_ready()) {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        });
        clock::within(Some(now + POLL_INTERVAL), changed).await;
        clock::sleep_until(now + MIN_POLL_INTERVAL).await;
    }
}

impl fmt::Debug for Holders {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Holders")
            .field("is_over", &self.next.is_none())
            .finish_non_exhaustive()
    }
}
