//! Deciding whether a server is a given node, and at which address to reach the node.
//!
//! The address in the view is authoritative (PROTOCOL C11). A configuration may have another
//! address for a node, an *alias*: either a tunnel or NAT leads to the same server, or the
//! configuration is outdated and leads to an unrelated one.

use std::sync::Arc;

use ringlock_ring::NodeIndex;
use serde::Deserialize;
use xxhash_rust::xxh3::xxh3_128;

use crate::membership::configuration::topology::{Node, TopologyError};
use crate::membership::configuration::view::View;
use crate::membership::planned_restart::seal::{follows, same_lineage};
use crate::membership::recovery::quarantine_record::QuarantineRecord;
use crate::membership::servers::placeholder::{min_record_epoch, replaces};
use crate::node::message::{NodeErrorKind, NodeState, NodeStatus, ViewId};

/// Returns true if the server is the one that `view` lists as `node`, with its data intact.
pub fn is_listed(view: &View, node: NodeIndex, status: &NodeStatus) -> bool {
    status.standing() != NodeState::Absent && status.nonce.as_ref() == Some(view.nonce(node))
}

/// Returns true if the server's state shows that it is or was `node`, or is a copy of `node`.
pub fn identifies(view: &View, node: NodeIndex, status: &NodeStatus) -> bool {
    let listed = view.nonce(node);
    let nonce = status.nonce.as_deref();
    nonce.is_some_and(|nonce| same_lineage(nonce, listed) || replaces(listed, nonce))
        || QuarantineRecord::from_status(status).is_some_and(|it| is_current(view, node, it))
}

/// Returns the member whose state the server at `address` has, if `view` lists that member at another address (C19).
pub fn original_of<'a>(view: &'a View, address: &str, status: &NodeStatus) -> Option<&'a Node> {
    let node = view
        .indices()
        .find(|&node| identifies(view, node, status))?;
    Some(view.member(node)).filter(|it| it.address != address)
}

/// Returns true if the server at the address of `node` serves under a nonce that `view` has replaced: it
/// was excluded, or it is opaque and has gone back to an old copy of its data (A5).
pub(crate) fn is_replaced(view: &View, node: NodeIndex, status: &NodeStatus) -> bool {
    let (listed, Some(nonce)) = (view.nonce(node), &status.nonce) else {
        return false;
    };
    let is_behind = status.served().is_some_and(|it| it.epoch < view.id().epoch);
    replaces(listed, nonce) || status.is_opaque() && is_behind && nonce != listed
}

/// Returns true if `record` was written for `node` as `view` or a later view has it. An earlier
/// node of that name may have been removed since.
fn is_current(view: &View, node: NodeIndex, record: QuarantineRecord) -> bool {
    record.is_for(&view.member(node).name)
        && record.requirements.epoch >= min_record_epoch(view, view.nonce(node))
}

/// Returns true if a member's state shows that `view` is not merely an old snapshot: the member
/// serves, or a process that knew `view` has quarantined it.
pub fn vouches_for(status: &NodeStatus, view: &View) -> bool {
    let record = QuarantineRecord::from_status(status);
    status.served().is_some() || record.is_some_and(|it| it.requirements.epoch >= view.id().epoch)
}

/// Returns true if the server of the configured node `name` has served a view, but is not a member of
/// `newest`. That shows even after a restart with its data, and during a bootstrap.
pub fn has_left(newest: &View, name: &str, status: &NodeStatus) -> bool {
    let is_abandoned = QuarantineRecord::from_status(status).is_some_and(|it| it.is_abandoned());
    (status.serving.is_some() || is_abandoned) && newest.index_of(name).is_none()
}

/// Returns the first member of `view` that the server [`identifies`] itself as.
pub fn identify(view: &View, status: &NodeStatus) -> Option<NodeIndex> {
    let mut members = view.indices();
    members.find(|&node| identifies(view, node, status))
}

/// Returns the member whose state is on the server of a configured node outside `view`, although the
/// process does not reach that server as the member. A bootstrap would leave it running (C11).
///
/// `status` is that server's reply, and `member_status` returns a member's by name.
pub fn moved_member<'s>(
    view: &View,
    (name, address): (&str, &str),
    status: &NodeStatus,
    member_status: impl Fn(&str) -> Option<&'s NodeStatus>,
) -> Option<NodeIndex> {
    let node = identify(view, status).filter(|_| view.index_of(name).is_none())?;
    let member = view.member(node);
    let is_reached =
        member.address == address || are_from_one_server(member_status(&member.name), Some(status));
    (!is_reached).then_some(node)
}

/// Returns true if `node` may move to the address that has replied with `status` (C11). `current` is
/// the reply from its present address.
pub fn may_move_to(
    view: &View,
    node: NodeIndex,
    status: &NodeStatus,
    current: Option<&NodeStatus>,
) -> bool {
    is_listed(view, node, status) || are_from_one_server(Some(status), current)
}

/// Returns true if there are two replies, and one server has sent both.
pub fn are_from_one_server(one: Option<&NodeStatus>, other: Option<&NodeStatus>) -> bool {
    one.zip(other)
        .is_some_and(|(one, other)| one.is_from_same_server(other))
}

/// Returns the member of `view` at `address`, if there is exactly one.
pub fn member_at(view: &View, address: &str) -> Option<NodeIndex> {
    let mut members = view
        .indices()
        .filter(|&node| view.member(node).address == address);
    members.next().filter(|_| members.next().is_none())
}

/// Returns the last view of a server that serves none. `document` is the server's answer to
/// DOCUMENT. A retired server is no member of that view, and only refers to its cluster.
///
/// # Errors
/// [`TopologyError`]: the document cannot be read.
pub fn stored_view(document: &str) -> Result<View, TopologyError> {
    #[derive(Deserialize)]
    struct Epoch {
        epoch: u32,
    }
    // A quarantine deletes the view's id, so the id is derived from the document.
    let epoch = serde_json::from_str(document).map_or(0, |Epoch { epoch }| epoch);
    let digest = xxh3_128(document.as_bytes());
    View::read(ViewId { epoch, digest }, document)
}

/// Returns true if `address` leads to its server through sentinels.
pub fn names_sentinels(address: &str) -> bool {
    address.contains("+sentinel://")
}

/// Returns true if `address` leads to a hash slot of a Redis Cluster.
pub fn names_redis_cluster(address: &str) -> bool {
    address.contains("+cluster://")
}

/// Returns the databases in two addresses, if both can name one and they differ.
pub fn differing_databases<'a>(one: &'a str, other: &'a str) -> Option<(&'a str, &'a str)> {
    database(one)
        .zip(database(other))
        .filter(|(one, other)| one != other)
}

fn database(address: &str) -> Option<&str> {
    let (scheme, place) = address.split_once("://")?;
    let named = match scheme {
        "memory" => return None,
        _ if names_sentinels(address) => place.split('/').nth(2),
        "unix" => place.split_once("?db=").map(|(_, database)| database),
        _ => place.rsplit_once('/').map(|(_, database)| database),
    };
    Some(named.unwrap_or("0"))
}

/// Returns true if `address` follows failovers, so that its node is never treated as durable (C9).
pub fn follows_failovers(address: &str) -> bool {
    names_sentinels(address) || names_redis_cluster(address)
}

/// Returns true if a restart keeps the `stored` address of a node, although the configuration has
/// another one. `in_use` is the address at which the process reaches the node, and `is_same_server`
/// is true if the stored one has led there too (C11).
pub fn keeps_address(stored: &str, in_use: &str, is_same_server: bool) -> bool {
    stored == in_use || (names_sentinels(stored) || is_same_server) && !names_sentinels(in_use)
}

/// Returns true if the cluster of `current` runs on a majority of the servers of `earlier`. Then
/// `earlier` cannot be confirmed any more, even if it has another cluster's name: a bootstrap
/// renames a cluster, and does not tell the nodes that have left it.
pub fn supersedes(current: &View, earlier: &View) -> bool {
    is_stopped_by(earlier, &current.members().cloned().collect::<Vec<_>>())
}

/// Returns true if one of the `statuses` is that of a member that serves `view`.
pub(crate) fn is_served_by_member<'s>(
    view: &View,
    statuses: impl IntoIterator<Item = &'s NodeStatus>,
) -> bool {
    statuses
        .into_iter()
        .any(|it| it.served() == Some(view.id()) && identify(view, it).is_some())
}

/// Returns the served `views` without those that only retired nodes still serve, and whose cluster
/// has been recreated as one of the others. Opaque servers count as retired in an earlier view, because
/// they may have gone back to an old copy of their data (A5). `statuses` are the replies of the servers.
pub(crate) fn current_views(views: &[Arc<View>], statuses: &[&NodeStatus]) -> Vec<Arc<View>> {
    let has_member = |view: &View| is_served_by_member(view, statuses.iter().copied());
    let is_left_behind = |view: &View| {
        let is_successor = |it: &View| it.cluster() != view.cluster() && supersedes(it, view);
        let identified = statuses.iter().copied().filter(|it| !it.is_opaque());
        let may_be_copy = !is_served_by_member(view, identified);
        let is_later = |it: &View| view.id().epoch < it.id().epoch && supersedes(view, it);
        let is_retired = |it: &View| !has_member(view) || may_be_copy && is_later(it);
        (views.iter()).any(|it| has_member(it) && is_successor(it) && is_retired(it))
    };
    views
        .iter()
        .filter(|view| !is_left_behind(view))
        .cloned()
        .collect()
}

/// Returns true if `view` cannot be confirmed once `nodes` have stopped serving it.
pub(crate) fn is_stopped_by(view: &View, nodes: &[Node]) -> bool {
    view.has_majority(|node| nodes.iter().any(|it| is_same_server(it, view.member(node))))
}

/// Compares members of different views by address, or by name if they have none.
pub(crate) fn is_same_server(one: &Node, other: &Node) -> bool {
    one.address == other.address && (!one.address.is_empty() || one.name == other.name)
}

/// The evidence that a process has for trusting a node's alias.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AliasEvidence {
    /// Nothing.
    None,
    /// Another node has identified itself at an alias, so this process may be behind NAT.
    OfOtherNode,
    /// The listed server has answered at this alias.
    Verified,
    /// The node has answered at the view's address but not at the alias, which may be outdated.
    Contradicted,
    /// The alias names another database, so even the same server has none of the node's locks.
    OtherDatabase,
}

impl AliasEvidence {
    /// Returns the evidence after the listed server has answered, at the alias or else at the view's
    /// address. A contradiction is final: the view's address is known to work for this process.
    #[must_use]
    pub fn after_listed_answer(self, is_at_alias: bool) -> Self {
        if is_at_alias && self != Self::Contradicted {
            Self::Verified
        } else {
            Self::Contradicted
        }
    }
}

/// Returns true if `node` must be reached at the view's address instead of its alias.
///
/// `at_alias` and `at_view_address` are the answers of the two servers.
pub fn rejects_alias(
    view: &View,
    node: NodeIndex,
    at_alias: Option<&NodeStatus>,
    at_view_address: Result<&NodeStatus, NodeErrorKind>,
    evidence: AliasEvidence,
) -> bool {
    let (is_refused, at_view_address) = (
        at_view_address.is_err_and(may_serve_others),
        at_view_address.ok(),
    );
    let is_node = |status: &NodeStatus| identifies(view, node, status);
    // Where both addresses lead to one server the alias stays: it may name sentinels (Y6).
    if at_alias.is_some_and(|status| is_listed(view, node, status))
        || evidence != AliasEvidence::OtherDatabase
            && are_from_one_server(at_alias, at_view_address)
    {
        return false;
    }
    if at_view_address.is_some_and(|status| is_node(status) || is_successor(view, node, status)) {
        return true;
    }
    // The server that refuses may be the node, and the one at the alias an old copy of it.
    if is_refused && evidence != AliasEvidence::Verified {
        return !at_alias.is_some_and(|status| is_rejoining(view, node, status));
    }
    match evidence {
        _ if at_alias.is_some_and(is_node) => false,
        AliasEvidence::Verified => false,
        // D18: where neither server has any state, the view's address is authoritative.
        AliasEvidence::OfOtherNode => at_view_address.is_some(),
        AliasEvidence::None | AliasEvidence::Contradicted | AliasEvidence::OtherDatabase => true,
    }
}

/// Returns true if a server that fails with `error` may grant locks to other clients.
fn may_serve_others(error: NodeErrorKind) -> bool {
    use NodeErrorKind::{Denied, Evicting, NotReady, Overloaded};
    matches!(error, Denied | Evicting | NotReady | Overloaded)
}

/// Returns true if the server was sealed or quarantined as `node` since `view` admitted that node.
fn is_rejoining(view: &View, node: NodeIndex, status: &NodeStatus) -> bool {
    let listed = view.nonce(node);
    let Some(nonce) = status.nonce.as_ref().filter(|&nonce| nonce != listed) else {
        return false;
    };
    follows(nonce, listed)
        || QuarantineRecord::from_status(status).is_some_and(|it| is_current(view, node, it))
}

/// Returns true if only the view's address of a node names its sentinels. They tell more than the `alias` can
/// (Y6), so a process that they answer uses them, whatever [`rejects_alias`] says.
pub fn bypasses_sentinels(alias: &str, view_address: &str) -> bool {
    names_sentinels(view_address) && !names_sentinels(alias)
}

/// Returns true if the server has taken the place of `node` in `view` or a later view.
fn is_successor(view: &View, node: NodeIndex, status: &NodeStatus) -> bool {
    let record = status
        .nonce
        .as_deref()
        .and_then(QuarantineRecord::from_nonce);
    record.is_some_and(|record| is_current(view, node, record))
}

#[cfg(test)]
mod tests {
    use super::AliasEvidence::{OfOtherNode, Verified};
    use super::*;
    use crate::membership::configuration::topology::Topology;
    use crate::membership::planned_restart::seal::sealed;
    use crate::membership::recovery::quarantine_record::Requirements;

    fn view() -> View {
        let nonces = [("a".to_owned(), "listed".into())].into();
        View::stable(7, Topology::sample(&["a"], 1), &nonces).unwrap()
    }

    fn server(nonce: Option<&str>, stamped: &str) -> NodeStatus {
        NodeStatus {
            serving: None,
            nonce: nonce.map(Into::into),
            stamped: Some(stamped.into()),
            incarnation: "run".into(),
        }
    }

    #[test]
    fn an_alias_needs_proof() {
        let view = view();
        let (listed, empty) = (server(Some("listed"), "run"), server(None, ""));
        let promoted = server(Some("listed"), "another run");
        let record = QuarantineRecord::new("a", Requirements::from_view(&view));
        let quarantined = server(Some(&record.to_nonce("f")), "run");
        let earlier = Requirements {
            epoch: 6,
            ..record.requirements
        };
        let removed = server(
            Some(&QuarantineRecord::new("a", earlier).to_nonce("f")),
            "run",
        );
        let successor = NodeStatus {
            serving: Some(ViewId {
                epoch: 23,
                digest: 0,
            }),
            ..quarantined.clone()
        };
        for (alias, direct, evidence, is_rejected) in [
            (Some(&listed), Some(&promoted), AliasEvidence::None, false),
            // An outdated address.
            (Some(&empty), Some(&listed), OfOtherNode, true),
            (None, Some(&listed), OfOtherNode, true),
            (Some(&empty), None, AliasEvidence::None, true),
            (Some(&empty), Some(&empty), AliasEvidence::None, true),
            (Some(&removed), None, AliasEvidence::None, true),
            // A replica was promoted, and the configuration names it.
            (Some(&promoted), Some(&listed), AliasEvidence::None, true),
            (Some(&promoted), None, AliasEvidence::None, false),
            (Some(&quarantined), None, AliasEvidence::None, false),
            // The view's address means nothing in this process's network.
            (Some(&empty), None, OfOtherNode, false),
            (Some(&empty), Some(&empty), Verified, false),
            // Another node's alias does not count against a server at the view's address.
            (Some(&empty), Some(&empty), OfOtherNode, true),
            // The alias leads to a primary that has been replaced.
            (Some(&empty), Some(&promoted), Verified, true),
            (Some(&empty), Some(&successor), Verified, true),
        ] {
            let node = NodeIndex::new(0);
            let other_server = direct.map(|status: &NodeStatus| NodeStatus {
                incarnation: "other".into(),
                ..status.clone()
            });
            let found = rejects_alias(
                &view,
                node,
                alias,
                other_server.as_ref().ok_or(NodeErrorKind::Timeout),
                evidence,
            );
            assert!(
                !rejects_alias(
                    &view,
                    node,
                    alias,
                    alias.ok_or(NodeErrorKind::Timeout),
                    evidence
                ) || alias.is_none()
            );
            assert_eq!(found, is_rejected, "{alias:?} {direct:?} {evidence:?}");
        }
    }

    #[test]
    fn a_refusal_at_the_views_address_counts_against_an_alias() {
        let view = view();
        let (listed, empty) = (server(Some("listed"), "run"), server(None, ""));
        let promoted = server(Some("listed"), "another run");
        let record = QuarantineRecord::new("a", Requirements::from_view(&view));
        let quarantined = server(Some(&record.to_nonce("f")), "run");
        let [sealed, sealed_other] =
            ["listed", "other"].map(|own| server(Some(&sealed(own, "f")), "run"));
        for (alias, error, evidence, is_rejected) in [
            (&promoted, NodeErrorKind::Denied, OfOtherNode, true),
            (&empty, NodeErrorKind::Overloaded, OfOtherNode, true),
            (&listed, NodeErrorKind::Denied, OfOtherNode, false),
            (&quarantined, NodeErrorKind::Denied, OfOtherNode, false),
            (&sealed, NodeErrorKind::Denied, OfOtherNode, false),
            (&sealed_other, NodeErrorKind::Denied, OfOtherNode, true),
            (&empty, NodeErrorKind::Denied, Verified, false),
            // The old primary has become a replica.
            (&promoted, NodeErrorKind::Unsuitable, OfOtherNode, false),
        ] {
            let found = rejects_alias(&view, NodeIndex::new(0), Some(alias), Err(error), evidence);
            assert_eq!(found, is_rejected, "{alias:?} {error:?} {evidence:?}");
        }
    }
}
