//! Serves the callers of a lane one at a time: those of a lock, and those that poll for permits.

use std::future::poll_fn;
use std::mem::take;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use crate::acquire::call::{AcquireCall, Turn};
use crate::acquire::failure::FailedAttempt;
use crate::acquire::restart::Restarts;
use crate::acquire::retry::Limits;
use crate::acquire::waiting::lane::{CallerId, Demand, Lane, Member};
use crate::acquire::waiting::wait::{Progress, Wait};
use crate::clock;
use crate::error::Error;
use crate::lease::fairness::Streak;
use crate::lease::leases::Leases;
use crate::proto::operation::passing::Drain;
use crate::proto::time::Instant;

/// The result of an attempt, or an error that waiting cannot cure.
pub(in crate::acquire) type Attempted<G> = Result<Result<G, Box<FailedAttempt>>, Error>;

/// A demand for which attempts are made one by one.
pub(in crate::acquire) trait Attempts: Demand {
    /// Makes one attempt. A writer that `has_met_readers` sets its intent (W2).
    fn attempt(
        &self,
        limits: Limits,
        has_met_readers: bool,
    ) -> impl Future<Output = Attempted<Self::Grant>> + Send;

    /// Returns a grant that needs no attempt.
    fn take_over(&self, _turn: &mut Turn) -> Option<Self::Grant> {
        None
    }

    /// Prepares a grant for its caller, and passes the `turn` on or lets the grant keep it.
    fn hand_over(&self, grant: Self::Grant, turn: Turn) -> Result<Self::Grant, Error>;

    /// Serves the callers that can share a grant of this process. This caller is the first.
    fn share(&self, _lane: &Lane<Self>) {}
}

/// Serves `lane`. Never completes.
pub(in crate::acquire) async fn serve<D: Attempts>(lane: &Lane<D>) {
    loop {
        let turn = poll_fn(|_| {
            share_with_first(lane);
            let turn = lane.state.lock().turn.take();
            turn.map_or(Poll::Pending, Poll::Ready)
        });
        let mut turn = Some(turn.await);
        // The place in the queue of the processes passes from a caller that gives up to the next one (U2).
        let mut wait = None;
        while turn.is_some() {
            if !serve_first(lane, &mut turn, &mut wait).await {
                wait = None;
                lane.until(|state| !state.waiting.is_empty()).await;
                share_with_first(lane);
            }
        }
    }
}

fn share_with_first<D: Attempts>(lane: &Lane<D>) {
    let first = (lane.state.lock().waiting.values().next()).map(|it| Arc::clone(&it.member));
    first.inspect(|it| it.share(lane));
}

/// Works for the first caller until it has its result, or leaves. A grant ends the `turn`. Returns false if
/// there is no caller.
async fn serve_first<'a, D: Attempts>(
    lane: &'a Lane<D>,
    turn: &mut Turn,
    wait: &mut Option<Box<Wait<'a>>>,
) -> bool {
    let Some((id, member, mut round, _batch)) = start_round(lane) else {
        return false;
    };
    let result = tokio::select! {
        biased;
        () = lane.until(|state| state.is_abandoned()) => return true,
        result = win(lane, &member.demand, turn, wait, &mut round) => result,
    };
    let result = result.and_then(|grant| {
        *wait = None;
        member.hand_over(grant, turn.take())
    });
    let mut state = lane.state.lock();
    state.set_attempts(round.attempts);
    match &result {
        Ok(_) => state.note_held(),
        Err(error) if error.is_transient() => state.obstacle = Some(error.clone()),
        Err(_) => {}
    }
    drop(state);
    lane.deliver(|_| Some(id), result);
    true
}

/// What is known before the attempts for one caller.
pub(in crate::acquire) struct Round {
    pub(in crate::acquire) attempts: u32,
    /// The last attempt, if its failure is yet to be handled.
    pub(in crate::acquire) refusal: Option<Box<FailedAttempt>>,
    /// Why the caller has waited so far.
    pub(in crate::acquire) reason: Option<Error>,
}

fn start_round<D: Demand>(lane: &Lane<D>) -> Option<(CallerId, Arc<Member<D>>, Round, impl Sized)> {
    let mut state = lane.state.lock();
    state.prune(clock::now());
    let (&id, first) = state.waiting.iter_mut().next()?;
    let (member, attempts) = (Arc::clone(&first.member), first.attempts);
    let refusal = take(&mut first.refusal);
    state.served = Some(id);
    let reason = state.reason(id, &member.call());
    let round = Round {
        attempts,
        reason: reason.filter(|_| refusal.is_none()),
        refusal,
    };
    Some((id, member, round, lane.start_batch(&mut state)))
}

/// Gets a grant for the caller that the lane serves. A new turn may have to let other processes go first (U3).
async fn win<'a, D: Attempts>(
    lane: &'a Lane<D>,
    demand: &D,
    turn: &mut Turn,
    wait: &mut Option<Box<Wait<'a>>>,
    round: &mut Round,
) -> Result<D::Grant, Error> {
    if let Some(grant) = demand.take_over(turn) {
        return Ok(grant);
    }
    let (call, mut way) = (demand.call(), None);
    let pace = call.call.retry.pace();
    if let Some(wait) = wait {
        wait.waiter.on_next_caller(pace, call.call.is_shared());
        wait.waiter.on_call(call.times(), clock::now());
        wait.place.label.clone_from(call.call.holder_label());
    } else if round.refusal.is_none() {
        way = Some((call.must_queue(turn), call.pause(turn))).filter(|&it| it != (false, None));
        // Most turns follow a local holder, and need no wait.
        if way.is_none() {
            round.attempts += 1;
            match demand.attempt(call.limits, false).await? {
                Ok(grant) => return Ok(grant),
                Err(failed) => round.refusal = Some(failed),
            }
        }
    }
    let rtt = turn.as_ref().map(|it| it.streak.rtt()).unwrap_or_default();
    let wait = wait.get_or_insert_with(|| Box::new(Wait::new(&lane.leases, &call, pace, rtt)));
    if let Some((must_queue, pause)) = way {
        lane.state.lock().note_held();
        (wait.waiter).give_way(must_queue, pause.unwrap_or_default(), clock::now());
    }
    let attempted = Box::pin(retry(demand, wait, turn, round, Some(lane))).await?;
    attempted.map_err(|failed| failed.error)
}

/// Completes if the caller that the lane serves has been polled since the last such call. Otherwise dismisses it.
async fn confirm_caller<D: Demand>(lane: &Lane<D>) {
    {
        let (mut state, now) = (lane.state.lock(), clock::now());
        match state.served.and_then(|id| state.waiting.get_key_value(&id)) {
            Some((&id, caller)) if caller.is_absent(now) => state.finish(id, Ok(())),
            Some((_, caller)) => return caller.member.mailbox.call(now),
            None => {}
        }
    }
    lane.notify();
    std::future::pending().await
}

/// Waits and attempts until the demand is granted, or a limit is reached. Tells the caller's `lane` why it waits.
/// Without a lane, returns the first refusal after which the call [needs one](AcquireCall::needs_lane).
pub(in crate::acquire) async fn retry<D: Attempts>(
    demand: &D,
    wait: &mut Wait<'_>,
    turn: &mut Turn,
    round: &mut Round,
    lane: Option<&Lane<D>>,
) -> Attempted<D::Grant> {
    let call = demand.call();
    let leases = &call.call.leases;
    let mut restarts = Restarts::new(call.limits, call.restart_deadline());
    let report = |error, attempts| {
        if let Some(mut state) = lane.map(|it| it.state.lock()) {
            state.obstacle = Some(error);
            state.set_attempts(attempts);
        }
    };
    let mut have_others_had_a_chance = || {
        turn.iter_mut()
            .for_each(|it| it.streak = Streak::contended())
    };
    loop {
        // A closed router has closed its nodes, so further attempts could only fail.
        leases.lifecycle().check()?;
        let is_restart = match &mut round.refusal {
            Some(failed) => Box::pin(restarts.is_due(failed, call.is_last(round.attempts))).await?,
            None => false,
        };
        if !is_restart {
            let mut until = call.limits.deadline;
            if let Some(failed) = round.refusal.take() {
                have_others_had_a_chance();
                let next = next_attempt_by(&call, round.attempts, &failed, &restarts);
                // If the deadline cut the attempt short, keep the previous error. Otherwise
                // ordinary contention would be reported as an outage.
                let before = round.reason.take();
                let before = before.filter(|_| failed.is_less_specific(&call.limits));
                let error = before.unwrap_or_else(|| failed.error.clone());
                match next.filter(|_| error.is_transient()) {
                    Some(next) => until = next,
                    None => return Err(wait.explain(error)),
                }
                wait.on_refused(*failed);
                report(wait.explain(error.clone()), round.attempts);
                round.reason = Some(error);
            }
            while let progress = next_progress(leases, wait, until).await?
                && progress != Progress::Due
            {
                if wait.waiter.is_ordered() || progress == Progress::Late {
                    have_others_had_a_chance();
                    let reason = round.reason.get_or_insert_with(|| call.contended());
                    let reason = wait.explain(reason.clone());
                    if progress == Progress::Late {
                        return Err(reason);
                    }
                    report(reason, round.attempts);
                }
            }
            // W2: an intent keeps readers out, so it is renewed only for a caller that is polled.
            if let Some(lane) = lane.filter(|_| wait.waiter.sets_intent()) {
                confirm_caller(lane).await;
            }
            round.attempts += 1;
        }
        let attempt = demand.attempt(restarts.next_limits(), wait.waiter.sets_intent());
        // The boxes keep a call small between its attempts.
        match Box::pin(attempt).await? {
            Ok(grant) => {
                wait.on_granted(Default::default());
                return Ok(Ok(grant));
            }
            Err(failed) if lane.is_none() && call.needs_lane(&failed, round.attempts) => {
                return Ok(Err(failed));
            }
            Err(failed) => round.refusal = Some(failed),
        }
    }
}

async fn next_progress(
    leases: &Leases,
    wait: &mut Wait<'_>,
    until: Option<Instant>,
) -> Result<Progress, Error> {
    // Only permits have larger calls.
    let next = pin!(wait.next(until, |_| Drain::default()));
    leases.suspended(next).await
}

/// Returns the deadline of the wait for the next attempt: `Some(None)` if the wait is unlimited, and `None`
/// if the limits allow no further attempt.
fn next_attempt_by(
    call: &AcquireCall<'_>,
    attempts: u32,
    failed: &FailedAttempt,
    restarts: &Restarts,
) -> Option<Option<Instant>> {
    if !call.is_last(attempts) {
        return Some(call.limits.deadline);
    }
    // I4: a recall frees an idle lease at once, so even a single-attempt call retries once.
    // Otherwise `try_acquire` would fail on a key that nobody is using.
    let may_be_idle = failed.conflict.obstacle.may_be_idle;
    let is_free_soon = attempts == 1 && call.call.retry.is_one_try() && may_be_idle;
    let soon = || clock::now() + failed.view_nodes.node_timeout(call.limits.ttl);
    is_free_soon.then(|| Some(soon().min(restarts.retry_until())))
}
