//! A lease's *position*: its replica groups in one view, and the known state of its entries there.
//!
//! When a position is carried over to another view, groups are matched by node name and entries by
//! nonce (X7). A node that lost its data keeps its name, but must no longer vouch for the lease.

use std::sync::Arc;

use ringlock_ring::NodeIndex;

use crate::lease::Key;
use crate::membership::configuration::view::View;
use crate::membership::planned_restart::seal::same_lineage;
use crate::operation::known::Known;
use crate::quorum::{Placement, VoterSet};

/// A handle to a view, of a type chosen by the owner of the lease record.
pub trait ViewHandle {
    /// Returns the view.
    fn view(&self) -> &View;

    /// Returns true if `node` is the same node as `other` in the view `there`, with no data loss in
    /// between. A new nonce makes it a different node, unless the node was sealed (M8).
    fn is_same_node(&self, node: NodeIndex, there: &Self, other: NodeIndex) -> bool {
        same_lineage(self.view().nonce(node), there.view().nonce(other))
    }
}

#[doc(hidden)]
impl ViewHandle for View {
    fn view(&self) -> &View {
        self
    }
}

impl<V: ViewHandle> ViewHandle for Arc<V> {
    fn view(&self) -> &View {
        (**self).view()
    }

    fn is_same_node(&self, node: NodeIndex, there: &Self, other: NodeIndex) -> bool {
        (**self).is_same_node(node, there, other)
    }
}

/// A lease's position in one view.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Position<V> {
    /// The view.
    pub at: V,
    /// The key's replica groups in the view.
    pub placement: Placement,
    /// The number of leading groups of the placement that took part in the lease's last success.
    pub established: u8,
    /// The nodes that are known to hold the entry and have not lost data since.
    pub known: Known,
}

impl<V: ViewHandle + Clone> Position<V> {
    /// Creates a position in `at` with no established groups and no known entries.
    pub(super) fn new(at: V, placement: Placement) -> Self {
        Self {
            at,
            placement,
            established: 0,
            known: Known::NONE,
        }
    }

    /// Returns the position in the view `to` of a lease whose last success was at `self` (X7).
    ///
    /// A group is established if the same nodes, by name, formed a group of the last success. An
    /// entry counts only if its node has not lost data since.
    pub(super) fn carry(&self, to: V, key: &Key) -> Self {
        let placement = to.view().place(key);
        let mut carried = Self::new(to, placement);
        carried.established = self.established_groups_in(&carried);
        carried.known = self.known.map(|voters| self.transfer(voters, &carried));
        carried
    }

    /// Returns how many leading groups of `to` are also groups of this position.
    ///
    /// The new group of a joint view counts only if this position belongs to the same membership
    /// change. Otherwise its nodes may have left the cluster and rejoined without their data.
    pub(super) fn established_groups_in(&self, to: &Self) -> u8 {
        let is_same_change = self.at.view().since() == to.at.view().since();
        let is_established = |&(index, group): &(usize, VoterSet)| {
            let names = to.names(group);
            let mut known = self.placement.groups();
            (index == 0 || is_same_change) && known.any(|own| self.names(own) == names)
        };
        let groups = to.placement.groups().enumerate();
        groups
            .take_while(is_established)
            .fold(0, |count, _| count + 1)
    }

    /// Maps `voters` to the placement of `to`, dropping nodes that are not in it or have lost data.
    pub(super) fn transfer(&self, voters: VoterSet, to: &Self) -> VoterSet {
        let same = |voter| {
            let node = self.placement.node(voter);
            let name = &self.at.view().member(node).name;
            let there = to.at.view().index_of(name)?;
            let is_same = to.at.is_same_node(there, &self.at, node);
            to.placement.voter(there).filter(|_| is_same)
        };
        voters.iter().filter_map(same).collect()
    }

    /// Marks every group of the placement as established.
    pub(super) fn establish(&mut self) {
        self.established = count(self.placement.groups());
    }

    fn names(&self, group: VoterSet) -> Vec<&str> {
        let view = self.at.view();
        let name = |voter| view.member(self.placement.node(voter)).name.as_str();
        let mut names: Vec<&str> = group.iter().map(name).collect();
        names.sort_unstable();
        names
    }
}

/// Counts the groups of a placement. There are at most two.
fn count(groups: impl Iterator<Item = VoterSet>) -> u8 {
    groups.fold(0, |groups, _| groups + 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease_record::samples::*;
    use crate::membership::configuration::view::View;

    /// Returns the position of a lease on `key` whose entry these nodes hold.
    fn held(view: &Arc<View>, key: &Key, by: &[&str]) -> Position<Arc<View>> {
        let placement = view.place(key);
        let voter = |&name: &&str| placement.voter(view.index_of(name)?);
        Position {
            at: Arc::clone(view),
            placement,
            established: count(placement.groups()),
            known: Known::vouched(by.iter().filter_map(voter).collect()),
        }
    }

    /// Returns the number of established groups, and the nodes with entries, after moving to `to`.
    fn carried(from: &Arc<View>, by: &[&str], to: &Arc<View>) -> (u8, String) {
        let key = key(0);
        let carried = held(from, &key, by).carry(Arc::clone(to), &key);
        assert_eq!(carried.placement, to.place(&key));
        (carried.established, holders(&carried))
    }

    fn holders(carried: &Position<Arc<View>>) -> String {
        assert_eq!(carried.known, Known::vouched(carried.known.seen));
        carried.names(carried.known.seen).concat()
    }

    #[test]
    fn the_same_group_counts_in_another_view() {
        let view = stable(&OLD);
        assert_eq!(carried(&view, &["b", "d"], &view), (1, "bd".into()));
        let next = stable_but(&OLD, &["c"]);
        assert_eq!(carried(&view, &["b", "d"], &next), (1, "bd".into()));
    }

    #[test]
    fn an_entry_counts_only_while_the_nonce_is_the_same() {
        let next = stable_but(&OLD, &["b", "c"]);
        assert_eq!(carried(&stable(&OLD), &OLD, &next), (1, "d".into()));
        let (from, to) = (joint(&OLD, &NEW), joint_but(&OLD, &NEW, &["a", "d"]));
        assert_eq!(carried(&from, &ALL, &to), (2, "bc".into()));
    }

    #[test]
    fn the_old_group_of_a_joint_view_is_established() {
        let next = joint(&OLD, &NEW);
        assert_eq!(carried(&stable(&OLD), &OLD, &next), (1, "bcd".into()));
        assert_eq!(next.place(&key(0)).groups().count(), 2);
    }

    #[test]
    fn either_group_of_a_joint_view_is_established_in_its_own_view() {
        let view = joint(&OLD, &NEW);
        let to_the_new = carried(&view, &["a", "c", "d"], &stable(&NEW));
        assert_eq!(to_the_new, (1, "ac".into()));
        let back_to_the_old = carried(&view, &["a", "c", "d"], &stable(&OLD));
        assert_eq!(back_to_the_old, (1, "cd".into()));
    }

    #[test]
    fn a_lease_that_missed_the_joint_view_has_no_group() {
        let view = stable(&OLD);
        assert_eq!(carried(&view, &OLD, &stable(&NEW)), (0, "bc".into()));
        let another = joint(&NEW, &["a", "b", "d"]);
        assert_eq!(carried(&view, &OLD, &another), (0, "bcd".into()));
    }

    #[test]
    fn groups_are_established_from_the_first_on() {
        // It has the second group of this one, but not the first.
        let next = joint(&NEW, &OLD);
        assert_eq!(carried(&stable(&OLD), &OLD, &next).0, 0);
    }

    #[test]
    fn nodes_that_left_and_came_back_are_new_in_the_next_change() {
        let left = joint(&OLD, &NEW);
        let back = joint_at(12, &NEW, &OLD, &["b"]);
        assert_eq!(carried(&left, &ALL, &back), (1, "acd".into()));
        assert_eq!(carried(&back, &ALL, &back), (2, "abcd".into()));
    }

    #[test]
    fn a_group_is_its_names_whatever_their_order() {
        let view = stable(&OLD);
        let mut other = topology(&OLD, 3);
        other.vnodes += 1;
        let other = Arc::new(View::stable(9, other, &nonces(&OLD, &[])).unwrap());
        let mut differently_ordered = 0;
        for key in (0..100).map(key) {
            let basis = held(&view, &key, &["b", "c"]);
            let carried = basis.carry(Arc::clone(&other), &key);
            assert_eq!(carried.established, 1, "{key}");
            assert_eq!(holders(&carried), "bc", "{key}");
            differently_ordered +=
                usize::from(basis.placement.nodes() != carried.placement.nodes());
        }
        assert!(differently_ordered > 10);
    }

    #[test]
    fn a_single_owner_counts_as_long_as_it_is_among_the_owners() {
        let all = nonces(&ALL, &[]);
        let (old, new) = (topology(&OLD, 1), topology(&NEW, 1));
        let before = Arc::new(View::stable(8, old.clone(), &nonces(&OLD, &[])).unwrap());
        let joint = Arc::new(View::joint(9, old, new.clone(), 9, &all).unwrap());
        let after = Arc::new(View::stable(10, new, &nonces(&NEW, &[])).unwrap());
        let mut moved = [0, 0];
        for key in (0..100).map(key) {
            let owner = |view: &Arc<View>| {
                let position = Position::new(Arc::clone(view), view.place(&key));
                position.names(position.placement.voters()).concat()
            };
            let (old, new) = (owner(&before), owner(&after));
            moved[usize::from(old != new)] += 1;
            let basis = held(&before, &key, &[&old]);
            let within = basis.carry(Arc::clone(&joint), &key);
            assert_eq!(within.established, 1, "{key}");
            assert_eq!(holders(&within), old, "{key}");
            let missed = basis.carry(Arc::clone(&after), &key);
            assert_eq!(missed.established, u8::from(old == new), "{key}");
            let both = held(&joint, &key, &[&old, &new]);
            let ended = both.carry(Arc::clone(&after), &key);
            assert_eq!(ended.established, 1, "{key}");
            assert_eq!(holders(&ended), new, "{key}");
        }
        assert!(moved.iter().all(|&keys| keys > 10), "{moved:?}");
    }
}
