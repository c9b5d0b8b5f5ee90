//! The state of a node, as operators see it, and the reason that they are given.

use std::time::Duration;

use console::style;
use ringlock::NodeErrorKind;
use ringlock::proto::membership::identity::identifies;
use ringlock::proto::membership::new_start::{VoteOutlook, vote_outlook};
use ringlock::proto::membership::view::View;
use ringlock::proto::node::message::NodeState;
use ringlock::proto::time::outwait;
use serde::Serialize;

use super::{ClusterSnapshot, Seen, ServerReport};
use crate::output::{printable, span};

/// How much longer than `max_ttl + view_lease` a router may take to readmit a node: up to a
/// second for the vote that excludes the node, and as much for the vote that readmits it.
const READMISSION_MARGIN: Duration = Duration::from_secs(2);

/// The state of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum State {
    /// It serves the newest view.
    Serving,
    /// It serves it again, and leases may not count on it yet.
    Settling,
    /// It serves it, and accepts no writes.
    Refusing,
    /// It serves an older one.
    Behind,
    /// Its server serves a view, but not under the nonce that the newest view lists for it.
    Foreign,
    /// It is quarantined, and waits for readmission.
    Quarantined,
    /// It is sealed, and its server has not restarted yet.
    Sealed,
    /// It has no state, or that of another incarnation.
    Absent,
    /// It did not answer.
    Unreachable,
    /// It refuses the user.
    Denied,
    /// It must not hold locks.
    Unsuitable,
    /// It is configured, but is no member of the newest view.
    Retired,
}

impl State {
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Serving => "serving",
            Self::Settling => "settling",
            Self::Refusing => "refusing",
            Self::Behind => "behind",
            Self::Foreign => "foreign",
            Self::Quarantined => "quarantined",
            Self::Sealed => "sealed",
            Self::Absent => "absent",
            Self::Unreachable => "unreachable",
            Self::Denied => "denied",
            Self::Unsuitable => "unsuitable",
            Self::Retired => "retired",
        }
    }

    /// Whether a member in this state serves the newest view.
    pub(crate) fn serves(self) -> bool {
        matches!(self, Self::Serving | Self::Settling)
    }

    /// Whether a member in this state grants no locks.
    pub(crate) fn is_out(self) -> bool {
        !self.serves() && !matches!(self, Self::Behind | Self::Retired)
    }

    /// The word, in a colour at a terminal that has them.
    pub(crate) fn coloured(self) -> String {
        let word = style(self.word());
        let word = match self {
            Self::Serving => word.green(),
            Self::Settling | Self::Behind | Self::Retired => word.yellow(),
            _ => word.red(),
        };
        word.to_string()
    }
}

impl ClusterSnapshot<'_> {
    /// The state of each node in the order of the sightings, with the reason
    /// where there is one.
    pub(crate) fn states(&self) -> Vec<(State, Option<String>)> {
        let votes = |view| vote_outlook(view, |name| self.status(name)) == VoteOutlook::Votes;
        let can_vote = self.view.as_ref().is_some_and(votes);
        let states = self
            .server_reports
            .iter()
            .enumerate()
            .map(
                |(index, server_report)| match (&server_report.seen, self.twin(index)) {
                    (_, Some(twin)) => {
                        let reason = format!(
                            "it is the same server as node {}: give each node its own server",
                            twin.name
                        );
                        (State::Unsuitable, Some(reason))
                    }
                    (Ok(seen), None) => {
                        let mut found =
                            state(&server_report.name, seen, self.view.as_ref(), can_vote);
                        if let Some(address) = self.address_in_view(server_report)
                            && found.0 != State::Unsuitable
                        {
                            found.1 = Some(wrong_address(server_report, address));
                        }
                        match self.settles_in(seen).filter(|_| found.0 == State::Serving) {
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
                        (state, Some(error.to_string()))
                    }
                },
            );
        states.collect()
    }

    /// Returns the view's address for a node, if the node is configured at another address and
    /// the server there is not that node. Another address alone is no fault: it may be a tunnel.
    pub(crate) fn address_in_view(&self, report: &ServerReport<'_>) -> Option<&str> {
        let view = self.view.as_ref()?;
        let node = view.index_of(&report.name)?;
        let is_that_node = identifies(view, node, &report.seen.as_ref().ok()?.status);
        let address = &*view.member(node).address;
        (!is_that_node && address != report.node.server.address()).then_some(address)
    }

    /// How long it takes at most until the leases that are kept alive count on this node,
    /// if it has come back: the loss of another one before that may end them.
    ///
    /// The nodes of a new cluster begin moments apart, and no lease is older. A node that
    /// lost its data is more than `max_ttl` behind the others. Half of that tells the two apart,
    /// also on a slow machine. New nodes have settled when their change ends.
    pub(crate) fn settles_in(&self, seen: &Seen<'_>) -> Option<Duration> {
        let view = self.view.as_ref().filter(|view| view.next().is_none())?;
        let span = view.longest_ttl();
        let own = seen.served_for?;
        let left = span.checked_sub(own)?;
        let is_ahead = |served| served >= own + span / 2;
        let reports = self.server_reports.iter();
        let is_older = reports
            .filter(|report| self.is_member(&report.name))
            .filter_map(|report| report.seen.as_ref().ok())
            .any(|other| other.serving().is_some() && other.served_for.is_none_or(is_ahead));
        (is_older && view.has_quorums()).then_some(left)
    }
}

/// The state of the node `name`. `can_vote` is whether the members of the `newest` view can
/// readmit nodes.
fn state(
    name: &str,
    seen: &Seen<'_>,
    newest: Option<&View>,
    can_vote: bool,
) -> (State, Option<String>) {
    if let Err(error) = seen.facts.check() {
        return (State::Unsuitable, Some(error.to_string()));
    }
    let known = newest.map(View::id);
    let listed = newest.and_then(|view| Some(view.nonce(view.index_of(name)?)));
    let is_out = newest.is_some() && listed.is_none();
    let (state, reason) = match seen.status.standing() {
        NodeState::Serving(view) if is_out && Some(view) == known => (
            State::Retired,
            "it has left the cluster and knows it: it may be switched off and removed from the configuration".into(),
        ),
        NodeState::Serving(view) if is_out => (
            State::Retired,
            format!("it is not a member of the cluster, and serves view {view}: empty it before any other use"),
        ),
        _ if is_out => (
            State::Retired,
            "it is not a member of the cluster: `ringlock plan add` makes it one".into(),
        ),
        NodeState::Serving(view) if listed.is_some() && listed != seen.status.nonce.as_ref() => (
            State::Foreign,
            format!("its server serves view {view}, but not under the nonce that the cluster lists for this node: the server was replaced, or belongs to another node or cluster"),
        ),
        NodeState::Serving(view) if Some(view) == known => {
            let reason = seen.refusal.as_ref().map(ToString::to_string);
            let state = if reason.is_some() { State::Refusing } else { State::Serving };
            return (state, reason);
        }
        NodeState::Serving(view) => (
            State::Behind,
            format!("it serves view {view}; the next router that connects gives it the newest view"),
        ),
        NodeState::Quarantined if seen.is_sealed() => (State::Sealed, sealed(newest)),
        NodeState::Quarantined => (State::Quarantined, quarantined(newest.filter(|_| can_vote))),
        NodeState::Absent if seen.status.nonce.is_none() => {
            (State::Absent, "it has no state: it is new, or lost its data".into())
        }
        NodeState::Absent if seen.is_sealed() => (
            State::Absent,
            "it was sealed before it restarted, and serves as soon as a router sees it".into(),
        ),
        NodeState::Absent => (
            State::Absent,
            "it restarted or was replaced since it was admitted: its data may be lost, and it grants nothing".into(),
        ),
    };
    let reason = match &seen.refusal {
        Some(refusal) => format!("{refusal}; {reason}"),
        None => reason,
    };
    (state, Some(reason))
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
        "it serves again, and the leases that are kept alive are on it in {} at most: restart no other server before",
        span(left)
    )
}

/// What to do about a sealed node.
fn sealed(view: Option<&View>) -> String {
    let within = view.map_or_else(String::new, |view| {
        format!(" within {}", span(view.longest_ttl()))
    });
    format!(
        "it grants nothing until its server has restarted: restart it{within}, or take the seal back with `ringlock seal --undo`"
    )
}

/// When a quarantined node serves again, at most: the wait counts in full,
/// whenever the quarantine began.
fn quarantined(view: Option<&View>) -> String {
    let waits = "it waits to be readmitted and grants nothing";
    match view {
        Some(view) => {
            let at_most =
                outwait(view.longest_ttl() + view.longest_view_lease()) + READMISSION_MARGIN;
            format!(
                "{waits}; while a router runs, it is readmitted in {} at most; if none runs that long, use `ringlock readmit --wait`",
                span(at_most)
            )
        }
        None => waits.into(),
    }
}
