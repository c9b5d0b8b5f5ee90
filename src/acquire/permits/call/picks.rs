//! In quorum mode the client picks the permits, and picks again if others took the same (Q3).

use super::Refused;
use crate::acquire::call::AcquireCall;
use crate::clock;
use crate::proto::operation::split_vote::split_backoff;

/// The most picks in a row.
const MAX_PICKS: u32 = 16;

/// After this many picks that find the same permits free, the others count as held.
const MAX_UNCHANGED_PICKS: u32 = 3;

#[derive(Default)]
pub(super) struct Picks {
    count: u32,
    unchanged: u32,
    free: Vec<u16>,
}

impl Picks {
    /// Returns true, possibly after a random delay, if another pick may succeed.
    pub(super) async fn is_due(&mut self, call: &AcquireCall<'_>, refused: &Refused) -> bool {
        self.count += 1;
        self.unchanged = if self.free == refused.free {
            self.unchanged + 1
        } else {
            0
        };
        self.free.clone_from(&refused.free);
        if self.count > MAX_PICKS || self.count > 1 && clock::now() >= call.restart_deadline() {
            return false;
        }
        // Simultaneous calls can each get some permits, and all fail. Waiting calls then queue.
        let may_be_divided = refused.is_partial
            && call.call.retry.is_one_try()
            && self.unchanged < MAX_UNCHANGED_PICKS;
        if may_be_divided {
            let backoff = split_backoff(refused.failed.elapsed(), call.node_timeout());
            clock::sleep_until(clock::now() + backoff.wait(self.count, fastrand::u32(..))).await;
        }
        may_be_divided || refused.free.len() >= refused.needed.into()
    }
}
