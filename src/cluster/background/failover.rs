//! Gives the reconciler's polls to the [rules of automatic failover](crate::proto::membership::failover),
//! and their verdict to its transition.

use std::sync::Arc;

use ringlock_ring::NodeIndex;

use crate::clock;
use crate::cluster::control::snapshot::ClusterSnapshot;
use crate::cluster::nodes::ViewNodes;
use crate::cluster::registry::NodeRegistry;
use crate::proto::membership::failover::{Contact, Detector, poll_interval};
use crate::proto::membership::transition::Transition;
use crate::proto::membership::view::View;
use crate::proto::time::Instant;

/// Applies the rules after a poll of the members. Returns when they need the next poll.
pub(super) async fn apply_rules(
    detector: &mut Detector,
    nodes: &ViewNodes,
    registry: &NodeRegistry,
    snapshot: &ClusterSnapshot,
    transition: &mut Transition,
) -> Option<Instant> {
    let view = &nodes.view;
    if !view.topology().failover() {
        *detector = Detector::new(Arc::clone(view));
        return None;
    }
    let contacts = view.indices().zip(&snapshot.servers);
    let mut contacts: Vec<_> = contacts
        .map(|(node, it)| Contact::new(it.status.as_ref(), view.nonce(node)))
        .collect();
    for (node, handle) in view.indices().zip(nodes.handles()) {
        if handle.reply_time.has_replied() {
            detector.on_reply(&handle.name, nodes.confirmations.seen_at(node));
        }
    }
    detector.on_poll(view, snapshot.asked_at, &contacts);
    let (now, is_stable) = (clock::now(), view.next().is_none());
    if let Some(out) = detector.verdict(now).out.filter(|_| is_stable) {
        let returning = view
            .out()
            .difference(&out)
            .filter_map(|name| view.index_of(name));
        for node in returning {
            if !is_writable(nodes, node, registry).await {
                contacts[node.get()] = Contact::Unusable;
            }
        }
        detector.on_poll(view, snapshot.asked_at, &contacts);
    }
    let verdict = detector.verdict(now);
    let mut is_watching = view.is_automatic_change();
    for (handle, contact) in nodes.handles().iter().zip(contacts) {
        let is_silent = contact == Contact::Silent;
        handle
            .reply_time
            .set_silence(is_silent, detector.is_presumed_dead(&handle.name, now));
        is_watching |= is_silent && !view.out().contains(&*handle.name);
    }
    *nodes.failover_due.lock() = match verdict.out {
        Some(_) => Some(transition.joint_phase_end().unwrap_or(now)),
        None => verdict.changes_at,
    };
    transition.set_wanted_out(verdict.out);
    verdict
        .changes_at
        .into_iter()
        .chain(is_watching.then(|| now + poll_interval(view)))
        .min()
}

/// Returns true if `node` accepts writes (P2), which a server that is out of memory does not. Asks at the
/// address in the view, because other routers may not know the one that this router uses.
async fn is_writable(nodes: &ViewNodes, node: NodeIndex, registry: &NodeRegistry) -> bool {
    let (member, own) = (nodes.view.member(node), nodes.handle(node));
    let recorded = (own.node.address() != member.address)
        .then(|| registry.at_new_address(&member.name, &member.address));
    match recorded.unwrap_or(Ok(None)) {
        Ok(recorded) => recorded.as_ref().unwrap_or(own).node.accepts_writes().await == Ok(true),
        Err(_) => false,
    }
}

/// Returns true if the rules have work in `view`, even while every member answers.
pub(super) fn is_active(view: &View) -> bool {
    !view.out().is_empty() || !view.target_out().is_empty()
}

/// Returns true if a router that has just connected should apply the rules at once.
pub(super) fn is_due_at_connect(nodes: &ViewNodes) -> bool {
    is_active(&nodes.view)
        || nodes.view.topology().failover()
            && !nodes.handles().iter().all(|it| it.reply_time.has_replied())
}
