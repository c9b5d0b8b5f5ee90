//! What has refused an attempt, and the watches and recalls that follow from it.
//!
//! A *voter* is a node of the key's replica set. The sets of voters are nested: `busy` ⊆ `reachable`
//! ⊆ `blocked`.

use std::time::Duration;

use ringlock_ring::NodeIndex;

use crate::acquire::waiting::watches::{KeysWatch, QuorumWatch};
use crate::cluster::nodes::ViewNodes;
use crate::node::{Node, Watch, WatchEvent};
use crate::proto::lease::{Holder, Key, RecallId};
use crate::proto::node::message::{CurrentHolder, NodeErrorKind};
use crate::proto::operation::machine::Refusal;
use crate::proto::operation::waiting::Obstacle;
use crate::proto::quorum::{Placement, Voter, VoterSet};
use crate::proto::time::with_slew_margin;

/// Returns the time until the server expires this holder's entry. Servers keep ringlock's entries
/// for longer than the reported TTL (N18), so a retry at that TTL would be too early.
fn free_in(holder: &CurrentHolder) -> Option<Duration> {
    let is_foreign = holder.holder.as_ref().is_some_and(Holder::is_foreign);
    if is_foreign {
        holder.remaining
    } else {
        holder.remaining.map(with_slew_margin)
    }
}

fn is_overload(refusal: &Refusal) -> bool {
    matches!(refusal, Refusal::Failed(error) if error.kind() == NodeErrorKind::Overloaded)
}

/// Returns true if the node serves no view. Only a new view changes that, and wakes every waiter.
fn serves_no_view(refusal: &Refusal) -> bool {
    matches!(refusal, Refusal::Stale(None))
}

pub(super) type StartWatch = fn(&dyn Node, &Key) -> Option<Watch>;

/// The holders that blocked an attempt, and the nodes on which they did.
#[derive(Debug)]
pub(crate) struct Conflict {
    placement: Placement,
    /// Voters that are not known to be free.
    blocked: VoterSet,
    /// Blocked voters where another client holds the key.
    busy: VoterSet,
    /// Blocked voters that would help if they became free. Voters that failed, or
    /// that serve another view, do not count.
    reachable: VoterSet,
    /// The routers whose lease may be idle, each with the voter that reported it.
    owners: Vec<(Voter, RecallId)>,
    pub(crate) obstacle: Obstacle,
}

impl Conflict {
    /// Creates the conflict from an attempt's `refusals` and the number of nodes that `granted` it.
    pub(crate) fn from_refusals(
        placement: &Placement,
        granted: usize,
        refusals: &[(NodeIndex, Refusal)],
    ) -> Self {
        let voters = |is_meant: fn(&Refusal) -> bool| -> VoterSet {
            let meant = refusals.iter().filter(|(_, refusal)| is_meant(refusal));
            meant
                .filter_map(|(node, _)| placement.voter(*node))
                .collect()
        };
        let (refused, busy) = (voters(|_| true), voters(is_busy));
        // Only the number of grants is known, so a silent node cannot be told from one that
        // granted. Assume that all are blocked, or the waiter could wake without a free quorum.
        let have_all_answered = refused.len() + granted == placement.voters().len();
        let blocked = if have_all_answered {
            refused
        } else {
            placement.voters()
        };
        let reachable = blocked.minus(refused.minus(busy));
        let owners = owners(placement, refusals);
        let all = || refusals.iter().map(|(_, refusal)| refusal);
        let expiries = all().filter_map(|refusal| match refusal {
            Refusal::Busy(holder) => free_in(holder.as_ref()?),
            _ => None,
        });
        let obstacle = Obstacle {
            is_contention: !busy.is_empty() && !placement.is_blocked_by(blocked.minus(reachable)),
            are_readers: all().any(is_blocked_by_readers),
            may_be_idle: !owners.is_empty(),
            was_split: granted > 0,
            needs_long_backoff: all()
                .any(|it| is_overload(it) || busy.is_empty() && serves_no_view(it)),
            free_in: expiries.min(),
        };
        Self {
            placement: *placement,
            blocked,
            busy,
            reachable,
            owners,
            obstacle,
        }
    }

    /// Returns the conflict that a waiter assumes without an attempt: no node is known to be free.
    pub(super) fn everywhere(placement: &Placement) -> Self {
        Self::from_refusals(placement, 0, &[])
    }

    /// Watches for `needed` of `keys` to become free, or all of them. Returns `None` if too few can
    /// be watched.
    pub(super) fn watch(
        &self,
        view_nodes: &ViewNodes,
        keys: &[Key],
        needed: u16,
        start: StartWatch,
    ) -> Option<KeysWatch> {
        let watch = |key| self.watch_one(view_nodes, key, start);
        let watches: Vec<_> = keys.iter().filter_map(watch).collect();
        let needed = keys.len().min(needed.into());
        (watches.len() >= needed).then_some(KeysWatch {
            watches,
            needed,
            event: WatchEvent::Free,
        })
    }

    /// Watches every blocked node that could be part of a quorum. Watching a bare majority is not
    /// enough, because a node may keep an orphaned entry. Returns `None` if too few nodes can be
    /// watched.
    fn watch_one(
        &self,
        view_nodes: &ViewNodes,
        key: &Key,
        start: StartWatch,
    ) -> Option<QuorumWatch> {
        debug_assert!(self.reachable.minus(self.blocked).is_empty());
        let mut watching = QuorumWatch {
            placement: self.placement,
            blocked: self.blocked,
            watches: Vec::new(),
            has_changed: false,
        };
        let mut rest = self.blocked;
        for voter in self.reachable.iter() {
            let node = &view_nodes.handle(self.placement.node(voter)).node;
            if let Some(watch) = start(&**node, key) {
                watching.watches.push((voter, watch));
                rest = rest.without(voter);
            }
        }
        let is_enough = !self.placement.is_blocked_by(rest);
        (is_enough && !watching.watches.is_empty()).then_some(watching)
    }

    /// Asks the routers whose lease may be idle to release it (I4).
    pub(super) fn recall(&self, view_nodes: &ViewNodes, keys: &[Key]) {
        for &(voter, owner) in &self.owners {
            let node = &view_nodes.handle(self.placement.node(voter)).node;
            keys.iter().for_each(|key| node.recall(owner, key));
        }
    }

    /// Writes waiter hints (O10), so that holders also learn of a waiter that polls.
    pub(super) fn write_waiter_hints(&self, view_nodes: &ViewNodes, keys: &[Key]) {
        for voter in self.busy.iter() {
            let node = &view_nodes.handle(self.placement.node(voter)).node;
            keys.iter().for_each(|key| node.want(key));
        }
    }
}

fn is_busy(refusal: &Refusal) -> bool {
    matches!(refusal, Refusal::Busy(_))
}

fn is_blocked_by_readers(refusal: &Refusal) -> bool {
    let Refusal::Busy(Some(holder)) = refusal else {
        return false;
    };
    holder.holder.as_ref().is_some_and(Holder::is_shared)
}

/// Returns the routers to recall the key from, each with the voter that reported it.
fn owners(placement: &Placement, refusals: &[(NodeIndex, Refusal)]) -> Vec<(Voter, RecallId)> {
    let owner = |(node, refusal): &(NodeIndex, Refusal)| {
        let Refusal::Busy(Some(holder)) = refusal else {
            return None;
        };
        let owner = holder.holder.as_ref().and_then(Holder::recall_id)?;
        Some((placement.voter(*node)?, owner))
    };
    refusals.iter().filter_map(owner).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test panics where it fails")]

    use std::pin::Pin;
    use std::sync::Arc;
    use std::task::{Context, Poll};

    use super::*;
    use crate::node::Watchers;
    use crate::proto::node::message::{FenceCounterId, NodeError};

    fn busy(node: u16) -> (NodeIndex, Refusal) {
        let holder = CurrentHolder {
            holder: None,
            remaining: Some(Duration::from_millis(u64::from(node) + 5)),
        };
        (NodeIndex::new(node), Refusal::Busy(Some(holder)))
    }

    fn down(node: u16) -> (NodeIndex, Refusal) {
        let error = NodeError::new(NodeErrorKind::Timeout, "");
        (NodeIndex::new(node), Refusal::Failed(error))
    }

    /// The watches of one key after a failed attempt, with one watch list per node.
    struct WatchedNodes {
        lists: Vec<(Voter, Arc<Watchers>)>,
        watching: QuorumWatch,
        key: Key,
    }

    impl WatchedNodes {
        fn open(nodes: u16, granted: usize, refusals: &[(NodeIndex, Refusal)]) -> Self {
            let nodes: Vec<NodeIndex> = (0..nodes).map(NodeIndex::new).collect();
            let placement = Placement::stable(FenceCounterId::SINGLE, &nodes);
            let conflict = Conflict::from_refusals(&placement, granted, refusals);
            let key = Key::new("k").unwrap();
            let mut watched = Self {
                lists: Vec::new(),
                watching: QuorumWatch {
                    placement,
                    blocked: conflict.blocked,
                    watches: Vec::new(),
                    has_changed: false,
                },
                key,
            };
            for voter in conflict.reachable.iter() {
                let list = Arc::new(Watchers::default());
                let (watch, is_first) = list.add(&watched.key).unwrap();
                assert!(is_first);
                watched.watching.watches.push((voter, watch));
                watched.lists.push((voter, list));
            }
            watched
        }

        /// Reports `event` from `node`, and polls the watches.
        fn notify(&mut self, node: usize, event: WatchEvent) -> Poll<WatchEvent> {
            let list = self.lists.iter().find(|(voter, _)| voter.get() == node);
            list.unwrap().1.notify(&self.key, event);
            self.poll_once()
        }

        fn poll_once(&mut self) -> Poll<WatchEvent> {
            let mut context = Context::from_waker(std::task::Waker::noop());
            Pin::new(&mut self.watching).poll(&mut context)
        }
    }

    #[test]
    fn a_single_node_is_enough_for_itself() {
        for event in [WatchEvent::Free, WatchEvent::Changed, WatchEvent::Lost] {
            let mut watched = WatchedNodes::open(1, 0, &[busy(0)]);
            assert!(watched.poll_once().is_pending());
            assert_eq!(watched.notify(0, event), Poll::Ready(event));
        }
    }

    #[test]
    fn a_majority_must_be_free() {
        // The third node has not answered: it may be held as well.
        let mut watched = WatchedNodes::open(3, 0, &[busy(0), busy(2)]);
        assert!(watched.notify(0, WatchEvent::Free).is_pending());
        assert_eq!(
            watched.notify(2, WatchEvent::Changed),
            Poll::Ready(WatchEvent::Changed)
        );
        // The second node is known to be free.
        let mut watched = WatchedNodes::open(3, 1, &[busy(0), busy(2)]);
        assert_eq!(
            watched.notify(2, WatchEvent::Free),
            Poll::Ready(WatchEvent::Free)
        );
        // The second node is known to be down.
        let mut watched = WatchedNodes::open(3, 0, &[busy(0), down(1), busy(2)]);
        assert!(watched.notify(0, WatchEvent::Changed).is_pending());
        assert_eq!(
            watched.notify(2, WatchEvent::Changed),
            Poll::Ready(WatchEvent::Changed)
        );
    }

    /// A dead client's entry stays on one of three nodes, in any order of answers.
    #[test]
    fn a_leftover_on_a_minority_is_waited_around() {
        for leftover in 0..3 {
            for silent in 0..3 {
                let answers: Vec<_> = (0..3).filter(|&node| node != silent).map(busy).collect();
                let mut watched = WatchedNodes::open(3, 0, &answers);
                let mut others = (0..3).filter(|&node| node != leftover);
                assert!(
                    watched
                        .notify(others.next().unwrap(), WatchEvent::Changed)
                        .is_pending()
                );
                let last = watched.notify(others.next().unwrap(), WatchEvent::Changed);
                assert_eq!(
                    last,
                    Poll::Ready(WatchEvent::Changed),
                    "{leftover} {silent}"
                );
            }
        }
    }

    #[test]
    fn a_key_that_cannot_become_free_is_given_up() {
        let mut watched = WatchedNodes::open(3, 0, &[busy(0), down(1), busy(2)]);
        assert_eq!(
            watched.notify(0, WatchEvent::Lost),
            Poll::Ready(WatchEvent::Lost)
        );
        // The second has not answered: it may be free.
        let mut watched = WatchedNodes::open(3, 0, &[busy(0), busy(2)]);
        assert!(watched.notify(0, WatchEvent::Lost).is_pending());
        assert_eq!(
            watched.notify(1, WatchEvent::Lost),
            Poll::Ready(WatchEvent::Lost)
        );
        let mut watched = WatchedNodes::open(5, 0, &[busy(0), busy(1), busy(2), busy(3)]);
        assert!(watched.notify(0, WatchEvent::Lost).is_pending());
        assert!(watched.notify(1, WatchEvent::Free).is_pending());
        assert!(watched.notify(2, WatchEvent::Free).is_pending());
        assert_eq!(
            watched.notify(3, WatchEvent::Free),
            Poll::Ready(WatchEvent::Free)
        );
    }

    #[test]
    fn the_first_entry_to_expire_counts() {
        let placement = Placement::stable(FenceCounterId::SINGLE, &[1, 2, 3].map(NodeIndex::new));
        let conflict = Conflict::from_refusals(&placement, 0, &[busy(3), busy(2), down(1)]);
        assert_eq!(
            conflict.obstacle.free_in,
            Some(with_slew_margin(Duration::from_millis(7)))
        );
    }

    #[test]
    fn a_watch_that_is_dropped_is_off_the_list() {
        let list = Arc::new(Watchers::default());
        let key = Key::new("k").unwrap();
        let (one, _) = list.add(&key).unwrap();
        let (two, is_first) = list.add(&key).unwrap();
        assert!(!is_first);
        drop(one);
        assert!(list.contains(&key));
        drop(two);
        assert!(list.is_empty());
    }
}
