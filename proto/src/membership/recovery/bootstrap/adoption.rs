//! The order in which the servers of a bootstrap receive its view.

use std::cmp::Reverse;

use super::Bootstrap;
use crate::membership::change::requests::adopt_under;
use crate::membership::configuration::topology::Node;
use crate::membership::configuration::view::View;
use crate::node::message::Request;

/// Which rival bootstraps need a node. The fields are in order of priority: a rival that has left
/// a trace on the servers comes before one that is only possible.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct NeededBy {
    /// A `force` whose record was seen. It cannot have abandoned a node that has its data (F4).
    recorded_force: bool,
    /// The bootstraps of all foreign views (T11).
    foreign_views: bool,
    /// The bootstrap of a later view that the configuration describes (T10).
    configured_view: bool,
    /// A `force` that has not written its record yet.
    unseen_force: bool,
}

impl Bootstrap {
    /// Returns the node that must adopt the view before any other is sent it, if a rival bootstrap
    /// may run on only some of these servers. The rival needs this node too, so at most one of the
    /// two succeeds.
    ///
    /// The node is a member of the known view, because a rival may restart that view (T5).
    pub fn adopts_first(&self) -> Option<&str> {
        let (known, nodes) = (self.goal.known_view.as_ref()?, &self.goal.topology.nodes);
        let candidates = nodes.iter().filter(|it| known.index_of(&it.name).is_some());
        let first = candidates.min_by_key(|it| Reverse(self.needed_by(it)))?;
        let rank = self.needed_by(first);
        let may_have_rival = self.requirements().members < nodes.len()
            || self.has_seen_force()
            || !rank.foreign_views
            || nodes.iter().any(|it| self.needed_by(it) != rank);
        may_have_rival.then_some(&first.name)
    }

    /// Returns the node at which both the adoption and a late takeover begin, so that one of them
    /// fails without effect (T7). If each won some nodes, those of the takeover would need another
    /// wait.
    pub fn contested_node(&self) -> Option<&str> {
        let mut names = self.servers.iter().map(|it| it.name.as_str());
        let is_at_risk = self.goal.topology.nodes.len() > 1 && !self.is_waived();
        self.adopts_first()
            .or_else(|| names.find(|name| is_at_risk && self.goal.includes(name)))
    }

    fn needed_by(&self, node: &Node) -> NeededBy {
        let mut servers = self.servers.iter();
        let has_served = servers.any(|it| it.name == node.name && it.remembers_serving());
        let (foreign, configured) = (&self.goal.foreign_views, &self.goal.configured_nodes);
        NeededBy {
            recorded_force: has_served && self.has_seen_force(),
            foreign_views: foreign.iter().all(|it| it.index_of(&node.name).is_some()),
            configured_view: configured.iter().any(|it| it.name == node.name),
            unseen_force: has_served,
        }
    }

    fn has_seen_force(&self) -> bool {
        self.merged.is_forced && !self.goal.requirements.is_forced
    }

    /// Returns ADOPT requests for the servers that are not members of `view`, so that they redirect
    /// clients as retired nodes do (P10). Send the requests once the members serve the view.
    pub fn referrals(&self, view: &View) -> Vec<(usize, Request)> {
        let servers = self.servers.iter().enumerate();
        let left_out = servers.filter(|(_, server)| view.index_of(&server.name).is_none());
        left_out
            .filter_map(|(index, it)| Some((index, adopt_under(view, it.status.nonce.as_ref()?))))
            .collect()
    }
}
