//! The second round of an acquire attempt, which raises low counters until a majority shares one
//! value. Every later grant of the key then gets a higher value (G5).

use crate::quorum::VoterSet;

/// The target and progress of a write-back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct WriteBack {
    pub(super) to: u64,
    pub(super) asked: VoterSet,
    pub(super) raised: VoterSet,
    pub(super) denied: VoterSet,
}

impl WriteBack {
    pub(super) fn new(to: u64) -> Self {
        Self {
            to,
            asked: VoterSet::NONE,
            raised: VoterSet::NONE,
            denied: VoterSet::NONE,
        }
    }
}
