//! Gives the reconciler's polls to the [rules of automatic failover](crate::proto::membership::failover),
//! and their verdict to its transition.

use std::sync::Arc;

use ringlock_ring::NodeIndex;

use crate::clock;
use crate::cluster::control::detection;
use crate::cluster::control::snapshot::ClusterSnapshot;
use crate::cluster::nodes::ViewNodes;
use crate::cluster::registry::NodeRegistry;
use crate::proto::membership::failover::{Contact, Detector, poll_interval};
use crate::proto::membership::transition::Transition;
use crate::proto::membership::view::View;
use crate::proto::time::Instant;
use crate::telemetry::events;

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
    let mut polls = detection::member_polls(view, snapshot);
    for ((node, handle), poll) in view.indices().zip(nodes.handles()).zip(&mut polls) {
        if handle.reply_time.has_replied() {
            detector.on_reply(&handle.name, nodes.confirmations.seen_at(node));
        }
        let may_return = view.next().is_none() && view.out().contains(&*handle.name);
        if may_return
            && poll.contact == Contact::Serving
            && !is_at_its_address(nodes, node, registry).await
        {
            poll.refuse_writes();
        }
    }
    detection::observe(detector, view, snapshot, &mut polls).await;
    detection::update_record(detector, view, snapshot).await;
    let now = clock::now();
    let verdict = detector.verdict(now);
    let mut is_watching = view.is_automatic_change();
    for (handle, poll) in nodes.handles().iter().zip(polls) {
        let is_dead = detector.is_presumed_dead(&handle.name, now);
        handle.reply_time.set_silence(poll.contact.fails(), is_dead);
        is_watching |= poll.contact.fails() && !view.out().contains(&*handle.name);
    }
    let mut moves = detector.outlook(now);
    if let Some(end) = transition.joint_phase_end() {
        moves.iter_mut().for_each(|it| it.ends_at = end);
    }
    let known = nodes
        .moves
        .lock()
        .replace(moves.clone())
        .unwrap_or_default();
    for it in moves.iter().filter(|it| it.is_near_failover(view, now)) {
        if view.is_moving(&it.name) && known.iter().all(|other| other.name != it.name) {
            events::failover_awaited(&it.name, it.ends_at.saturating_since(now));
        }
    }
    transition.set_wanted_out(verdict.out);
    verdict
        .changes_at
        .into_iter()
        .chain(is_watching.then(|| now + poll_interval(view)))
        .min()
}

/// Returns true if `node` accepts writes at its address in the view. Other routers may not know the
/// one that this router uses.
async fn is_at_its_address(nodes: &ViewNodes, node: NodeIndex, registry: &NodeRegistry) -> bool {
    let member = nodes.view.member(node);
    let recorded = (nodes.handle(node).node.address() != member.address)
        .then(|| registry.at_new_address(&member.name, &member.address));
    match recorded.unwrap_or(Ok(None)) {
        Ok(Some(recorded)) => recorded.node.accepts_writes().await == Ok(true),
        other => other.is_ok(),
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
