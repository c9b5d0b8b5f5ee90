//! Checking that the servers which join a cluster are the planned ones (C11), and free to join (P10).

use crate::cluster::control::snapshot::ClusterSnapshot;
use crate::cluster::nodes::NodeHandle;
use crate::cluster::registry::NodeRegistry;
use crate::proto::membership::topology::{Node, Topology};
use crate::proto::membership::transition::Goal;
use crate::proto::membership::view::View;
use crate::proto::node::message::{NodeStatus, ViewId};
use crate::rebalancer::error::RebalanceError;

/// Stands in for the nonce of a node that no server can identify itself as yet.
const UNASSIGNED_NONCE: &str = "unassigned";

/// Chooses the address of each member of `view`, and of each node that `goal` adds: the configuration
/// may still have an earlier node of that name. Returns true if a choice has changed.
pub(super) async fn verify_aliases(
    view: &View,
    goal: &Goal,
    snapshot: &ClusterSnapshot,
    registry: &NodeRegistry,
) -> Result<bool, RebalanceError> {
    let mut planned = None;
    if let (Goal::Reach { to, .. }, None) = (goal, view.next()) {
        let (mut nonces, mut has_alias) = (view.nonces(), false);
        for node in to
            .nodes
            .iter()
            .filter(|it| view.index_of(&it.name).is_none())
        {
            let handle = registry.member(&node.name, &node.address)?;
            has_alias |= handle.node.address() != node.address;
            nonces.insert(node.name.clone(), UNASSIGNED_NONCE.into());
        }
        if has_alias {
            let (epoch, from) = (view.id().epoch, view.topology().clone());
            planned = Some(View::joint(epoch, from, to.clone(), epoch, &nonces)?);
        }
    }
    Ok(registry
        .verify_aliases(planned.as_ref().unwrap_or(view), snapshot)
        .await?)
}

/// Fails if one of the `servers` outside `view` serves nothing at the moment, but belongs to
/// another cluster.
pub(super) async fn check_stored_views(
    view: &View,
    servers: &ClusterSnapshot,
) -> Result<(), RebalanceError> {
    let is_joining = |name: &str, status: &NodeStatus| {
        view.index_of(name).is_none() && status.served().is_none()
    };
    let stored = servers.read(|it| it.views(is_joining)).await?;
    match stored.iter().find(|it| !it.may_join(view)) {
        Some(found) if found.belongs_elsewhere(view) => {
            Err(member_of_other_cluster(&found.node, found.view.id()))
        }
        Some(found) => Err(RebalanceError::Newcomer {
            name: found.node.clone(),
            reason: format!(
                "another cluster (view {}) has quarantined it, for example to add it: choose another server, or abort that cluster's change and empty this one",
                found.view.id()
            ),
        }),
        None => Ok(()),
    }
}

/// Fails if `newcomer` has the address that the `planned` topology records for one of the `members`,
/// which has moved without a plan (D18).
pub(super) fn check_address_is_free(
    newcomer: &NodeHandle,
    planned: &Topology,
    members: &[NodeHandle],
) -> Result<(), RebalanceError> {
    let address = newcomer.node.address();
    let has_moved = |name: &str| {
        members
            .iter()
            .any(|it| *it.name == *name && it.node.address() != address)
    };
    match planned
        .nodes
        .iter()
        .find(|it| it.address == address && has_moved(&it.name))
    {
        Some(Node { name, .. }) => Err(RebalanceError::Newcomer {
            name: newcomer.name.to_string(),
            reason: format!(
                "the cluster still has node {name} at that address: record its move first"
            ),
        }),
        None => Ok(()),
    }
}

pub(super) fn member_of_other_cluster(name: &str, view: ViewId) -> RebalanceError {
    RebalanceError::Newcomer {
        name: name.into(),
        reason: format!(
            "it is a member of another cluster (view {view}), or a copy of a member, such as a promoted replica: choose another server, or empty this one if no process uses it"
        ),
    }
}
