//! Reading the state of a view's members, over connections that lead to the right servers.

use std::time::Duration;

use futures_util::future::join_all;

use crate::clock;
use crate::cluster::failover::{Stop, stop_former_primaries};
use crate::cluster::fan_out::await_usual_handshakes;
use crate::cluster::nodes::{NodeHandle, ViewNodes};
use crate::cluster::registry::NodeRegistry;
use crate::cluster::restart::RestartContext;
use crate::cluster::snapshot::ClusterSnapshot;
use crate::error::Error;
use crate::proto::membership::cluster_name::origin;
use crate::proto::membership::identity::is_listed;
use crate::proto::membership::missed_change::{may_be_outdated, prefers_stored};
use crate::proto::membership::view::View;
use crate::proto::node::message::NodeState;

/// Covers the reconnect of a router, and the rounding of a server's uptime to whole seconds.
const RESTAMP_MARGIN: Duration = Duration::from_secs(2);

/// What the members of a view report.
pub(crate) enum Found<'a> {
    /// A member serves or has stored this later view.
    Later(Box<View>),
    /// The view is the newest one that is served.
    Current(Box<ClusterSnapshot<'a>>),
}

/// Polls the members. If a server is not the one that the view lists, polls again over a new
/// connection or at the view's address (C11). `is_starting` is true while a bootstrap runs, which
/// has already read the stored views.
pub(crate) async fn check_members<'a>(
    view_nodes: &'a ViewNodes,
    registry: &NodeRegistry,
    is_starting: bool,
) -> Result<Found<'a>, Error> {
    let view = &view_nodes.view;
    let mut may_reconnect = true;
    loop {
        let snapshot = ClusterSnapshot::poll_for_successor(view_nodes.handles(), view).await;
        if let Some(later) = snapshot.successor(view).await {
            return Ok(Found::Later(Box::new(later)));
        }
        let has_reconnected =
            std::mem::take(&mut may_reconnect) && reconnect_unlisted(view_nodes, &snapshot).await;
        if has_reconnected || registry.verify_aliases(view, &snapshot).await? {
            continue;
        }
        if !is_starting && let Some(stored) = snapshot.later_stored_view(view).await? {
            return Ok(Found::Later(Box::new(stored)));
        }
        return Ok(Found::Current(Box::new(snapshot)));
    }
}

/// Returns a later view that a configured server outside `view` knows. Such servers are asked if too
/// few `members` answer or have their data: all may have been retired (D12) or moved (C11) since.
pub(crate) async fn ask_other_nodes(
    view: &View,
    members: &ClusterSnapshot<'_>,
    registry: &NodeRegistry,
) -> Option<View> {
    if members.can_vote(view) {
        return None;
    }
    let mut others = registry.seeds();
    let configured = others.len();
    others.retain(|other| view.index_of(&other.name).is_none());
    let names_no_member = others.len() == configured;
    others.extend(registry.unused_urls(view));
    let snapshot = ClusterSnapshot::poll_for_successor(&others, view).await;
    let served = snapshot.successor(view).await;
    let is_served = served.is_some();
    let later = match served {
        Some(served) => served,
        None => snapshot.stored_view().await.ok()??,
    };
    let status = |name: &str| members.status(name);
    let is_renamed = origin(later.cluster()) == origin(view.cluster())
        && (is_served && may_be_outdated(view, status) || prefers_stored(view, &later, status));
    // If the configuration names no member of `view`, it decides which cluster is this router's.
    let is_own = later.cluster() == view.cluster() || is_renamed || names_no_member;
    (later.id().epoch > view.id().epoch && is_own).then_some(later)
}

/// Returns what a bootstrap by a connected router must respect. Until its view has been confirmed,
/// that includes the configured nodes outside it (T10, T11).
pub(crate) async fn restart_context(
    view_nodes: &ViewNodes,
    members: &ClusterSnapshot<'_>,
    registry: &NodeRegistry,
) -> Result<RestartContext, Error> {
    let view = &view_nodes.view;
    let is_confirmed = view_nodes.confirmations.was_ever_confirmed(view);
    let mut others = registry.seeds();
    others.retain(|it| !is_confirmed && members.is_possible_member(view, it));
    RestartContext::read(view, members, &ClusterSnapshot::poll_all(&others).await).await
}

/// Stops the former primaries before a router that does not bootstrap quarantines a member: a
/// later bootstrap counts the time in quarantine, and may no longer find them (T9). Returns a
/// later view that one of them knew.
pub(crate) async fn before_quarantine(
    view: &View,
    handles: &[NodeHandle],
    members: &ClusterSnapshot<'_>,
) -> Option<View> {
    let mut answers = members
        .answers()
        .filter(|(it, _)| view.index_of(&it.name).is_some());
    let is_due = answers.any(|(_, status)| status.standing() == NodeState::Absent);
    if !is_due || members.can_vote(view) {
        return None;
    }
    let stored = stop_former_primaries(handles, Stop::All).await.result.view;
    stored.filter(|stored| stored.id().epoch > view.id().epoch)
}

/// Returns how much longer to leave alone a member that has just restarted with its append-only
/// file. A router whose file says `durable` may be about to restamp it (C9), and a quarantine would
/// end that router's leases.
pub(crate) async fn restamp_delay(view: &View, members: &ClusterSnapshot<'_>) -> Option<Duration> {
    // An idle router polls every half `view_lease`.
    let window = view.view_lease() / 2 + RESTAMP_MARGIN;
    let restarted = members
        .answers()
        .filter(|(_, it)| it.serving.is_some() && it.served().is_none());
    let uptimes = join_all(restarted.map(|(handle, _)| handle.node.uptime_if_durable())).await;
    let shortest = uptimes.into_iter().flatten().min()?;
    (shortest < window).then(|| window - shortest)
}

/// Reconnects to each member whose server is not the one that the view lists. After a failover,
/// an open connection stays with the old primary, and this router would compete with the
/// others to admit that server. Returns true if any connection was replaced.
async fn reconnect_unlisted(view_nodes: &ViewNodes, snapshot: &ClusterSnapshot<'_>) -> bool {
    let view = &view_nodes.view;
    // A name lookup may go on returning the old address for a while, so this is repeated.
    let time = view_nodes.created_at.max(clock::now() - view.view_lease());
    let unlisted = snapshot.answers().filter(|(handle, status)| {
        let node = view.index_of(&handle.name);
        status.standing() != NodeState::Absent
            && node.is_some_and(|node| !is_listed(view, node, status))
    });
    let mut replaced = Vec::new();
    for (handle, _) in unlisted {
        if handle.node.reconnect_if_older(time) {
            replaced.push(handle.clone());
        }
    }
    await_usual_handshakes(&replaced).await;
    !replaced.is_empty()
}
