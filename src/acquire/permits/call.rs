//! Runs one acquire call for permits of a semaphore.
//!
//! A caller first tries to take free permits. If too few are free, it waits in the semaphore's
//! local queue, where one caller at a time asks the nodes and later callers line up behind it.
//! That caller takes its place among the waiting processes as it would for a lock (`fifo.rs`).
//!
//! Processes wait for permits in one queue (U8):
//! - A process that knows of the queue joins it before an attempt. Otherwise it asks beside the
//!   attempt, at most every 100 ms, and gives the permits back if there is a queue.
//! - On a server, every waiter counts as a head if the free permits cover it and all before it.
//!   A newcomer for which that holds does not join.
//! - Up to `max_local_handoffs` callers that have waited within one process share its turn,
//!   until one of them is refused.
//! - For U4, the key is free once as many permits are as the head needs. Behind a head that
//!   needs several, a waiter makes no attempt of U5 for 14 s. Each join or refresh removes such
//!   a head if its process has disconnected.

mod picks;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use self::picks::Picks;
use crate::acquire::Acquire;
use crate::acquire::call::{AcquireCall, Turn, count_grant, record_outcome};
use crate::acquire::failure::FailedAttempt;
use crate::acquire::fifo::{self, Waiter};
use crate::acquire::permits::AcquirePermit;
use crate::acquire::permits::guard::slot;
use crate::acquire::restart::Restarts;
use crate::acquire::retry::Limits;
use crate::acquire::wait::RetryPacer;
use crate::clock;
use crate::cluster::nodes::ViewNodes;
use crate::error::Error;
use crate::lease::guard::{Granted, Guard};
use crate::lease::lifecycle::operation::Operation;
use crate::lease::local_queue::Admission;
use crate::lease::local_queue::queue::Blocker;
use crate::lease::state::Lease;
use crate::proto::lease::{Key, Permit};
use crate::proto::lease_record::state::LeaseState;
use crate::proto::node::wait_queue::PermitDemand;
use crate::proto::operation::permits::{PermitAttempt, PermitChoice, PermitGrant};
use crate::proto::operation::running::{Outcome, Running};
use crate::proto::time::Instant;

/// The maximum number of permits that a waiter watches.
const MAX_WATCHED_PERMITS: u16 = 64;

/// How often the first waiter of a larger semaphore tries for the permits that it does not watch.
const UNWATCHED_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The round trips that a new connection needs, with TLS and a login.
const CONNECT_ROUND_TRIPS: u32 = 6;

/// One acquire call for permits.
struct AcquirePermitCall {
    each: Acquire,
    semaphore: Key,
    weight: u16,
    limits: Limits,
}

/// A failed attempt to acquire permits.
struct Refused {
    failed: Box<FailedAttempt>,
    /// The semaphore's total number of permits.
    limit: u16,
    /// The permits that an immediate retry may get.
    free: Vec<u16>,
    /// Whether the attempt got some of its permits, and has released them again.
    is_partial: bool,
}

impl AcquirePermit {
    /// Takes the permits; also returns when the call started.
    pub(super) async fn contend(self) -> Result<(Vec<Guard>, Instant), Error> {
        self.each.leases.lifecycle().check()?;
        let semaphore = self.key?;
        let limits = self.each.limits()?;
        let acquire_call = AcquirePermitCall {
            each: self.each,
            semaphore,
            weight: self.weight,
            limits,
        };
        let guards = acquire_call.win().await?;
        let call = acquire_call.call_for(&acquire_call.semaphore);
        for guard in &guards {
            call.check_still_valid(guard)?;
        }
        Ok((guards, limits.started))
    }
}

impl AcquirePermitCall {
    async fn win(&self) -> Result<Vec<Guard>, Error> {
        let queue = self.queue();
        // The waiter is dropped first, so that the next turn can inherit its place.
        let mut turn = None;
        let mut waiter = None;
        let mut first = self.attempt_unless_queued(&queue).await?;
        if first.is_none() {
            let has_waited;
            (turn, has_waited) = self.turn().await?;
            waiter = self.yield_to_others(&queue, &mut turn, has_waited).await?;
        }
        let mut pacer = RetryPacer::default();
        let call = self.call_for(&self.semaphore);
        let mut restarts = Restarts::new(self.limits, call.restart_deadline());
        let (mut attempts, mut picks) = (0, Picks::default());
        let mut free = Vec::new();
        loop {
            let attempted = match first.take() {
                Some(first) => first,
                None => self.attempt(&free).await?,
            };
            let mut obstacle = match attempted {
                Ok(guards) => {
                    record_grant(&guards[0], &mut turn, waiter);
                    return Ok(guards);
                }
                Err(obstacle) => obstacle,
            };
            free.clone_from(&obstacle.free);
            if restarts
                .is_due(&mut obstacle.failed, call.is_last(attempts + 1))
                .await?
            {
                continue;
            }
            attempts += 1;
            if picks.is_due(&call, self.weight, &obstacle).await {
                continue;
            }
            picks = Picks::default();
            let error = self.semaphore_error(&obstacle);
            let give_up = |error| self.limits.give_up(attempts, error);
            if self.each.retry.is_one_try() || !error.is_transient() {
                return Err(give_up(error));
            }
            if turn.is_none() {
                let has_waited;
                (turn, has_waited) = self.turn().await?;
                if has_waited {
                    waiter = self.yield_to_others(&queue, &mut turn, has_waited).await?;
                    continue;
                }
            }
            if let Some(ticket) = &mut turn {
                ticket.failed(&error);
            }
            let waiter = waiter.get_or_insert_with(|| {
                self.call_for(&queue)
                    .waiter(&turn, obstacle.failed.elapsed())
            });
            let wait = self.wait(waiter, &mut pacer, &mut obstacle);
            if !self.each.leases.suspended(wait).await? {
                return Err(give_up(waiter.explain(error)));
            }
        }
    }

    /// Returns the key of the semaphore's local queue and wait queue.
    fn queue(&self) -> Key {
        self.semaphore.permit(Permit::Any)
    }

    /// Returns the single-key call for `key`, which names a permit or the semaphore's queue.
    fn call_for<'a>(&'a self, key: &'a Key) -> AcquireCall<'a> {
        let (call, limits) = (&self.each, self.limits);
        AcquireCall { call, key, limits }
    }

    /// Waits until no caller of this process is ahead; also returns whether one was.
    async fn turn(&self) -> Result<(Turn, bool), Error> {
        let queue = self.queue();
        let acquire_call = self.call_for(&queue);
        let (entered, has_waited) = match acquire_call.join() {
            Admission::Settled(entered) => (entered, false),
            Admission::Wait(wait) => (self.each.leases.suspended(wait.turn()).await?, true),
        };
        self.each.leases.lifecycle().check()?;
        match entered {
            Ok(ticket) => Ok((Some(ticket), has_waited)),
            Err(Blocker::Contender(met)) => {
                Err(acquire_call.give_up(0, acquire_call.queue_error(&met)))
            }
            // Permits are held without a turn.
            Err(Blocker::Holder(_)) => Ok((None, has_waited)),
        }
    }

    /// Returns the semaphore's number of permits (Q1). Fails if the call can never be granted.
    fn limit(&self, view_nodes: &ViewNodes) -> Result<u16, Error> {
        let (key, weight) = (self.semaphore.clone(), self.weight);
        match view_nodes.view.permits(&key) {
            None => Err(Error::NoPermits { key }),
            Some(permits) if (1..=permits).contains(&weight) => Ok(permits),
            Some(permits) => Err(Error::Weight {
                key,
                weight,
                permits,
            }),
        }
    }

    /// Makes one attempt at all requested permits, under one view and its permit limit (Q1).
    /// Prefers the permits in `free`, which nodes have reported as free.
    async fn attempt(&self, free: &[u16]) -> Result<Result<Vec<Guard>, Refused>, Error> {
        self.each.leases.lifecycle().check()?;
        let view_nodes = self.each.leases.nodes();
        let (limit, weight) = (self.limit(&view_nodes)?, self.weight);
        let placement = view_nodes.view.place(&self.semaphore);
        let first = rand::random_range(0..limit);
        let choice = |first, weight| PermitChoice {
            limit,
            first,
            weight,
        };
        let choices: Vec<_> = match PermitAttempt::permit(&placement, first) {
            Permit::Any => vec![(Permit::Any, choice(first, weight))],
            Permit::Number(_) => {
                let numbers = picked(free, first, limit).take(weight.into());
                let one = |number| (Permit::Number(number), choice(number, 1));
                numbers.map(one).collect()
            }
        };
        let asked = choices.into_iter().map(|(permit, choice)| {
            let key = self.semaphore.permit(permit);
            self.ask(Arc::clone(&view_nodes), key, choice)
        });
        let (mut guards, mut obstacle) = (Vec::new(), None);
        for answer in join_all(asked).await {
            match answer {
                Ok(more) => guards.extend(more),
                // G12: a split vote is the refusal that calls for a retry.
                Err(refused) if obstacle.is_none() || refused.failed.split.is_some() => {
                    obstacle = Some(refused)
                }
                Err(_) => {}
            }
        }
        if let Some(mut obstacle) = obstacle {
            obstacle.is_partial = !guards.is_empty();
            obstacle
                .free
                .extend(guards.iter().map(|guard| slot(guard.key())));
            obstacle.free.sort_unstable();
            obstacle.free.dedup();
            return Ok(Err(obstacle));
        }
        guards.sort_by_key(|guard| guard.key().as_permit());
        Ok(Ok(guards))
    }

    /// Asks the nodes for the permits that `choice` describes.
    async fn ask(
        &self,
        view_nodes: Arc<ViewNodes>,
        key: Key,
        choice: PermitChoice,
    ) -> Result<Vec<Guard>, Refused> {
        let (acquire_call, now) = (self.call_for(&key), clock::now());
        let is_on_other_runtime = self.each.leases.lifecycle().is_on_other_runtime();
        let answer_by = acquire_call.answer_by(is_on_other_runtime, now);
        let lease = acquire_call.candidate(view_nodes, false, now);
        let machine = PermitAttempt::new(lease.params(), choice);
        let machine = Running::Permits(Box::new(machine));
        let attempt = Operation::start(machine, &lease, Arc::clone(&lease.view_nodes), answer_by);
        let by = acquire_call.runtime_deadline(&lease, now);
        let refused = |failed, free| Refused {
            failed,
            limit: choice.limit,
            free,
            is_partial: false,
        };
        match attempt.by(by).await {
            Some(Outcome::Permits(Err(denied))) => {
                match record_outcome(lease, Err(denied.denied)) {
                    Err(failed) => Err(refused(failed, denied.free)),
                    Ok(won) => Ok(vec![self.each.guard(won)]),
                }
            }
            Some(Outcome::Permits(Ok(granted))) => {
                let fence = granted.grant.fences.current();
                count_grant(&lease, &granted.grant);
                let leases = split_into_leases(lease, &granted, clock::now());
                let guard = |lease| self.each.guard(Granted { lease, fence });
                Ok(leases.into_iter().map(guard).collect())
            }
            _ => Err(refused(
                Box::new(FailedAttempt::runtime_stopped(&lease)),
                Vec::new(),
            )),
        }
    }

    /// Returns the attempt's error, with contention reported as an exhausted semaphore.
    fn semaphore_error(&self, obstacle: &Refused) -> Error {
        // If the deadline cut the attempt short, the previous error is more informative.
        if obstacle.failed.is_less_specific(&self.limits)
            && let Some(before) = self.each.leases.queues.last_failure(&self.queue())
        {
            return (*before).clone();
        }
        match obstacle.failed.error.clone() {
            Error::Contended {
                holder, remaining, ..
            } => Error::Exhausted {
                key: self.semaphore.clone(),
                permits: obstacle.limit,
                holder,
                remaining,
            },
            other => other,
        }
    }

    /// Makes the call's first attempt. Returns `None` if other callers were waiting first.
    async fn attempt_unless_queued(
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
    async fn yield_to_others<'a>(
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
    async fn wait(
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

/// Returns one lease per granted permit. If a single node chose the permits (Q2), creates a
/// separate lease for each from `lease`.
fn split_into_leases(lease: Arc<Lease>, granted: &PermitGrant, now: Instant) -> Vec<Arc<Lease>> {
    if lease.key.as_permit() != Some(Permit::Any) {
        return vec![lease];
    }
    let (began, terms) =
        lease.read(|lease_state| (lease_state.began(), lease_state.terms().clone()));
    let one = |&number: &u16| {
        let one = Lease::new(
            Arc::clone(&lease.context),
            Arc::clone(&lease.view_nodes),
            &lease.key.permit(Permit::Number(number)),
            lease.token.clone(),
            terms.clone(),
            None,
            began,
        );
        one.update(|lease_state| lease_state.granted(&granted.grant, now, rand::random()));
        one
    };
    granted.numbers.iter().map(one).collect()
}

/// Returns the permit numbers to try, in circular order from `first`, with the `free` ones ahead.
fn picked(free: &[u16], first: u16, limit: u16) -> impl Iterator<Item = u16> {
    let circle = (first..limit).chain(0..first);
    let (known, others): (Vec<u16>, Vec<u16>) =
        circle.partition(|number| free.binary_search(number).is_ok());
    known.into_iter().chain(others)
}

/// Leaves the wait queue, and counts the grant toward this process's turn.
fn record_grant(guard: &Guard, turn: &mut Turn, waiter: Option<Box<Waiter<'_>>>) {
    if let Some(mut waiter) = waiter {
        waiter.on_granted();
    }
    if let Some(ticket) = turn {
        ticket.streak.count(guard.lease().read(LeaseState::rtt));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_permits_are_requested_first() {
        let picked = |free: &[u16]| picked(free, 2, 5).collect::<Vec<_>>();
        assert_eq!(picked(&[]), [2, 3, 4, 0, 1]);
        assert_eq!(picked(&[0, 1, 4]), [4, 0, 1, 2, 3]);
    }
}
