//! Tells locks from application data under the same key prefix.

use crate::config::RouterConfig;
use crate::proto::lease::Holder;

/// What the keys under a key prefix may hold besides ringlock's locks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Keyspace {
    /// Whether the prefix is the application's choice. Another client's lock then cannot be told from
    /// a cached value.
    pub(super) may_have_data: bool,
    /// Whether the configuration has an empty label.
    pub(super) is_unlabeled: bool,
}

impl Keyspace {
    pub(super) fn from_prefix(prefix: &str) -> Self {
        Self {
            may_have_data: prefix != RouterConfig::default().key_prefix,
            is_unlabeled: false,
        }
    }

    /// Returns true if a value that reads as `holder` may be listed and released as a lock.
    pub(super) fn is_lock(self, holder: &Holder, expires: bool) -> bool {
        // A token without a label is only 32 hex digits, like a session ID or a digest.
        !self.may_have_data
            || holder.label().is_some()
            || self.is_unlabeled && expires && !holder.is_foreign()
    }
}
