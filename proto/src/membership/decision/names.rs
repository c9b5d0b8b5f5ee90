//! Matches configured nodes to members that have other names, as in a cluster created from URLs.

use std::sync::Arc;

use super::poll::{Observation, Poll};
use crate::membership::identity::{identify, is_listed, member_at};
use crate::membership::view::View;

impl Poll {
    /// Returns the nodes that `view` lists under another name, as pairs of the configured name and the
    /// member's. A server that cannot identify itself is matched by its address.
    ///
    /// Two addresses may lead to one server, or to a server and its copy. The one that C11 would use is
    /// matched, so that the other is detected as a moved member.
    pub fn renamed_members(&self, view: &View) -> Vec<(Arc<str>, String)> {
        let mut candidates = Vec::new();
        for node in self
            .servers
            .iter()
            .filter(|it| !is_named_as_member(it, view))
        {
            let status = node.status.as_ref().ok();
            if let Some(member) = status
                .and_then(|it| identify(view, it))
                .or_else(|| member_at(view, &node.address))
                && self
                    .servers
                    .iter()
                    .all(|it| *it.name != view.member(member).name)
            {
                let is_intact = status.is_some_and(|it| is_listed(view, member, it));
                candidates.push((
                    member,
                    !is_intact,
                    node.address != view.member(member).address,
                    &node.name,
                ));
            }
        }
        candidates.sort_unstable();
        candidates.dedup_by_key(|&mut (member, ..)| member);
        candidates
            .into_iter()
            .map(|(member, .., own)| (Arc::clone(own), view.member(member).name.clone()))
            .collect()
    }
}

/// Returns true if the node's name says which member it is. A name that only repeats the address does
/// not, once the member of that name has moved and another has taken the address.
fn is_named_as_member(node: &Observation, view: &View) -> bool {
    let host = node.address.split_once("://").map(|(_, host)| host);
    let occupant = member_at(view, &node.address).filter(|_| host == Some(&node.name));
    view.index_of(&node.name)
        .is_some_and(|member| occupant.is_none_or(|it| it == member))
}
