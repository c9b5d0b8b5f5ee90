//! Errors of requests to a node.

use std::fmt;
use std::sync::Arc;

/// The category of a node error, which determines how to handle it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum NodeErrorKind {
    /// No connection, or it broke before the answer.
    Unreachable,
    /// No answer within the node timeout.
    Timeout,
    /// The node accepts no further requests: too many are queued for it, or its
    /// server is out of memory or at its client limit.
    Overloaded,
    /// The server is reachable but temporarily unavailable: it is loading data, is busy with a slow
    /// script, has too few connected replicas, or cannot persist. This can resolve without any
    /// change to the router.
    NotReady,
    /// The server refused the credentials or a command.
    Denied,
    /// The server must not hold locks: it is a replica, is a cluster member, is too old, or lacks a
    /// command. Or it can lose data unnoticed, and the cluster has `on_data_loss = "wait"`.
    Unsuitable,
    /// The server may have lost entries since it was admitted, on a connection
    /// that stayed open: it was a replica for a time, or evicted keys. It is
    /// admitted again after `max_ttl + view_lease`; no action is needed.
    LostData,
    /// The server's wall clock jumped forward, so locks may have expired early. The router
    /// temporarily acquires no locks on this server.
    ClockStepped,
    /// The key holds a value that is not a lock.
    WrongType,
    /// The server sent a reply that the protocol does not allow.
    Protocol,
    /// The router has shut down.
    Closed,
    /// The server keeps evicting keys, which may be locks. It is not used until that stops.
    Evicting,
}

/// The error of a request to a node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeError {
    kind: NodeErrorKind,
    message: Arc<str>,
    is_unsent: bool,
    is_replica: bool,
}

impl NodeErrorKind {
    /// Returns this kind's index among the label values of the node error metric.
    pub fn metric_index(self) -> usize {
        match self {
            Self::Unreachable => 0,
            Self::Timeout => 1,
            Self::Overloaded => 2,
            Self::Denied => 3,
            Self::Unsuitable => 4,
            Self::LostData => 5,
            Self::WrongType => 6,
            Self::Protocol => 7,
            Self::Closed => 8,
            Self::ClockStepped => 9,
            Self::NotReady => 10,
            Self::Evicting => 11,
        }
    }

    /// Returns true if the server replied but refused to execute the request.
    pub fn is_refusal(self) -> bool {
        match self {
            Self::Overloaded
            | Self::NotReady
            | Self::Evicting
            | Self::Denied
            | Self::Unsuitable
            | Self::WrongType
            | Self::Protocol => true,
            Self::Unreachable
            | Self::Timeout
            | Self::LostData
            | Self::ClockStepped
            | Self::Closed => false,
        }
    }

    /// Returns true if the error may resolve without manual intervention.
    pub fn is_transient(self) -> bool {
        match self {
            Self::Unreachable
            | Self::Timeout
            | Self::Overloaded
            | Self::NotReady
            | Self::Evicting
            | Self::LostData
            | Self::ClockStepped => true,
            Self::Denied | Self::Unsuitable | Self::WrongType | Self::Protocol | Self::Closed => {
                false
            }
        }
    }
}

impl NodeError {
    /// Ends the message of every error that [`is_replica`](Self::is_replica) recognizes.
    #[doc(hidden)]
    pub const REPLICA_MESSAGE: &str = "the server is a replica: connect to the primary";

    /// Creates an error. `message` should say what happened and what to do about it.
    pub fn new(kind: NodeErrorKind, message: impl Into<Arc<str>>) -> Self {
        Self {
            kind,
            message: message.into(),
            is_unsent: false,
            is_replica: false,
        }
    }

    /// Marks the request as never sent, which means that it had no effect.
    #[must_use]
    pub fn unsent(self) -> Self {
        Self {
            is_unsent: true,
            ..self
        }
    }

    /// Appends `note` to the message.
    #[doc(hidden)]
    #[must_use]
    pub fn with_note(self, note: &str) -> Self {
        Self {
            message: format!("{} ({note})", self.message).into(),
            ..self
        }
    }

    /// Returns true if the request was never sent, so that there is nothing to undo.
    pub fn is_unsent(&self) -> bool {
        self.is_unsent
    }

    /// Returns true if the connection broke while the request was in flight.
    #[doc(hidden)]
    pub fn is_disconnect(&self) -> bool {
        self.kind() == NodeErrorKind::Unreachable && !self.is_unsent()
    }

    /// Creates the error for a node whose address leads to a different member of the cluster.
    pub fn another_member() -> Self {
        Self::new(
            NodeErrorKind::Unsuitable,
            "another node of the cluster answers at this node's address: correct the node's url, or the proxy that leads there",
        )
    }

    /// Creates the error for a node whose address leads to a replica.
    #[doc(hidden)]
    pub fn replica() -> Self {
        Self {
            is_replica: true,
            ..Self::new(NodeErrorKind::Unsuitable, Self::REPLICA_MESSAGE)
        }
    }

    /// Returns true if the node's address leads to a replica, as it can during a failover.
    #[doc(hidden)]
    pub fn is_replica(&self) -> bool {
        self.is_replica
    }

    /// Returns the kind of failure.
    pub fn kind(&self) -> NodeErrorKind {
        self.kind
    }
}

impl fmt::Display for NodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for NodeError {}
