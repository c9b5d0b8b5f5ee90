//! Nodes that are sealed before they restart, and come back without a wait.
//!
//! A copy of a node's data is saved when it is sealed. From then on the node may restart at
//! any time, with the data that it has or with that copy, also when it has served since.

use ringlock_proto::membership::data_loss::OnDataLoss;
use std::sync::Arc;

use ringlock_proto::membership::seal::{is_sealed, unsealed};
use ringlock_proto::membership::transition::{self, Transition};
use ringlock_proto::membership::view::View;
use ringlock_proto::node::message::{Nonce, Reply};
use ringlock_proto::time::Instant;

use crate::cluster::{Plan, key, member};
use crate::cow::Shared;
use crate::faults::{served, status};
use crate::properties::{Claim, Seen};
use crate::scenario::{Aim, Loss, Mutant, Scenario, at};
use crate::scenarios::{BASE, each_holds};
use crate::world::{Act, Entries, Explored, World};

/// The owner of the key is sealed and restarts, twice: the second time it may load what was
/// saved before the first.
pub(crate) const SEALED: Scenario = Scenario {
    name: "owner sealed",
    nodes: 3,
    max_ttl: 1,
    ttl: 1,
    attempts: [1, 1],
    extends: [1, 0],
    horizon: 0,
    loss: Some(Loss::Planned),
    losses: 2,
    losable: &[0],
    coordinators: &[&[Aim::Keep]],
    ballots: &[2],
    prompt: &[0, 1, 2],
    claims: Claim::CHANGE,
    coverage: &[
        Seen::Granted,
        Seen::Contended,
        Seen::Readmitted,
        Seen::Moved,
        Seen::Extended,
        Seen::Carried,
    ],
    ..BASE
};

/// Like `SEALED`, but the node may adopt a view at any later time.
pub(crate) const SEALED_LATE: Scenario = Scenario {
    name: "owner sealed, late views",
    prompt: &[1, 2],
    ..SEALED
};

/// Two processes readmit the owner, and either may act on an outdated observation: also where
/// the node has loaded the same copy once more.
pub(crate) const SEALED_RIVALS: Scenario = Scenario {
    name: "owner sealed, two coordinators",
    extends: [0, 0],
    coordinators: &[&[Aim::Keep], &[Aim::Keep]],
    ballots: &[1, 1],
    is_eager: false,
    coverage: &[
        Seen::Granted,
        Seen::Readmitted,
        Seen::Moved,
        Seen::Overtaken,
    ],
    ..SEALED
};

/// The same with one restart and one client, which can be searched to its end.
const SEALED_RIVALS_ONCE: Scenario = Scenario {
    losses: 1,
    attempts: [1, 0],
    ..SEALED_RIVALS
};

/// One of three replicas.
pub(crate) const SEALED_OF_THREE: Scenario = Scenario {
    name: "replica sealed",
    replicas: 3,
    losses: 1,
    ballots: &[1],
    coverage: &[
        Seen::Granted,
        Seen::Readmitted,
        Seen::Moved,
        Seen::Extended,
        Seen::Carried,
    ],
    ..SEALED
};

/// The key's owner is sealed while it is leaving the cluster.
pub(crate) const SEALED_IN_CHANGE: Scenario = Scenario {
    name: "owner sealed in a change",
    spares: 1,
    joint: Some(Plan {
        nodes: (1, 4),
        replicas: 1,
        max_ttl: 1,
        view_lease: 1,
        on_data_loss: OnDataLoss::Wait,
    }),
    losses: 1,
    ballots: &[1],
    prompt: &[0, 1, 2, 3],
    coverage: &[
        Seen::Readmitted,
        Seen::GrantedJoint,
        Seen::Extended,
        Seen::Carried,
    ],
    ..SEALED
};

/// The node's clock jumps forward during the restart.
pub(crate) const STEPPED: Scenario = Scenario {
    name: "owner sealed, and its clock stepped",
    horizon: 1,
    loss: Some(Loss::Stepped),
    losses: 1,
    ballots: &[1],
    coverage: &[Seen::Granted, Seen::Readmitted, Seen::Moved],
    ..SEALED
};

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

each_holds! {
    a_sealed_owner_breaks_no_claim: SEALED,
    #[ignore = "long: scripts/model.sh"]
    a_sealed_owner_that_is_late_breaks_no_claim: SEALED_LATE,
    #[ignore = "long: scripts/model.sh"]
    a_sealed_replica_breaks_no_claim: SEALED_OF_THREE,
    #[ignore = "minutes: scripts/model.sh"]
    a_sealed_owner_that_two_readmit_breaks_no_claim: SEALED_RIVALS_ONCE,
    an_owner_that_is_sealed_in_a_change_breaks_no_claim: SEALED_IN_CHANGE,
    #[ignore = "long: scripts/model.sh"]
    a_stepped_clock_of_a_sealed_owner_breaks_no_claim: STEPPED,
}
