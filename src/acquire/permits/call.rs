//! The attempts of one call for permits. The call makes them itself while nobody waits for the
//! semaphore. Otherwise the dispatcher of its lane does.

mod picks;

use std::sync::Arc;

use futures_util::future::join_all;

use self::picks::Picks;
use crate::acquire::Acquire;
use crate::acquire::call::{AcquireCall, count_write_back, record_outcome};
use crate::acquire::failure::FailedAttempt;
use crate::acquire::permits::Semaphores;
use crate::acquire::permits::guard::slot;
use crate::acquire::restart::Restarts;
use crate::acquire::retry::Limits;
use crate::acquire::waiting::in_order;
use crate::acquire::waiting::lane::{Demand, Lane};
use crate::acquire::waiting::place::{first_usable, may_have_waiters};
use crate::clock;
use crate::cluster::nodes::ViewNodes;
use crate::error::Error;
use crate::lease::guard::{Granted, Guard};
use crate::lease::lifecycle::operation::Operation;
use crate::lease::local_queue::Successor;
use crate::lease::state::Lease;
use crate::proto::lease::{Key, Permit};
use crate::proto::operation::permits::{PermitAttempt, PermitChoice, PermitGrant};
use crate::proto::operation::running::{Outcome, Running};
use crate::proto::time::Instant;

/// The round trips that a new connection needs, with TLS and a login.
const CONNECT_ROUND_TRIPS: u32 = 6;

/// One acquire call for permits.
#[derive(Clone)]
pub(super) struct AcquirePermitCall {
    pub(super) each: Acquire,
    pub(super) semaphore: Key,
    pub(super) weight: u16,
    pub(super) limits: Limits,
    pub(super) semaphores: Arc<Semaphores>,
}

/// A failed attempt to acquire permits.
pub(super) struct Refused {
    pub(super) failed: Box<FailedAttempt>,
    /// The permits that an immediate retry may get, sorted.
    pub(super) free: Vec<u16>,
    /// How many of them it needs.
    pub(super) needed: u16,
    /// Whether the attempt got some of its permits, and has released them again.
    is_partial: bool,
}

/// The result of an attempt, or an error that waiting cannot cure.
pub(super) type Attempted<T> = Result<Result<T, Refused>, Error>;

/// Returns how many permits of the semaphore `key` this router may use (Q1, P12).
pub(super) fn limit_of(view_nodes: &ViewNodes, key: Key) -> Result<u16, Error> {
    let permits = view_nodes.additions.lock().permits(&view_nodes.view, &key);
    let permits = permits.map_err(|_| view_nodes.pending_error())?;
    permits.ok_or(Error::NoPermits { key })
}

/// Attempts for one call, or for the callers of a lane.
pub(super) trait Taker {
    type Taken;

    /// `free` are the permits that the last refusal has reported.
    async fn try_once(&mut self, limits: Limits, free: &[u16]) -> Attempted<Self::Taken>;
}

impl Taker for AcquirePermitCall {
    type Taken = Vec<Guard>;

    async fn try_once(&mut self, limits: Limits, free: &[u16]) -> Attempted<Vec<Guard>> {
        let view_nodes = self.each.leases.nodes();
        let limit = self.limit(&view_nodes)?;
        let numbers = pick(free, fastrand::u16(..limit), limit).take(self.weight.into());
        let attempt = self.attempt_at(&view_nodes, limits, limit, numbers.collect());
        Ok(attempt.await)
    }
}

impl AcquirePermitCall {
    /// Takes permits without waiting. Returns no refusal if others were waiting first (U8).
    pub(super) async fn attempt_unless_queued(
        &self,
        attempts: &mut u32,
    ) -> Result<Result<Vec<Guard>, Option<Box<FailedAttempt>>>, Error> {
        let (leases, queue) = (&self.each.leases, &self.queue());
        let (view_nodes, may_queue) = (
            leases.nodes(),
            self.is_batched() && !self.each.retry.is_one_try(),
        );
        let lane = || {
            leases
                .queues
                .successor::<Lane<Self>>(leases.queues.queue_id(queue))
        };
        let has_local_waiters = || lane().is_some_and(|it| it.waiting() > 0);
        if may_queue && (has_local_waiters() || may_have_waiters(&view_nodes, queue, false)) {
            return Ok(Err(None));
        }
        // Asking beside the attempt adds no round trip. If there is a queue, the permits go back.
        let probe = may_queue.then(|| first_usable(&view_nodes, queue)?.probe_semaphore(queue));
        let taken = self.take(attempts).await?;
        let (Ok(_), Some(mut probe)) = (&taken, probe.flatten()) else {
            return Ok(taken.map_err(Some));
        };
        let timeout = self.call_for(queue).node_timeout();
        let rtt = clock::now().saturating_since(self.limits.started);
        // The probe may need a new connection, but its node may also be the one replica that hangs.
        let limit = clock::now() + (timeout / 10 + CONNECT_ROUND_TRIPS * rtt).min(timeout);
        let limit = self.limits.deadline.map_or(limit, |end| end.min(limit));
        let answer = clock::within(Some(limit), probe.wait_for(|&it| it));
        let has_queue = matches!(answer.await, Some(Ok(_)));
        Ok(if has_queue && !self.is_out_of_time() {
            Err(None)
        } else {
            taken.map_err(Some)
        })
    }

    /// Takes permits for this call alone.
    pub(super) async fn take(&self, attempts: &mut u32) -> in_order::Attempted<Vec<Guard>> {
        let taken = self.take_free(attempts, &mut self.clone()).await?;
        Ok(taken.map_err(|refused| refused.failed))
    }

    /// Makes an attempt through `taker`, and repeats it while that is likely to succeed.
    pub(super) async fn take_free<T: Taker>(
        &self,
        attempts: &mut u32,
        taker: &mut T,
    ) -> Attempted<T::Taken> {
        let call = self.call_for(&self.semaphore);
        let mut restarts = Restarts::new(self.limits, call.restart_deadline());
        let mut picks = Picks::default();
        let mut last = taker.try_once(self.limits, &[]).await?;
        *attempts += 1;
        while let Err(refused) = &mut last {
            let is_last = self.is_out_of_time();
            if !restarts.is_due(&mut refused.failed, is_last).await? {
                // Callers that keep colliding are better served together, in the lane.
                let prefers_lane = *attempts > 1 && self.limits.deadline.is_some() && !is_last;
                if prefers_lane
                    || clock::now() >= restarts.retry_until()
                    || !picks.is_due(&call, refused).await
                {
                    break;
                }
                *attempts += 1;
            }
            let before = refused.failed.error.clone();
            let free = std::mem::take(&mut refused.free);
            last = taker.try_once(restarts.next_limits(), &free).await?;
            // If the deadline cut the attempt short, the previous error is more informative.
            if let Err(refused) = &mut last
                && refused.failed.is_less_specific(&self.limits)
            {
                refused.failed.error = before;
            }
        }
        Ok(last)
    }

    /// Returns a copy of the call that starts now, and whose attempts are not cut short.
    pub(super) fn without_deadline(&self) -> Self {
        let limits = Limits {
            started: clock::now(),
            deadline: None,
            ..self.limits
        };
        Self {
            limits,
            ..self.clone()
        }
    }

    /// Returns true if both calls would get the same leases.
    pub(super) fn has_terms_of(&self, other: &Self) -> bool {
        let times = |it: &Self| {
            (
                it.weight,
                it.limits.ttl,
                it.each.renewal(),
                it.each.rare().max_hold,
                it.each.rare().stop_time,
            )
        };
        let (own, others) = (self.each.rare(), other.each.rare());
        times(self) == times(other) && own.label == others.label && own.note == others.note
    }

    /// Returns true if the call may not wait, or no longer.
    pub(super) fn is_out_of_time(&self) -> bool {
        self.call_for(&self.semaphore).is_last(1)
    }

    /// Returns the key of the semaphore's wait queue.
    pub(super) fn queue(&self) -> Key {
        self.semaphore.permit(Permit::Any)
    }

    /// Returns the single-key call for `key`, which names a permit or the semaphore's queue.
    pub(super) fn call_for<'a>(&'a self, key: &'a Key) -> AcquireCall<'a> {
        let (call, limits) = (&self.each, self.limits);
        AcquireCall { call, key, limits }
    }

    /// Returns the semaphore's number of permits (Q1). Fails if the call can never be granted.
    pub(super) fn limit(&self, view_nodes: &ViewNodes) -> Result<u16, Error> {
        self.each.leases.lifecycle().check()?;
        let (key, weight) = (self.semaphore.clone(), self.weight);
        match limit_of(view_nodes, key.clone())? {
            permits if (1..=permits).contains(&weight) => Ok(permits),
            permits => Err(Error::Weight {
                key,
                weight,
                permits,
            }),
        }
    }

    /// Makes one attempt at all requested permits, under one view and its permit limit (Q1).
    /// A quorum is asked for the permits in `numbers`. A single node starts its search at the first.
    pub(super) async fn attempt_at(
        &self,
        view_nodes: &Arc<ViewNodes>,
        limits: Limits,
        limit: u16,
        numbers: Vec<u16>,
    ) -> Result<Vec<Guard>, Refused> {
        let placement = view_nodes.view.place(&self.semaphore);
        let first = numbers[0];
        let choice = |first, weight| PermitChoice {
            limit,
            first,
            weight,
        };
        let choices: Vec<_> = match PermitAttempt::permit(&placement, first) {
            Permit::Any => vec![(Permit::Any, choice(first, self.weight))],
            Permit::Number(_) => {
                let one = |number| (Permit::Number(number), choice(number, 1));
                numbers.into_iter().map(one).collect()
            }
        };
        let asked = choices.into_iter().map(|(permit, choice)| {
            let key = self.semaphore.permit_among(permit, limit);
            self.ask(Arc::clone(view_nodes), limits, key, choice)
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
            if let Error::Contended {
                holder, remaining, ..
            } = obstacle.failed.error
            {
                let (key, permits) = (self.semaphore.clone(), limit);
                obstacle.failed.error = Error::Exhausted {
                    key,
                    permits,
                    holder,
                    remaining,
                };
            }
            return Err(obstacle);
        }
        guards.sort_by_key(|guard| guard.key().as_permit());
        Ok(guards)
    }

    /// Asks the nodes for the permits that `choice` describes.
    async fn ask(
        &self,
        view_nodes: Arc<ViewNodes>,
        limits: Limits,
        key: Key,
        choice: PermitChoice,
    ) -> Result<Vec<Guard>, Refused> {
        let (mut acquire_call, now) = (self.call_for(&key), clock::now());
        acquire_call.limits = limits;
        let is_on_other_runtime = self.each.leases.lifecycle().is_on_other_runtime();
        let answer_by = acquire_call.answer_by(is_on_other_runtime, now);
        let lease = acquire_call.candidate(view_nodes, false, now);
        let machine = PermitAttempt::new(lease.params(), choice);
        let machine = Running::Permits(Box::new(machine));
        let attempt = Operation::start(machine, &lease, Arc::clone(&lease.view_nodes), answer_by);
        let by = acquire_call.runtime_deadline(now);
        let refused = |failed, free| Refused {
            failed,
            free,
            needed: self.weight,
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
                lease.context.counters.granted.increment();
                count_write_back(&lease, &granted.grant);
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
            (&lease.key.permit(Permit::Number(number)), lease.series),
            lease.token.clone(),
            terms.clone(),
            None,
            began,
        );
        one.update(|lease_state| lease_state.granted(&granted.grant, now, fastrand::f64()));
        one
    };
    granted.numbers.iter().map(one).collect()
}

/// Returns the permit numbers to try, in circular order from `first`, with the `free` ones ahead.
pub(super) fn pick(free: &[u16], first: u16, limit: u16) -> impl Iterator<Item = u16> {
    let circle = (first..limit).chain(0..first);
    let is_free = |number: &u16| free.binary_search(number).is_ok();
    circle
        .clone()
        .filter(is_free)
        .chain(circle.filter(move |number| !is_free(number)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_permits_are_requested_first() {
        let picked = |free: &[u16]| pick(free, 2, 5).collect::<Vec<_>>();
        assert_eq!(picked(&[]), [2, 3, 4, 0, 1]);
        assert_eq!(picked(&[0, 1, 4]), [4, 0, 1, 2, 3]);
    }
}
