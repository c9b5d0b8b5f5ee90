//! Promotions, outdated configurations, wrong clocks and durable restarts.

use std::ops::Range;

use ringlock_proto::membership::former_primary;
use ringlock_proto::membership::placeholder::excluded_at;
use ringlock_proto::membership::seal::{has_lineage, is_sealed};
use ringlock_proto::membership::view::View;
use ringlock_proto::node::lock_table::LockTable;
use ringlock_proto::node::message::{NodeState, NodeStatus, Request};

use crate::engine::cluster::{home_of, key, member};
use crate::engine::cow::Shared;
use crate::engine::faults;
use crate::engine::network::Address;
use crate::engine::properties::Seen;
use crate::engine::scenario::{Loss, Mutant, Scenario, at};
use crate::engine::world::{Explored, World};

impl World {
    /// Whether none of the `servers` has any state.
    pub(crate) fn are_empty(&self, servers: Range<usize>) -> bool {
        self.nodes[servers]
            .iter()
            .all(|it| faults::status(it).nonce.is_none())
    }

    /// The key's owner fails over to a replica that lacks the entries; any other node is wiped.
    pub(crate) fn fail_over(&mut self, to: usize) {
        if to > 0 {
            self.nodes[to] = Shared::new(LockTable::new("run-2"));
            return;
        }
        self.replaced = Some((self.nodes[to].clone(), self.tick));
        self.nodes[to].update(|table| {
            table.delete(&key());
            table.restart("run-2");
        });
    }

    /// Whether the replaced server has been stopped, so that a failback is within D14.
    pub(crate) fn may_fail_back(&self) -> bool {
        let replaced = self.replaced.as_ref();
        replaced.is_some_and(|(table, _)| former_primary::was_stopped(&faults::status(table)))
    }

    /// The owner fails over, or dies and fails back to the server that it replaced.
    pub(crate) fn fail_over_or_back(&mut self) {
        match self.replaced.take() {
            Some((table, _)) => self.nodes[0] = table,
            None => self.fail_over(0),
        }
    }

    /// Exchanges the owner with its replaced server, if the message is one of client 0 to the
    /// owner. Returns whether it did.
    pub(crate) fn swap_replaced(&mut self, address: &Address) -> bool {
        let is_routed = (address.client, address.node) == (0, 0);
        let replaced = self.replaced.as_mut().filter(|_| is_routed);
        replaced
            .map(|(table, _)| std::mem::swap(table, &mut self.nodes[0]))
            .is_some()
    }

    /// Whether a process may re-stamp the server of `to`.
    pub(crate) fn may_restamp(&self, scenario: &Scenario, to: usize) -> bool {
        scenario.loss == Some(Loss::Durable)
            && faults::status(&self.nodes[to]).standing() == NodeState::Absent
    }
}

impl Explored {
    pub(crate) fn restamp(&self, world: &mut World, to: usize) {
        self.see(Seen::Restamped);
        let expected = faults::status(&world.nodes[to]).stamped.unwrap();
        world.nodes[to].update(|table| drop(table.apply(at(0), &Request::Restamp { expected })));
    }

    /// A starter leaves a replaced server that it is connected to, and quarantines it (C16).
    pub(crate) fn stop_replaced_server(&self, world: &mut World) {
        let is_found = self.scenario.finds_replaced && !self.scenario.is(Mutant::ReplacedIgnored);
        if let Some((table, _)) = world.replaced.as_mut().filter(|_| is_found)
            && let status = faults::status(table)
            && status.served().is_some()
        {
            let stop = former_primary::stop(&status, "former");
            table.update(|table| drop(table.apply(at(world.tick), &stop)));
        }
    }

    /// The view that a mutant proposes instead of an exclusion: it admits the new server
    /// directly, after the whole wait or because of any seal. `None` until then.
    pub(crate) fn without_exclusion(&self, world: &World, view: View) -> Option<View> {
        let is_due = match self.scenario.mutant {
            Some(Mutant::NoExclusion) => {
                let (_, since) = world.replaced.as_ref()?;
                world.tick >= since + self.scenario.max_ttl + self.scenario.view_lease
            }
            Some(Mutant::AnySealCounts) => world.nodes.iter().any(|table| {
                let nonce = faults::status(table).nonce.unwrap_or_default();
                has_lineage(&nonce) && !is_sealed(&nonce)
            }),
            _ => return Some(view),
        };
        let mut nonces = view.nonces();
        for (name, nonce) in &mut nonces {
            if excluded_at(nonce).is_some() {
                *nonce = faults::status(&world.nodes[home_of(name)]).nonce?;
            }
        }
        is_due.then(|| View::numbered(view.numbering(), view.topology().clone(), &nonces).unwrap())
    }

    /// Lets a mutant treat a lagging member as if it served `view`.
    pub(crate) fn assume_served(&self, view: &View, home: usize, status: &mut NodeStatus) {
        let listed = member(view, home).map(|node| view.nonce(node));
        if self.scenario.is(Mutant::ExclusionUnserved)
            && status.served().is_some()
            && status.nonce.as_ref() == listed
        {
            status.serving = Some(view.id());
        }
    }
}
