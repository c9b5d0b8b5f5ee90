//! SWAP: replaces the token of a lease that its holder has handed over (N16).

use crate::node::lock_table::LockTable;
use crate::node::message::{IfMissing, Reply, Swap};
use crate::time::Instant;

impl LockTable {
    /// Executes SWAP. Unlike ACQUIRE, it advances the counter only on success, because swaps do not
    /// share one increment per batch.
    pub(super) fn swap(&mut self, now: Instant, swap: &Swap) -> Reply {
        match (self.entry(now, &swap.key), swap.if_missing) {
            (Some(entry), _) if !entry.is_held_by(&swap.from) => {
                Reply::Lost(Some(entry.current_holder(now)))
            }
            (None, IfMissing::Report) => Reply::Lost(None),
            _ => {
                self.insert(now, &swap.key, &swap.token, swap.ttl);
                let counter = self.advance_counter(swap.slot, swap.floor, swap.count);
                Reply::Granted { counter }
            }
        }
    }
}
