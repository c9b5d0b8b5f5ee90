//! The fast path for a key that a single node owns (G11). The attempt is one request whose reply
//! goes directly to the lease. Skipping the [`Operation`] saves a sixth of the client's
//! instructions per acquire and release.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use ringlock_ring::NodeIndex;

use crate::clock;
use crate::lease::lifecycle::operation::{Operation, OperationFuture, TimeLimit};
use crate::lease::lifecycle::release;
use crate::lease::state::{AttemptProgress, Holding, Lease, Phase};
use crate::node::{ReplyTo, Sink};
use crate::proto::lease::Token;
use crate::proto::lease_record::state::LeaseState;
use crate::proto::membership::proof::lease_limit;
use crate::proto::node::message::{Answer, FenceCounterId, Request};
use crate::proto::operation::acquire::{Denied, Grant, created_no_entry};
use crate::proto::operation::owner_attempt::OwnerAttempt;
use crate::proto::operation::running::Outcome;
use crate::proto::time::Instant;

/// A ticket flag that distinguishes the reply to an attempt from the reply to a release.
const ATTEMPT: u32 = 1 << 16;

/// The future of an attempt. Dropping it abandons the attempt, and releases any entries that it may
/// have created.
#[must_use]
pub(crate) enum PendingAttempt {
    /// One node decides.
    Owner(OwnerFuture),
    /// Several nodes take part.
    Nodes(OperationFuture),
}

impl PendingAttempt {
    /// Starts an attempt to acquire `lease`, waiting for no node past `limit`. With `instead_of`,
    /// the attempt adopts that token's entries (H2).
    pub(crate) fn start(lease: &Arc<Lease>, instead_of: Option<&Token>, limit: TimeLimit) -> Self {
        if instead_of.is_none() && ask_owner(lease, limit) {
            let (lease, is_over) = (Arc::clone(lease), false);
            return Self::Owner(OwnerFuture { lease, is_over });
        }
        Self::Nodes(Operation::attempt(lease, instead_of, limit))
    }
}

impl Future for PendingAttempt {
    /// `None` in a forked child, which gets no answer.
    type Output = Option<Result<Grant, Denied>>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match self.get_mut() {
            Self::Owner(attempt) => Pin::new(attempt).poll(context),
            Self::Nodes(attempt) => {
                let polled = Pin::new(attempt).poll(context);
                polled.map(|outcome| match outcome {
                    Some(Outcome::Attempt(outcome)) => Some(outcome),
                    _ => None,
                })
            }
        }
    }
}

/// The future of a single-node attempt.
pub(crate) struct OwnerFuture {
    lease: Arc<Lease>,
    is_over: bool,
}

impl Future for OwnerFuture {
    type Output = Option<Result<Grant, Denied>>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { lease, is_over } = self.get_mut();
        if lease.context.lifecycle.origin.is_forked_child() {
            return Poll::Ready(None);
        }
        let mut state = lease.state.lock();
        let Phase::Asked(verdict) = &mut state.phase else {
            return Poll::Ready(None);
        };
        let Some(outcome) = verdict.outcome.take() else {
            verdict.caller.register(context);
            return Poll::Pending;
        };
        state.phase = Phase::Held(Holding::default());
        *is_over = true;
        Poll::Ready(Some(outcome))
    }
}

impl Drop for OwnerFuture {
    fn drop(&mut self) {
        let lease = &self.lease;
        if lease.context.lifecycle.origin.is_forked_child() {
            std::mem::forget(Arc::clone(lease));
        } else if !self.is_over {
            abandon(lease, clock::now());
        }
    }
}

/// Sends ACQUIRE to the key's owner, with a timeout no later than `limit`. Returns false without
/// sending if the key has several nodes, or other nodes must confirm the view (G3).
fn ask_owner(lease: &Arc<Lease>, limit: TimeLimit) -> bool {
    let at = &lease.view_nodes;
    let mut state = lease.state.lock();
    let (placement, t0) = (
        state.lease_state.base().placement,
        state.lease_state.began(),
    );
    let &[owner] = placement.nodes() else {
        return false;
    };
    let probes = at.confirmations.probes(&at.view, &placement, t0);
    if !probes.is_empty() {
        return false;
    }
    state.phase = Phase::Asked(AttemptProgress::default());
    let (ttl, count) = lease.requested_ttl_and_fences(&state.lease_state);
    drop(state);
    let request = Request::Acquire {
        view: at.view.id(),
        key: lease.key.clone(),
        token: lease.token.clone(),
        ttl,
        slot: placement.slot(),
        floor: 0,
        count,
    };
    let deadline = at.deadline(lease.ttl, t0, limit.until);
    let reply_timeout = (at.reply_timeout(lease.ttl, t0, limit.until)).patient(limit.is_patient);
    let sink = Arc::clone(lease) as Arc<dyn Sink>;
    let reply = ReplyTo::new(sink, ATTEMPT | owner.get() as u32).with(reply_timeout);
    at.handle(owner).ask(request, deadline, reply);
    true
}

/// Handles the owner's reply, which may arrive after the caller has given up.
fn answered(lease: &Arc<Lease>, owner: NodeIndex, answer: Answer) {
    let (at, now) = (&lease.view_nodes, clock::now());
    let (t0, (ttl, fences)) = lease.read(|lease_state| {
        (
            lease_state.began(),
            lease.requested_ttl_and_fences(lease_state),
        )
    });
    at.on_reply(owner, &answer, t0, Some(now.saturating_since(t0)));
    at.watch_counter(FenceCounterId::SINGLE, &answer);
    let confirmed_at = at.confirmations.for_operation(&at.view, t0);
    let is_untouched = created_no_entry(&answer);
    let attempt = OwnerAttempt {
        counting: at.view.counting(FenceCounterId::SINGLE),
        view_lease: at.view.view_lease(),
        ttl,
        fences,
        t0,
    };
    let mut outcome = attempt.decide(owner, answer, now, confirmed_at);
    if let Ok(grant) = &mut outcome {
        grant.valid_until = grant.valid_until.min(lease_limit(&at.view, confirmed_at));
    }
    // An abandoned attempt has already sent its release.
    let is_awaited = || matches!(lease.state.lock().phase, Phase::Asked(_));
    if outcome.is_err() && !is_untouched && is_awaited() {
        // G9: release before waking the caller, whose next attempt the entry would block.
        lease.release_at(at, owner, None);
    }
    let mut state = lease.state.lock();
    let Phase::Asked(verdict) = &mut state.phase else {
        return;
    };
    let (grant, waker) = (outcome.as_ref().ok().copied(), verdict.caller.answer());
    verdict.outcome = Some(outcome);
    if let Some(grant) = grant {
        let counters = &lease.context.counters;
        state.update(counters, lease.series, |lease_state| {
            lease_state.granted(&grant, now, fastrand::f64())
        });
    }
    drop(state);
    waker.into_iter().for_each(Waker::wake);
}

/// Abandons the attempt, and releases the entry that the owner may have created.
fn abandon(lease: &Arc<Lease>, now: Instant) {
    let mut state = lease.state.lock();
    state.update(&lease.context.counters, lease.series, LeaseState::abandon);
    let Phase::Asked(verdict) = &state.phase else {
        return;
    };
    let is_owed = !matches!(verdict.outcome, Some(Err(_)));
    state.phase = Phase::Held(Holding::default());
    drop(state);
    if is_owed {
        lease.release(now);
    }
}

/// A lease receives some replies directly: those to a single-node attempt, and those to a release.
impl Sink for Lease {
    fn keeps_waiting(&self, ticket: u32) -> bool {
        self.view_nodes.on_silence(NodeIndex::new(ticket as u16));
        !self.context.lifecycle.is_shut()
    }

    fn accept(self: Arc<Self>, ticket: u32, answer: Answer) {
        let from = NodeIndex::new(ticket as u16);
        match ticket & ATTEMPT {
            0 => release::answered(&self, from, answer),
            _ => answered(&self, from, answer),
        }
    }
}
