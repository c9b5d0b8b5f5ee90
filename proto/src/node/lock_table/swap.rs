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
                Reply::Lost(Some(entry.current_holder(now)))
            }
            (None, IfMissing::Report) => Reply::Lost(None),
            (Some(Entry::Exclusive(hold)), _) if swap.is_restore() => {
                hold.token = swap.token.clone();
                Reply::Granted { counter: 0 }
            }
            _ => {
                self.insert(now, &swap.key, &swap.token, swap.ttl);
                let counter = self.advance_counter(swap.slot, swap.floor, swap.count);
                Reply::Granted { counter }
            }
        }
    }
}
