//! Fence order across a total data loss that no process and no server remembers.
//!
//! The next cluster starts at the epoch derived from the current time. If an earlier fence had
//! reached that epoch, fences may decrease once, and a new *era* begins. Otherwise they must keep
//! increasing.

use crate::history::{Action, Record, Time};

/// The bits of a fence below its epoch.
pub(super) const COUNTER_BITS: u32 = 44;

/// A fence that ranks above all fences of earlier eras.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct RankedFence {
    era: usize,
    fence: u64,
}

/// The start of each era after the first.
pub(super) struct Eras(Vec<Time>);

impl Eras {
    /// Finds the eras of `records`, which are in the order of time.
    pub(super) fn new(records: &[&Record]) -> Self {
        let mut starts = Vec::new();
        let mut highest = 0;
        for record in records {
            match record.action {
                Action::Granted { fence, .. } | Action::HeldDocument { fence, .. } => {
                    highest = fence.max(highest);
                }
                Action::Forgotten { calendar_epoch }
                    if highest >> COUNTER_BITS >= calendar_epoch =>
                {
                    starts.push(record.at);
                    highest = 0;
                }
                _ => {}
            }
        }
        Self(starts)
    }

    /// Ranks a fence that was granted at `at`.
    pub(super) fn rank(&self, fence: u64, at: Time) -> RankedFence {
        let era = self.0.partition_point(|&start| start <= at);
        RankedFence { era, fence }
    }
}
