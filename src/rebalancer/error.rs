//! The errors of planning and making changes.

use std::fmt;

use crate::config::ConfigError;
use crate::error::{Causes, Error, NodeCause};
use crate::proto::membership::raise::RaiseRefusal;
use crate::proto::membership::seal_gate::SealBlocker;
use crate::proto::membership::topology::TopologyError;
use crate::proto::membership::transition::Obstacle;
use crate::proto::node::message::ViewId;

/// Why a change was not planned or not made.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RebalanceError {
    /// An operation on the cluster failed.
    #[error(transparent)]
    Cluster(#[from] Error),
    /// The cluster has no node of this name.
    #[error("the cluster has no node {name}: see `ringlock status` for their names")]
    UnknownNode {
        /// The name.
        name: String,
    },
    /// A seal names no node.
    #[error("nothing was sealed: no node was named")]
    NoNodes,
    /// The cluster has a node of this name already.
    #[error("the cluster already has a node {name}: give the new node another name")]
    NameTaken {
        /// The name.
        name: String,
    },
    /// A node cannot join.
    #[error("node {name} cannot join: {reason}")]
    Newcomer {
        /// The node.
        name: String,
        /// Why not, and what to do.
        reason: String,
    },
    /// The changes have no effect.
    #[error("the cluster already has this topology: there is nothing to do")]
    NothingToDo,
    /// Another change is half done.
    #[error(
        "a change is under way in view {view}: finish it with `resume`, or take it back with `abort`"
    )]
    UnderWay {
        /// The joint view.
        view: ViewId,
    },
    /// No change is half done.
    #[error("no change is under way: view {view} is stable")]
    NothingUnderWay {
        /// The view.
        view: ViewId,
    },
    /// The plan was made for an earlier view.
    #[error("the plan starts from view {planned}, but {current} is in force: make a new plan")]
    Outdated {
        /// The view from which the plan starts.
        planned: ViewId,
        /// The view in force.
        current: ViewId,
    },
    /// Another process has changed the cluster in between.
    #[error("another change was decided first, view {view} is in force: make a new plan")]
    Superseded {
        /// The view in force.
        view: ViewId,
    },
    /// The change was taken back while it was carried out. Nothing of it is left,
    /// and it is not started again.
    #[error("the change was taken back{}: view {view} is in force; make a new plan if it is still wanted", Author(by.as_deref()))]
    Aborted {
        /// The view that shows it.
        view: ViewId,
        /// The label of the router that did it, if it could be read.
        by: Option<String>,
    },
    /// [`Rebalancer::force`](crate::rebalancer::Rebalancer::force): enough nodes keep their data to vote. Nothing was
    /// done.
    #[error(
        "nothing was done: {voters} nodes can vote, {needed} must: force is not needed, because a plan makes the same change while locks stay available"
    )]
    VotePossible {
        /// Nodes that can vote.
        voters: usize,
        /// Nodes that must vote.
        needed: usize,
    },
    /// [`Rebalancer::force`](crate::rebalancer::Rebalancer::force): nodes that the caller wants to abandon answer.
    /// Nothing was done.
    #[error("nothing was done: {} {} although abandoned: clients that hold locks there would conflict with clients that lock elsewhere", nodes.join(", "), answer(nodes.len()))]
    StillAnswering {
        /// Their names.
        nodes: Vec<String>,
    },
    /// Nodes block the change or the seal. What was done so far stays; `resume` continues a
    /// change.
    #[error("{} the operation: {}", blocking(nodes.len()), obstacles(nodes))]
    Blocked {
        /// The nodes, and why.
        nodes: Vec<(String, Obstacle)>,
    },
    /// [`Rebalancer::prepare_restart`](crate::rebalancer::Rebalancer::prepare_restart): its timeout has passed. The server must not stop.
    #[error("timed out before the seal: {}", obstacles(nodes))]
    SealTimedOut {
        /// The nodes that the seal waited for, and why.
        nodes: Vec<(String, SealBlocker)>,
    },
    /// Too few nodes vote. What was done so far stays; `resume` continues. Without `causes`, a
    /// seal was refused because too few nodes would be left to vote.
    #[error("{}", too_few_votes(*voted, *needed, causes))]
    TooFewVotes {
        /// Nodes that voted.
        voted: usize,
        /// Nodes that must vote.
        needed: usize,
        /// The answers of the others.
        causes: Vec<NodeCause>,
    },
    /// [`Rebalancer::raise_fences`](crate::rebalancer::Rebalancer::raise_fences): a guard refuses the fence. Nothing was done.
    #[error(transparent)]
    RaiseRefused(#[from] RaiseRefusal),
    /// [`Rebalancer::raise_fences`](crate::rebalancer::Rebalancer::raise_fences): the epoch is high enough, but some members do not serve
    /// it. Repeat the call when they are back.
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
    /// The text is not a plan.
    #[error("not a plan: {detail}")]
    Unreadable {
        /// What is wrong with it.
        detail: String,
    },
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
        return format!(
            "{voted} nodes voted, {needed} are needed: {}",
            Causes(causes)
        );
    }
    format!(
        "nothing was sealed: a majority of the nodes ({needed}) must keep serving to record that a seal was used, and {voted} would; otherwise a snapshot that is loaded twice would grant a lock twice. Seal a minority of the nodes at a time. A cluster of one or two nodes cannot do that: it needs `durable = true` (appendonly yes, appendfsync always), and restarts without a seal"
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
