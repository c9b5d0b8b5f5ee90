//! Checks that all servers serve the same view, at the addresses listed in that view.

use ringlock::{Config, Init};
use ringlock_proto::membership::view::View;

use crate::checklist::Report;
use crate::cluster::{ClusterSnapshot, SPLIT_ADVICE, ServerReport, State, ViewState, is_split};
use crate::output::DELETE_STATE;

/// Checks whether all servers serve one view.
pub(super) fn check(config: &Config, snapshot: &ClusterSnapshot<'_>, report: &mut Report) {
    let Some(view) = &snapshot.view else {
        return without_view(config, snapshot, report);
    };
    let remedy = remedy(config, snapshot);
    let is_split = is_split(snapshot);
    if view.planned_next().is_some() {
        let detail = format!("a change has been in progress since epoch {}", view.since());
        report.warn("view", None, detail, remedy.clone());
    }
    for (server_report, (state, reason)) in snapshot.server_reports.iter().zip(snapshot.states()) {
        let (name, reason) = (Some(&*server_report.name), reason.unwrap_or_default());
        match state {
            State::Serving | State::Settling => {
                report.ok("view", name, view.id().to_string());
                address(view, server_report, report);
                node_name(config, server_report, report);
            }
            State::Behind => report.warn("view", name, reason, "connect any router"),
            State::Unproven => report.fail("view", name, "too few nodes confirm it", reason),
            State::Sealed => report.fail("view", name, "it is sealed", reason),
            State::Quarantined | State::Absent | State::Foreign => {
                let remedy = match snapshot.address_in_view(server_report) {
                    Some(address) => format!("set the node's url to {address}, or to another address of that server; if that server is gone, replace the node under a new name with `ringlock plan replace`"),
                    None if server_report.second_address_of(snapshot).is_some() => "if the node has moved, keep its old address closed until `ringlock plan move` has been applied".into(),
                    None if is_split => SPLIT_ADVICE.into(),
                    None if state == State::Foreign => format!("point the node's url at its current server; if no other cluster uses this server, {DELETE_STATE}, and a running router readmits it"),
                    None => remedy.clone(),
                };
                report.fail("view", name, reason, remedy);
                if snapshot.address_in_view(server_report).is_none() {
                    address(view, server_report, report);
                }
            }
            State::Retired if is_split => report.warn("view", name, reason, SPLIT_ADVICE),
            State::Pending | State::Retired => report.warn(
                "view",
                name,
                reason,
                "if it is about to join, apply its plan; if it has left, remove it from the configuration",
            ),
            // Another check has reported it.
            State::Refusing | State::Unreachable | State::Denied | State::Unsuitable => {}
        }
    }
}

/// Returns the advice of `ringlock status` as one line.
fn remedy(config: &Config, snapshot: &ClusterSnapshot<'_>) -> String {
    let lines = snapshot.advice(config).lines();
    let lines: Vec<&str> = lines
        .iter()
        .map(|it| it.trim_start_matches("next: "))
        .collect();
    if lines.is_empty() {
        return "correct what the other checks report; then see `ringlock status`".into();
    }
    lines.join("; ")
}

/// Reports why no view is known.
fn without_view(config: &Config, snapshot: &ClusterSnapshot<'_>, report: &mut Report) {
    if let Some(detail) = snapshot.served_elsewhere() {
        let remedy =
            "to move the node, run `ringlock plan move` with its current address configured";
        return report.fail("view", None, detail, remedy);
    }
    let is_any_reached = snapshot.server_reports.iter().any(|s| s.seen.is_ok());
    match snapshot.view_state() {
        ViewState::Unreadable { views } => {
            let detail = format!("view {} is served, but cannot be used", views.join(", "));
            let remedy = "upgrade this program, or repair the servers that serve it";
            return report.fail("view", None, detail, remedy);
        }
        ViewState::Unknown { silent } if is_any_reached && !snapshot.is_forcing() => {
            let detail = format!(
                "no view is known: {} could not be queried",
                silent.join(", ")
            );
            return report.warn("view", None, detail, "make every node reachable");
        }
        _ => {}
    }
    let mut seen = (snapshot.server_reports.iter()).filter_map(|it| it.seen.as_ref().ok());
    let is_used = seen.any(|seen| seen.status.nonce.is_some());
    let unlisted = snapshot.unlisted_members().into_iter();
    let unlisted = unlisted.map(|member| format!("{} ({})", member.name, member.address));
    let unlisted = unlisted.collect::<Vec<_>>().join(", ");
    match config.router.init {
            _ if !is_any_reached => {}
            _ if is_split(snapshot) => report.fail(
                "view",
                None,
                "no node serves a view, and the stored views are of different clusters",
                remedy(config, snapshot),
            ),
            _ if snapshot.is_forcing() => report.fail(
                "view",
                None,
                "a force has not finished, so no key can be locked",
                remedy(config, snapshot),
            ),
            _ if !unlisted.is_empty() => report.fail(
                "view",
                None,
                format!("no configured node serves a view, and the stored view has other members: {unlisted}"),
                "list those nodes; `ringlock status` then shows how to bring them back, or to continue without them",
            ),
            Init::Never => report.fail(
                "view",
                None,
                "no node serves a view, and init = \"never\"",
                "if the cluster has other nodes, list them too, because bootstrapping only some creates a second cluster; then run `ringlock init`, with --now if this cluster has never granted a lock",
            ),
            _ if is_used => report.fail(
                "view",
                None,
                "no node serves a view, so no key can be locked",
                remedy(config, snapshot),
            ),
            // Before the first start, the command checks that the servers are ready for it.
            Init::Wait | Init::Now => report.warn(
                "view",
                None,
                "no node is serving: the cluster is new, or its servers restarted or may have lost locks",
                "`ringlock init` or the first router that connects bootstraps the cluster; if it has other nodes, list them first, or that creates a second cluster",
            ),
        }
}

/// Warns if the file has a node under another name than the view. Commands accept only the view's.
fn node_name(config: &Config, server_report: &ServerReport<'_>, report: &mut Report) {
    let (name, configured) = (&*server_report.name, &*server_report.node.name);
    if name != configured && !config.has_only_seeds() {
        let detail = format!(
            "the configuration calls this node {configured}, a name that commands such as `seal` do not accept"
        );
        report.warn(
            "name",
            Some(name),
            detail,
            "use the cluster's name for it in the configuration",
        );
    }
}

/// Warns if a node was reached at an address other than the one in the view.
fn address(view: &View, server_report: &ServerReport<'_>, report: &mut Report) {
    let (name, configured) = (&*server_report.name, server_report.node.server.address());
    let member = view.members().find(|member| member.name == name);
    if let Some(member) = member.filter(|member| member.address != configured) {
        let detail = format!(
            "the cluster has this node at {}, not at {configured}: after a promotion or a data loss, a process with this address needs to reach the cluster's address for the node",
            member.address
        );
        let remedy = "if the cluster's address is the newer one, update the configuration; if the node has moved since, run `ringlock plan move` and `ringlock apply`; behind a tunnel or NAT, keep a router running that uses the cluster's address";
        report.warn("address", Some(name), detail, remedy);
    }
}
