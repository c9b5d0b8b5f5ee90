//! The errors for recovery decisions that do not lead to a view.

use crate::error::{Error, NodeCause};
use crate::proto::membership::decision::{Blocker, Decision, Refusal};

const NO_STATE: &str = "the configured nodes have no state, and init = \"never\": if they are all the nodes of the cluster, connect once with init = \"wait\" (or \"now\" if this cluster has never granted a lock); if not, list the other nodes too";

const MAJORITY_LOST: &str =
    "too few servers have kept their data, and init = \"never\": connect once with init = \"wait\"";

const UNFINISHED_FORCE: &str = "a force has not finished, and init = \"never\": wait for `ringlock force`, or repeat it if it is no longer running";

#[doc(hidden)]
impl From<Decision> for Error {
    fn from(decision: Decision) -> Self {
        match decision {
            Decision::Refuse(refusal) => refusal.into(),
            Decision::Wait(Blocker::Silent { answered, failures }) => Self::Unreachable {
                answered,
                causes: failures.into_iter().map(NodeCause::from_failure).collect(),
            },
            _ => Self::not_ready(&"the cluster is changing"),
        }
    }
}

#[doc(hidden)]
impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        let needs_bootstrap = |detail: &str| Self::Uninitialised {
            detail: detail.into(),
        };
        match refusal {
            Refusal::NoState => needs_bootstrap(NO_STATE),
            Refusal::MajorityLost => needs_bootstrap(MAJORITY_LOST),
            Refusal::UnfinishedForce => needs_bootstrap(UNFINISHED_FORCE),
            Refusal::ForeignMember(obstacle) => needs_bootstrap(&obstacle.to_string()),
            Refusal::Diverges(stored) => {
                let members: Vec<_> = stored
                    .members()
                    .map(|it| format!("{} ({})", it.name, it.address))
                    .collect();
                needs_bootstrap(&format!(
                    "no node is serving, and the stored view lists different nodes than the configuration: {}; if those are the current nodes, configure them; if the servers have loaded an old snapshot, delete ringlock's state there, and see `ringlock raise-fences --help`",
                    members.join(", ")
                ))
            }
            Refusal::Unusable(failure) | Refusal::Unread(failure) => {
                Self::Node(NodeCause::from_failure(failure))
            }
            Refusal::SameServer(first, second) => Self::SameServer { first, second },
            Refusal::TwoClusters(first, second) => Self::TwoClusters { first, second },
            Refusal::Topology(error) => error.into(),
            Refusal::Mismatch(serving, differences) => Self::TopologyMismatch {
                serving,
                differences,
            },
            Refusal::LessSafe(serving, shortfall) => Self::LessSafe {
                serving,
                differences: shortfall.to_string(),
                remedy: shortfall.remedy(),
            },
            Refusal::Conflict(conflict) => conflict.into(),
            Refusal::Setup(setup) => Self::Config(setup.into()),
        }
    }
}
