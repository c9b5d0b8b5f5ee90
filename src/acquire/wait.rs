//! Decides when to retry an acquire that another holder or an outage has blocked.
//!
//! Waiting processes form a FIFO queue (`fifo.rs`). This module paces the head of that queue, and
//! every waiter that competes without one. Rule numbers refer to `docs/PROTOCOL.md`.
//!
//! # States
//!
//! - **Watching**: the nodes notify the waiter when the key changes. The wait ends when a quorum
//!   may be free, the holder's entry expires, or a periodic retry is due.
//! - **Rereading**: a waiter that has lost a race for the key reads it again before the next
//!   attempt, because a read is cheaper than a failed attempt. The head of a queue skips this.
//! - **Polling**: the waiter sleeps for a random backoff. It does so if the caller set a retry
//!   schedule, too few nodes can be watched, or the watches were lost.
//!
//! # Invariants
//!
//! - Notifications decide when to attempt, never who gets the lock (O10). Every wait between
//!   attempts has a timer, so a lost notification only costs time.
//! - A newer view or a shutdown interrupts a watch or a polling pause.
//! - In a conflict, the sets of voters are nested: `busy` ⊆ `reachable` ⊆ `blocked`. A
//!   *voter* is a node of the key's replica set.
//!
//! # Lock order
//!
//! All state belongs to one call. This module holds no mutex when it calls a node.

mod watches;

use std::pin::pin;
use std::time::Duration;

use ringlock_ring::NodeIndex;

pub(super) use self::watches::KeysWatch;
use self::watches::QuorumWatch;
use crate::clock;
use crate::cluster::nodes::ViewNodes;
use crate::lease::fairness::MAX_FREE_READS;
use crate::node::{Node, Watch, WatchEvent};
use crate::proto::backoff::Backoff;
use crate::proto::lease::{Holder, Key, RecallId};
use crate::proto::node::message::{CurrentHolder, NodeErrorKind};
use crate::proto::operation::machine::Refusal;
use crate::proto::quorum::{Placement, Voter, VoterSet};
use crate::proto::time::{Instant, with_slew_margin};
use crate::runtime::lifecycle::Lifecycle;

/// The maximum time between attempts while watching, because a watch may fail silently. Jitter
/// shortens it by up to a quarter, so that waiters do not all retry at once.
const WATCH_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The maximum time between attempts if the lease may be idle. A recall can be lost, so each retry
/// repeats it (I4).
const RECALL_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum time between attempts while readers hold the key. A writer's intent, which keeps new
/// readers out, lasts one second and is renewed after half of that (W2).
const INTENT_RENEWAL_INTERVAL: Duration = Duration::from_millis(333);

/// A server reports the remaining time in whole milliseconds. The entry is gone
/// when the next millisecond has begun.
const EXPIRY_MARGIN: Duration = Duration::from_millis(1);

/// The shortest `retry_delay`: a shorter one would only load the nodes.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(5);

/// The shortest pause between two attempts that no notification triggered.
const MIN_POLL_DELAY: Duration = Duration::from_millis(1);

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

/// Returns how long a waiter that hears nothing waits for its next attempt.
pub(super) fn unprompted_retry_delay() -> Duration {
    with_jitter(WATCH_RETRY_INTERVAL)
}

fn with_jitter(longest: Duration) -> Duration {
    longest.mul_f64(1.0 - fastrand::f64() / 4.0)
}

fn is_overload(refusal: &Refusal) -> bool {
    matches!(refusal, Refusal::Failed(error) if error.kind() == NodeErrorKind::Overloaded)
}

/// Returns true if the node serves no view. Only a new view changes that, and wakes every waiter.
fn serves_no_view(refusal: &Refusal) -> bool {
    matches!(refusal, Refusal::Stale(None))
}

type StartWatch = fn(&dyn Node, &Key) -> Option<Watch>;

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
    /// An upper bound on the time until the first blocking entry expires.
    free_in: Option<Duration>,
    /// The routers whose lease may be idle, each with the voter that reported it.
    owners: Vec<(Voter, RecallId)>,
    /// Whether some nodes granted the attempt, which may have blocked other clients (split vote).
    was_split: bool,
    /// Whether to back off for longer: nodes were overloaded, or nobody holds the key and nodes
    /// serve no view. Fast retries would only add load.
    needs_long_backoff: bool,
    /// Whether readers, or the intent of a writer that waits for them, block the key.
    is_shared: bool,
    /// How many of the watched keys must become free. A call for several permits needs several.
    needed: usize,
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
        Self {
            placement: *placement,
            blocked,
            busy,
            reachable: blocked.minus(refused.minus(busy)),
            free_in: refusals
                .iter()
                .filter_map(|(_, refusal)| match refusal {
                    Refusal::Busy(holder) => free_in(holder.as_ref()?),
                    _ => None,
                })
                .min(),
            owners: owners(placement, refusals),
            was_split: granted > 0,
            needed: 1,
            needs_long_backoff: refusals.iter().any(|(_, refusal)| {
                is_overload(refusal) || busy.is_empty() && serves_no_view(refusal)
            }),
            is_shared: refusals
                .iter()
                .any(|(_, refusal)| is_blocked_by_readers(refusal)),
        }
    }

    /// Returns the conflict that a waiter assumes without an attempt.
    pub(super) fn busy_everywhere(placement: &Placement) -> Self {
        Self {
            busy: placement.voters(),
            ..Self::from_refusals(placement, 0, &[])
        }
    }

    /// Makes the waiter wait until this many of its keys are free, or all of them.
    pub(super) fn set_needed(&mut self, keys: u16) {
        self.needed = keys.into();
    }

    /// Makes the waiter try again within `delay`, even if it is not notified.
    pub(super) fn retry_within(&mut self, delay: Duration) {
        self.free_in = Some(self.free_in.map_or(delay, |free_in| free_in.min(delay)));
    }

    /// Returns true if other holders, and not an outage, have blocked the attempt.
    pub(super) fn is_contention(&self) -> bool {
        let out_of_reach = self.blocked.minus(self.reachable);
        !self.busy.is_empty() && !self.placement.is_blocked_by(out_of_reach)
    }

    /// Waits until `keys` may be free, and `free_reads` reads have confirmed that. Returns
    /// [`WatchEvent::Free`] if they were free from the start, and `None` if they cannot be watched.
    pub(super) async fn until_free(
        &self,
        view_nodes: &ViewNodes,
        keys: &[Key],
        free_reads: u32,
    ) -> Option<WatchEvent> {
        let event = self.freed(view_nodes, keys, self.watch(view_nodes, keys)?, free_reads);
        Some(event.await).filter(|&event| event != WatchEvent::Lost)
    }

    /// Watches for enough of `keys` to become free. Returns `None` if too few can be watched.
    fn watch(&self, view_nodes: &ViewNodes, keys: &[Key]) -> Option<KeysWatch> {
        self.watch_with(view_nodes, keys, |node, key| node.watch(key))
    }

    /// Watches for enough different `permits` to be free or released, each at least once (U10).
    pub(super) fn watch_turnover(
        &self,
        view_nodes: &ViewNodes,
        permits: &[Key],
    ) -> Option<KeysWatch> {
        self.watch_with(view_nodes, permits, |node, permit| node.observe(permit))
    }

    /// Returns how long a waiter that hears nothing waits for its next attempt.
    pub(super) fn retry_delay(&self) -> Duration {
        let delay = unprompted_retry_delay();
        self.free_in
            .map_or(delay, |free_in| delay.min(free_in + EXPIRY_MARGIN))
    }

    fn watch_with(
        &self,
        view_nodes: &ViewNodes,
        keys: &[Key],
        start: StartWatch,
    ) -> Option<KeysWatch> {
        let watch = |key| self.watch_one(view_nodes, key, start);
        let watches: Vec<_> = keys.iter().filter_map(watch).collect();
        let needed = self.needed.min(keys.len());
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
        // Overloaded or unreachable nodes get no further requests.
        if !self.is_contention() {
            return None;
        }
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

    /// Returns true if the blocking lease may be idle: retained by its process, but not in use.
    pub(crate) fn may_be_idle(&self) -> bool {
        !self.owners.is_empty()
    }

    /// Returns true if readers, or the intent of a writer that waits for them, block the key.
    pub(crate) fn are_readers(&self) -> bool {
        self.is_shared
    }

    /// Asks the routers whose lease may be idle to release it (I4).
    fn recall(&self, view_nodes: &ViewNodes, keys: &[Key]) {
        for &(voter, owner) in &self.owners {
            let node = &view_nodes.handle(self.placement.node(voter)).node;
            keys.iter().for_each(|key| node.recall(owner, key));
        }
    }

    /// Writes waiter hints (O10), so that holders also learn of a waiter that polls.
    fn write_waiter_hints(&self, view_nodes: &ViewNodes, keys: &[Key]) {
        for voter in self.busy.iter() {
            let node = &view_nodes.handle(self.placement.node(voter)).node;
            keys.iter().for_each(|key| node.want(key));
        }
    }

    /// Waits until a key may be free, and the given number of consecutive reads have found it free.
    async fn freed(
        &self,
        view_nodes: &ViewNodes,
        keys: &[Key],
        mut watching: KeysWatch,
        free_reads: u32,
    ) -> WatchEvent {
        let mut seen = WatchEvent::Free;
        let mut to_go = free_reads;
        loop {
            let event = watching.await;
            match event {
                WatchEvent::Lost => return WatchEvent::Lost,
                WatchEvent::Changed => {
                    seen = WatchEvent::Changed;
                    to_go = free_reads;
                }
                WatchEvent::Free => to_go = to_go.saturating_sub(1),
            }
            if to_go == 0 {
                return seen;
            }
            watching = match self.watch(view_nodes, keys) {
                Some(watching) => watching,
                None => return WatchEvent::Lost,
            };
            if event == WatchEvent::Changed {
                // I4: the owner may have retained a new lease, which the last recall does not
                // cover.
                self.recall(view_nodes, keys);
            }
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

/// The pauses between the attempts of one acquire.
#[derive(Debug, Default)]
pub(crate) struct RetryPacer {
    /// The maximum pause, if the caller set one. Disables watching.
    retry_delay: Option<Duration>,
    /// Whether the caller limited the number of attempts. Disables watching.
    is_counted: bool,
    /// Consecutive attempts that no notification triggered.
    polled_attempts: u32,
    /// Consecutive attempts that failed although the key looked free.
    futile_attempts: u32,
    /// The event that triggered the last attempt.
    last_event: Option<WatchEvent>,
    /// Whether to reread the key before an attempt, because this waiter has lost a race for it.
    reads_first: bool,
}

impl RetryPacer {
    pub(crate) fn new(retry_delay: Option<Duration>, is_counted: bool) -> Self {
        Self {
            retry_delay,
            is_counted,
            ..Self::default()
        }
    }

    /// Waits until another attempt at one of `keys` may win, after one that `conflict`
    /// blocked. Returns false if that is not before `deadline`.
    pub(crate) async fn wait(
        &mut self,
        life: &Lifecycle,
        view_nodes: &ViewNodes,
        keys: &[Key],
        conflict: &Conflict,
        deadline: Option<Instant>,
    ) -> bool {
        // A newer view may move the key to other nodes. Register before checking, or a view change
        // or shutdown between the two steps would be missed.
        let mut left = pin!(view_nodes.view_changed.notified());
        left.as_mut().enable();
        if view_nodes.is_superseded() || life.check().is_err() {
            return true;
        }
        let free_at = conflict
            .free_in
            .map(|free_in| clock::now() + free_in + EXPIRY_MARGIN);
        let is_watched = self.retry_delay.is_none() && !self.is_counted;
        if is_watched && let Some(watching) = conflict.watch(view_nodes, keys) {
            // I4: recall only after starting the watch, so that the watch sees the release.
            conflict.recall(view_nodes, keys);
            // W9: do not reread. A key that is reserved by a writer's intent still exists, although
            // that writer can acquire it.
            let free_reads = if conflict.is_shared {
                0
            } else {
                self.required_free_reads()
            };
            let freed = async {
                tokio::select! {
                    biased;
                    event = conflict.freed(view_nodes, keys, watching, free_reads) => event,
                    () = left.as_mut() => WatchEvent::Changed,
                }
            };
            let event = self
                .wait_for_event(conflict, pin!(freed), free_at, deadline)
                .await;
            if event != Some(WatchEvent::Lost) {
                return deadline.is_none_or(|deadline| clock::now() < deadline);
            }
        }
        // Fall back to polling. Without a hint (O10), a process that keeps reacquiring the key
        // would see no reason to yield.
        conflict.write_waiter_hints(view_nodes, keys);
        conflict.recall(view_nodes, keys);
        self.polled_attempts += 1;
        let retry_delay = self.retry_delay.map(|delay| delay.max(MIN_RETRY_DELAY));
        let bounds = match retry_delay {
            Some(delay) => Backoff {
                base: delay,
                cap: delay,
            },
            None if conflict.needs_long_backoff => Backoff::OVERLOAD,
            None => Backoff::CONTENTION,
        };
        let pause = bounds
            .wait(self.polled_attempts, fastrand::u32(..))
            .max(MIN_POLL_DELAY);
        let resume = clock::now() + pause;
        let resume = free_at.map_or(resume, |free_at| resume.min(free_at));
        if deadline.is_some_and(|deadline| resume >= deadline) {
            return false;
        }
        tokio::select! {
            biased;
            () = left => {}
            () = clock::sleep_until(resume) => {}
        }
        true
    }

    /// Makes the next attempt follow its notification at once. The head of a queue has no other
    /// waiters to leave a chance to.
    pub(super) fn stop_reading_first(&mut self) {
        self.reads_first = false;
        self.last_event
            .take_if(|event| *event == WatchEvent::Changed);
    }

    /// Returns how many consecutive reads must find the key free before the next attempt.
    fn required_free_reads(&mut self) -> u32 {
        self.reads_first |= self.last_event == Some(WatchEvent::Changed);
        if self.reads_first {
            fastrand::u32(1..=MAX_FREE_READS)
        } else {
            0
        }
    }

    /// Waits for a notification from `freed`. Returns `None` if the holder's expiry, the deadline
    /// or the periodic retry comes first.
    async fn wait_for_event(
        &mut self,
        conflict: &Conflict,
        freed: impl Future<Output = WatchEvent>,
        free_at: Option<Instant>,
        deadline: Option<Instant>,
    ) -> Option<WatchEvent> {
        let began = clock::now();
        let longest = if conflict.is_shared {
            INTENT_RENEWAL_INTERVAL
        } else if conflict.may_be_idle() {
            RECALL_RETRY_INTERVAL
        } else {
            WATCH_RETRY_INTERVAL
        };
        let retry_at = began + with_jitter(longest);
        let until = [free_at, deadline].into_iter().flatten();
        let until = until.fold(retry_at, Instant::min);
        // G9: back off at random. After a split vote, all contenders are notified at once and would
        // collide again. A client that reads from another server than it writes to always finds the
        // key free, and would spin.
        let is_futile = conflict.was_split || self.last_event == Some(WatchEvent::Free);
        self.futile_attempts = if is_futile {
            self.futile_attempts + 1
        } else {
            0
        };
        let not_before = match self.futile_attempts {
            0 => began,
            futile_wakeups => began + Backoff::SPLIT.wait(futile_wakeups, fastrand::u32(..)),
        };
        self.last_event = clock::within(Some(until), freed).await;
        if self.last_event != Some(WatchEvent::Lost) {
            self.polled_attempts = 0;
            clock::sleep_until(not_before.min(until)).await;
        }
        self.last_event
    }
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
            conflict.free_in,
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
