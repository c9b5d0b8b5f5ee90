//! Decides whether the view that a process has found may have been replaced (PROTOCOL T10).
//!
//! A membership change needs only a majority, so a member can miss it and keep serving the old
//! view. If the other old members then restart empty, that looks like a lost majority, although the
//! cluster runs on nodes that the old view does not name. A bootstrap or `force` of the old view
//! would create a second cluster.

use std::sync::Arc;

use crate::membership::configuration::cluster_name::origin;
use crate::membership::configuration::topology::Node;
use crate::membership::configuration::view::View;
use crate::membership::recovery::{VoteOutlook, vote_outlook};
use crate::membership::servers::identity::{
    identifies, is_listed, is_same_server, is_served_by_member, supersedes,
};
use crate::node::message::NodeStatus;

/// Returns true if a majority may have left `view` unnoticed, because fewer than half of its
/// members reply with their data. `status` returns a member's status by name.
pub fn may_be_outdated<'s>(view: &View, status: impl Fn(&str) -> Option<&'s NodeStatus>) -> bool {
    !view.is_confirmed_by(|node| {
        status(&view.member(node).name).is_some_and(|status| is_listed(view, node, status))
    })
}

/// Returns true if a configured node, given by name and address, is outside `view` but may be a
/// member of a later view. It must reply, or be abandoned, before a process relies on `view`.
pub fn may_have_joined<'s>(
    view: &View,
    configured: (&str, &str),
    status: impl Fn(&str) -> Option<&'s NodeStatus>,
) -> bool {
    is_non_member(view, configured) && may_be_outdated(view, status)
}

/// Returns true if a bootstrap must also quarantine the server of a node that [`may_have_joined`],
/// and wait for it. `status` is its reply, and `included` are the replies of the bootstrap's other
/// servers.
///
/// The members' time in quarantine says nothing about the locks that this server granted before it
/// lost its data. Even one that remembers its removal may have rejoined and forgotten that. A second
/// address of an included server is left out.
pub(crate) fn may_have_lost_locks<'s>(
    status: &NodeStatus,
    mut included: impl Iterator<Item = &'s NodeStatus>,
) -> bool {
    let is_same = |other: &NodeStatus| other.is_from_same_server(status);
    status.served().is_none() && !included.any(is_same)
}

/// Returns true if a member of either view serves `later`, which a bootstrap of the same cluster has
/// renamed, and `view` cannot be confirmed (B6). The other members may have moved or left since, so
/// that the process would never find a majority of them in `later`.
pub fn continues_under_new_name<'s>(
    view: &View,
    later: &View,
    status: impl Fn(&str) -> Option<&'s NodeStatus>,
) -> bool {
    let serves_later =
        |member: &Node| status(&member.name).and_then(NodeStatus::served) == Some(later.id());
    origin(later.cluster()) == origin(view.cluster())
        && view.members().chain(later.members()).any(serves_later)
        && may_be_outdated(view, status)
}

/// Returns true if the node `name` counts toward the majority that shows that `other` has replaced
/// `view` (B6). `are_members_polled` is false if only servers outside `view` were asked.
pub fn counts_toward_replacement(
    view: &View,
    name: &str,
    other: &View,
    are_members_polled: bool,
) -> bool {
    match view.index_of(name) {
        // A bootstrap leaves out the nodes that are still joining.
        Some(node) => node.get() < view.acceptors().len(),
        // An unrelated cluster may have taken the servers that were planned to join.
        None => !are_members_polled || origin(other.cluster()) == origin(view.cluster()),
    }
}

/// Returns true if the cluster of `view` may have moved on with `member`, and left the servers that
/// now serve `other` to an unrelated cluster (B6). `status` is the member's reply.
pub fn may_continue_on(
    view: &View,
    member: &Node,
    status: Option<&NodeStatus>,
    other: &View,
) -> bool {
    let has_later_view = |it: &NodeStatus| {
        it.serving
            .is_some_and(|own| own.epoch > view.id().epoch && own != other.id())
    };
    origin(other.cluster()) != origin(view.cluster())
        && !other.members().any(|it| is_same_server(it, member))
        && status.is_none_or(has_later_view)
}

/// Returns true if a process must continue from `stored`, which a server has kept but does not
/// serve, instead of from `view`.
pub fn prefers_stored<'s>(
    view: &View,
    stored: &View,
    status: impl Fn(&str) -> Option<&'s NodeStatus>,
) -> bool {
    let needs_bootstrap = vote_outlook(view, &status) == VoteOutlook::NeedsBootstrap;
    let is_shared = |member: &Node| stored.members().any(|it| is_same_server(it, member));
    let may_keep_view = |node| {
        let member = view.member(node);
        !is_shared(member) && status(&member.name).is_none_or(|it| identifies(view, node, it))
    };
    // T11: under another cluster name, `stored` may be the older view despite its epoch. Leaving
    // `view` for it is safe only if too little of `view` remains to grant locks.
    let may_leave = stored.cluster() == view.cluster()
        || supersedes(stored, view)
        || !view.indices().any(may_keep_view);
    stored.id().epoch > view.id().epoch
        && may_leave
        && (needs_bootstrap || may_be_outdated(view, &status))
}

/// Returns true if no member of `view` has the name or the address of a configured node.
pub fn is_non_member(view: &View, configured: (&str, &str)) -> bool {
    !view.members().any(|it| is_same_node(it, configured))
}

/// Returns true if the configured node has the name or the address of `member`.
pub(crate) fn is_same_node(member: &Node, (name, address): (&str, &str)) -> bool {
    member.name == name || !address.is_empty() && member.address == address
}

/// Chooses between the view `found` on the servers and the one `remembered` from an earlier read,
/// which they may have lost since (T5). A view with another cluster name wins despite a lower epoch only
/// if the `statuses` show a member that serves it, because nothing updates a retired node's view.
pub fn latest_known<'s>(
    found: Option<Arc<View>>,
    statuses: impl IntoIterator<Item = &'s NodeStatus>,
    remembered: Option<Arc<View>>,
) -> Option<Arc<View>> {
    let is_served = found
        .as_ref()
        .is_some_and(|view| is_served_by_member(view, statuses));
    let cluster = found.as_deref().map(View::cluster);
    let remembered = remembered.filter(|it| !is_served || cluster == Some(it.cluster()));
    remembered
        .into_iter()
        .chain(found)
        .max_by_key(|view| view.id().epoch)
}
