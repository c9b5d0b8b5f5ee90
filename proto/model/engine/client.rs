//! The modeled client: starts operations for its callers and handles replies.

use std::sync::Arc;

use ringlock_proto::confirmation::Confirmations;
use ringlock_proto::driver::Driver;
use ringlock_proto::lease::{Loss as LeaseLoss, Token};
use ringlock_proto::lease_record::reserve::Reserve;
use ringlock_proto::lease_record::state::{LeaseState, Terms};
use ringlock_proto::membership::view::View;
use ringlock_proto::node::message::{Answer, NodeError, NodeErrorKind, Reply, Request};
use ringlock_proto::operation::acquire::{AcquireParams, Attempt};
use ringlock_proto::operation::extend::Extend;
use ringlock_proto::operation::machine::{Event, Machine, Step, confirms_view};
use ringlock_proto::operation::release::ReleaseVotes;
use ringlock_proto::operation::running::Running;
use ringlock_proto::quorum::{Placement, VoterSet};
use ringlock_proto::time::Instant;

use crate::engine::cluster::{key, member};
use crate::engine::lease::{Hashed, Lease};
use crate::engine::mutations;
use crate::engine::network::{Address, Body, Kind, Message};
use crate::engine::outcomes::Context;
use crate::engine::properties::{Claim, Seen};
use crate::engine::scenario::{Loss, Mutant, at, span, ttl};
use crate::engine::sharing;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Client {
    /// The client's current view.
    pub(crate) view: Arc<View>,
    /// Attempts started.
    pub(crate) attempts: u8,
    /// Extends started.
    pub(crate) extends: u8,
    /// Operations started since the client was last idle.
    pub(crate) serial: u8,
    /// The token in use, by an attempt or a lease.
    pub(crate) token: Option<Token>,
    pub(crate) op: Option<Op>,
    pub(crate) lease: Option<Lease>,
    /// Confirmations of the client's view; none where [`is_confirmed_by_votes`].
    confirmations: Confirmations,
}

/// An operation in progress.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Op {
    pub(crate) serial: u8,
    pub(crate) work: Work,
    /// The lease's state while the client does not hold it: before the grant and after the end.
    pub(crate) lease_state: Option<Hashed>,
    pub(crate) view: Arc<View>,
    pub(crate) t0: u8,
    pub(crate) waits: Vec<(usize, Kind)>,
    /// The nodes to which this extend has sent a RELEASE after the holder released the lease.
    pub(crate) cleaned_up: VoterSet,
    /// Confirmations of the operation's view, once the client has moved to another view.
    confirmations: Option<Confirmations>,
    /// Whether another client could have had a quorum before the operation started. Used in
    /// scenarios where a client cannot know what happens during the operation.
    pub(crate) has_gap: bool,
    /// The highest fence granted before the operation started; 0 if the grant order implies it.
    pub(crate) before: u64,
    /// Whether a waiting writer has had the key reserved since the operation started.
    pub(crate) is_behind_intent: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[expect(
    clippy::large_enum_variant,
    reason = "nearly all are of the large kind"
)]
pub(crate) enum Work {
    Driven(Driver),
    /// A release whose holder waits for the answers.
    Release(Placement, ReleaseVotes),
}

impl Op {
    pub(crate) fn machine(&self) -> Option<&Running> {
        match &self.work {
            Work::Driven(driver) => Some(driver.machine()),
            Work::Release(..) => None,
        }
    }

    /// Whether this is an extend that is still running after its lease has ended.
    pub(crate) fn is_left_over(&self) -> bool {
        self.lease_state.is_some() && matches!(self.machine(), Some(Running::Extend(_)))
    }

    /// Records a RELEASE that follows a late reply from `node`. Returns true if such requests
    /// could make the holder's own release miss its quorum, because threads send them in any order.
    pub(crate) fn record_cleanup(&mut self, node: usize) -> bool {
        let end = self.lease_state.as_ref().and_then(|it| it.0.ended());
        let (Some(LeaseLoss::Released), Some(machine)) = (end, self.machine()) else {
            return false;
        };
        let placement = *machine.placement();
        let voter = member(&self.view, node).and_then(|node| placement.voter(node));
        self.cleaned_up = self.cleaned_up.union(voter.into_iter().collect());
        placement.is_blocked_by(self.cleaned_up)
    }

    /// The placement of an operation whose votes alone do not confirm its view.
    fn unconfirmed(&self) -> Option<&Placement> {
        let placement = self.machine()?.placement();
        (!is_confirmed_by_votes(&self.view, placement)).then_some(placement)
    }
}

impl Client {
    pub(crate) fn new(view: Arc<View>) -> Self {
        Self {
            confirmations: Confirmations::new(view.len()),
            view,
            attempts: 0,
            extends: 0,
            serial: 0,
            token: None,
            op: None,
            lease: None,
        }
    }

    /// Records that every member has answered under the client's view at tick 0.
    pub(crate) fn confirm_view(&mut self) {
        for node in self.view.acceptors() {
            self.confirmations.record(node, at(0), || Instant::MAX);
        }
    }

    pub(crate) fn acquire(&mut self, context: &mut Context<'_>) {
        self.attempt(context, None);
    }

    /// Starts an attempt. If `previous_token` is given, the attempt adopts that handed-over lease.
    pub(crate) fn attempt(&mut self, context: &mut Context<'_>, previous_token: Option<Token>) {
        let scenario = &context.model.scenario;
        self.attempts += 1;
        let fresh = if scenario.is(Mutant::TokenPerClient) {
            0
        } else {
            self.attempts
        };
        let drawn_by = if scenario.is(Mutant::ForkedTokens) {
            0
        } else {
            context.who
        };
        let token = Token::new(drawn_by as u128 * 100 + u128::from(fresh), None);
        let token = token.in_mode(sharing::mode(scenario, context.who, self.attempts));
        self.token = Some(token.clone());
        let max_ttl = mutations::max_ttl(scenario, &self.view);
        let reserve = || Box::new(Reserve::new(span(0), span(scenario.grace)));
        let terms = Terms {
            ttl: ttl(scenario.ttl + scenario.retain, max_ttl),
            keep_alive: None,
            reserve: (scenario.grace > 0).then(reserve),
        };
        let placement = mutations::placement(scenario, &self.view);
        let lease_state = LeaseState::new(Arc::clone(&self.view), placement, context.now(), terms);
        let attempt = Attempt::new(AcquireParams {
            previous_token,
            fences: scenario.fences,
            ..lease_state.attempt(key(), token)
        });
        self.begin(
            context,
            Running::Attempt(attempt),
            Some(Hashed(lease_state)),
        );
    }

    pub(crate) fn extend(&mut self, context: &mut Context<'_>, ticks: u8) {
        let Some(lease) = &mut self.lease else { return };
        let scenario = &context.model.scenario;
        self.extends += 1;
        let late = if scenario.is(Mutant::ExtendAfterLapse) {
            span(10)
        } else {
            span(0)
        };
        let is_kept_anyway = scenario.is(Mutant::SharedRetained);
        lease.is_last |= scenario.retain > 0 && !is_kept_anyway;
        let ttl = ttl(ticks, mutations::max_ttl(scenario, &self.view));
        let (lease_state, newest) = (&mut lease.lease_state.0, Some(Arc::clone(&self.view)));
        let params = lease_state.extend(newest, (&key(), &lease.token), ttl, context.now());
        let mut params = params.expect("it is granted");
        params.valid_until = params.valid_until + late;
        if scenario.is(Mutant::LongerTtlGranted) {
            params.ttl = ttl;
        }
        self.begin(context, Running::Extend(Extend::new(params)), None);
    }

    pub(crate) fn abandon(&mut self, context: &mut Context<'_>) {
        if let Some(op) = self.op.take() {
            self.feed(context, op, Event::Abandoned);
        }
        self.op = None;
        self.token = None;
    }

    /// Times out every node that has not replied.
    pub(crate) fn give_up(&mut self, context: &mut Context<'_>) {
        let waits = self.op.as_mut().map(|op| std::mem::take(&mut op.waits));
        for (from, kind) in waits.into_iter().flatten() {
            let error = NodeError::new(NodeErrorKind::Timeout, "no answer");
            self.answered(context, from, kind.step(), Err(error));
        }
        self.check_waits(context);
    }

    pub(crate) fn hear(&mut self, context: &mut Context<'_>, address: Address, reply: &Reply) {
        if let Reply::Stale(serving) = reply {
            context.model.see(Seen::Stale);
            if let Some(id) = serving.filter(|id| id.epoch > self.view.id().epoch) {
                self.learn(context, &context.model.library.find(id));
            }
        }
        let from = address.node;
        let answer: Answer = Ok(reply.clone());
        match &mut self.op {
            Some(op) if (self.attempts, op.serial) == (address.attempt, address.serial) => {
                op.waits.retain(|wait| *wait != (from, address.kind));
                if op.unconfirmed().is_some()
                    && confirms_view(&answer, op.view.id())
                    && let Some(node) = member(&op.view, from)
                {
                    let confirmations = op.confirmations.as_ref();
                    confirmations
                        .unwrap_or(&self.confirmations)
                        .record(node, at(op.t0), || Instant::MAX);
                }
                if context.model.scenario.is(Mutant::DoubleVote)
                    && matches!(reply, Reply::Granted { .. })
                {
                    let twin = (from + 1) % context.model.scenario.replicas;
                    self.answered(context, twin, Step::Main, answer.clone());
                }
                self.answered(context, from, address.kind.step(), answer);
                self.check_waits(context);
            }
            _ => self.hear_late(context, (from, address.kind.step()), answer),
        }
    }

    /// Checks that an operation with no outstanding replies has finished.
    fn check_waits(&mut self, context: &mut Context<'_>) {
        let Some(op) = self.op.as_ref().filter(|op| op.waits.is_empty()) else {
            return;
        };
        if op.is_left_over() {
            (self.op, self.token) = (None, None);
        } else if context.model.scenario.claims.contains(&Claim::Ends) {
            context.broken = Some(Claim::Ends);
        }
    }

    /// Views only increase. An idle lease does not outlast its view.
    pub(crate) fn learn(&mut self, context: &mut Context<'_>, view: &Arc<View>) {
        if view.id().epoch > self.view.id().epoch {
            let is_idle = |lease: &Lease| lease.idle_since.is_some();
            if self.lease.as_ref().is_some_and(is_idle)
                && !context.model.scenario.is(Mutant::RetainedOverView)
            {
                self.release(context);
            }
            let fresh = Confirmations::new(view.len());
            let former = std::mem::replace(&mut self.confirmations, fresh);
            if let Some(op) = self.op.as_mut().filter(|op| op.view == self.view) {
                op.confirmations = Some(former);
            }
            self.view = Arc::clone(view);
        }
    }

    /// Whether the client still needs the answer with this address.
    pub(crate) fn reads(&self, address: &Address) -> bool {
        if address.attempt != self.attempts {
            return false;
        }
        let is_late = self.tail() == Some(address.serial);
        is_late && matches!(address.kind, Kind::Main | Kind::Heal)
            || self.op.as_ref().is_some_and(|op| {
                op.serial == address.serial && op.waits.contains(&(address.node, address.kind))
            })
    }

    /// The operation for which late answers are still processed.
    pub(crate) fn tail(&self) -> Option<u8> {
        let (serial, ..) = self.lease.as_ref()?.tail.as_ref()?;
        Some(*serial)
    }

    /// Whether the client is idle but has not yet reset its operation counter.
    pub(crate) fn is_resting_late(&self) -> bool {
        self.op.is_none() && self.token.is_none() && self.serial != 0
    }

    /// Resets the operation counter.
    pub(crate) fn rest(&mut self) {
        self.serial = 0;
    }

    pub(crate) fn cut_tail(&mut self) {
        if let Some(lease) = &mut self.lease {
            lease.tail = None;
        }
    }

    fn begin(&mut self, context: &mut Context<'_>, running: Running, lease_state: Option<Hashed>) {
        let work = Work::Driven(Driver::new(running));
        let mut op = self.next_op(context, work, Arc::clone(&self.view));
        op.lease_state = lease_state;
        let probes = |placement| self.confirmations.probes(&op.view, placement, at(op.t0));
        let probes = op.unconfirmed().map(probes).unwrap_or_default();
        self.feed(context, op, Event::Start { probes });
    }

    pub(crate) fn next_op(&mut self, context: &Context<'_>, work: Work, view: Arc<View>) -> Op {
        let is_renewal = matches!(&work, Work::Driven(driver) if driver.is_extend());
        let is_forced = context.model.scenario.loss == Some(Loss::Forced);
        let has_gap = (is_forced || context.model.scenario.loss == Some(Loss::Vanish))
            && self.lease.as_ref().is_some_and(|lease| lease.has_gap);
        let is_shared = self
            .token
            .as_ref()
            .is_some_and(|token| token.mode().is_shared());
        let is_order_enough = context.is_fence_ordered() && !(is_renewal && is_forced);
        let op = Op {
            serial: self.serial,
            work,
            lease_state: None,
            view,
            t0: context.tick,
            waits: Vec::new(),
            cleaned_up: VoterSet::NONE,
            confirmations: None,
            is_behind_intent: false,
            has_gap,
            before: if is_order_enough {
                0
            } else {
                context.fences.highest(is_shared)
            },
        };
        self.serial += 1;
        op
    }

    fn answered(&mut self, context: &mut Context<'_>, from: usize, step: Step, answer: Answer) {
        if let Some(op) = self.op.take() {
            let Some(from) = member(&op.view, from) else {
                self.op = Some(op);
                return;
            };
            self.feed(context, op, Event::Answered { from, step, answer });
        }
    }

    pub(crate) fn confirmed_at(&self, context: &Context<'_>, op: &Op) -> Instant {
        if context.model.scenario.is(Mutant::NoConfirmation) || op.unconfirmed().is_none() {
            return Instant::MAX;
        }
        let confirmations = op.confirmations.as_ref().unwrap_or(&self.confirmations);
        if context.model.scenario.is(Mutant::FewConfirm) {
            mutations::confirmed_by_few(&op.view, confirmations)
        } else {
            confirmations.for_operation(&op.view, at(op.t0))
        }
    }

    pub(crate) fn send(
        &self,
        context: &mut Context<'_>,
        (serial, kind): (u8, Kind),
        to: usize,
        request: Request,
    ) {
        let address = Address {
            client: context.who,
            node: to,
            attempt: self.attempts,
            serial,
            kind,
            is_reply: false,
            is_echo: false,
        };
        let body = Body::Ask(request);
        context.outbox.push(Message {
            address,
            is_late: false,
            progress: None,
            body,
        });
    }
}

/// Where the key's replicas are the whole cluster, the votes themselves confirm the
/// view, as of the operation's start.
pub(crate) fn is_confirmed_by_votes(view: &View, placement: &Placement) -> bool {
    view.len() == placement.nodes().len()
}
