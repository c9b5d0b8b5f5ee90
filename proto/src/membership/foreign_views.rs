//! Views with another cluster name than the one that a process knows (PROTOCOL T11).
//!
//! Every bootstrap other than a `force` gives its cluster a new name, and one that follows a total
//! data loss may choose a lower epoch than the last (D13). Epochs therefore do not show which of two
//! views with different names is the current one. A process acts only in ways that are safe either
//! way: it waits for the leases of both, and stops a majority of the members of both.

use std::fmt;
use std::time::Duration;

use crate::escape::for_display;
use crate::membership::cluster_name::origin;
use crate::membership::identity::{identify, is_stopped_by};
use crate::membership::loss_waits::restart_wait;
use crate::membership::quarantine_record::QuarantineRecord;
use crate::membership::topology::Node;
use crate::membership::view::View;
use crate::node::message::NodeStatus;

/// The view that a server serves or has stored.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ServerView {
    /// The name under which the process reached the server.
    pub node: String,
    /// The server's reply to STATUS.
    pub status: NodeStatus,
    /// The server's reply to DOCUMENT.
    pub view: View,
}

impl ServerView {
    /// Returns true if the server is not a member of its view, and keeps it only to redirect clients.
    fn is_referral(&self) -> bool {
        match QuarantineRecord::from_status(&self.status) {
            Some(record) => record.is_abandoned(),
            None => identify(&self.view, &self.status).is_none(),
        }
    }

    /// Returns true if the server is a member of a cluster that is unrelated to `own`, and so must
    /// not join `own` (P10). It may only be sealed, or waiting for its readmission.
    pub fn belongs_elsewhere(&self, own: &View) -> bool {
        !self.is_referral() && origin(self.view.cluster()) != origin(own.cluster())
    }

    fn conflicts_with(&self, stopped: &[Node]) -> bool {
        let is_named = |name: &str| stopped.iter().any(|it| it.name == name);
        // T6: a serving node is never taken from a cluster that has other nodes.
        let is_in_use = self.status.served().is_some()
            && is_named(&self.node)
            && !self.view.members().all(|it| is_named(&it.name));
        is_in_use || !is_stopped_by(&self.view, stopped)
    }
}

/// The views that may have replaced a known view, whatever their epochs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ForeignViews(Vec<ServerView>);

impl ForeignViews {
    /// Selects the views whose cluster name differs from that of `known`. A retired server outside
    /// `known` is ignored, because nothing updates its view.
    pub fn new(known: &View, found: impl IntoIterator<Item = ServerView>) -> Self {
        let is_foreign = |it: &ServerView| {
            it.view.cluster() != known.cluster()
                && (known.index_of(&it.node).is_some() || !it.is_referral())
        };
        Self(found.into_iter().filter(is_foreign).collect())
    }

    pub(super) fn views(&self) -> impl Iterator<Item = &View> {
        self.0.iter().map(|it| &it.view)
    }

    /// Returns the wait that covers the leases of all these views.
    pub(super) fn wait(&self) -> Duration {
        let waits = self.views().map(|view| restart_wait(view, Duration::ZERO));
        waits.max().unwrap_or_default()
    }

    /// Checks that a bootstrap which stops the nodes `stopped` ends the clusters of all these views.
    ///
    /// # Errors
    /// [`Conflict`]: the first view for which it does not.
    pub fn check<'n>(&self, stopped: impl IntoIterator<Item = &'n Node>) -> Result<(), Conflict> {
        let stopped: Vec<Node> = stopped.into_iter().cloned().collect();
        match self.0.iter().find(|it| it.conflicts_with(&stopped)) {
            Some(found) => Err(Conflict {
                node: found.node.clone(),
                members: found.view.members().cloned().collect(),
            }),
            None => Ok(()),
        }
    }

    /// Returns true if the view on the server of `node` forbids a bootstrap of `known`.
    pub(super) fn has_conflict_on(&self, node: &str, known: &View) -> bool {
        let stopped: Vec<Node> = known.members().cloned().collect();
        self.0
            .iter()
            .any(|it| it.node == node && it.conflicts_with(&stopped))
    }
}

/// A view whose cluster could go on granting locks beside a bootstrapped one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflict {
    /// The node whose server has the view.
    node: String,
    members: Vec<Node>,
}

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let describe = |it: &Node| format!("{} ({})", it.name, it.address);
        let members: Vec<_> = self.members.iter().map(describe).collect();
        write!(
            f,
            "node {node} has a view with other members, which may still grant locks: {members}; if \
             those are the current nodes, restart this process with a configuration file that \
             lists exactly them; if that view is outdated, for example from an old snapshot, empty \
             the server of node {node}",
            node = for_display(self.node.as_bytes(), usize::MAX),
            members = for_display(members.join(", ").as_bytes(), usize::MAX),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::bootstrap::Goal;
    use crate::membership::data_loss::OnDataLoss;
    use crate::membership::topology::Topology;

    #[test]
    fn a_stored_view_of_a_recreated_cluster_lengthens_the_wait() {
        let view = |name: &str, setting, max_ttl_ms| {
            let topology = Topology {
                cluster: name.into(),
                max_ttl_ms,
                ..Topology::sample(&["a"], 1)
            };
            let nonces = [("a".into(), "a".into())].into();
            View::stable(7, topology.with_on_data_loss(setting), &nonces).unwrap()
        };
        for setting in [OnDataLoss::Wait, OnDataLoss::Continue] {
            let mut goal = Goal::restart(&view("old", setting, 3_000), Duration::ZERO);
            let before = goal.clone();
            let found = |name: &str| {
                let stored = ServerView {
                    node: "a".into(),
                    status: NodeStatus {
                        serving: None,
                        nonce: Some("a".into()),
                        stamped: None,
                        incarnation: "run".into(),
                    },
                    view: view(name, OnDataLoss::Wait, 24_000),
                };
                ForeignViews::new(&view("old", setting, 3_000), [stored])
            };
            goal.cover(&found("old"), &[]).unwrap();
            assert_eq!(goal, before, "an earlier view of the same cluster");
            goal.cover(&found("new"), &[]).unwrap();
            assert_eq!(goal.requirements.wait, Duration::from_secs(24));
            assert_eq!(goal.topology.on_data_loss(), OnDataLoss::Wait);
        }
    }
}
