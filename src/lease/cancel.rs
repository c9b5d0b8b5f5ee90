//! Stops a scope's work when its lease is lost.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};

use crate::clock;
use crate::error::Loss;
use crate::lease::guard::Guard;
use crate::lease::resume::SameProcess;
use crate::proto::lease::Key;
use crate::proto::time::Instant;

/// Polls `work` until it finishes, or until the lease of one of `guards` ends. The leases must have
/// keep-alive. Without guards, this is the same as awaiting `work`.
pub(crate) fn unless_lost<F: Future>(
    guards: &[Guard],
    mut work: Pin<&mut F>,
) -> impl Future<Output = Result<F::Output, (Key, Loss)>> {
    let mut watch: Option<LossWatch<'_>> = None;
    poll_fn(move |context| {
        if let Some(lost) = watch.as_mut().and_then(|it| it.poll(context)) {
            return Poll::Ready(Err(lost));
        }
        let polled = work.as_mut().poll(context);
        // Work that finishes at its first poll needs no watch.
        if polled.is_pending()
            && watch.is_none()
            && !guards.is_empty()
            && let Some(lost) = watch.insert(LossWatch::new(guards)).poll(context)
        {
            return Poll::Ready(Err(lost));
        }
        polled.map(Ok)
    })
}

/// Watches leases with keep-alive. It needs no timer, because the scheduler ends them when they expire.
struct LossWatch<'a> {
    guards: &'a [Guard],
    any_ends: SameProcess<BoxFuture<'a, ()>>,
    /// No lease expires before this time.
    valid_until: Instant,
}

impl<'a> LossWatch<'a> {
    fn new(guards: &'a [Guard]) -> Self {
        let any_ends = Box::pin(async move {
            if let [guard] = guards {
                return guard.lease().end_signaled().await;
            }
            let ends = guards.iter().map(|it| it.lease().end_signaled());
            ends.collect::<FuturesUnordered<_>>().next().await;
        });
        let origin = &guards[0].lease().context.lifecycle.origin;
        Self {
            guards,
            any_ends: SameProcess::new(origin, any_ends as _, || ()).urgent(),
            valid_until: earliest_expiry(guards),
        }
    }

    /// Returns the key and the reason if a lease has ended. Otherwise the task is woken when one does.
    fn poll(&mut self, context: &mut Context<'_>) -> Option<(Key, Loss)> {
        // After a pause of the process, the work may be woken before the scheduler has run.
        if clock::now() >= self.valid_until {
            self.guards.iter().for_each(|it| _ = it.loss());
            self.valid_until = earliest_expiry(self.guards);
        }
        if Pin::new(&mut self.any_ends).poll(context).is_pending() {
            return None;
        }
        (self.guards.iter()).find_map(|it| Some((it.key().clone(), it.loss()?)))
    }
}

fn earliest_expiry(guards: &[Guard]) -> Instant {
    let expiries = guards.iter().map(Guard::valid_until);
    expiries.min().unwrap_or_default()
}
