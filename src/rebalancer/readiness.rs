//! The last checks before a change starts to move keys (P2). Its plan may be old, and in the joint
//! phase a key can be locked only if its new replicas work too.

use std::collections::BTreeSet;

use futures_util::future::join_all;

use crate::cluster::control::snapshot::ClusterSnapshot;
use crate::cluster::lossy::refuse_lossy;
use crate::cluster::nodes::NodeHandle;
use crate::cluster::registry::NodeRegistry;
use crate::proto::membership::identity::may_move_to;
use crate::proto::membership::topology::{Node, Topology};
use crate::proto::membership::transition::Obstacle;
use crate::proto::membership::view::View;
use crate::proto::quorum::majority;
use crate::rebalancer::error::RebalanceError;

/// Returns the nodes that keep the change from `view` to `to` from starting. It moves keys to
/// `recipients`. `snapshot` is the poll of the members and the joining nodes.
pub(super) async fn obstacles(
    view: &View,
    to: &Topology,
    recipients: &BTreeSet<String>,
    snapshot: &ClusterSnapshot,
    registry: &NodeRegistry,
) -> Result<Vec<(String, Obstacle)>, RebalanceError> {
    let staying = snapshot.answers().map(|(it, _)| it);
    let staying = staying.filter(|it| to.nodes.iter().any(|node| *node.name == *it.name));
    refuse_lossy(staying, &[view.on_data_loss(), to.on_data_loss()])?;
    let mut obstacles = unwritable_nodes(view, to, snapshot).await;
    // B7: without this majority, the change could not finish.
    if to.nodes.len() - obstacles.len() < majority(to.nodes.len()) {
        return Ok(obstacles);
    }
    // A member that is down may never return, so it does not block a change.
    obstacles.retain(|(name, obstacle)| {
        view.index_of(name).is_none() || *obstacle == Obstacle::Refuses && recipients.contains(name)
    });
    obstacles.extend(check_moves(view, to, snapshot, registry).await?);
    for (joining, _) in snapshot
        .answers()
        .filter(|(it, _)| view.index_of(&it.name).is_none())
    {
        check_lock_permissions(view, joining, snapshot).await?;
    }
    Ok(obstacles)
}

/// Returns the nodes of `to` that are down or reject writes. This needs a probe, because a server that
/// is out of memory still accepts a quarantine and a view.
async fn unwritable_nodes(
    view: &View,
    to: &Topology,
    snapshot: &ClusterSnapshot,
) -> Vec<(String, Obstacle)> {
    let mut probes = Vec::new();
    for Node { name, .. } in &to.nodes {
        let answer = snapshot.answers().find(|(it, _)| *it.name == **name);
        probes.push(async move {
            let Some((handle, _)) = answer else {
                return Some((name.clone(), Obstacle::Silent));
            };
            match handle.node.accepts_writes().await {
                Ok(false) => Some((name.clone(), Obstacle::Refuses)),
                Err(_) if view.index_of(name).is_none() => Some((name.clone(), Obstacle::Silent)),
                _ => None,
            }
        });
    }
    join_all(probes).await.into_iter().flatten().collect()
}

/// Fails if the user may lock keys on a member in `snapshot`, but not on the `joining` node.
pub(super) async fn check_lock_permissions(
    view: &View,
    joining: &NodeHandle,
    snapshot: &ClusterSnapshot,
) -> Result<(), RebalanceError> {
    // Without a prefix, the user's patterns name the application's keys, and no probe matches them.
    if view.topology().key_prefix().is_none_or(str::is_empty) {
        return Ok(());
    }
    let Some(denial) = joining.node.lock_denial().await else {
        return Ok(());
    };
    let members = snapshot
        .answers()
        .filter(|(it, _)| view.index_of(&it.name).is_some());
    let denials = join_all(members.map(|(it, _)| it.node.lock_denial())).await;
    if denials.iter().all(Option::is_some) {
        return Ok(());
    }
    Err(RebalanceError::Newcomer {
        name: joining.name.to_string(),
        reason: format!("the user may lock keys on the members, but not on this server: {denial}"),
    })
}

/// Fails if a member's new address leads to another server. Returns the members that do not reply at
/// their new addresses.
async fn check_moves(
    view: &View,
    to: &Topology,
    snapshot: &ClusterSnapshot,
    registry: &NodeRegistry,
) -> Result<Vec<(String, Obstacle)>, RebalanceError> {
    let mut moving = Vec::new();
    for Node { name, address, .. } in &to.nodes {
        if view
            .index_of(name)
            .is_some_and(|it| view.member(it).address != *address)
        {
            moving.extend(registry.at_new_address(name, address)?);
        }
    }
    let found = ClusterSnapshot::poll_all(&moving).await;
    for (NodeHandle { name, .. }, status) in found.answers() {
        if !view
            .index_of(name)
            .is_some_and(|it| may_move_to(view, it, status, snapshot.status(name)))
        {
            return Err(RebalanceError::Newcomer {
                name: name.to_string(),
                reason: "its new address now leads to another server: make a new plan".into(),
            });
        }
    }
    let silent = found.silent().into_iter();
    Ok(silent
        .map(|it| (it.node.to_string(), Obstacle::Silent))
        .collect())
}
