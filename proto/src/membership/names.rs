//! Matches configured nodes to members that have other names, as in a cluster created from URLs.

use ringlock_ring::NodeIndex;

use crate::membership::identity::{identify, is_listed, member_at};
use crate::membership::view::View;
use crate::node::message::NodeStatus;

/// A node of a process's configuration.
#[derive(Clone, Debug)]
pub struct ConfiguredNode<'a> {
    /// The name in the configuration.
    pub name: &'a str,
    /// The address at which the process reaches the node.
    pub address: String,
    /// The server's status, if it has replied.
    pub status: Option<&'a NodeStatus>,
}

impl ConfiguredNode<'_> {
    /// Returns true if the name says which member this is. A name that only repeats the address does
    /// not, once the member of that name has moved and another has taken the address.
    fn is_named_as_member(&self, view: &View) -> bool {
        let host = self.address.split_once("://").map(|(_, host)| host);
        let occupant = member_at(view, &self.address).filter(|_| host == Some(self.name));
        view.index_of(self.name)
            .is_some_and(|node| occupant.is_none_or(|it| it == node))
    }
}

/// Returns the `configured` nodes that `view` lists under another name, as pairs of an index into
/// `configured` and the member. A server that cannot identify itself is matched by its address.
///
/// Two addresses may lead to one server, or to a server and its copy. The one that C11 would use is
/// matched, so that [`moved_member`](super::identity::moved_member) detects the other.
pub fn renamed_members(view: &View, configured: &[ConfiguredNode<'_>]) -> Vec<(usize, NodeIndex)> {
    let mut candidates = Vec::new();
    for (index, node) in configured.iter().enumerate() {
        let identified = node.status.and_then(|status| identify(view, status));
        let Some(member) = identified.or_else(|| member_at(view, &node.address)) else {
            continue;
        };
        let listed = view.member(member);
        if node.is_named_as_member(view) || configured.iter().any(|it| it.name == listed.name) {
            continue;
        }
        let is_intact = node.status.is_some_and(|it| is_listed(view, member, it));
        let rank = (!is_intact, node.address != listed.address);
        candidates.push((member, rank, index));
    }
    candidates.sort_unstable();
    candidates.dedup_by_key(|&mut (member, ..)| member);
    let best = candidates.into_iter();
    best.map(|(member, _, index)| (index, member)).collect()
}
