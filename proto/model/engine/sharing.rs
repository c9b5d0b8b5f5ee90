//! Readers, and writers that wait for them.

use ringlock_proto::lease::{Mode, Token};
use ringlock_proto::node::lock_table::LockTable;
use ringlock_proto::node::message::{CurrentHolder, IfMissing, Reply, Request};
use ringlock_proto::time::Instant;

use crate::engine::client::Client;
use crate::engine::cluster::key;
use crate::engine::network::Message;
use crate::engine::outcomes::Context;
use crate::engine::properties::{Claim, Seen};
use crate::engine::scenario::{Mutant, Scenario, at, span, ttl};
use crate::engine::world::World;

/// The mode of the client's next attempt.
pub(crate) fn mode(scenario: &Scenario, who: usize, attempt: u8) -> Mode {
    if scenario.reads[who] {
        Mode::Shared
    } else if attempt > 1 && scenario.intent > 0 {
        Mode::Intent(ttl(scenario.intent, span(scenario.intent)))
    } else {
        Mode::Exclusive
    }
}

/// Applies the scenario's mutant to a node's `reply` and to its lock table.
pub(crate) fn altered(
    scenario: &Scenario,
    table: &mut LockTable,
    (now, request): (Instant, &Request),
    reply: Reply,
) -> Reply {
    let is_of_reader = match request {
        Request::Acquire { token, .. }
        | Request::Extend { token, .. }
        | Request::Release { token, .. } => token.mode().is_shared(),
        _ => return reply,
    };
    let is_reserved = table.is_reserved(&key(), now);
    let displaces = match (scenario.mutant, request, &reply) {
        (Some(Mutant::ReaderDisplaces), Request::Acquire { .. }, Reply::Busy(_)) => {
            is_of_reader && !is_reserved
        }
        (Some(Mutant::WriterDisplaces), Request::Acquire { .. }, Reply::Busy(rival)) => {
            !is_of_reader && rival.holder.as_ref().is_some_and(|rival| rival.is_shared())
        }
        (Some(Mutant::HealDisplaces), Request::Extend { if_missing, .. }, Reply::Lost(Some(_))) => {
            *if_missing == IfMissing::Recreate
        }
        _ => false,
    };
    if displaces {
        table.delete(&key());
        return table.apply(now, request);
    }
    match (scenario.mutant, request, reply) {
        (Some(Mutant::IntentIgnored), Request::Acquire { .. }, Reply::Busy(_))
            if is_of_reader && is_reserved =>
        {
            join(table, now, request)
        }
        (Some(Mutant::IntentStopsExtend), Request::Extend { .. }, Reply::Kept { .. })
            if is_reserved =>
        {
            Reply::Lost(Some(CurrentHolder {
                holder: None,
                remaining: None,
            }))
        }
        (Some(Mutant::ReleaseOfAll), _, Reply::Released) if is_of_reader => {
            table.delete(&key());
            Reply::Released
        }
        (Some(Mutant::ReaderTakesNoCount), _, Reply::Granted { counter }) if is_of_reader => {
            let counter = counter.max(2) - 1;
            Reply::Granted { counter }
        }
        (_, _, reply) => reply,
    }
}

/// Admits a reader in the way that an extend re-creates its entry.
fn join(table: &mut LockTable, now: Instant, request: &Request) -> Reply {
    let Request::Acquire {
        view,
        key,
        token,
        ttl,
        slot,
        floor,
        ..
    } = request.clone()
    else {
        return Reply::Missing;
    };
    let heal = Request::Extend {
        view,
        key,
        token,
        ttl,
        slot,
        floor,
        if_missing: IfMissing::Recreate,
    };
    match table.apply(now, &heal) {
        Reply::Made { counter } => Reply::Granted { counter },
        other => other,
    }
}

impl Client {
    /// Downgrades the lease. The holder considers itself a reader before any node does.
    pub(crate) fn downgrade(&mut self, context: &mut Context<'_>) {
        let Some(lease) = &mut self.lease else { return };
        context.model.see(Seen::Downgraded);
        lease.is_shared = !context.model.scenario.is(Mutant::DowngradedLate);
        lease.token = lease.token.in_mode(Mode::Shared);
        self.token = Some(lease.token.clone());
        self.extend(context, context.model.scenario.ttl);
    }

    /// Whether the client's attempt or lease uses this token, in any mode.
    pub(crate) fn uses(&self, token: &Token) -> bool {
        let used = self.token.as_ref();
        used.is_some_and(|used| used.is_of_holder(token))
    }

    /// Whether the client has a pending read attempt that started after a writer began to wait.
    pub(crate) fn is_behind_intent(&self) -> bool {
        self.op.as_ref().is_some_and(|op| op.is_behind_intent)
    }
}

impl World {
    /// Whether waiting writers have reserved the key on a majority of nodes.
    pub(crate) fn is_reserved(&self) -> bool {
        let now = at(self.tick);
        let nodes = self.nodes.iter();
        2 * nodes.filter(|table| table.is_reserved(&key(), now)).count() > self.nodes.len()
    }

    /// Whether both clients have leases.
    pub(crate) fn is_held_by_both(&self) -> bool {
        let now = at(self.tick);
        self.clients.iter().all(|client| {
            let lease = client.lease.as_ref();
            lease.is_some_and(|lease| now < lease.record().valid_until())
        })
    }

    /// Records whether a writer is already waiting when client `who` starts a read attempt.
    pub(crate) fn note_intent(&mut self, who: usize) {
        let is_reader = |token: &Token| token.mode().is_shared();
        if self.is_reserved() && self.clients[who].token.as_ref().is_some_and(is_reader) {
            self.set_behind(who, true);
        }
    }

    /// Records that no writer is waiting.
    pub(crate) fn forget_intents(&mut self) {
        for who in 0..self.clients.len() {
            if self.clients[who].is_behind_intent() && !self.is_reserved() {
                self.set_behind(who, false);
            }
        }
    }

    fn set_behind(&mut self, who: usize, is_behind: bool) {
        self.clients[who].update(|client| {
            if let Some(op) = &mut client.op {
                op.is_behind_intent = is_behind;
            }
        });
    }

    /// The holders that a message must leave on its node.
    pub(crate) fn others(&self, scenario: &Scenario, message: &Message) -> Vec<Token> {
        let Some(own) = message
            .token()
            .filter(|_| scenario.claims.contains(&Claim::NotTaken))
        else {
            return Vec::new();
        };
        let live = self.nodes[message.address.node].live(at(self.tick));
        live.map(|(_, token, _)| token)
            .filter(|token| !token.is_of_holder(own))
            .cloned()
            .collect()
    }
}
