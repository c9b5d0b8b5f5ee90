//! Matching configured nodes to members that have other names, as in a cluster created from URLs.

use std::sync::Arc;

use crate::cluster::nodes::NodeHandle;
use crate::cluster::snapshot::ClusterSnapshot;
use crate::error::{Cause, Error, NodeCause};
use crate::proto::membership::identity::{identify, member_at, moved_member};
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
    let names = by_nonce.chain(by_address).filter_map(|(handle, node)| {
        let name = &view.member(node).name;
        let is_taken = seeds.iter().any(|other| *other.name == *name);
        (!is_taken).then(|| (Arc::clone(&handle.name), name.clone()))
    });
    let mut names: Vec<(Arc<str>, String)> = names.collect();
    // Two addresses may lead to one server, or to a server and its copy.
    names.sort_by(|a, b| a.1.cmp(&b.1));
    names.dedup_by(|a, b| a.1 == b.1);
    names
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
/// can exclude one of them (C11).
pub(super) async fn check_one_server_per_member(
    view: &View,
    members: &ClusterSnapshot<'_>,
    mut seeds: Vec<NodeHandle>,
) -> Result<(), Error> {
    if members.can_vote(view) {
        return Ok(());
    }
    // The first poll of the seeds has not waited for slow ones.
    seeds.retain(|seed| view.index_of(&seed.name).is_none());
    let others = ClusterSnapshot::poll_all(&seeds).await;
    // A server that refuses this process may serve others. If the view may be outdated, T10 applies.
    if let Some(refusal) = others.refusals().next()
        && !may_be_outdated(view, |name| members.status(name))
    {
        return Err(Error::Node(refusal.clone()));
    }
    for (seed, status) in others.answers() {
        let configured = (&*seed.name, &*seed.node.address());
        if let Some(node) = moved_member(view, configured, status, |name| members.status(name)) {
            let message = format!(
                "it has the state of node {}, which is also listed at another address: list only the server that the other processes use; if the node has moved, keep its old address closed until `ringlock plan move` has been applied",
                view.member(node).name
            );
            return Err(Error::Node(NodeCause {
                node: Arc::clone(&seed.name),
                cause: Cause::Failed(NodeError::new(NodeErrorKind::Unsuitable, message)),
            }));
        }
    }
    Ok(())
}
