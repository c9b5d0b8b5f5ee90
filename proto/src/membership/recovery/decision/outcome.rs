//! The results of the recovery decision.

use std::sync::Arc;
use std::time::Duration;

use crate::membership::configuration::shortfall::Shortfall;
use crate::membership::configuration::topology::TopologyError;
use crate::membership::configuration::view::View;
use crate::membership::recovery::RestartObstacle;
use crate::membership::recovery::bootstrap::Goal;
use crate::membership::recovery::foreign_views::Conflict;
use crate::node::message::{NodeError, NodeStatus, ViewId};

/// A node's name, and the error of its server.
pub type Failure = (Arc<str>, NodeError);

/// What a process must do next.
#[derive(Debug)]
pub enum Decision {
    /// Add the answer to the survey, and decide again.
    Ask(Query),
    /// Update the knowledge, and decide again.
    Learn(Update),
    /// Use this view. A vote can readmit any member that has lost its data.
    Join(Arc<View>),
    /// The cluster was recreated as this view, at too low an epoch. Propose a higher one (V5).
    Raise(Arc<View>),
    /// Install a view without a vote.
    Bootstrap(Box<Start>),
    /// Decide again later, with a new survey.
    Wait(Blocker),
    /// An operator must act.
    Refuse(Refusal),
}

/// A fact that the survey lacks.
#[derive(Debug)]
pub enum Query {
    /// The statuses of these servers.
    Status(Group),
    /// The documents of the servers at these indexes of a poll.
    Documents(Group, Vec<usize>),
    /// Whether this poll has used the right address for each member (C11).
    Aliases(Group),
    /// The uptimes of the members that have restarted with an append-only file.
    Uptimes,
    /// The topology that remains after a force of the latest view, if the operator accepts its risks (F3).
    Remaining,
}

/// The servers of one poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Group {
    /// The configured nodes.
    Seeds,
    /// The members of the latest view.
    Members,
    /// The configured nodes that have neither a member's name nor its address.
    NonMembers,
    /// The configured addresses at which the process does not reach a member.
    OtherAddresses,
    /// The configured nodes once more, just before a bootstrap writes to them.
    SeedsAgain,
    /// The members once more, likewise.
    MembersAgain,
}

/// Something that a process has found out about its cluster.
#[derive(Debug)]
pub enum Update {
    /// This is the latest view.
    View(Arc<View>),
    /// A member vouches for this view, so later bootstraps must cover it (T11).
    MemberView(Arc<View>),
    /// Nodes have other names in the cluster: pairs of the configured name and the cluster's.
    Names(Vec<(Arc<str>, String)>),
    /// The cluster has this key prefix (C12).
    KeyPrefix(String),
    /// The decision depends on nodes that were late, so polls must give them the full timeout.
    SlowNodes,
}

impl Update {
    pub(super) fn new_name(&self, name: &str) -> Option<&str> {
        let Self::Names(names) = self else {
            return None;
        };
        names
            .iter()
            .find_map(|(own, served)| (**own == *name).then_some(&**served))
    }
}

/// A bootstrap to run.
#[derive(Debug)]
pub struct Start {
    /// What to start.
    pub goal: Goal,
    /// The servers to quarantine, in order, with the statuses that led to the goal.
    pub servers: Vec<(Arc<str>, NodeStatus)>,
    /// Whether the configured topology replaces a stored one (T5).
    pub overrides_view: bool,
}

/// Why a process must wait.
#[derive(Debug)]
pub enum Blocker {
    /// The decision needs servers that do not answer.
    Silent {
        /// The number of servers that do.
        answered: usize,
        /// The others.
        failures: Vec<Failure>,
    },
    /// Too few of the members that have kept their data answer for a vote.
    TooFewVoters,
    /// A router that knows a restarted server to be durable may yet restamp it (C9). Otherwise the
    /// cluster serves again after this time.
    Restamp(Duration),
    /// The process is bootstrapping already, or a server has changed during the survey.
    Changed,
}

/// Why a process must not go on.
#[derive(Debug)]
pub enum Refusal {
    /// The servers are empty, and the process may not bootstrap.
    NoState,
    /// Half or more of the members have lost their data, and the process may not bootstrap.
    MajorityLost,
    /// A force has not finished, and the process may not bootstrap.
    UnfinishedForce,
    /// A server is unsuitable, denies access, or is another member than expected.
    Unusable(Failure),
    /// A server's document could not be fetched. Without it, the server could become a smaller cluster (T5).
    Unread(Failure),
    /// Two nodes are one server, which would vote twice.
    SameServer(Arc<str>, Arc<str>),
    /// Two nodes belong to different clusters.
    TwoClusters(Arc<str>, Arc<str>),
    /// A view has a newer format (O3), or the configured nodes cannot form a cluster.
    Topology(TopologyError),
    /// This view differs from the configuration, as described.
    Mismatch(ViewId, String),
    /// This view is less safe than configured.
    LessSafe(ViewId, Box<Shortfall>),
    /// The configured nodes would become a cluster in which keys have two holders.
    Setup(UnsafeSetup),
    /// This stored view and the configuration each have a node that the other lacks (T5).
    Diverges(Arc<View>),
    /// A server has a view that a bootstrap would not stop (T11).
    Conflict(Conflict),
    /// A member may serve another cluster (T6).
    ForeignMember(RestartObstacle),
}

/// What is wrong with a configuration, and the corrected setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnsafeSetup {
    /// The setting, and what it would cause.
    pub problem: String,
    /// What to write instead.
    pub remedy: String,
}

impl From<Refusal> for Decision {
    fn from(refusal: Refusal) -> Self {
        Self::Refuse(refusal)
    }
}

impl From<Conflict> for Decision {
    fn from(conflict: Conflict) -> Self {
        Refusal::Conflict(conflict).into()
    }
}

/// Ends the decision if there is a `later` view to continue from.
pub(super) fn follow(later: Option<Arc<View>>) -> Result<(), Decision> {
    later.map_or(Ok(()), |view| Err(Decision::Learn(Update::View(view))))
}
