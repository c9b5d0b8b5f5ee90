//! Tracks which nodes hold a lease's entry, and which of them *vouch* for the lease: they prove
//! that no other client has held the key through them since the grant.
//!
//! Holding the entry is not enough. Suppose that nodes 1 to 3 of five have granted a lease, and the
//! requests to nodes 4 and 5 are delayed. An operator deletes the entry on nodes 1 and 2. Another
//! client acquires and releases the key on nodes 1, 2, 4 and 5. Then the delayed requests arrive.
//! The first holder's next extend finds its entry on a majority, although another client has held
//! the key in between, under a higher fence.
//!
//! A node therefore vouches only if its entry existed before other nodes were seen to still have
//! theirs. [`Attempt`](crate::operation::acquire::Attempt) infers this from the fence counter (G8),
//! and [`Extend`](crate::operation::extend::Extend) from a second observation (X2).

use crate::quorum::VoterSet;

/// Returns true if a node that granted `counter` vouches for a lease whose fence has the counter
/// value `fence` (G8).
///
/// A delayed ACQUIRE can execute after another client has held the key: an operator deletes this
/// lease's other entries, the other client acquires and releases the key through this node, and
/// then the request arrives. That client's fence is higher than `fence`, because its majority
/// intersects this lease's, and this node's counter has reached that higher value. So
/// `counter <= fence` proves that there was no holder in between.
///
/// Other keys can raise the counter too. Such a node vouches only after an extend has found its
/// entry (X2).
pub(super) fn vouches(counter: u64, fence: u64) -> bool {
    counter <= fence
}

/// The known state of a lease's entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Known {
    /// Voters that hold the entry, by their latest answers.
    pub seen: VoterSet,
    /// The subset of `seen` that vouches for the lease: no other client has acquired the key
    /// through these voters since the grant.
    pub vouching: VoterSet,
}

impl Known {
    /// No nodes.
    pub const NONE: Self = Self {
        seen: VoterSet::NONE,
        vouching: VoterSet::NONE,
    };

    /// Creates a state in which all `voters` hold the entry and vouch.
    pub const fn vouched(voters: VoterSet) -> Self {
        Self {
            seen: voters,
            vouching: voters,
        }
    }

    /// Returns the union of both states.
    #[must_use]
    pub const fn union(self, other: Self) -> Self {
        Self {
            seen: self.seen.union(other.seen),
            vouching: self.vouching.union(other.vouching),
        }
    }

    /// Returns the state without `voters`.
    #[must_use]
    pub const fn minus(self, voters: VoterSet) -> Self {
        Self {
            seen: self.seen.minus(voters),
            vouching: self.vouching.minus(voters),
        }
    }

    /// Returns the state with `renumber` applied to both sets.
    #[must_use]
    pub fn map(self, renumber: impl Fn(VoterSet) -> VoterSet) -> Self {
        Self {
            seen: renumber(self.seen),
            vouching: renumber(self.vouching),
        }
    }
}
