//! SWAP: replaces the token of a lease that its holder has handed over (N16).

use crate::node::lock_table::{Entry, LockTable};
use crate::node::message::{IfMissing, Reply, Swap};
use crate::time::Instant;

impl LockTable {
    /// Executes SWAP. Unlike ACQUIRE, it advances the counter only on success, because swaps do not
    /// share one increment per batch.
    pub(super) fn swap(&mut self, now: Instant, swap: &Swap) -> Reply {
        if swap.is_restore() {
            self.replace_token(now, swap)
        } else {
            self.if_serving(swap.view, |table| table.replace_token(now, swap))
        }
    }

    fn replace_token(&mut self, now: Instant, swap: &Swap) -> Reply {
        match (self.entry(now, &swap.key), swap.if_missing) {
            (Some(entry), _) if !entry.is_held_by(&swap.from) => {
                return Reply::Lost(Some(entry.current_holder(now)));
            }
            (Some(Entry::Exclusive(hold)), _) => hold.token = swap.token.clone(),
            (_, IfMissing::Report) => return Reply::Lost(None),
            (_, IfMissing::Recreate) => self.insert(now, &swap.key, &swap.token, swap.ttl),
        }
        let counter = if swap.is_restore() {
            0
        } else {
            self.advance_counter(swap.slot, swap.floor, swap.count)
        };
        Reply::Granted { counter }
    }
}
