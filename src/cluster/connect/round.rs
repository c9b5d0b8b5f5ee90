//! The result of one attempt to connect.

use crate::cluster::bootstrap::Outcome;
use crate::cluster::snapshot::ClusterSnapshot;
use crate::error::{Error, NodeCause};
use crate::proto::membership::view::View;

/// The result of polling the configured nodes once, and acting on their replies.
pub(super) enum Round {
    Connected(Box<View>),
    /// The options or the registry were adapted to the cluster, which outdates the poll.
    Adapted,
    /// A bootstrap has ended without a view.
    Changed,
    Refused(NodeCause),
    /// The servers have conflicting views, possibly only because one has just adopted a new view.
    Conflict(Error),
    /// Too few nodes answer. `answered` of them do.
    Silent {
        answered: usize,
        causes: Vec<NodeCause>,
    },
}

impl Round {
    pub(super) fn silent(snapshot: &ClusterSnapshot<'_>) -> Self {
        Self::Silent {
            answered: snapshot.answers().count(),
            causes: snapshot.silent().to_vec(),
        }
    }
}

impl From<Outcome> for Round {
    fn from(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Started(view) => Self::Connected(view),
            Outcome::Refused(cause) => Self::Refused(cause),
            Outcome::Interrupted | Outcome::Unanswered(_) => Self::Changed,
        }
    }
}
