//! Lease handover: the first client to adopt the lease becomes its holder.

use ringlock_proto::lease::{Fence, Loss, Token};
use ringlock_proto::node::message::{IfMissing, Reply, Request};
use ringlock_proto::operation::machine::Event;
use ringlock_proto::quorum::majority;

use crate::engine::client::Client;
use crate::engine::outcomes::Context;
use crate::engine::properties::{Claim, Seen};
use crate::engine::scenario::{Mutant, Scenario, at};
use crate::engine::world::{Explored, World};

/// The contents of a lease that was serialized for handover.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Transfer {
    pub(crate) token: Token,
    /// The fence of its holder.
    fence: u64,
}

impl Transfer {
    pub(crate) fn from_client(client: &Client) -> Option<Self> {
        let lease = client.lease.as_ref()?;
        Some(Self {
            token: lease.token.clone(),
            fence: lease.record().fence().map_or(0, Fence::get),
        })
    }
}

impl Client {
    /// Whether the client holds a lease, with or without an extend in progress.
    pub(crate) fn is_holder(&self) -> bool {
        self.lease
            .as_ref()
            .is_some_and(|lease| lease.lease_state.0.is_held())
    }

    /// Ends the lease, whose entries stay for the one who adopts it.
    pub(crate) fn hand_over(&mut self, context: &mut Context<'_>) {
        context.model.see(Seen::HandedOver);
        if !context.model.scenario.is(Mutant::HoldsOn) {
            self.end(context, Some(Loss::HandedOver));
        }
    }

    pub(crate) fn adopt(&mut self, context: &mut Context<'_>) {
        let token = context.handed.map(|handed| handed.token.clone());
        self.attempt(context, token);
    }

    /// Checks that nobody has held the key since the previous holder.
    pub(crate) fn check_adoption(&self, context: &mut Context<'_>) {
        context.model.see(Seen::Adopted);
        let before = context.handed.map_or(0, |handed| handed.fence);
        if context.fences.highest(false) > before {
            context.broken = Some(Claim::Continuity);
        }
    }
}

/// Checks [`Claim::Transferred`] whenever no message is in flight.
pub(crate) fn is_transferred(model: &Explored, world: &World) -> bool {
    let Some(handed) = world.handed.as_ref().filter(|_| world.post.is_empty()) else {
        return true;
    };
    let now = at(world.tick);
    if world.fences.highest(false) > handed.fence {
        let mut entries = world.nodes.iter().flat_map(|node| node.live(now));
        return entries.all(|(_, token, _)| *token != handed.token);
    }
    let old_group = &world.nodes[..model.scenario.replicas];
    let locked = old_group
        .iter()
        .filter(|node| node.live(now).next().is_some());
    locked.count() >= majority(old_group.len())
}

/// Returns true if the scenario's mutant restores nothing after `event`.
pub(crate) fn skips_restore(scenario: &Scenario, event: &Event) -> bool {
    scenario.is(Mutant::NewGroupPreventsRestore)
        && matches!(
            event,
            Event::Answered {
                answer: Ok(Reply::Lost(Some(_))),
                ..
            }
        )
}

/// Applies the scenario's mutant to a SWAP at its node.
pub(crate) fn forge(scenario: &Scenario, holder: Option<&Token>, request: &mut Request) {
    let Request::Swap(swap) = request else {
        return;
    };
    if scenario.is(Mutant::AdoptsFree) {
        swap.if_missing = IfMissing::Recreate;
    }
    if let (true, Some(holder)) = (scenario.is(Mutant::SwapsAnyToken), holder) {
        swap.from = holder.clone();
    }
}

/// Applies the scenario's mutant to the request that undoes an adoption.
pub(crate) fn undone(scenario: &Scenario, mut undo: Request) -> Request {
    if let (Request::Swap(swap), true) = (&mut undo, scenario.is(Mutant::GivesBackFree)) {
        swap.if_missing = IfMissing::Recreate;
    }
    if let (Request::Swap(swap), true) = (&mut undo, scenario.is(Mutant::RestoreNeedsView)) {
        swap.count = 1;
    }
    undo
}

/// Applies the scenario's mutant to the reply to a SWAP.
pub(crate) fn forged(scenario: &Scenario, request: &Request, reply: Reply) -> Reply {
    match (request, reply) {
        (Request::Swap(swap), Reply::Granted { counter })
            if !swap.is_restore() && scenario.is(Mutant::FenceKept) =>
        {
            Reply::Granted {
                counter: counter - 1,
            }
        }
        (_, reply) => reply,
    }
}
