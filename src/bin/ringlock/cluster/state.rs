//! The node states shown to operators, and their explanations.

use std::time::Duration;

use console::style;
use ringlock::rebalancer::ViewId;
use ringlock::unstable::node::redis::inspect::EVICTION_CHOICES;
use ringlock::{Config, NodeError, NodeErrorKind};
use ringlock_proto::escape::shell_quote;
use ringlock_proto::membership::identity::{
    follows_failovers, identifies, identify, names_redis_cluster,
};
use ringlock_proto::membership::loss_waits::{exclusion_wait, expiry_wait};
use ringlock_proto::membership::quarantine_record::{QuarantineRecord, is_joining};
use ringlock_proto::membership::seal::has_all_entries;
use ringlock_proto::membership::settling::time_to_settle;
use ringlock_proto::membership::view::View;
use ringlock_proto::node::evictions::has_evicted_since_stamp;
use ringlock_proto::node::message::NodeState;
use ringlock_proto::time::with_drift_margin;
use serde::Serialize;

use crate::cluster::adoption::awaits_view;
use crate::cluster::conflict::{is_split, view_of_other_cluster};
use crate::cluster::{ClusterSnapshot, Inspection, Node, ServerReport};
use crate::output::{DELETE_STATE, countdown, printable};

/// The mean delay before a router proposes a readmission.
const MEAN_PROPOSAL_DELAY: Duration = Duration::from_millis(500);

/// If a sealed node has been back for longer than this, no router is able to readmit it immediately
/// (M9).
const SEALED_RETURN_DELAY: Duration = Duration::from_secs(1);

/// The state of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum State {
    /// The node serves the newest view.
    Serving,
    /// The node is serving again, but existing leases may not be stored on it yet.
    Settling,
    /// The node serves a view, but rejects writes.
    Refusing,
    /// The node cannot prove that its server is still the primary, and too few others confirm the view.
    Unproven,
    /// The node serves an older view.
    Behind,
    /// The server serves a view, but its nonce differs from the one listed in the newest view.
    Foreign,
    /// The node is waiting for readmission.
    Quarantined,
    /// The node is sealed, and its server has not restarted yet.
    Sealed,
    /// The node has no state, or the state of another incarnation.
    Absent,
    /// The server did not reply.
    Unreachable,
    /// The server denies the user access.
    Denied,
    /// The server cannot hold locks safely.
    Unsuitable,
    /// The node is configured and has no state of a member, as before the change that adds it.
    Pending,
    /// The node is configured, but is no longer a member.
    Retired,
}

impl State {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Serving => "serving",
            Self::Settling => "settling",
            Self::Refusing => "refusing",
            Self::Unproven => "unproven",
            Self::Behind => "behind",
            Self::Foreign => "foreign",
            Self::Quarantined => "quarantined",
            Self::Sealed => "sealed",
            Self::Absent => "absent",
            Self::Unreachable => "unreachable",
            Self::Denied => "denied",
            Self::Unsuitable => "unsuitable",
            Self::Pending => "pending",
            Self::Retired => "retired",
        }
    }

    /// Whether a member in this state serves the newest view.
    pub(crate) fn serves(self) -> bool {
        matches!(self, Self::Serving | Self::Settling)
    }

    /// Whether a node in this state fails `status`.
    pub(crate) fn is_degraded(self) -> bool {
        !matches!(self, Self::Serving | Self::Pending)
    }

    /// Whether a member in this state grants no locks.
    pub(crate) fn is_unavailable(self) -> bool {
        !self.serves() && !matches!(self, Self::Behind | Self::Pending | Self::Retired)
    }

    /// Returns the state's name, in color if the terminal supports it.
    pub(crate) fn colored(self) -> String {
        let word = style(self.as_str());
        let word = match self {
            Self::Serving => word.green(),
            Self::Settling | Self::Behind | Self::Pending | Self::Retired => word.yellow(),
            _ => word.red(),
        };
        word.to_string()
    }
}

impl ClusterSnapshot<'_> {
    /// Returns each node's state and optional explanation, in the order of the server reports.
    pub(crate) fn states(&self) -> Vec<(State, Option<String>)> {
        let mut states = self.server_states();
        self.add_doubts(&mut states);
        let outlook = self.failover_outlook();
        for (report, (_, reason)) in self.server_reports.iter().zip(&mut states) {
            if let Some(note) = outlook.note(&report.name) {
                *reason = Some(
                    reason
                        .take()
                        .map_or(note.clone(), |it| format!("{it}; {note}")),
                );
            }
        }
        states
    }

    /// Explains the serving nodes that lack a proof. They grant locks only while others confirm the view (Y1).
    fn add_doubts(&self, states: &mut [(State, Option<String>)]) {
        let Some(view) = &self.view else { return };
        let seen = |name: &str| {
            let report = self.server_reports.iter().find(|it| it.name == name)?;
            report.seen.as_ref().ok()
        };
        let confirms = |it: &Inspection<'_>| it.serving() == Some(view.id()) && !it.is_unproven;
        let is_confirmed =
            view.is_confirmed_by(|node| seen(&view.member(node).name).is_some_and(confirms));
        for (report, found) in self.server_reports.iter().zip(states) {
            let doubt = report.seen.as_ref().ok().and_then(|it| it.doubt.as_ref());
            if let Some(doubt) = doubt.filter(|_| found.0.serves()) {
                let state = if is_confirmed {
                    found.0
                } else {
                    State::Unproven
                };
                *found = (state, Some(doubt.describe(&report.name)));
            }
        }
    }

    fn server_states(&self) -> Vec<(State, Option<String>)> {
        let possible_members = self
            .view
            .as_ref()
            .map(|view| self.silent_possible_members(view))
            .unwrap_or_default();
        let states = self
            .server_reports
            .iter()
            .enumerate()
            .map(|(index, server_report)| {
                match (&server_report.seen, self.earlier_duplicate(index)) {
                    (_, Some(twin)) => {
                        let reason = format!(
                            "it is the same server as node {}: give each node its own server",
                            twin.name
                        );
                        (State::Unsuitable, Some(reason))
                    }
                    (Ok(seen), None) => {
                        let left = self.ready_in(server_report);
                        let mut found = state(server_report, seen, self, left);
                        if let Some(address) = self.address_in_view(server_report)
                            && found.0 != State::Unsuitable
                        {
                            found.1 = Some(wrong_address(server_report, address));
                        }
                        if let Some(denial) = self
                            .uneven_denial(seen)
                            .filter(|_| found.0 == State::Serving)
                        {
                            found = (State::Refusing, Some(denial.to_string()));
                        }
                        match left.filter(|_| found.0 == State::Serving) {
                            Some(left) => (State::Settling, Some(settling(left))),
                            None => found,
                        }
                    }
                    (Err(error), None) => {
                        let state = match error.kind() {
                            NodeErrorKind::Denied => State::Denied,
                            NodeErrorKind::Unsuitable => State::Unsuitable,
                            _ => State::Unreachable,
                        };
                        let is_outside = !self.is_member(&server_report.name);
                        let advice = match self.other_address(server_report) {
                            Some(address) => format!(
                                "; the cluster has this node at {}: correct the url",
                                printable(address.as_bytes())
                            ),
                            None if possible_members.contains(&server_report.name) => {
                                "; it is not in this view, but may be in a later one".into()
                            }
                            None if is_outside => {
                                "; it is not in this view, so remove it from the configuration if it has left; otherwise it may serve another cluster".into()
                            }
                            None => String::new(),
                        };
                        (state, Some(format!("{error}{advice}")))
                    }
                }
            });
        states.collect()
    }

    /// Returns what the cluster should match now: `config` without the nodes that have yet to join.
    pub(crate) fn expected_config(&self, config: &Config) -> Config {
        let mut config = self.with_cluster_names(config);
        for (report, (state, _)) in self.server_reports.iter().zip(self.states()) {
            config
                .nodes
                .retain(|it| state != State::Pending || it.name != report.name);
        }
        config
    }

    /// Returns why the user may not lock keys on this server, although it may on another. A user
    /// who is denied everywhere may be one that only monitors the cluster.
    fn uneven_denial<'s>(&self, seen: &'s Inspection<'_>) -> Option<&'s NodeError> {
        let mut all = (self.server_reports.iter()).filter_map(|it| it.seen.as_ref().ok());
        (seen.lock_denial.as_ref()).filter(|_| all.any(|other| other.lock_denial.is_none()))
    }

    /// Returns the view's address for a node, if the node is configured at another address and the
    /// server there is not that node. A different address alone is not an error: it may be a
    /// tunnel.
    pub(crate) fn address_in_view(&self, report: &ServerReport<'_>) -> Option<&str> {
        let view = self.view.as_ref()?;
        let node = view.index_of(&report.name)?;
        // A promoted replica has a copy of the node's state, while the node may still serve.
        let is_that_node = identifies(view, node, &report.seen.as_ref().ok()?.status)
            && !self.serves_elsewhere(&report.name);
        self.other_address(report).filter(|_| !is_that_node)
    }

    /// Returns the view's address for a node, if the node is configured at another one.
    pub(crate) fn other_address(&self, report: &ServerReport<'_>) -> Option<&str> {
        let view = self.view.as_ref()?;
        let address = &*view.member(view.index_of(&report.name)?).address;
        (address != report.node.server.address()).then_some(address)
    }

    /// Returns a line for each responding node whose address the view does not have (D18).
    pub(crate) fn unrecorded_moves(&self) -> Vec<String> {
        let line = |report: &ServerReport<'_>| {
            report.seen.as_ref().ok()?;
            let in_view = self.other_address(report)?;
            self.address_in_view(report).is_none().then(|| {
                format!(
                    "warning: the cluster has node {} at {}: unless both addresses lead to one server, correct the url if it is outdated, or else record the move with `ringlock plan move`, because whatever starts at the old address is taken for the node",
                    printable(report.name.as_bytes()),
                    printable(in_view.as_bytes())
                )
            })
        };
        self.server_reports.iter().filter_map(line).collect()
    }

    /// Returns the time until a member has settled (M6). New nodes have settled when their change
    /// ends.
    pub(crate) fn settles_in(&self, seen: &Inspection<'_>) -> Option<Duration> {
        let view = self.view.as_ref()?;
        let node = identify(view, &seen.status)?;
        view.acceptors().find(|&old| old == node)?;
        let members = (self.server_reports.iter()).filter(|it| self.is_member(&it.name));
        let members = members.filter_map(|report| report.seen.as_ref().ok());
        let others = members.filter(|other| other.serving().is_some());
        let nonce = seen.serving().and(seen.status.nonce.as_deref())?;
        time_to_settle(view, nonce, seen.served_for, others.map(|it| it.served_for))
    }

    /// Returns the time until a member has settled, or is readmitted by a router that has run since
    /// its quarantine or seal. Returns `None` if the member is overdue or its wait is not
    /// time-based.
    pub(crate) fn ready_in(&self, report: &ServerReport<'_>) -> Option<Duration> {
        self.wait_left(report, |age| age).filter(|it| !it.is_zero())
    }

    /// Like [`Self::ready_in`], but zero for a member that is overdue. `credit` is the part of a time on a server's
    /// clock that counts: a router that has not run meanwhile trusts only some of it.
    pub(super) fn wait_left(
        &self,
        report: &ServerReport<'_>,
        credit: fn(Duration) -> Duration,
    ) -> Option<Duration> {
        let seen = report.seen.as_ref().ok()?;
        let Some(age) = seen.quarantined_for else {
            return self.settles_in(seen);
        };
        if awaits_view(self, &report.name) {
            return None;
        }
        let Some(view) = self.view.as_ref().filter(|view| self.poll().can_vote(view)) else {
            return self.bootstrap_ends_in();
        };
        let listed = view.nonce(view.index_of(&report.name)?);
        let is_back = !seen.is_sealed() && has_all_entries(seen.status.nonce.as_deref()?, listed);
        if is_back && age < SEALED_RETURN_DELAY {
            return None;
        }
        let wait = if seen.is_sealed() && has_all_entries(seen.status.nonce.as_deref()?, listed) {
            with_drift_margin(view.longest_ttl())
        } else if is_back {
            with_drift_margin(expiry_wait(view))
        } else {
            with_drift_margin(exclusion_wait(view)) + MEAN_PROPOSAL_DELAY
        };
        Some(wait.saturating_sub(credit(age)))
    }

    /// Returns the remaining wait of a bootstrap that has quarantined every member (T2), and possibly
    /// other configured nodes (T10).
    pub(super) fn bootstrap_ends_in(&self) -> Option<Duration> {
        self.bootstrap_left(|age| age).filter(|it| !it.is_zero())
    }

    /// Like [`Self::wait_left`], for that bootstrap.
    pub(super) fn bootstrap_left(&self, credit: fn(Duration) -> Duration) -> Option<Duration> {
        let stored = self.stored_view();
        let is_awaited = |report: &&ServerReport<'_>| {
            self.status(&report.name)
                .and_then(QuarantineRecord::from_status)
                .is_some()
                || (stored.as_ref())
                    .is_none_or(|view| view.members().any(|it| report.matches_member(it)))
        };
        let (mut wait, mut waited) = (Duration::ZERO, Duration::MAX);
        for report in self.server_reports.iter().filter(is_awaited) {
            let seen = report.seen.as_ref().ok()?;
            let record = QuarantineRecord::from_status(&seen.status)?;
            wait = wait.max(with_drift_margin(record.requirements.wait));
            waited = waited.min(seen.quarantined_for?.saturating_sub(record.skipped?));
        }
        (waited < Duration::MAX).then(|| wait.saturating_sub(credit(waited)))
    }
}

/// Returns the state of the node of `report`, whose remaining wait is `left`.
fn state(
    report: &ServerReport<'_>,
    seen: &Inspection<'_>,
    snapshot: &ClusterSnapshot<'_>,
    left: Option<Duration>,
) -> (State, Option<String>) {
    if let Err(error) = seen.facts.check() {
        return (State::Unsuitable, Some(error.to_string()));
    }
    if let Some(member) = report.second_address_of(snapshot) {
        let reason = format!(
            "it has the state of node {}, which is configured at another address: list only the server that the other processes use",
            printable(member.as_bytes())
        );
        return (State::Foreign, Some(reason));
    }
    if let Some(view) = view_of_other_cluster(snapshot, report) {
        return (State::Foreign, Some(in_other_cluster(view)));
    }
    let (name, newest) = (&*report.name, snapshot.view.as_ref());
    let known = newest.map(View::id);
    let listed = newest.and_then(|view| Some(view.nonce(view.index_of(name)?)));
    let is_out = newest.is_some() && listed.is_none();
    let is_unused = seen.status.nonce.is_none() || is_joining(&seen.status);
    let (state, reason) = match seen.status.standing() {
        standing if is_out && is_unused && !is_split(snapshot) => (State::Pending, non_member(report, standing, snapshot)),
        standing if is_out => (State::Retired, non_member(report, standing, snapshot)),
        NodeState::Serving(view) if listed.is_some() && listed != seen.status.nonce.as_ref() => (
            State::Foreign,
            format!(
                "its server serves view {view}, but not under the nonce that the cluster lists for this node: the server was replaced, or belongs to another node or cluster; correct the url, or, if the address leads to a former primary again, {DELETE_STATE} so that it can be readmitted"
            ),
        ),
        NodeState::Serving(view) if Some(view) == known || seen.refusal.is_some() => {
            let reason = seen.refusal.as_ref().map(ToString::to_string);
            let state = if reason.is_some() {
                State::Refusing
            } else {
                State::Serving
            };
            return (state, reason);
        }
        NodeState::Serving(view) => (
            State::Behind,
            format!(
                "it serves view {view}; the next router that connects sends it the newest view"
            ),
        ),
        NodeState::Quarantined if seen.is_sealed() => (State::Sealed, sealed(name, left)),
        NodeState::Quarantined if awaits_view(snapshot, name) => (
            State::Quarantined,
            "it has not adopted the view that admits it; the next router that connects sends that view, and `ringlock doctor` shows why a server refuses it".into(),
        ),
        // Repeating the force would restart the wait.
        NodeState::Quarantined if snapshot.is_forcing() => (
            State::Quarantined,
            "it grants nothing until the force has finished".into(),
        ),
        NodeState::Quarantined => (State::Quarantined, quarantined(left)),
        NodeState::Absent => (State::Absent, absent(seen, report.node)),
    };
    let is_outside = |stored: View| !stored.members().any(|it| report.matches_member(it));
    let reason = match &seen.refusal {
        Some(refusal) if newest.is_none() && snapshot.stored_view().is_some_and(is_outside) => {
            format!(
                "{refusal}; it is not in the stored view, but blocks the bootstrap: if you know that it has left the cluster, remove it from the configuration"
            )
        }
        Some(refusal) => format!("{refusal}; {reason}"),
        None => reason,
    };
    (state, Some(reason))
}

/// Explains a configured node outside the view, which may be that of an accidental cluster (D12).
fn non_member(
    report: &ServerReport<'_>,
    standing: NodeState,
    snapshot: &ClusterSnapshot<'_>,
) -> String {
    match standing {
        _ if is_split(snapshot) => "it is not in this view, but may belong to another cluster".into(),
        NodeState::Serving(view) if Some(view) == snapshot.view.as_ref().map(View::id) => format!(
            "it was removed from the cluster and has recorded its removal: {}; remove it from the configuration",
            shutdown_advice(&report.node.server.address())
        ),
        NodeState::Serving(view) => format!(
            "it is not a member of the cluster, and serves view {view}: once no configuration lists it, {DELETE_STATE} before ringlock uses it again; if a force has abandoned it, do that now, or a key can have two holders"
        ),
        _ => "it is not a member of the cluster: if it is new, it joins when you apply a `ringlock plan` that adds it; if it has left, remove it from the configuration; otherwise follow \"Two clusters\" in the guide's Operations page".into(),
    }
}

/// Says whether the server of a removed node at `address` can be shut down.
pub(crate) fn shutdown_advice(address: &str) -> &'static str {
    if names_redis_cluster(address) {
        "its hash tag is no longer used, but keep its server running while that owns hash slots"
    } else {
        "it can be shut down once no configuration lists it, unless it has other data"
    }
}

fn in_other_cluster(view: ViewId) -> String {
    format!(
        "it is a member of another cluster, with view {view}, so a key can have two holders; the view shown here may be the wrong one"
    )
}

fn absent(seen: &Inspection<'_>, node: &Node) -> String {
    let is_durable = node.durable && !follows_failovers(&node.server.address());
    if seen.status.nonce.is_none() {
        "it has no state: it is new, or lost its data".into()
    } else if has_evicted_since_stamp(&seen.status) {
        format!(
            "it has evicted keys, possibly locks, and grants nothing for max_ttl (plus view_lease with several nodes) from when a router notices that; if it keeps evicting: {EVICTION_CHOICES}"
        )
    } else if seen.facts.lossy().is_some() {
        "it has lost a part of its state, as in an eviction or a restart, and grants nothing until a process uses the cluster".into()
    } else if seen.is_sealed() {
        "it was sealed and has restarted: a router that has run since before the seal readmits it at once, any other after max_ttl; a seal works for only one restart".into()
    } else if is_durable && seen.status.serving.is_some() {
        "it restarted or was replaced, and is configured as durable: after a restart with all its writes, it serves again as soon as a router with this configuration connects; otherwise it must be readmitted".into()
    } else {
        "it restarted or may have been replaced since it was admitted: it may lack locks, and grants nothing".into()
    }
}

fn wrong_address(report: &ServerReport<'_>, in_view: &str) -> String {
    format!(
        "the cluster has this node at {}, and the server at the configured address {} is not that node: correct the url; if both addresses lead to one server, it lost its data or was replaced",
        printable(in_view.as_bytes()),
        report.node.server.address()
    )
}

fn settling(left: Duration) -> String {
    format!(
        "it is serving again, and renewed leases will be stored on it within {}: do not restart another server until then",
        countdown(left)
    )
}

fn sealed(name: &str, left: Option<Duration>) -> String {
    let expiry = left.map_or_else(String::new, |left| {
        format!("; any router cancels the seal in {}", countdown(left))
    });
    format!(
        "it grants nothing until its server has restarted{expiry}; `ringlock seal --undo {}` cancels it now, if the other serving nodes form a majority",
        shell_quote(name)
    )
}

fn quarantined(left: Option<Duration>) -> String {
    let waits = "it is waiting to be readmitted and grants nothing";
    left.map_or_else(
        || waits.into(),
        |left| {
            format!(
                "{waits} for about {}; then any router readmits it",
                countdown(left)
            )
        },
    )
}
