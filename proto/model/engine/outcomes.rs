//! Checks the outcome of an operation against the claims.

use ringlock_proto::lease::{Fence, Ttl};
use ringlock_proto::operation::acquire::{Denied, DenyReason, Grant};
use ringlock_proto::operation::extend::ExtendOutcome;
use ringlock_proto::operation::machine::{Machine, Refusal};
use ringlock_proto::operation::running::Running;
use ringlock_proto::quorum::VoterSet;
use ringlock_proto::time::Instant;

use crate::engine::client::{Client, Op, Work};
use crate::engine::cluster::nth_epoch;
use crate::engine::fences::Fences;
use crate::engine::lease::Lease;
use crate::engine::network::Message;
use crate::engine::properties::{Claim, Seen};
use crate::engine::scenario::{Loss, Mutant, at, span, ttl};
use crate::engine::transfer::Transfer;
use crate::engine::world::Explored;

/// The context of a client while it acts.
pub(crate) struct Context<'a> {
    pub(crate) model: &'a Explored,
    pub(crate) who: usize,
    pub(crate) tick: u8,
    pub(crate) fences: &'a mut Fences,
    pub(crate) handed: Option<&'a Transfer>,
    pub(crate) outbox: Vec<Message>,
    pub(crate) broken: Option<Claim>,
}

impl Context<'_> {
    pub(crate) fn now(&self) -> Instant {
        at(self.tick)
    }

    /// The TTL that a caller asks for.
    pub(crate) fn ttl(&self) -> Ttl {
        let ticks = self.model.scenario.ttl;
        ttl(ticks, span(ticks))
    }

    /// Keeps the fence of a grant, to compare later ones with.
    pub(crate) fn record_fence(&mut self, fence: u64, is_shared: bool) {
        let is_ordered = self.is_fence_ordered();
        self.fences.record(fence, is_shared, is_ordered);
    }

    /// Whether fences must increase in the order of the grants: then the highest one
    /// represents all.
    pub(crate) fn is_fence_ordered(&self) -> bool {
        self.model.scenario.claims.contains(&Claim::FenceOrder)
    }
}

impl Client {
    pub(crate) fn conclude(
        &mut self,
        context: &mut Context<'_>,
        op: Op,
        result: Result<Grant, Denied>,
    ) {
        match result {
            Ok(grant) => {
                let (Work::Driven(driver), Some(lease_state)) = (op.work, op.lease_state) else {
                    return;
                };
                let Running::Attempt(machine) = driver.machine() else {
                    return;
                };
                let is_shared = machine.params().token.mode().is_shared();
                if machine.params().previous_token.is_some() {
                    self.check_adoption(context);
                }
                let fence = grant.fences.current();
                self.check_fence(context, op.before, (fence, is_shared));
                if grant.wrote_back {
                    context.model.see(Seen::WroteBack);
                }
                if op.view.id().epoch > nth_epoch(1) {
                    context.model.see(Seen::Moved);
                }
                if op.view.next().is_some() {
                    context.model.see(Seen::GrantedJoint);
                } else if context.model.is_last(&op.view) {
                    context.model.see(Seen::GrantedLast);
                }
                let is_extendable = context.model.scenario.extends[context.who] > 0;
                self.lease = Some(Lease {
                    token: machine.params().token.clone(),
                    lease_state,
                    has_gap: false,
                    tail: is_extendable.then_some((op.serial, driver, op.view)),
                    lasts_until: grant.valid_until,
                    idle_since: None,
                    is_last: false,
                    is_shared,
                });
            }
            Err(denied) => {
                self.token = None;
                context.model.see(match denied.reason {
                    DenyReason::Votes if op.is_behind_intent => Seen::Awaited,
                    DenyReason::Votes => Seen::Contended,
                    DenyReason::Expired => Seen::Expired,
                    DenyReason::Fence => Seen::NoFence,
                    DenyReason::Unconfirmed => Seen::Unconfirmed,
                });
            }
        }
    }

    pub(crate) fn renewed(&mut self, context: &mut Context<'_>, op: Op, extension: &ExtendOutcome) {
        let (Some(lease), Work::Driven(driver)) = (&mut self.lease, op.work) else {
            return;
        };
        let (placement, fences) = (*driver.machine().placement(), op.view.fences());
        let has_gap = match context.model.scenario.loss {
            Some(Loss::Vanish | Loss::Forced) => op.has_gap,
            _ => lease.has_gap,
        };
        let vouched_at_start = match driver.machine() {
            Running::Extend(extend) => extend.params().known.vouching,
            _ => VoterSet::NONE,
        };
        lease.tail = Some((op.serial, driver, op.view));
        match extension {
            ExtendOutcome::Extended(until) => {
                let vouching = lease.record().base().known.vouching;
                if !placement.has_quorum(vouched_at_start.intersection(vouching)) {
                    context.model.see(Seen::SavedByLateGrant);
                }
                context.model.see(Seen::Extended);
                if has_gap {
                    context.broken = Some(Claim::Continuity);
                }
                let record = lease.record();
                if record.fence().map_or(0, Fence::get) < op.before {
                    context.broken = Some(Claim::NoExtendAfterGrant);
                }
                assert!(*until >= record.valid_until(), "an extend never shortens");
                if record.fence().and_then(|it| fences.count_of(it)).is_none() {
                    context.model.see(Seen::Carried);
                }
                lease.has_gap = false;
                lease.is_shared = lease.token.mode().is_shared();
            }
            ExtendOutcome::Unchanged { refusals, .. } => {
                context.model.see(Seen::Unchanged);
                // A contender on the new owner breaks the migration. On fewer nodes
                // than could grant it the key, it blocks no other client.
                let rivals = refusals
                    .iter()
                    .filter(|(_, refusal)| matches!(refusal, Refusal::Busy(Some(_))))
                    .filter_map(|(node, _)| placement.voter(*node))
                    .collect();
                let is_in_time = context.now() < lease.record().valid_until();
                let is_preempted = is_in_time && !lease.has_gap && placement.is_blocked_by(rivals);
                if is_preempted && context.model.scenario.claims.contains(&Claim::NoPreemption) {
                    context.broken = Some(Claim::NoPreemption);
                }
            }
            ExtendOutcome::Lost { .. } => {
                context.model.see(Seen::Lost);
                let is_preempted = !lease.has_gap && context.now() < lease.record().valid_until();
                if is_preempted && context.model.scenario.claims.contains(&Claim::NoPreemption) {
                    context.broken = Some(Claim::NoPreemption);
                }
            }
        }
    }

    pub(crate) fn check_fence(
        &self,
        context: &mut Context<'_>,
        before: u64,
        (fence, is_shared): (Fence, bool),
    ) {
        let fence = if context.model.scenario.is(Mutant::NoEpochInFence) {
            fence.get() - self.view.fences().floor.min(fence.get())
        } else {
            fence.get()
        };
        if context.fences.have(fence, is_shared) || fence <= before {
            context.broken = Some(Claim::Fence);
        } else if context.is_fence_ordered() && fence < context.fences.highest(is_shared) {
            context.broken = Some(Claim::FenceOrder);
        }
        context.model.see(Seen::Granted);
        if !context.fences.are_none() {
            context.model.see(Seen::Again);
        }
        context.record_fence(fence, is_shared);
    }
}
