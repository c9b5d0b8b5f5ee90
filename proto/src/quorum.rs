//! The replica groups of a key, and quorum counting over them.

use std::fmt;

use ringlock_ring::NodeIndex;

use crate::node::message::FenceCounterId;

/// Maximum number of replicas of a key.
pub const MAX_REPLICAS: usize = 9;

/// The maximum number of voters in a placement, which has two groups during a membership change.
const MAX_VOTERS: usize = 2 * MAX_REPLICAS;

/// Returns the size of a majority of `n`.
#[inline]
pub const fn majority(n: usize) -> usize {
    n / 2 + 1
}

/// Returns the smallest number of `n` nodes that intersects every majority: half, rounded up.
#[inline]
pub const fn blocking_set_size(n: usize) -> usize {
    n - majority(n) + 1
}

/// A node's index within a placement. The old group comes first, starting with the key's owner,
/// followed by the nodes that are only in the new group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Voter(u8);

impl Voter {
    /// Returns the voter's number, from 0.
    #[inline]
    pub const fn get(self) -> usize {
        self.0 as usize
    }
}

/// A set of voters.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct VoterSet(u32);

impl VoterSet {
    /// No voter.
    pub const NONE: Self = Self(0);

    /// The set that contains only the key's owner, the first voter.
    pub const OWNER: Self = Self(1);

    /// Returns the set with `voter` in it.
    #[must_use]
    #[inline]
    pub const fn with(self, voter: Voter) -> Self {
        Self(self.0 | 1 << voter.0)
    }

    /// Returns the set without `voter`.
    #[must_use]
    #[inline]
    pub const fn without(self, voter: Voter) -> Self {
        Self(self.0 & !(1 << voter.0))
    }

    /// Returns the voters that are in either set.
    #[must_use]
    #[inline]
    pub const fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns the voters that are in both sets.
    #[must_use]
    #[inline]
    pub const fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    /// Returns the voters of `self` that are not in `other`.
    #[must_use]
    #[inline]
    pub const fn minus(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Returns true if the set contains `voter`.
    #[inline]
    pub const fn contains(self, voter: Voter) -> bool {
        self.0 & 1 << voter.0 != 0
    }

    /// Returns the number of voters.
    #[inline]
    pub const fn len(self) -> usize {
        self.0.count_ones() as usize
    }

    /// Returns true if the set is empty.
    #[inline]
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Returns true if a majority of `group` is in the set.
    #[inline]
    pub const fn has_majority_of(self, group: Self) -> bool {
        let own = self.intersection(group);
        // Most groups have one voter, and counting costs more than comparing.
        !own.is_empty() && (own.0 == group.0 || own.len() >= majority(group.len()))
    }

    /// Removes and returns the first voter.
    #[inline]
    pub fn take_first(&mut self) -> Option<Voter> {
        let first = self.iter().next()?;
        *self = self.without(first);
        Some(first)
    }

    /// Returns the voters in ascending order.
    #[inline]
    pub fn iter(self) -> impl Iterator<Item = Voter> {
        let mut left = self.0;
        std::iter::from_fn(move || {
            let first = (left != 0).then(|| Voter(left.trailing_zeros() as u8))?;
            left &= left - 1;
            Some(first)
        })
    }
}

impl FromIterator<Voter> for VoterSet {
    #[inline]
    fn from_iter<I: IntoIterator<Item = Voter>>(voters: I) -> Self {
        voters.into_iter().fold(Self::NONE, Self::with)
    }
}

impl fmt::Debug for VoterSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter().map(Voter::get)).finish()
    }
}

/// The result of counting votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Verdict {
    /// The result depends on outstanding replies.
    Pending,
    /// A majority of every group.
    Won,
    /// Some group can no longer reach a majority.
    Lost,
}

/// The nodes of a key under one view, in one group or, in a joint view, two.
/// **A grant needs a majority of every group.** One group of one node is the
/// sharded mode; there is no other difference between the modes.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Placement {
    slot: FenceCounterId,
    nodes: [NodeIndex; MAX_VOTERS],
    groups: [VoterSet; 2],
}

/// What the reports of a key's voters say about an attempt at it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyVerdict {
    /// A quorum would grant it.
    Free,
    /// Entries alone keep it from a quorum.
    Held,
    /// It depends on voters that have not reported.
    Unknown,
}

impl Placement {
    /// Creates a placement with one group of at most [`MAX_REPLICAS`] nodes: the owner, then its
    /// successors.
    #[inline]
    pub fn stable(slot: FenceCounterId, group: &[NodeIndex]) -> Self {
        let &[owner] = group else {
            return Self::joint(slot, group, &[]);
        };
        let mut nodes = [NodeIndex::new(0); MAX_VOTERS];
        nodes[0] = owner;
        Self {
            slot,
            nodes,
            groups: [VoterSet::OWNER, VoterSet::NONE],
        }
    }

    /// Creates a placement with an old and a new group. Equal groups are merged into one.
    pub fn joint(slot: FenceCounterId, old: &[NodeIndex], new: &[NodeIndex]) -> Self {
        let mut placement = Self {
            slot,
            nodes: [NodeIndex::new(0); MAX_VOTERS],
            groups: [VoterSet::NONE; 2],
        };
        let mut seated = 0;
        for (group, nodes) in [old, new].into_iter().enumerate() {
            for &node in nodes.iter().take(MAX_REPLICAS) {
                let voter = placement.nodes[..seated]
                    .iter()
                    .position(|&other| other == node);
                let voter = voter.unwrap_or_else(|| {
                    placement.nodes[seated] = node;
                    seated += 1;
                    seated - 1
                });
                placement.groups[group] = placement.groups[group].with(Voter(voter as u8));
            }
        }
        if placement.groups[0] == placement.groups[1] {
            placement.groups[1] = VoterSet::NONE;
        }
        placement
    }

    /// Returns the ID of the key's fence counter.
    #[inline]
    pub const fn slot(&self) -> FenceCounterId {
        self.slot
    }

    /// Returns the groups, old before new.
    #[inline]
    pub fn groups(&self) -> impl Iterator<Item = VoterSet> + '_ {
        self.groups
            .iter()
            .copied()
            .filter(|group| !group.is_empty())
    }

    /// Returns the old group of a joint view, or the only group of a stable one.
    #[inline]
    pub(crate) fn old_group(&self) -> VoterSet {
        self.groups().next().unwrap_or_default()
    }

    /// Returns the voters of all groups.
    #[inline]
    pub const fn voters(&self) -> VoterSet {
        self.groups[0].union(self.groups[1])
    }

    /// Returns the node that `voter` refers to.
    #[inline]
    pub const fn node(&self, voter: Voter) -> NodeIndex {
        self.nodes[voter.get()]
    }

    /// Returns the nodes, the owner first.
    #[inline]
    pub fn nodes(&self) -> &[NodeIndex] {
        // Voters are numbered without gaps, and counting bits is slow on baseline x86-64.
        &self.nodes[..self.voters().0.trailing_ones() as usize]
    }

    /// Returns the voter for `node`, or `None` if the node is not in the placement.
    #[inline]
    pub fn voter(&self, node: NodeIndex) -> Option<Voter> {
        self.nodes()
            .iter()
            .position(|&other| other == node)
            .map(|voter| Voter(voter as u8))
    }

    /// Returns the result of the votes `yes` and `no`.
    #[inline]
    pub fn verdict(&self, yes: VoterSet, no: VoterSet) -> Verdict {
        let mut verdict = Verdict::Won;
        for group in self.groups() {
            if !group.minus(no).has_majority_of(group) {
                return Verdict::Lost;
            }
            if !yes.has_majority_of(group) {
                verdict = Verdict::Pending;
            }
        }
        verdict
    }

    /// Returns true if `yes` has a majority of every group.
    #[inline]
    pub fn has_quorum(&self, yes: VoterSet) -> bool {
        self.groups().all(|group| yes.has_majority_of(group))
    }

    /// Returns true if some group cannot reach a majority without `no`.
    #[inline]
    pub fn is_blocked_by(&self, no: VoterSet) -> bool {
        !no.is_empty() && self.verdict(VoterSet::NONE, no) == Verdict::Lost
    }

    /// Judges a key that these voters have reported as `held` and as `free`.
    pub fn judge(&self, held: VoterSet, free: VoterSet) -> KeyVerdict {
        if self.is_blocked_by(held) {
            KeyVerdict::Held
        } else if self.has_quorum(free) {
            KeyVerdict::Free
        } else {
            KeyVerdict::Unknown
        }
    }
}

impl fmt::Debug for Placement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut list = f.debug_list();
        for group in self.groups() {
            list.entry(
                &group
                    .iter()
                    .map(|voter| self.node(voter).get())
                    .collect::<Vec<_>>(),
            );
        }
        list.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(indices: &[u16]) -> Vec<NodeIndex> {
        indices.iter().copied().map(NodeIndex::new).collect()
    }

    fn voters(placement: &Placement, indices: &[u16]) -> VoterSet {
        nodes(indices)
            .into_iter()
            .filter_map(|node| placement.voter(node))
            .collect()
    }

    #[test]
    fn three_of_five() {
        let five = Placement::stable(FenceCounterId::SINGLE, &nodes(&[4, 2, 0, 1, 3]));
        assert_eq!(
            five.verdict(voters(&five, &[4, 2]), VoterSet::NONE),
            Verdict::Pending
        );
        assert_eq!(
            five.verdict(voters(&five, &[4, 2, 3]), voters(&five, &[0, 1])),
            Verdict::Won
        );
        assert_eq!(
            five.verdict(voters(&five, &[4, 2]), voters(&five, &[0, 1, 3])),
            Verdict::Lost
        );
    }

    #[test]
    fn a_joint_placement_needs_both_majorities() {
        let joint = Placement::joint(
            FenceCounterId::SINGLE,
            &nodes(&[0, 1, 2]),
            &nodes(&[0, 9, 1]),
        );
        assert_eq!(joint.nodes(), nodes(&[0, 1, 2, 9]));
        assert!(!joint.has_quorum(voters(&joint, &[1, 2])));
        assert!(joint.has_quorum(voters(&joint, &[0, 1])));
        assert!(joint.has_quorum(voters(&joint, &[0, 2, 9])));
        assert!(joint.is_blocked_by(voters(&joint, &[0, 9])));
        assert!(!joint.is_blocked_by(voters(&joint, &[2, 9])));
    }

    #[test]
    fn equal_groups_merge_whatever_their_order() {
        let merged = Placement::joint(
            FenceCounterId::SINGLE,
            &nodes(&[0, 1, 2]),
            &nodes(&[2, 0, 1]),
        );
        assert_eq!(
            merged,
            Placement::stable(FenceCounterId::SINGLE, &nodes(&[0, 1, 2]))
        );
    }

    #[test]
    fn the_largest_joint_placement_fits() {
        let old: Vec<u16> = (0..9).collect();
        let new: Vec<u16> = (9..18).collect();
        let joint = Placement::joint(FenceCounterId::SINGLE, &nodes(&old), &nodes(&new));
        assert_eq!(joint.voters().len(), 18);
        assert!(joint.has_quorum(voters(&joint, &[0, 1, 2, 3, 4, 9, 10, 11, 12, 17])));
    }
}
