//! The task that notices when a member's address leads to a new primary (C16).

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use futures_util::future::join_all;
use ringlock_ring::NodeIndex;

use crate::clock;
use crate::cluster::control::fan_out;
use crate::cluster::control::snapshot::ClusterSnapshot;
use crate::cluster::membership::Membership;
use crate::cluster::nodes::ViewNodes;
use crate::proto::membership::address_check::{
    AddressAction, AddressHistory, CONFIRMATIONS, check_interval, is_former_primary,
};
use crate::proto::membership::former_primary;
use crate::proto::node::message::{Reply, Request};
use crate::runtime::random::fresh_nonce;
use crate::telemetry::events;

/// How many members are checked in each interval. With more members, a vote excludes an old primary.
const CHECKS_PER_INTERVAL: usize = 2;

/// Checks the members in rotation, until the router is dropped.
pub(crate) async fn run(membership: Weak<Membership>) {
    let current = || Some(membership.upgrade()?.current());
    let mut histories = BTreeMap::new();
    let (mut next, mut started) = (fastrand::usize(..1 << 16), clock::now());
    while let Some(interval) = current().map(|it| check_interval(&it.view)) {
        clock::sleep_until(started + interval.mul_f64(1.0 - fastrand::f64() / 5.0)).await;
        let Some(nodes) = current() else { return };
        let count = nodes.view.len();
        (next, started) = ((next + CHECKS_PER_INTERVAL) % count, clock::now());
        let due = nodes
            .view
            .indices()
            .filter(|it| (it.get() + next) % count < CHECKS_PER_INTERVAL);
        let checks = due.map(|node| {
            check(
                &nodes,
                node,
                histories
                    .remove(&nodes.handle(node).name)
                    .unwrap_or_default(),
            )
        });
        let checked = join_all(checks).await;
        histories.extend(checked);
    }
}

/// Checks one member. Returns its name and its updated history.
async fn check(
    nodes: &ViewNodes,
    node: NodeIndex,
    mut history: AddressHistory,
) -> (Arc<str>, AddressHistory) {
    let (view, handle) = (&nodes.view, nodes.handle(node));
    let action = loop {
        match history.record(view, handle.node.check_address().await) {
            AddressAction::Confirm => {
                clock::sleep_until(clock::now() + check_interval(view) / CONFIRMATIONS).await
            }
            action => break action,
        }
    };
    if action == AddressAction::StopOther {
        stop_former_primary(nodes, node).await;
    }
    if action == AddressAction::Leave
        && let Ok(Reply::Status(old)) = fan_out::ask(&*handle.node, Request::Status).await
        && old.served() == Some(view.id())
    {
        events::address_moved(&handle.name);
        // The quarantine also makes the old primary's other clients leave. If it fails, they rely on
        // their own checks.
        let _ = fan_out::ask(&*handle.node, former_primary::stop(&old, &fresh_nonce())).await;
        handle.node.reconnect_if_older(clock::now());
        history = AddressHistory::default();
    }
    (Arc::clone(&handle.name), history)
}

/// Stops the server at the address of `node` if it is a former primary. New processes would otherwise
/// lock there, under its old view. The next check repeats a failed attempt.
async fn stop_former_primary(nodes: &ViewNodes, node: NodeIndex) {
    let handle = nodes.handle(node);
    let Some(other) = handle.node.connect_again() else {
        return;
    };
    let snapshot = ClusterSnapshot::poll_all(&[handle.clone().with_node(Arc::clone(&other))]).await;
    if let Some(status) = snapshot.status(&handle.name)
        && let Ok(found) = snapshot.read(|poll| poll.views(|_, _| true)).await
        && found
            .iter()
            .any(|it| is_former_primary(&nodes.view, node, &it.view, status))
    {
        events::address_returned(&handle.name);
        let _ = fan_out::ask(&*other, former_primary::stop(status, &fresh_nonce())).await;
    }
}
