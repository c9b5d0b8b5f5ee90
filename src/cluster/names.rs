//! Matching configured nodes to members that have other names, as in a cluster created from URLs.

use std::sync::Arc;

use crate::cluster::nodes::NodeHandle;
use crate::cluster::snapshot::ClusterSnapshot;
use crate::proto::membership::identity::{identify, member_at};
use crate::proto::membership::view::View;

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
