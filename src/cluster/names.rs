//! Matching configured nodes to members that have other names, as in a cluster created from URLs.

use std::sync::Arc;

use crate::cluster::nodes::NodeHandle;
use crate::cluster::snapshot::ClusterSnapshot;
use crate::error::{Cause, Error, NodeCause};
use crate::proto::membership::identity::{identify, is_listed, member_at, moved_member};
use crate::proto::membership::missed_change::may_be_outdated;
use crate::proto::membership::view::View;
use crate::proto::node::message::{NodeError, NodeErrorKind};

/// Returns the `seeds` that `view` lists under a different name, as pairs of the configured name and
/// the view's name. A server that cannot identify itself by its nonce is matched by its address.
pub(super) fn names_in(
    view: &View,
    seeds: &[NodeHandle],
    snapshot: &ClusterSnapshot<'_>,
) -> Vec<(Arc<str>, String)> {
    let strangers = seeds
        .iter()
        .filter(|handle| !is_named_as_member(view, handle));
    let identified = |handle: &NodeHandle| identify(view, snapshot.status(&handle.name)?);
    let by_nonce = strangers
        .clone()
        .filter_map(|it| Some((it, identified(it)?)));
    let by_address = strangers
        .filter(|it| identified(it).is_none())
        .filter_map(|it| Some((it, member_at(view, &it.node.address())?)));
    let mut matches: Vec<_> = by_nonce.chain(by_address).collect();
    // Two addresses may lead to one server, or to a server and its copy. The one that C11 would use
    // gets the name, so that `check_one_server_per_member` sees the other.
    matches.sort_by_key(|&(handle, node)| {
        let is_intact = snapshot
            .status(&handle.name)
            .is_some_and(|it| is_listed(view, node, it));
        (
            node,
            !is_intact,
            handle.node.address() != view.member(node).address,
        )
    });
    matches.dedup_by_key(|(_, node)| *node);
    let names = matches.into_iter().filter_map(|(handle, node)| {
        let name = &view.member(node).name;
        let is_taken = seeds.iter().any(|other| *other.name == *name);
        (!is_taken).then(|| (Arc::clone(&handle.name), name.clone()))
    });
    names.collect()
}

/// Returns true if the name of `seed` says which member it is. A name that only repeats the address
/// does not, once the member of that name has moved and another has taken the address.
fn is_named_as_member(view: &View, seed: &NodeHandle) -> bool {
    let address = seed.node.address();
    let is_from_url = address
        .split_once("://")
        .is_some_and(|(_, place)| *place == *seed.name);
    let occupant = member_at(view, &address).filter(|_| is_from_url);
    view.index_of(&seed.name)
        .is_some_and(|node| occupant.is_none_or(|it| it == node))
}

/// Refuses a configuration that lists both the old and the new server of a member, unless a vote
/// can exclude one of them (C11). `seeds` is the poll of the `configured` nodes.
pub(super) async fn check_one_server_per_member(
    view: &View,
    members: &ClusterSnapshot<'_>,
    (seeds, mut configured): (&ClusterSnapshot<'_>, Vec<NodeHandle>),
    may_bootstrap: bool,
) -> Result<(), Error> {
    if members.can_vote(view) {
        return Ok(());
    }
    // That poll has not waited for slow servers. If the view may be outdated, T10 does.
    let must_ask = may_bootstrap && !may_be_outdated(view, |name| members.status(name));
    configured.retain(|it| {
        must_ask && view.index_of(&it.name).is_none() && seeds.status(&it.name).is_none()
    });
    let late = ClusterSnapshot::poll_all(&configured).await;
    if let Some(busy) = late.refusals().find(|it| it.is_transient()) {
        let message = format!(
            "{}; it is not in the view, but may be a member's new address: if it has left the cluster, remove it from the configuration",
            busy.cause
        );
        return Err(node_error(&busy.node, NodeErrorKind::NotReady, message));
    }
    refuse_moved_members(view, members, seeds)?;
    refuse_moved_members(view, members, &late)
}

/// Fails if one of the `others` has the state of a member that `members` did not reach there.
pub(crate) fn refuse_moved_members(
    view: &View,
    members: &ClusterSnapshot<'_>,
    others: &ClusterSnapshot<'_>,
) -> Result<(), Error> {
    for (seed, status) in others.answers() {
        let configured = (&*seed.name, &*seed.node.address());
        if let Some(node) = moved_member(view, configured, status, |name| members.status(name)) {
            let message = format!(
                "it has the state of node {}, which is also listed at another address: list only the server that the other processes use; if the node has moved, keep its old address closed until `ringlock plan move` has been applied",
                view.member(node).name
            );
            return Err(node_error(&seed.name, NodeErrorKind::Unsuitable, message));
        }
    }
    Ok(())
}

fn node_error(node: &Arc<str>, kind: NodeErrorKind, message: String) -> Error {
    Error::Node(NodeCause {
        node: Arc::clone(node),
        cause: Cause::Failed(NodeError::new(kind, message)),
    })
}
