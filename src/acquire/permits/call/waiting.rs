//! How a call for permits takes its place among the waiting processes (U8).

use std::time::Duration;

use super::{AcquirePermitCall, Refused};
use crate::acquire::call::Turn;
use crate::acquire::fifo::{self, Waiter};
use crate::acquire::wait::RetryPacer;
use crate::clock;
use crate::error::Error;
use crate::lease::guard::Guard;
use crate::proto::lease::{Key, Permit};
use crate::proto::lease_record::state::LeaseState;
use crate::proto::node::wait_queue::PermitDemand;

/// The maximum number of permits that a waiter watches.
const MAX_WATCHED_PERMITS: u16 = 64;

/// How often the first waiter of a larger semaphore tries for the permits that it does not watch.
const UNWATCHED_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The round trips that a new connection needs, with TLS and a login.
const CONNECT_ROUND_TRIPS: u32 = 6;

impl AcquirePermitCall {
    /// Makes the call's first attempt. Returns `None` if other callers were waiting first.
    pub(super) async fn attempt_unless_queued(
        &self,
        queue: &Key,
    ) -> Result<Option<Result<Vec<Guard>, Refused>>, Error> {
        let (leases, view_nodes) = (&self.each.leases, self.each.leases.nodes());
        let may_wait = !self.each.retry.is_one_try();
        if may_wait
            && (leases.queues.last_failure(queue).is_some()
                || fifo::may_have_waiters(&view_nodes, queue, false))
        {
            return Ok(None);
        }
        // Asking beside the attempt adds no round trip. If there is a queue, the permits go back.
        let probe = may_wait.then(|| fifo::probe_semaphore(&view_nodes, queue));
        let attempted = self.attempt(&[]).await?;
        let Some(mut probe) = probe.flatten() else {
            return Ok(Some(attempted));
        };
        let (call, rtt) = (
            self.call_for(queue),
            clock::now().saturating_since(self.limits.started),
        );
        // The probe may need a new connection, but its node may also be the one replica that hangs.
        let patience =
            (call.node_timeout() / 10 + CONNECT_ROUND_TRIPS * rtt).min(call.node_timeout());
        let limit = clock::now() + patience;
        let limit = self.limits.deadline.map_or(limit, |end| end.min(limit));
        let answer = clock::within(Some(limit), probe.wait_for(|&it| it));
        let has_queue = matches!(answer.await, Some(Ok(_)));
        Ok((!has_queue || call.is_last(1)).then_some(attempted))
    }

    /// Waits behind the processes that are queued for the semaphore, if there are any (U8).
    pub(super) async fn yield_to_others<'a>(
        &'a self,
        queue: &'a Key,
        turn: &mut Turn,
        has_waited: bool,
    ) -> Result<Option<Box<Waiter<'a>>>, Error> {
        let (leases, view_nodes) = (&self.each.leases, self.each.leases.nodes());
        let streak = turn
            .as_ref()
            .map(|ticket| ticket.streak)
            .unwrap_or_default();
        // Callers that have waited together share their process's turn while permits are free.
        // Otherwise each of them would spend further round trips on the queue.
        let shares_turn = has_waited && streak.may_continue(leases.defaults.max_local_handoffs);
        if shares_turn || !fifo::may_have_waiters(&view_nodes, queue, false) {
            return Ok(None);
        }
        let permits = self.limit(&view_nodes)?;
        let mut waiter = self.call_for(queue).waiter(turn, streak.rtt());
        self.watch_permits(&mut waiter, permits);
        let _waiting = leases.counters().waiting.enter();
        let exhausted = Error::Exhausted {
            key: self.semaphore.clone(),
            permits,
            holder: None,
            remaining: None,
        };
        let wait = async {
            if waiter.follow(&view_nodes).await {
                if let Some(ticket) = turn {
                    ticket.failed(&exhausted);
                }
                waiter.wait_for_turn(&view_nodes).await;
            }
        };
        leases.suspended(wait).await?;
        if waiter.is_behind_weighted_head() && self.call_for(queue).is_last(0) {
            return Err(self.limits.give_up(0, waiter.explain(exhausted)));
        }
        Ok(Some(waiter))
    }

    /// Waits until a permit may be free. Returns false if the deadline comes first.
    pub(super) async fn wait(
        &self,
        waiter: &mut Waiter<'_>,
        pacer: &mut RetryPacer,
        obstacle: &mut Refused,
    ) -> bool {
        let _waiting = self.each.leases.counters().waiting.enter();
        let Refused { failed, limit, .. } = obstacle;
        self.watch_permits(waiter, *limit);
        failed.conflict.set_needed(self.weight);
        if *limit > MAX_WATCHED_PERMITS {
            failed.conflict.retry_within(UNWATCHED_RETRY_INTERVAL);
        }
        waiter
            .wait(
                pacer,
                &failed.view_nodes,
                &failed.conflict,
                self.limits.deadline,
            )
            .await
    }

    /// Chooses the permits that `waiter` watches.
    fn watch_permits(&self, waiter: &mut Waiter<'_>, limit: u16) {
        let (first, count) = (rand::random_range(0..limit), limit.min(MAX_WATCHED_PERMITS));
        let permit = |offset| {
            self.semaphore
                .permit(Permit::Number((first + offset) % limit))
        };
        let weight = self.weight;
        waiter.set_permits(
            PermitDemand { weight, limit },
            (0..count).map(permit).collect(),
        );
    }
}

/// Leaves the wait queue, and counts the grant toward this process's turn.
pub(super) fn record_grant(guard: &Guard, turn: &mut Turn, waiter: Option<Box<Waiter<'_>>>) {
    if let Some(mut waiter) = waiter {
        waiter.on_granted();
    }
    if let Some(ticket) = turn {
        ticket.streak.count(guard.lease().read(LeaseState::rtt));
    }
}
