//! The reasons why a node can block a membership change.

use std::fmt;

use crate::node::message::ViewId;

/// Why a node blocks a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Obstacle {
    /// The node does not reply, or replies with an error such as a refused login.
    Silent,
    /// The node serves another cluster, or an outdated view of this one.
    Foreign(ViewId),
    /// The node does not serve the view yet.
    Behind,
    /// The node replies but rejects writes.
    Refuses,
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Silent => f.write_str("does not answer, or only with an error"),
            Self::Foreign(view) => write!(
                f,
                "serves view {view}, which belongs to another cluster or is outdated"
            ),
            Self::Behind => f.write_str("does not serve the view yet"),
            Self::Refuses => f.write_str(
                "answers, but refuses writes: check its disk, memory, replicas, maxclients and ACL",
            ),
        }
    }
}
