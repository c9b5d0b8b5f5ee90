//! Rolling restarts, with and without a seal.

use std::sync::Arc;

use ringlock_proto::membership::seal::{is_sealed, unsealed};
use ringlock_proto::membership::transition::{self, Transition};
use ringlock_proto::membership::view::View;
use ringlock_proto::node::message::{Nonce, Reply};
use ringlock_proto::time::Instant;

use crate::engine::cluster::{key, member};
use crate::engine::cow::Shared;
use crate::engine::faults::{self, served, status};
use crate::engine::properties::{Claim, Seen};
use crate::engine::scenario::{Loss, Mutant, Scenario, at};
use crate::engine::world::{Act, Entries, Explored, World};

impl World {
    /// Adds the possible steps of a node that may be sealed.
    pub(crate) fn plans(&self, scenario: &Scenario, to: usize, acts: &mut Vec<Act>) {
        if !scenario.losable.contains(&to) {
            return;
        }
        if self.copies[to].is_none() && served(&self.nodes[to]).is_some() {
            acts.push(Act::Seal(to));
        }
        if self.copies[to].is_some() && self.losses < scenario.losses {
            acts.push(Act::Lose(to, Entries::Kept));
            acts.push(Act::Lose(to, Entries::Gone));
        }
    }
}

impl Explored {
    /// Seals a node, and saves its data.
    pub(crate) fn seal(&self, world: &mut World, to: usize) {
        let mut table = (*world.nodes[to]).clone();
        let request = transition::seal(&status(&table), "nonce-seal").unwrap();
        assert_eq!(table.apply(at(0), &request), Reply::Done);
        let table = Shared::new(table);
        if !self.scenario.is(Mutant::SealedServes) {
            world.nodes[to] = table.clone();
        }
        world.copies[to] = Some(table);
    }

    /// A node restarts with its data, or with what was saved when it was sealed.
    pub(crate) fn restart(&self, world: &mut World, to: usize, entries: Entries) {
        if let (Entries::Gone, Some(copy)) = (entries, &world.copies[to]) {
            world.nodes[to] = copy.clone();
        }
        let run = format!("run-{}", world.losses + 1);
        let is_stepped = self.scenario.loss == Some(Loss::Stepped);
        world.nodes[to].update(|table| {
            table.restart(run);
            if is_stepped {
                table.delete(&key());
            }
        });
    }
}

/// Tells a coordinator what it knows at `now` about the clock of the node `name`. Where clocks are
/// stepped, it has seen a step just now, and the node serving no earlier.
pub(crate) fn watch(scenario: &Scenario, transition: &mut Transition, name: &str, now: Instant) {
    if scenario.loss != Some(Loss::Stepped) || scenario.is(Mutant::StepIgnored) {
        return transition.set_clock_monitored_since(name, Some(Instant::default()));
    }
    transition.set_clock_monitored_since(name, Some(now));
    transition.served_at(name, now);
    if !scenario.is(Mutant::SeenStepIgnored) {
        transition.on_clock_step(name);
    }
}

/// The nonce that a quarantine assigns in place of `nonce`.
pub(crate) fn nonce(
    scenario: &Scenario,
    (view, to): (&View, usize),
    own: Option<&Nonce>,
    nonce: Nonce,
) -> Nonce {
    let (Some(own), Some(node)) = (own.filter(|own| is_sealed(own)), member(view, to)) else {
        return nonce;
    };
    let listed = view.nonce(node);
    match scenario.mutant {
        Some(Mutant::AnySealCounts) => unsealed(own, &nonce),
        Some(Mutant::SealWithoutNonce) => format!("{listed}>{nonce}").into(),
        Some(Mutant::SameNonceAgain) => Arc::clone(listed),
        _ => nonce,
    }
}

impl World {
    /// Whether every node serves the newest view, client 0 knows it, and nothing is in
    /// flight: the time between two extends is long.
    fn is_at_rest(&self) -> bool {
        let newest = self.decided.last().map(|view| view.id());
        let client = &self.clients[0];
        self.post.is_empty()
            && client.op.is_none()
            && Some(client.view.id()) == newest
            && self
                .nodes
                .iter()
                .all(|table| faults::served(table) == newest)
    }

    /// Records the start of an extend, unless it cannot succeed: an earlier loss may have left the
    /// lease without a majority.
    pub(crate) fn note_renewal(&mut self, scenario: &Scenario, who: usize) {
        if scenario.is_patient && who == 0 && self.is_at_rest() && self.is_vouched_without(None) {
            self.renewals = 2.min(self.renewals + 1);
        }
    }

    /// Whether the operator may restart this node next.
    pub(crate) fn may_restart(&self, scenario: &Scenario, to: usize) -> bool {
        let needed = if scenario.is(Mutant::SettledEarly) {
            1
        } else {
            2
        };
        let is_next = to == usize::from(self.losses) && self.is_at_rest();
        !scenario.is_patient || is_next && (to == 0 || self.renewals >= needed)
    }

    /// Whether a majority vouches for the lease of client 0 without the node `lost`. A lease
    /// that is over needs none.
    fn is_vouched_without(&self, lost: Option<usize>) -> bool {
        let client = &self.clients[0];
        let Some(lease) = &client.lease else {
            return true;
        };
        let now = at(self.tick);
        let mut record = lease.record().clone();
        record.move_to(Arc::clone(&client.view), &key(), now);
        let position = record.newest();
        let lost = lost.and_then(|lost| position.placement.voter(member(&client.view, lost)?));
        let vouching = position.known.vouching;
        let left = lost.map_or(vouching, |lost| vouching.without(lost));
        now >= record.valid_until() || position.placement.has_quorum(left)
    }
}

impl Explored {
    /// Checks that the lease survives the loss of a node, from the second loss on.
    pub(crate) fn check_restart(&self, world: &mut World, to: usize) {
        if !self.scenario.is_patient {
            return;
        }
        let is_held = world.clients[0].lease.is_some();
        if world.losses > 0 && is_held {
            self.see(Seen::RestartedNext);
            if !world.is_vouched_without(Some(to)) {
                world.record_violation(Claim::Outlasts, &self.scenario);
            }
        }
        world.renewals = 0;
    }
}
