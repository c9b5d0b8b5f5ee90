//! Servers that can lose ringlock's state unnoticed (PROTOCOL A4 to A6).
//!
//! No wait can follow a loss that nobody sees, so only a cluster with `on_data_loss = "continue"` may
//! use such a server.

use std::fmt;

use crate::node::evictions::EvictionScope;
use crate::node::message::{NodeError, NodeErrorKind};

/// Where ADOPT starts the fence counter of single-owner keys (A6): in formats 1 to 4 only on a lossy
/// server or in a Redis Cluster. A script recreates an evicted counter from zero, so a lower value shows that it was lost.
pub const COUNTER_BASE: u64 = 1 << 32;

/// Why a server can lose ringlock's state unnoticed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lossy {
    /// Its INFO does not identify its data set, as behind the proxy of a managed service.
    Opaque,
    /// It may evict any key.
    Cache,
}

impl Lossy {
    /// Classifies a server. Returns `None` if each of its data losses shows (D2).
    pub fn classify(shows_identity: bool, evicts: EvictionScope) -> Option<Self> {
        if !shows_identity {
            return Some(Self::Opaque);
        }
        (evicts == EvictionScope::AllKeys).then_some(Self::Cache)
    }

    /// Returns the error for such a server in an existing cluster that waits after a data loss (A4).
    pub fn refusal(self) -> NodeError {
        let remedy = match self {
            Self::Opaque => "use another server",
            Self::Cache => {
                "set it to noeviction or volatile-lru, and if the server has evicted keys, restart it with its data (SHUTDOWN SAVE)"
            }
        };
        let message = format!(
            "{self}, which needs on_data_loss = \"continue\", but the cluster has \"wait\": {remedy}"
        );
        NodeError::new(NodeErrorKind::Unsuitable, message)
    }
}

impl fmt::Display for Lossy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Opaque => "the server hides its identity",
            Self::Cache => "the server's maxmemory-policy is allkeys-*",
        })
    }
}

/// Returns true if `counter`, the fence counter of a serving server's single-owner keys, was lost since
/// the server adopted its view and gave it a base (A6).
pub fn has_lost_counter(counter: u64) -> bool {
    counter < COUNTER_BASE
}
