//! The per-node causes of a failed call.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::error::phrases::{HolderName, whole_millis};
use crate::proto::lease::Holder;
use crate::proto::node::message::{NodeError, NodeErrorKind, ViewId};
use crate::proto::operation::machine::Refusal;
use crate::proto::redact::redact;

/// A node's name and the reason that a request to it failed. The `Display` and `Error`
/// implementations report only the cause, without the name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeCause {
    /// Name of the node.
    pub node: Arc<str>,
    /// The node's refusal or failure.
    pub cause: Cause,
}

impl NodeCause {
    /// Creates the cause for a request to `node` that failed with `error`.
    pub(crate) fn failed(node: &Arc<str>, error: NodeError) -> Self {
        Self {
            node: Arc::clone(node),
            cause: Cause::Failed(error),
        }
    }

    pub(crate) fn from_failure((node, error): (Arc<str>, NodeError)) -> Self {
        Self::failed(&node, error)
    }

    /// Returns true if the failure may clear without manual intervention.
    pub(crate) fn is_transient(&self) -> bool {
        let Cause::Failed(error) = &self.cause else {
            return true;
        };
        !matches!(
            error.kind(),
            NodeErrorKind::Denied | NodeErrorKind::Unsuitable | NodeErrorKind::WrongType
        )
    }

    /// Returns true if the node's server keeps evicting keys.
    pub(crate) fn is_evicting(&self) -> bool {
        matches!(&self.cause, Cause::Failed(error) if error.kind() == NodeErrorKind::Evicting)
    }

    /// Returns true if the node's server is a replica.
    pub(crate) fn is_replica(&self) -> bool {
        matches!(&self.cause, Cause::Failed(error) if error.is_replica())
    }
}

impl fmt::Display for NodeCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.cause.fmt(f)
    }
}

impl std::error::Error for NodeCause {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match &self.cause {
            // `Display` already prints `error`, so skip it in the chain.
            Cause::Failed(error) => error.source(),
            _ => None,
        }
    }
}

/// The reason that a node did not grant a request.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// Another client holds the key on this node.
    Held(Option<Holder>),
    /// The lease's entry is missing from the node, and no other client holds the key there.
    Gone,
    /// The node serves a different view than the request specified.
    OtherView(ViewId),
    /// The node serves no view, because it is new, is sealed or lost its data.
    NoView,
    /// The node is sealed for a planned restart. It rejoins automatically with its locks intact.
    Sealed,
    /// The node lost its data, and grants nothing until the lost locks have expired. It then
    /// rejoins automatically.
    Quarantined {
        /// The time left in quarantine. Zero if only the vote to readmit the node is pending.
        remaining: Duration,
    },
    /// The node lost its data, and the other nodes cannot vote to readmit it.
    KeptOut(KeptOut),
    /// The request failed, for example with a timeout, a connection error or an error reply.
    Failed(NodeError),
}

#[doc(hidden)]
impl From<Refusal> for Cause {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Busy(holder) => Self::Held(holder.and_then(|holder| holder.holder)),
            Refusal::Gone => Self::Gone,
            Refusal::Stale(Some(view)) => Self::OtherView(view),
            Refusal::Stale(None) => Self::NoView,
            Refusal::OutOfFences => Self::Failed(NodeError::new(
                NodeErrorKind::NotReady,
                "the view's fencing tokens are used up, and a new range needs the votes of a majority of the nodes: check them with `ringlock status`",
            )),
            Refusal::Failed(error) => Self::Failed(error),
        }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Held(holder) => write!(f, "held by {}", HolderName(holder.as_ref())),
            Self::Gone => f.write_str(
                "does not have the lease's entry"
            ),
            Self::OtherView(view) => write!(
                f,
                "serves another view, {view}: try again, and restart this process if that persists"
            ),
            Self::NoView => f.write_str(
                "serves no view: it is sealed, is new, or may have lost locks; `ringlock status` shows what it waits for",
            ),
            Self::Sealed => {
                f.write_str("is sealed for a planned restart, and serves again after it")
            }
            Self::Quarantined { remaining } if remaining.is_zero() => {
                f.write_str("may have lost locks and is about to be readmitted")
            }
            Self::KeptOut(why) => why.fmt(f),
            Self::Quarantined { remaining } => write!(
                f,
                "may have lost locks and will be readmitted in {:?}",
                whole_millis(*remaining)
            ),
            Self::Failed(error) => error.fmt(f),
        }
    }
}

/// Why a node that lost its data cannot be readmitted by a vote, and how it will recover.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeptOut {
    /// Too few of the nodes that kept their data are reachable. The node is readmitted once enough
    /// of them respond.
    TooFewAnswer,
    /// Half or more of the nodes lost their data. The cluster is being bootstrapped automatically.
    StartsAnew {
        /// The expected time until the cluster serves again, if known.
        remaining: Option<Duration>,
    },
    /// Half or more of the nodes lost their data. The cluster is bootstrapped automatically once
    /// the listed nodes are reachable too.
    Awaits {
        /// The names of the unreachable nodes.
        nodes: Vec<String>,
    },
    /// A server is reachable but rejects a request that recovery needs, for example because it
    /// currently accepts no writes.
    Refused {
        /// The name of the server's node.
        node: Arc<str>,
        /// The server's error.
        error: NodeError,
    },
    /// Half or more of the nodes lost their data, and recovery needs an operator.
    NeedsForce {
        /// The reason, and the command or step that recovers the cluster.
        reason: String,
    },
}

impl KeptOut {
    pub(crate) fn needs_force(obstacle: &impl fmt::Display) -> Self {
        let reason = format!(
            "{obstacle}: correct the node's url, or empty that server if no other cluster uses it"
        );
        Self::NeedsForce { reason }
    }

    pub(crate) fn needs_init() -> Self {
        let reason =
            "init = \"never\": run `ringlock init`, or connect a router with init = \"wait\"";
        Self::NeedsForce {
            reason: reason.into(),
        }
    }
}

impl fmt::Display for KeptOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooFewAnswer => f.write_str(
                "may have lost locks, and will be readmitted when most nodes of the cluster answer",
            ),
            Self::StartsAnew { remaining: None } => f.write_str(
                "servers have restarted or may have lost locks: the cluster is being bootstrapped",
            ),
            Self::StartsAnew {
                remaining: Some(span),
            } => write!(
                f,
                "servers have restarted or may have lost locks: the cluster will be bootstrapped in {:?}",
                whole_millis(*span)
            ),
            Self::Awaits { nodes } => write!(
                f,
                "servers have restarted or may have lost locks: the cluster will be bootstrapped when {} can be reached too; if that never happens, see `ringlock force`",
                nodes.join(", ")
            ),
            Self::Refused { node, error } => write!(
                f,
                "cannot serve, because the server of node {node} refuses ringlock's writes: {error}"
            ),
            Self::NeedsForce { reason } => {
                write!(
                    f,
                    "servers have restarted or may have lost locks, and {reason}"
                )
            }
        }
    }
}

pub(crate) struct Causes<'a>(pub(crate) &'a [NodeCause]);

impl fmt::Display for Causes<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str("no node has answered yet");
        }
        for (index, NodeCause { node, cause }) in self.0.iter().enumerate() {
            let node = redact(node);
            write!(f, "{}{node}: {cause}", if index == 0 { "" } else { "; " })?;
        }
        Ok(())
    }
}
