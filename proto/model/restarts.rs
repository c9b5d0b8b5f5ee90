//! Rolling restarts with data loss, and the scenario in which a renewed lease survives them.

use std::sync::Arc;

use crate::cluster::{key, member};
use crate::faults;
use crate::properties::{Claim, Seen};
use crate::scenario::{Mutant, Scenario, at};
use crate::scenarios::each_holds;
use crate::world::{Explored, World};

/// The owner, then another of three. Views are adopted at once.
pub(crate) const RESTARTS: Scenario = Scenario {
    name: "one restart after the other",
    replicas: 3,
    max_ttl: 2,
    ttl: 2,
    attempts: [1, 0],
    extends: [3, 0],
    horizon: 3,
    losses: 2,
    losable: &[0, 1],
    prompt: &[0, 1, 2],
    is_patient: true,
    claims: Claim::RESTARTS,
    coverage: &[
        Seen::Granted,
        Seen::Extended,
        Seen::Healed,
        Seen::Readmitted,
        Seen::RestartedNext,
    ],
    ..crate::changes::OWNER_WIPED
};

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

each_holds! {
    #[ignore = "long: scripts/model.sh; the mutants of this scenario are not ignored"]
    restarts_of_one_node_after_the_other_end_no_lease: RESTARTS,
}
