//! The error type of membership changes.

use std::fmt;

use crate::config::ConfigError;
use crate::error::{Causes, Error, NodeCause};
use crate::proto::membership::raise::RaiseRefusal;
use crate::proto::membership::seal_gate::SealBlocker;
use crate::proto::membership::topology::TopologyError;
use crate::proto::membership::transition::Obstacle;
use crate::proto::node::message::ViewId;
use crate::proto::redact::redact;

/// An error from planning or applying a membership change.
#[derive(Clone, thiserror::Error)]
#[non_exhaustive]
pub enum RebalanceError {
    /// An operation on the cluster failed.
    #[error(transparent)]
    Cluster(#[from] Error),
    /// The cluster has no node of this name.
    #[error(
        "the cluster has no node {}: see `ringlock status` for the node names",
        redact(name)
    )]
    UnknownNode {
        /// The unknown name.
        name: String,
    },
    /// A seal was requested for an empty list of nodes.
    #[error("nothing was sealed: no node was named")]
    NoNodes,
    /// The cluster has a node of this name already.
    #[error("the cluster already has a node {name}: give the new node another name")]
    NameTaken {
        /// The duplicate name.
        name: String,
    },
    /// A node cannot join.
    #[error("node {name} cannot join: {reason}")]
    Newcomer {
        /// The node's name.
        name: String,
        /// Why the node cannot join, and how to fix that.
        reason: String,
    },
    /// The changes have no effect.
    #[error("the cluster already has this topology: there is nothing to do")]
    NothingToDo,
    /// Another change is in progress.
    #[error(
        "a change is in progress in view {view}: finish it with `resume`, or roll it back with `abort`"
    )]
    UnderWay {
        /// The joint view.
        view: ViewId,
    },
    /// The call has waited for an automatic failover that makes no progress.
    #[error(
        "the automatic failover in view {view} is overdue: it needs a majority of the nodes to accept writes; see `ringlock status`"
    )]
    FailoverBlocked {
        /// The current view.
        view: ViewId,
    },
    /// No change is in progress, other than an automatic failover.
    #[error("no change is in progress: view {view} is stable")]
    NothingUnderWay {
        /// The cluster's current, stable view.
        view: ViewId,
    },
    /// The plan was made for an earlier view.
    #[error("the plan starts from view {planned}, but {current} is active: make a new plan")]
    Outdated {
        /// The view from which the plan starts.
        planned: ViewId,
        /// The cluster's current view.
        current: ViewId,
    },
    /// Another process changed the cluster first.
    #[error("another change was committed first, view {view} is active: make a new plan")]
    Superseded {
        /// The cluster's current view.
        view: ViewId,
    },
    /// The change was fully rolled back while it was being applied, and is not retried.
    #[error("the change was rolled back{}: view {view} is active; make a new plan if you still want the change", Author(by.as_deref()))]
    Aborted {
        /// The view in which the rollback was detected.
        view: ViewId,
        /// The label of the router that rolled the change back, if known.
        by: Option<String>,
    },
    /// [`Rebalancer::force`](crate::rebalancer::Rebalancer::force) is unnecessary, because enough
    /// nodes still have their data to vote on a normal change. Nothing was changed.
    #[error(
        "nothing was done: {voters} nodes can vote and {needed} are required: force is not needed, because a plan makes the same change while locks stay available"
    )]
    VotePossible {
        /// The number of nodes that can vote.
        voters: usize,
        /// The number of votes required.
        needed: usize,
    },
    /// [`Rebalancer::force`](crate::rebalancer::Rebalancer::force) was asked to abandon nodes that
    /// still respond. Nothing was changed.
    #[error("nothing was done: {} {} despite being abandoned: clients that hold locks there would conflict with clients that lock elsewhere", nodes.join(", "), answer(nodes.len()))]
    StillAnswering {
        /// The names of the nodes that still respond.
        nodes: Vec<String>,
    },
    /// Some nodes block the change or the seal. The completed steps remain in effect, and `resume`
    /// continues a change.
    #[error("{} the operation: {}", blocking(nodes.len()), obstacles(nodes))]
    Blocked {
        /// The blocking nodes, each with the reason.
        nodes: Vec<(String, Obstacle)>,
    },
    /// [`Rebalancer::prepare_restart`](crate::rebalancer::Rebalancer::prepare_restart) timed out.
    /// Do not stop the server.
    #[error("timed out before the seal: {}", obstacles(nodes))]
    SealTimedOut {
        /// The nodes that the seal waited for, and why.
        nodes: Vec<(String, SealBlocker)>,
    },
    /// Too few nodes voted. The completed steps remain in effect, and `resume` continues the
    /// change. If `causes` is empty, a seal was refused because it would leave too few voters.
    #[error("{}", too_few_votes(*voted, *needed, causes))]
    TooFewVotes {
        /// The number of nodes that voted.
        voted: usize,
        /// The number of votes required.
        needed: usize,
        /// Why the other nodes did not vote.
        causes: Vec<NodeCause>,
    },
    /// A safety check in [`Rebalancer::raise_fences`](crate::rebalancer::Rebalancer::raise_fences)
    /// rejected the fencing token. Nothing was changed.
    #[error(transparent)]
    RaiseRefused(#[from] RaiseRefusal),
    /// [`Rebalancer::raise_fences`](crate::rebalancer::Rebalancer::raise_fences) reached a high
    /// enough epoch, but some members do not serve it. Repeat the call when they are back.
    #[error(
        "view {view} is high enough, but nodes that do not serve it may still grant lower fences: {}",
        obstacles(nodes)
    )]
    RaiseIncomplete {
        /// The newest view.
        view: ViewId,
        /// The members that do not serve it, and why.
        nodes: Vec<(String, Obstacle)>,
    },
    /// The text could not be parsed as a plan.
    #[error("invalid plan: {detail}")]
    Unreadable {
        /// The parse error.
        detail: String,
    },
}

/// Prints the message and its source, because a `main` that returns an error shows this form.
impl fmt::Debug for RebalanceError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:#}")
    }
}

impl From<TopologyError> for RebalanceError {
    fn from(error: TopologyError) -> Self {
        Self::Cluster(error.into())
    }
}

impl From<ConfigError> for RebalanceError {
    fn from(error: ConfigError) -> Self {
        Self::Cluster(error.into())
    }
}

fn too_few_votes(voted: usize, needed: usize, causes: &[NodeCause]) -> String {
    if !causes.is_empty() {
        // A vote ends as soon as it must fail, so `voted` can omit healthy nodes.
        return format!(
            "fewer than the required {needed} nodes can vote: {}",
            Causes(causes)
        );
    }
    if needed == 1 {
        return "nothing was sealed: a seal needs other nodes that keep serving. Restart the server with its data (SHUTDOWN SAVE) and no seal, which pauses locking for max_ttl unless the node has `durable = true`".into();
    }
    format!(
        "nothing was sealed: a majority of the nodes ({needed}) must keep serving, and {voted} would. Seal a minority of the nodes at a time; all nodes on one Redis Cluster primary are sealed together. A cluster of two nodes restarts without a seal, which pauses locking for max_ttl unless they have `durable = true`"
    )
}

fn blocking(nodes: usize) -> &'static str {
    if nodes == 1 {
        "a node blocks"
    } else {
        "nodes block"
    }
}

fn answer(nodes: usize) -> &'static str {
    if nodes == 1 { "answers" } else { "answer" }
}

/// The author of an action, if known.
struct Author<'a>(Option<&'a str>);

impl fmt::Display for Author<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.map_or(Ok(()), |label| write!(f, " by {label}"))
    }
}

pub(super) fn obstacles(nodes: &[(String, impl fmt::Display)]) -> String {
    let each = nodes
        .iter()
        .map(|(node, obstacle)| format!("{node} {obstacle}"));
    each.collect::<Vec<_>>().join("; ")
}
