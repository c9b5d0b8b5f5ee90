//! The request that replaces a lock's holder.

use super::{FenceCounterId, IfMissing, ViewId};
use crate::lease::{Key, Token, Ttl};

/// The input of [`Request::Swap`](super::Request::Swap).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Swap {
    /// The view by which the client chose this node.
    pub view: ViewId,
    /// The locked key.
    pub key: Key,
    /// The previous holder's token.
    pub from: Token,
    /// The new holder's token.
    pub token: Token,
    /// The TTL of an entry that the request creates. An existing entry keeps its expiry.
    pub ttl: Ttl,
    /// The key's fence counter.
    pub slot: FenceCounterId,
    /// The minimum counter value to return.
    pub floor: u64,
    /// The amount to add to the counter, as in ACQUIRE.
    pub count: u16,
    /// The behavior if the entry is missing.
    pub if_missing: IfMissing,
}

impl Swap {
    /// Returns true if the request undoes an adoption (H5): it reserves no fence and creates no
    /// entry. A node executes it in any view.
    pub fn is_restore(&self) -> bool {
        self.count == 0 && self.if_missing == IfMissing::Report
    }
}
