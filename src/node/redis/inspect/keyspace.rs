//! Tells locks from application data under the same key prefix.

use crate::config::RouterConfig;
use crate::proto::lease::Holder;

/// What the keys under a key prefix may hold besides ringlock's locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Keyspace {
    /// The default prefix: only other clients' locks.
    Own,
    /// A prefix of the application's choice: other clients' locks, which expire, and data.
    Chosen,
    /// No prefix: anything. Another client's lock cannot be told from a cached value.
    Whole,
}

impl Keyspace {
    pub(super) fn from_prefix(prefix: &str) -> Self {
        match prefix {
            "" => Self::Whole,
            _ if prefix == RouterConfig::default().key_prefix => Self::Own,
            _ => Self::Chosen,
        }
    }

    /// Returns true if a value that reads as `holder` may be listed and released as a lock.
    pub(super) fn is_lock(self, holder: &Holder, expires: bool) -> bool {
        // A token without a label is only 32 hex digits, like a session ID or a digest.
        let is_labeled = holder.label().is_some();
        match self {
            Self::Own => true,
            Self::Chosen => is_labeled || expires,
            Self::Whole => is_labeled && expires,
        }
    }
}
