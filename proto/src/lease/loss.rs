//! The reasons why a lease ends.

use std::fmt;

use serde::Serialize;

/// The reason why a lease ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Loss {
    /// The lease expired before it was extended.
    Expired,
    /// Another holder has the key.
    TakenOver,
    /// The lease's entries are missing on so many nodes that another client may have held the key.
    /// They were force-released, deleted, flushed or evicted, or a server's clock jumped. A lease
    /// that was handed over may also have expired.
    Gone,
    /// The lease was held for `max_hold`.
    MaxHold,
    /// The lease was released.
    Released,
    /// The lease was handed over for another process to adopt.
    HandedOver,
    /// The lease belongs to the parent of this forked process.
    Forked,
    /// The lease was still held when a graceful shutdown timed out.
    Shutdown,
}

impl Loss {
    /// Returns true if the holder itself has ended the lease.
    #[doc(hidden)]
    #[inline]
    pub fn is_voluntary(self) -> bool {
        matches!(self, Self::Released | Self::HandedOver)
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Expired => "it expired before it was extended",
            Self::TakenOver => "another holder has the key",
            Self::Gone => "its entries are gone from the servers",
            Self::MaxHold => "it was held for max_hold",
            Self::Shutdown => "its router was shut down",
            Self::Released => "it was released",
            Self::HandedOver => "it was handed over",
            Self::Forked => "it belongs to the process that this one was forked from",
        })
    }
}
