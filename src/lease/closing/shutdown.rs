//! Shutting a router down: waiting for its holders, and revoking the leases that remain.
//!
//! Acquires and releases must not pay for a shutdown, so they signal nothing: a shutdown polls the
//! router's counters, and finds the leases in the local queues.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::clock;
use crate::error::Loss;
use crate::lease::leases::Leases;
use crate::lease::state::Lease;
use crate::proto::lease::Key;
use crate::proto::time::Instant;

/// How long a shutdown waits for the holders of lost leases to stop, and for the replies to its releases.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a shutdown waits for calls to leave the wait queues. Other waiters evict the rest.
const QUEUE_EXIT_TIMEOUT: Duration = Duration::from_millis(100);

/// How often the counters are read.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// How often all leases are checked for expiry. An expired lease counts as held until then.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// What [`Router::graceful_shutdown`](crate::Router::graceful_shutdown) has left undone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShutdownReport {
    /// The keys whose holders had not finished at the timeout, sorted and each named once. Their
    /// leases were ended with [`Loss::Shutdown`], so their work may be incomplete. Of concurrent
    /// calls, only the one that revokes a lease names its key.
    pub revoked: Vec<Key>,
    /// Whether every guard was dropped, and the servers have confirmed every release. Otherwise some
    /// keys may stay locked until their TTL ends. Keys that `at_least` or `grace` keep locked after
    /// their guards do not count.
    pub all_released: bool,
}

impl ShutdownReport {
    /// Returns true if no lease had to be revoked, and every release was confirmed.
    pub fn is_clean(&self) -> bool {
        self.all_released && self.revoked.is_empty()
    }
}

impl Leases {
    /// Waits for the releases in flight. Returns false if a released key may still be locked.
    pub(crate) async fn drained(&self) -> bool {
        let deadline = clock::now() + RELEASE_TIMEOUT;
        self.lifecycle().check_origin().is_ok() && self.context.outstanding.drained(deadline).await
    }

    /// Closes the router and waits for the releases in flight. Returns false if a key is still held
    /// or may still be locked.
    pub(crate) async fn shutdown(&self) -> bool {
        if self.lifecycle().check_origin().is_err() {
            return false;
        }
        self.shut();
        let deadline = clock::now() + RELEASE_TIMEOUT;
        self.wait_for_queues().await;
        while !self.active_calls.is_empty() && clock::now() < deadline {
            clock::sleep_until(clock::now() + POLL_INTERVAL).await;
        }
        self.end_leases(None);
        // A holder that finishes during the first wait starts another release.
        let drained = || self.context.outstanding.drained(deadline);
        drained().await && self.has_no_holders() && drained().await
    }

    /// Closes the router, waits up to `timeout` for its holders, and revokes the remaining leases.
    pub(crate) async fn graceful_shutdown(&self, timeout: Duration) -> ShutdownReport {
        if self.lifecycle().check_origin().is_err() {
            return ShutdownReport::default();
        }
        self.shut();
        self.wait_for_holders(clock::now() + timeout).await;
        let deadline = clock::now() + RELEASE_TIMEOUT;
        let mut revoked = self.end_leases(Some(Loss::Shutdown));
        // Revoked work needs a moment to stop, and an attempt that was sent before the router
        // closed may still be granted.
        while !self.has_no_holders() && clock::now() < deadline {
            clock::sleep_until(clock::now() + POLL_INTERVAL).await;
            revoked.extend(self.end_leases(Some(Loss::Shutdown)));
        }
        self.wait_for_queues().await;
        revoked.sort_unstable();
        revoked.dedup();
        let all_released =
            self.has_no_holders() && self.context.outstanding.drained(deadline).await;
        ShutdownReport {
            revoked,
            all_released,
        }
    }

    /// Waits briefly until this router's calls have left the wait queues (U2).
    async fn wait_for_queues(&self) {
        let (view_nodes, deadline) = (self.nodes(), clock::now() + QUEUE_EXIT_TIMEOUT);
        for handle in view_nodes.handles() {
            let queues = handle.node.wait_queues();
            while queues.as_ref().is_some_and(|queues| queues.is_in_use())
                && clock::now() < deadline
            {
                clock::sleep_until(clock::now() + POLL_INTERVAL).await;
            }
        }
    }

    async fn wait_for_holders(&self, deadline: Instant) {
        let mut check_at = clock::now();
        while !self.is_idle() && clock::now() < deadline {
            if clock::now() >= check_at {
                self.end_leases(None);
                check_at = clock::now() + EXPIRY_CHECK_INTERVAL;
            }
            clock::sleep_until(deadline.min(clock::now() + POLL_INTERVAL)).await;
        }
    }

    /// Returns true if no lease is held, and none can be granted any more.
    fn is_idle(&self) -> bool {
        // In this order, because a lease counts as held before its call ends.
        self.active_calls.is_empty() && self.counters().held.level() == 0
    }

    /// Returns true if, besides, no lost lease keeps its key locked for its holder (R7).
    fn has_no_holders(&self) -> bool {
        self.is_idle() && self.counters().stopping.load(Ordering::SeqCst) == 0
    }

    /// Ends the leases that have expired, and with a `reason` all others too. Returns the keys of
    /// those others.
    fn end_leases(&self, reason: Option<Loss>) -> Vec<Key> {
        let mut leases = self.queues.holders();
        leases.extend(self.unqueued.all());
        let now = clock::now();
        let is_ended_here =
            |lease: &Arc<Lease>| lease.end(reason, now).is_none() && reason.is_some();
        let ended = leases.into_iter().filter(is_ended_here);
        ended.map(|lease| lease.key.clone()).collect()
    }
}
