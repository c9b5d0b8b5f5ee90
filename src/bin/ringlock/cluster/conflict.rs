//! Finds views on the servers that belong to a second cluster (D12).

use std::collections::BTreeMap;
use std::sync::Arc;

use ringlock_proto::membership::cluster_name::origin;
use ringlock_proto::membership::foreign_views::ServerView;
use ringlock_proto::membership::identity::identify;

use ringlock::rebalancer::ViewId;
use ringlock_proto::membership::view::View;

use super::{ClusterSnapshot, Inspection, ServerReport};
use crate::output::{printable, span};

/// Replaces other advice in a split brain, because the view that is shown may be the accidental one.
pub(crate) const SPLIT_ADVICE: &str = "the servers belong to more than one cluster: before you change any server or file, follow \"Two clusters\" in the guide's Operations page";

impl ClusterSnapshot<'_> {
    /// Returns the first server that is a member of another cluster.
    pub(crate) fn member_of_other_cluster(&self) -> Option<&ServerReport<'_>> {
        self.server_reports
            .iter()
            .find(|it| view_of_other_cluster(self, it).is_some())
    }
}

/// Returns true if the servers belong to unrelated clusters, whether or not those serve.
///
/// A cluster that can vote may have a member with an unrelated snapshot at a lower epoch. Its
/// readmission needs no further steps.
pub(crate) fn is_split(snapshot: &ClusterSnapshot<'_>) -> bool {
    let Some(shown) = snapshot.view.clone().or_else(|| snapshot.stored_view()) else {
        return false;
    };
    let is_stopped = |report: &&ServerReport<'_>| {
        report
            .seen
            .as_ref()
            .is_ok_and(|it| it.status.served().is_none())
    };
    let mut stored = snapshot
        .server_reports
        .iter()
        .filter(is_stopped)
        .filter_map(server_view);
    snapshot.member_of_other_cluster().is_some()
        || stored.any(|it| {
            it.belongs_elsewhere(&shown)
                && (it.view.id().epoch >= shown.id().epoch || !snapshot.poll().can_vote(&shown))
        })
}

/// Returns a line for each view on the servers.
pub(super) fn describe_views(reports: &[ServerReport<'_>]) -> Vec<String> {
    let mut views = BTreeMap::new();
    for report in reports {
        if let Some(ServerView { view, .. }) = server_view(report) {
            let (_, servers) = views.entry(view.id()).or_insert((view, Vec::new()));
            servers.push(report.node.name.clone());
        }
    }
    let describe = |(view, servers): (Arc<View>, Vec<String>)| {
        let members: Vec<_> = view
            .members()
            .map(|it| printable(it.address.as_bytes()))
            .collect();
        format!(
            "view {} (members {}; max_ttl {}) was found on {}",
            view.id(),
            members.join(", "),
            span(view.longest_ttl()),
            printable(servers.join(", ").as_bytes())
        )
    };
    views.into_values().map(describe).collect()
}

/// Returns the server's view if the server is a member of another cluster.
///
/// A view that is only stored does not count on a member, which may have loaded an old snapshot. A
/// predecessor of this cluster counts only if it may still grant locks: at least half of its members
/// are not known to serve this one.
pub(super) fn view_of_other_cluster(
    snapshot: &ClusterSnapshot<'_>,
    report: &ServerReport<'_>,
) -> Option<ViewId> {
    let view = snapshot.view.as_ref()?;

    let server = server_view(report)?;
    let own = &server.view;
    if server.status.served().is_none() {
        return (!snapshot.is_member(&report.name) && server.belongs_elsewhere(view))
            .then(|| own.id());
    }
    if own.cluster() == view.cluster() {
        return None;
    }
    let identity = identify(own, &server.status)?;
    let has_moved = |node| {
        identity != node
            && snapshot.server_reports.iter().any(|it| {
                let serving = it.seen.as_ref().ok().and_then(Inspection::serving);
                it.node.server.address() == own.member(node).address && serving == Some(view.id())
            })
    };
    let is_replaced =
        origin(own.cluster()) == origin(view.cluster()) && own.has_majority(has_moved);
    (!is_replaced).then(|| own.id())
}

fn server_view(report: &ServerReport<'_>) -> Option<ServerView> {
    let seen = report.seen.as_ref().ok()?;
    Some(ServerView {
        node: report.name.clone(),
        status: seen.status.clone(),
        view: Arc::clone(seen.view()?),
    })
}
