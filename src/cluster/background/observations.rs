//! Recording what a router's reconciler has learned about the members.

use ringlock_ring::NodeIndex;

use crate::clock;
use crate::cluster::background::timing::MAX_PROPOSAL_DELAY;
use crate::cluster::control::driver;
use crate::cluster::control::snapshot::ClusterSnapshot;
use crate::cluster::nodes::{Returning, ViewNodes};
use crate::proto::membership::decision::Document;
use crate::proto::membership::identity::is_listed;
use crate::proto::membership::loss_waits::waits_after_loss;
use crate::proto::membership::transition::Transition;
use crate::proto::membership::view::View;
use crate::proto::node::message::ViewId;
use crate::telemetry::events;

/// Tells `transition` when each member last answered a lock request. A busy router rarely asks
/// for a status, and must still be able to show that it ran before a restart (M9).
pub(crate) fn record_service(view_nodes: &ViewNodes, transition: &mut Transition) {
    for (handle, node) in view_nodes.handles().iter().zip(0..) {
        let served_at = view_nodes.confirmations.seen_at(NodeIndex::new(node));
        transition.served_at(&handle.name, served_at);
    }
}

/// Records the members' statuses.
pub(crate) fn record(
    view_nodes: &ViewNodes,
    transition: &mut Transition,
    snapshot: &ClusterSnapshot,
) {
    let (view, handles) = (&view_nodes.view, view_nodes.handles());
    driver::record(transition, handles, snapshot);
    for server in snapshot.servers.iter().filter(|it| it.served().is_some()) {
        if let Some(Document::View(other)) = server.document.get()
            && other.cluster() != view.cluster()
        {
            events::foreign(other.id());
        }
    }
    for ((handle, status), node) in handles.iter().zip(snapshot.statuses()).zip(0..) {
        if status.as_ref().and_then(|status| status.served()) == Some(view.id()) {
            view_nodes.confirm(NodeIndex::new(node), snapshot.asked_at);
        }
        handle.meter.on_status(status.as_ref(), view.id());
    }
}

/// Records which members wait for their readmission.
pub(crate) fn record_returning(view_nodes: &ViewNodes, transition: &Transition) {
    let view = &view_nodes.view;
    // Omit readmissions without a quarantine wait, so that calls wait for them instead of failing.
    let is_delayed =
        |(name, _): &(&str, _)| waits_after_loss(view) || transition.keeps_entries(name);
    let returning = transition
        .pending_readmissions()
        .filter(is_delayed)
        .filter_map(|(name, at)| {
            Some(Returning {
                node: view.index_of(name)?,
                due: at + MAX_PROPOSAL_DELAY,
                is_sealed: transition.keeps_entries(name),
            })
        });
    view_nodes.set_returning(returning.collect());
}

/// Returns a member whose server serves another view under an unlisted nonce, and that view.
pub(crate) fn foreign_member(
    view: &View,
    snapshot: &ClusterSnapshot,
) -> Option<(NodeIndex, ViewId)> {
    view.indices().find_map(|node| {
        let status = snapshot.status(&view.member(node).name)?;
        let served = status.served().filter(|&served| served != view.id())?;
        (!is_listed(view, node, status)).then_some((node, served))
    })
}

/// Logs the readmission wait of each member that is not in `announced`, and updates that list.
pub(crate) fn announce_waits(transition: &Transition, announced: &mut Vec<String>) {
    let (now, known) = (clock::now(), std::mem::take(announced));
    for (name, at) in transition.pending_readmissions() {
        announced.push(name.to_owned());
        let wait = at.saturating_since(now);
        if wait.is_zero() || known.iter().any(|known| known == name) {
            continue;
        }
        if transition.is_sealed(name) {
            events::sealed(name, wait);
        } else if transition.keeps_entries(name) {
            events::unwatched(name, wait);
        } else {
            events::kept_out(name, wait);
        }
    }
}
