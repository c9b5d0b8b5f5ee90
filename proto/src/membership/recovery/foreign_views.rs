//! Views with another cluster name than the one that a process knows (PROTOCOL T11).
//!
//! Every bootstrap other than a `force` gives its cluster a new name, and one that follows a total
//! data loss may choose a lower epoch than the last (D13). Epochs therefore do not show which of two
//! views with different names is the current one. A process acts only in ways that are safe either
//! way: it waits for the leases of both, and stops a majority of the members of both. If their key
//! prefixes differ, neither choice is safe.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::escape::for_display;
use crate::membership::configuration::cluster_name::origin;
use crate::membership::configuration::shortfall::keeps_permit_limits;
use crate::membership::configuration::topology::{Node, Topology};
use crate::membership::configuration::view::{View, topologies};
use crate::membership::recovery::loss_waits::restart_wait;
use crate::membership::recovery::quarantine_record::QuarantineRecord;
use crate::membership::servers::identity::{identify, is_stopped_by, supersedes};
use crate::node::message::NodeStatus;

/// The view that a server serves or has stored.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ServerView {
    /// The name under which the process reached the server.
    pub node: String,
    /// The server's reply to STATUS.
    pub status: NodeStatus,
    /// The server's reply to DOCUMENT.
    pub view: Arc<View>,
}

impl ServerView {
    fn key_prefix(&self) -> Option<&str> {
        self.view.topology().key_prefix()
    }

    /// Returns true if the server is not a member of its view, and keeps it only to redirect clients.
    fn is_referral(&self) -> bool {
        match QuarantineRecord::from_status(&self.status) {
            Some(record) => record.is_abandoned(),
            None => identify(&self.view, &self.status).is_none(),
        }
    }

    /// Returns true if the server is a member of a cluster that is unrelated to `own`. It may only be
    /// sealed, or waiting for its readmission.
    pub fn belongs_elsewhere(&self, own: &View) -> bool {
        !self.is_referral() && origin(self.view.cluster()) != origin(own.cluster())
    }

    /// Returns true if the server may join the cluster of `own` (P10). An unrelated cluster must have
    /// retired it, because that cluster can admit a quarantined server at any time.
    pub fn may_join(&self, own: &View) -> bool {
        let is_retired = self.status.serving.is_some() && self.is_referral();
        is_retired || origin(self.view.cluster()) == origin(own.cluster())
    }

    /// Returns true if the server is outside `served`, and a member of an unrelated cluster that has
    /// at least half of its servers to itself. `served` may then have split from that cluster (D12).
    pub fn rivals(&self, served: &View) -> bool {
        served.index_of(&self.node).is_none()
            && self.belongs_elsewhere(served)
            && !supersedes(served, &self.view)
    }

    /// Returns true if the view has a lower permit limit or a stricter `on_data_loss` than `known`.
    fn is_stricter_than(&self, known: &View) -> bool {
        let allows = |own: &Topology, other: &Topology| {
            own.on_data_loss().accepts(other.on_data_loss()) && keeps_permit_limits(own, other)
        };
        !topologies(&self.view).all(|own| topologies(known).all(|other| allows(own, other)))
    }

    /// Returns true if the view's cluster may keep granting locks without the nodes `stopped`.
    fn survives(&self, stopped: &[Node]) -> bool {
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
pub struct ForeignViews {
    found: Vec<ServerView>,
    /// The key prefix that the known view records.
    key_prefix: Option<String>,
}

impl ForeignViews {
    /// Selects the views whose cluster name differs from that of `known`. A retired server outside
    /// `known` is ignored, because nothing updates its view.
    pub fn new(known: &View, found: impl IntoIterator<Item = ServerView>) -> Self {
        let is_foreign = |it: &ServerView| {
            it.view.cluster() != known.cluster()
                && (known.index_of(&it.node).is_some() || !it.is_referral())
        };
        Self {
            found: found.into_iter().filter(is_foreign).collect(),
            key_prefix: known.topology().key_prefix().map(Into::into),
        }
    }

    pub(crate) fn views(&self) -> impl Iterator<Item = &View> {
        self.found.iter().map(|it| &*it.view)
    }

    /// Returns the wait that covers the leases of all these views.
    pub(crate) fn wait(&self) -> Duration {
        let waits = self.views().map(|view| restart_wait(view, Duration::ZERO));
        waits.max().unwrap_or_default()
    }

    /// Checks that a bootstrap which stops the nodes `stopped` can replace all these views.
    ///
    /// # Errors
    /// [`Conflict`]: the first view that it cannot replace.
    pub fn check<'n>(&self, stopped: impl IntoIterator<Item = &'n Node>) -> Result<(), Conflict> {
        let stopped: Vec<Node> = stopped.into_iter().cloned().collect();
        self.found
            .iter()
            .find_map(|it| self.conflict(it, &stopped))
            .map_or(Ok(()), Err)
    }

    /// Returns the nodes whose view a quarantine must not replace with `known`: it conflicts, or has a
    /// stricter setting that a quarantine record cannot store.
    pub(crate) fn must_keep(&self, known: &View) -> BTreeSet<String> {
        let stopped: Vec<Node> = known.members().cloned().collect();
        self.found
            .iter()
            .filter(|it| it.is_stricter_than(known) || self.conflict(it, &stopped).is_some())
            .map(|it| it.node.clone())
            .collect()
    }

    fn conflict(&self, server: &ServerView, stopped: &[Node]) -> Option<Conflict> {
        if server.survives(stopped) {
            return Some(Conflict::Members {
                node: server.node.clone(),
                members: server.view.members().cloned().collect(),
            });
        }
        let (prefix, known) = server.key_prefix().zip(self.key_prefix.as_deref())?;
        let servers = self
            .found
            .iter()
            .filter(|it| it.key_prefix() == Some(prefix));
        (prefix != known).then(|| Conflict::KeyPrefix {
            nodes: servers.map(|it| it.node.clone()).collect(),
            prefix: prefix.into(),
            known: known.into(),
        })
    }
}

/// A foreign view that a bootstrap of the known view must not replace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// The view's cluster could go on granting locks beside a bootstrapped one.
    Members {
        /// The node whose server has the view.
        node: String,
        /// The members of the view.
        members: Vec<Node>,
    },
    /// Processes that adopted the known view's key prefix would not exclude those of this view.
    KeyPrefix {
        /// The nodes whose servers have a view with `prefix`.
        nodes: BTreeSet<String>,
        /// The key prefix of the foreign view.
        prefix: String,
        /// The key prefix of the known view.
        known: String,
    },
}

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let escaped = |text: &str| for_display(text.as_bytes(), usize::MAX);
        match self {
            Self::Members { node, members } => {
                let describe = |it: &Node| format!("{} ({})", it.name, it.address);
                let members: Vec<_> = members.iter().map(describe).collect();
                write!(
                    f,
                    "node {node} has a view with other members, which may still grant locks: {members}; if \
                     those are the current nodes, use a configuration file that lists exactly them, and restart \
                     any router that reports this; otherwise, or if the error remains, follow \"Two clusters\" in \
                     the guide's Operations page",
                    node = escaped(node),
                    members = escaped(&members.join(", ")),
                )
            }
            Self::KeyPrefix {
                nodes,
                prefix,
                known,
            } => {
                let nodes: Vec<_> = nodes.iter().map(|it| escaped(it)).collect();
                write!(
                    f,
                    "the view on {nodes} has key_prefix \"{prefix}\", but another view has \"{known}\"; stop \
                     every process that uses the outdated prefix, and wait until its leases have expired; then \
                     empty {nodes} if that is \"{prefix}\", and otherwise the other servers",
                    nodes = nodes.join(", "),
                    prefix = escaped(prefix),
                    known = escaped(known)
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::configuration::data_loss::OnDataLoss;
    use crate::membership::recovery::bootstrap::Goal;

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
                    view: view(name, OnDataLoss::Wait, 24_000).into(),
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
