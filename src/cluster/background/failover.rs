//! Tells a router's calls what the [rules of automatic failover](crate::proto::membership::failover) expect.

use crate::clock;
use crate::cluster::nodes::ViewNodes;
use crate::proto::membership::failover::Outcome;
use crate::proto::membership::view::View;
use crate::telemetry::events;

/// Stores the `outcome` of a round where calls and their errors find it.
pub(super) fn publish(nodes: &ViewNodes, outcome: &Outcome) {
    let (view, now) = (&nodes.view, clock::now());
    if !view.topology().failover() {
        return;
    }
    for (node, handle) in view.indices().zip(nodes.handles()) {
        let is_dead = outcome
            .failing
            .iter()
            .find(|it| it.0 == node)
            .map(|it| it.1);
        (handle.reply_time).set_silence(is_dead.is_some(), is_dead == Some(true));
    }
    let known = nodes.moves.lock().replace(outcome.moves.clone());
    for it in outcome
        .moves
        .iter()
        .filter(|it| it.is_near_failover(view, now))
    {
        if view.is_moving(&it.name) && known.iter().flatten().all(|other| other.name != it.name) {
            events::failover_awaited(&it.name, it.ends_at.saturating_since(now));
        }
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
