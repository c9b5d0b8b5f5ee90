//! Matching configured nodes to members that have other names, as in a cluster created from URLs.

use std::sync::Arc;

use crate::cluster::nodes::NodeHandle;
use crate::cluster::snapshot::ClusterSnapshot;
use crate::error::{Cause, Error, NodeCause};
use crate::proto::membership::identity::{identify, member_at, moved_member};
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
        .filter(|handle| view.index_of(&handle.name).is_none());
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

/// Refuses a configuration that lists both the old and the new server of a member, unless a vote
/// can exclude one of them (C11).
pub(super) fn check_one_server_per_member(
    view: &View,
    members: &ClusterSnapshot<'_>,
    seeds: &ClusterSnapshot<'_>,
) -> Result<(), Error> {
    if members.can_vote(view) {
        return Ok(());
    }
    for (seed, status) in seeds.answers() {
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
