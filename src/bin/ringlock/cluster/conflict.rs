//! Finds views on the servers that keep a cluster from being bootstrapped (T11).

use ringlock::Config;
use ringlock::proto::membership::foreign_views::{Conflict, ForeignViews, ServerView};
use ringlock::proto::membership::identity::stored_view;
use ringlock::proto::membership::topology::Node;
use ringlock::proto::membership::view::View;

use super::ServerReport;

/// Returns the conflict that remains even if a bootstrap stops the members of `known` and the
/// configured nodes.
pub(super) fn find(
    known: &View,
    config: &Config,
    reports: &[ServerReport<'_>],
) -> Option<Conflict> {
    let with_address = |node: Node| {
        let report = reports.iter().find(|it| it.node.name == node.name)?;
        Some(Node {
            name: report.name.clone(),
            address: report.node.server.address(),
            ..node
        })
    };
    let configured: Vec<Node> = config
        .layout()
        .nodes
        .into_iter()
        .filter_map(with_address)
        .collect();
    ForeignViews::new(known, reports.iter().filter_map(server_view))
        .check(known.members().chain(&configured))
        .err()
}

fn server_view(report: &ServerReport<'_>) -> Option<ServerView> {
    let seen = report.seen.as_ref().ok()?;
    Some(ServerView {
        node: report.name.clone(),
        status: seen.status.clone(),
        view: stored_view(seen.document.as_ref()?).ok()?,
    })
}
