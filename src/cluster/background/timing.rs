//! The reconciler's timing: poll intervals, backoff and proposal jitter.

use std::sync::Arc;
use std::time::Duration;

use futures_core::future::BoxFuture;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use ringlock_ring::NodeIndex;

use crate::cluster::nodes::NodeHandle;
use crate::proto::membership::loss_waits::waits_after_loss;
use crate::proto::membership::placeholder::is_exclusion;
use crate::proto::membership::seal::same_lineage;
use crate::proto::membership::transition::Transition;
use crate::proto::membership::view::View;
use crate::proto::time::Instant;

/// The minimum interval between two checks. It doubles after each requested check that makes no
/// progress.
pub(crate) const MIN_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The maximum number of times that the interval doubles, which caps it at 640 ms.
pub(crate) const MAX_BACKOFF_EXPONENT: u32 = 5;

/// The maximum random delay before a proposal, so that routers rarely propose at the same time.
pub(crate) const MAX_PROPOSAL_DELAY: Duration = Duration::from_secs(1);

/// The maximum delay before an urgent proposal: readmitting a sealed node, excluding a node that
/// lost its data (which starts its wait), an addition, or any proposal with `on_data_loss = "continue"`.
pub(crate) const MAX_URGENT_PROPOSAL_DELAY: Duration = Duration::from_millis(50);

/// A timer that delays a proposal by a random time.
#[derive(Debug, Default)]
pub(crate) struct ProposalTimer(Option<Instant>);

impl ProposalTimer {
    /// Resets the timer, because there is nothing to propose.
    pub(crate) fn reset(&mut self) {
        self.0 = None;
    }

    /// Starts the timer with a random delay up to the given maximum, unless it is already running.
    /// Returns its deadline, or `None` once it has expired and the router should propose.
    pub(crate) fn pending_until(&mut self, now: Instant, stand_by: Duration) -> Option<Instant> {
        let at = || now + stand_by.mul_f64(fastrand::f64());
        let due = *self.0.get_or_insert_with(at);
        self.0 = Some(due).filter(|due| now < *due);
        self.0
    }
}

/// Returns the maximum random delay before proposing `next` as the successor of `view`.
pub(crate) fn proposal_jitter(view: &View, next: &View) -> Duration {
    let is_sealed = |index: usize| {
        let node = NodeIndex::new(index as u16);
        let after = next.index_of(&view.member(node).name);
        let (before, after) = (view.nonce(node), after.map(|after| next.nonce(after)));
        after.is_some_and(|after| after != before && same_lineage(after, before))
    };
    let is_addition = view.next().is_none() && view.topology() != next.topology();
    if !waits_after_loss(view)
        || is_exclusion(next)
        || is_addition
        || (0..view.len()).any(is_sealed)
    {
        MAX_URGENT_PROPOSAL_DELAY
    } else if view.is_automatic_change() != next.is_automatic_change() {
        // Two such delays add to the pause of a dead node's keys.
        (view.view_lease() / 40).min(MAX_PROPOSAL_DELAY)
    } else {
        MAX_PROPOSAL_DELAY
    }
}

/// Returns the time until the next periodic check: 40% to 50% of `view_lease`, well before the
/// view's confirmation expires. The jitter spreads out the checks of different routers.
pub(crate) fn idle_interval(view: &View) -> Duration {
    let half = view.view_lease() / 2;
    half - half.mul_f64(fastrand::f64() / 5.0)
}

/// Returns a future that completes when one of `handles` may have restarted or failed over after
/// `since`. Their servers get no request for this.
pub(crate) fn any_reconnects<'a>(
    handles: impl IntoIterator<Item = &'a NodeHandle>,
    transition: &Transition,
    since: Instant,
) -> BoxFuture<'static, ()> {
    let returns = handles.into_iter().map(|handle| {
        let (node, is_sealed) = (Arc::clone(&handle.node), transition.is_sealed(&handle.name));
        async move { node.reconnected(since, is_sealed).await }
    });
    let mut returns: FuturesUnordered<_> = returns.collect();
    Box::pin(async move {
        if returns.next().await.is_none() {
            std::future::pending::<()>().await;
        }
    })
}
