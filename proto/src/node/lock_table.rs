//! The executable specification of a node.
//!
//! The in-memory node, the simulator and the model checker run this table directly. Differential
//! tests compare the Redis node's replies and state with it. Each request is one atomic step.
//!
//! # States
//!
//! The *incarnation* identifies the server's data set, and changes on a restart or failover. The
//! *nonce* identifies one period of membership, and views list it. A node is in one of three states
//! (O8):
//!
//! - **Absent:** the node has no nonce, or its state was stamped by another incarnation. It may
//!   have lost locks that clients still hold. QUARANTINE gives it a new nonce.
//! - **Quarantined:** the node has a nonce but serves no view. It stays here until it receives an
//!   ADOPT for that nonce. The sender, not the node, enforces the wait for lost leases to expire,
//!   normally `max_ttl + view_lease` (M2, T3).
//! - **Serving:** the node has adopted a view. QUARANTINE or SEAL returns it to quarantine.
//!
//! # Invariants
//!
//! Requests may arrive late. In whatever order they are executed:
//!
//! - A node grants, extends and votes only under exactly the view that it serves (N1, N11).
//! - Under one nonce, the epoch only increases (N12).
//! - Under one view, the fence counters and the promised ballot never decrease (N2, N11).
//! - No ACQUIRE or EXTEND moves an entry's expiry earlier (N6).
//! - Lock entries survive view changes and quarantine (N9).

mod entry;
mod member;
mod permits;

use std::collections::BTreeMap;
use std::sync::Arc;

use self::member::Member;
use crate::lease::{Key, Permit, Token, Ttl};
use crate::membership::numbering::stores_range;
use crate::membership::planned_restart::seal::seal_ballot;
use crate::node::lock_table::entry::{Entry, ExtendResult, Hold};
use crate::node::lossy::COUNTER_BASE;
use crate::node::message::{
    Accepted, Ballot, FenceCounterId, IfMissing, Incarnation, NodeState, NodeStatus, Nonce,
    PriorState, Reply, Request, Swap, ViewId,
};
use crate::node::timer_table::{TimerReport, TimerTable, TimerUpdate};
use crate::time::Instant;

/// The table is swept when it has grown to twice its size after the last sweep, plus this many
/// entries.
const SWEEP_SLACK: usize = 64;

/// The state of one node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LockTable {
    incarnation: Incarnation,
    member: Option<Member>,
    serving: Option<ViewId>,
    counters: BTreeMap<FenceCounterId, u64>,
    entries: BTreeMap<Key, Entry>,
    sweep_at: usize,
}

impl LockTable {
    /// Creates an empty node. The node is *absent* and grants nothing.
    pub fn new(incarnation: impl Into<Incarnation>) -> Self {
        Self {
            incarnation: incarnation.into(),
            member: None,
            serving: None,
            counters: BTreeMap::new(),
            entries: BTreeMap::new(),
            sweep_at: SWEEP_SLACK,
        }
    }

    /// Restarts the server as `incarnation`, with its data kept.
    pub fn restart(&mut self, incarnation: impl Into<Incarnation>) {
        self.incarnation = incarnation.into();
    }

    /// Deletes `key` outside the protocol.
    pub fn delete(&mut self, key: &Key) {
        self.entries.remove(key);
    }

    /// Simulates a write from outside the protocol: removes the expiry of `key` like PERSIST, or
    /// creates an entry without an expiry like SET without PX. Readers have individual expiries and
    /// are unaffected.
    pub fn persist(&mut self, now: Instant, key: &Key, token: &Token) {
        match self.entry(now, key) {
            Some(Entry::Exclusive(hold)) => hold.expires = None,
            Some(Entry::Shared(_)) => {}
            None => {
                let hold = Hold {
                    token: token.clone(),
                    expires: None,
                };
                self.entries.insert(key.clone(), Entry::Exclusive(hold));
            }
        }
    }

    /// Creates the entry and returns true if `key` is free. This is the first step of an ACQUIRE
    /// that is sent as separate commands (E1).
    pub fn set_if_free(&mut self, now: Instant, key: &Key, token: &Token, ttl: Ttl) -> bool {
        let is_free = self.entry(now, key).is_none();
        if is_free {
            self.insert(now, key, token, ttl);
        }
        is_free
    }

    /// Increments the counter `slot` by `count`, raises it to at least `floor`, and returns the new
    /// value. This is the second step of an ACQUIRE that is sent as separate commands.
    pub fn advance_counter(&mut self, slot: FenceCounterId, floor: u64, count: u16) -> u64 {
        let last = self.counters.get(&slot).copied().unwrap_or(0);
        let counter = (last + u64::from(count)).max(floor);
        self.counters.insert(slot, counter);
        counter
    }

    /// Returns true if `key` is held at `now`. A waiting writer does not count as a holder.
    pub fn is_held(&self, key: &Key, now: Instant) -> bool {
        let entry = self.entries.get(key);
        entry.is_some_and(|entry| entry.holders(now).next().is_some())
    }

    /// Returns true if a waiter should retry at `now`: `key` is free, or is held by readers with no
    /// writer's intent (W9).
    pub fn is_open(&self, key: &Key, now: Instant) -> bool {
        let entry = self.entries.get(key);
        entry.is_none_or(|entry| entry.is_open(now))
    }

    /// Returns true if a waiting writer's intent blocks new readers of `key` at `now`.
    pub fn is_reserved(&self, key: &Key, now: Instant) -> bool {
        let entry = self.entries.get(key);
        entry.is_some_and(|entry| entry.is_reserved(now))
    }

    /// Returns the key, token and expiry of every holder at `now`, ordered by key.
    pub fn live(&self, now: Instant) -> impl Iterator<Item = (&Key, &Token, Option<Instant>)> {
        self.entries.iter().flat_map(move |(key, entry)| {
            let holders = entry.holders(now);
            holders.map(move |(token, end)| (key, token, end))
        })
    }

    /// Returns the token and expiry of every holder of `key` at `now`.
    pub fn holders(
        &self,
        key: &Key,
        now: Instant,
    ) -> impl Iterator<Item = (&Token, Option<Instant>)> {
        let entry = self.entries.get(key).into_iter();
        entry.flat_map(move |entry| entry.holders(now))
    }

    /// Returns the fence counters that have been used under the current view.
    pub fn counters(&self) -> impl Iterator<Item = (FenceCounterId, u64)> + '_ {
        self.counters.iter().map(|(&slot, &count)| (slot, count))
    }

    /// Drops expired entries. The table also does so by itself from time to time.
    pub fn sweep(&mut self, now: Instant) {
        self.entries.retain(|_, entry| entry.expire(now));
        self.sweep_at = 2 * self.entries.len() + SWEEP_SLACK;
    }

    /// Executes one request at `now`.
    #[expect(clippy::too_many_lines, reason = "one arm for each request")]
    pub fn apply(&mut self, now: Instant, request: &Request) -> Reply {
        match request {
            Request::Acquire {
                view,
                key,
                token,
                ttl,
                slot,
                floor,
                count,
            } => self.if_serving(*view, |table| {
                table.acquire(now, (key, token), *ttl, (*slot, *floor, *count))
            }),
            Request::AcquireAny(any) => {
                self.if_serving(any.view, |table| table.acquire_any(now, any))
            }
            Request::Extend {
                view,
                key,
                token,
                ttl,
                slot,
                floor,
                if_missing,
            } => self.if_serving(*view, |table| {
                table.extend(now, (key, token), *ttl, (*slot, *floor), *if_missing)
            }),
            Request::Swap(swap) => self.swap(now, swap),
            // N7: no view check. Deleting the caller's own entry is always safe, and refusing would
            // leave the key locked after a view change.
            Request::Release { key, token } => self.release(now, key, token),
            Request::Expire { key, token, after } => {
                (self.entry(now, key)).map_or(Reply::Missing, |it| it.end_at(token, now + *after))
            }
            Request::Inspect { view, key } => self.if_serving(*view, |table| {
                Reply::Holder(table.entry(now, key).map(|entry| entry.current_holder(now)))
            }),
            Request::Status => Reply::Status(self.status()),
            Request::Document => Reply::Document(self.document()),
            Request::PriorState => Reply::PriorState(self.prior_state(now)),
            Request::Timers { view, update } => self.timers(now, *view, update),
            Request::Quarantine {
                expected_nonce,
                expected_view,
                nonce,
            } => self.quarantine(now, expected_nonce.as_ref(), *expected_view, nonce),
            Request::QuarantineWithView {
                expected_nonce,
                expected_view,
                nonce,
                epoch,
                document,
            } => self.quarantine_with_view(
                now,
                (expected_nonce.as_ref(), *expected_view),
                nonce,
                (*epoch, document),
            ),
            Request::Seal {
                view,
                expected,
                nonce,
            } => self.seal(now, *view, expected, nonce),
            Request::Prepare { view, ballot } => self.prepare(*view, *ballot),
            Request::Accept {
                view,
                ballot,
                next,
                document,
            } => self.accept(*view, *ballot, *next, document),
            Request::Adopt {
                view,
                document,
                nonce,
            } => self.adopt(*view, document, nonce),
            Request::Restamp { expected } => self.restamp(expected),
        }
    }

    fn if_serving(&mut self, view: ViewId, act: impl FnOnce(&mut Self) -> Reply) -> Reply {
        // N1: under another view, the key may belong to other nodes. A node without a view may have
        // lost the current holder's entry. In both cases a grant could create a second holder.
        match self.status().standing() {
            NodeState::Serving(serving) if serving == view => act(self),
            NodeState::Serving(serving) => Reply::Stale(Some(serving)),
            NodeState::Absent | NodeState::Quarantined => Reply::Stale(None),
        }
    }

    /// Executes ACQUIRE. The counter advances even if the key is busy (N2), so that a batch needs
    /// only one increment. Gaps between fences are harmless.
    fn acquire(
        &mut self,
        now: Instant,
        (key, token): (&Key, &Token),
        ttl: Ttl,
        (slot, floor, count): (FenceCounterId, u64, u16),
    ) -> Reply {
        let counter = self.advance_counter(slot, floor, count);
        match self.entry(now, key) {
            Some(entry) => {
                if entry.try_acquire(now, token, now + ttl.get()) {
                    Reply::Granted { counter }
                } else {
                    Reply::Busy(entry.current_holder(now))
                }
            }
            None => {
                self.insert(now, key, token, ttl);
                Reply::Granted { counter }
            }
        }
    }

    fn extend(
        &mut self,
        now: Instant,
        (key, token): (&Key, &Token),
        ttl: Ttl,
        (slot, floor): (FenceCounterId, u64),
        if_missing: IfMissing,
    ) -> Reply {
        let heals = if_missing == IfMissing::Recreate;
        let own = match self.entry(now, key) {
            Some(entry) => match entry.extend(token, now + ttl.get(), heals) {
                ExtendResult::Excluded => return Reply::Lost(Some(entry.current_holder(now))),
                own => own,
            },
            None if heals => {
                self.insert(now, key, token, ttl);
                ExtendResult::Made
            }
            None => ExtendResult::Absent,
        };
        // N4, N5: only a token that has the entry raises the counter. A write-back relies on this
        // to prove that no other client was granted the key here (G5).
        if own == ExtendResult::Absent {
            return Reply::Lost(None);
        }
        let count = self.counters.get(&slot).copied().unwrap_or(0);
        let counter = count.max(floor);
        if counter > count {
            self.counters.insert(slot, counter);
        }
        if own == ExtendResult::Made {
            Reply::Made { counter }
        } else {
            Reply::Kept { counter }
        }
    }

    fn release(&mut self, now: Instant, key: &Key, token: &Token) -> Reply {
        if key.as_permit() == Some(Permit::Any) {
            return self.release_permits(now, key, token);
        }
        let Some(entry) = self.entry(now, key) else {
            return Reply::Missing;
        };
        let (reply, is_free) = entry.release(token);
        if is_free {
            self.entries.remove(key);
        }
        reply
    }

    fn status(&self) -> Box<NodeStatus> {
        Box::new(NodeStatus {
            serving: self.serving,
            nonce: self.member.as_ref().map(|member| Arc::clone(&member.nonce)),
            stamped: self
                .member
                .as_ref()
                .map(|member| Arc::clone(&member.stamped)),
            incarnation: Arc::clone(&self.incarnation),
        })
    }

    fn document(&self) -> Option<Arc<str>> {
        let member = self.member.as_ref()?;
        let adopted = member.view.as_ref().map(|(_, document)| document);
        let stored = member.past_document.as_ref().map(|(_, document)| document);
        adopted.or(stored).cloned()
    }

    fn prior_state(&self, now: Instant) -> PriorState {
        let since = match self.status().standing() {
            NodeState::Quarantined => self.member.as_ref().and_then(|member| member.since),
            NodeState::Absent | NodeState::Serving(_) => None,
        };
        PriorState {
            epoch: self.member.as_ref().map_or(0, Member::epoch),
            quarantined_for: since.map(|since| now.saturating_since(since)),
        }
    }

    /// Executes TIMERS (N20).
    fn timers(&mut self, now: Instant, view: ViewId, update: &TimerUpdate) -> Reply {
        let serves = self.status().served() == Some(view);
        let member = self.member.as_mut().filter(|_| serves);
        Reply::Timers(Box::new(TimerReport {
            accepts_writes: true,
            ages: member.map(|it| it.timers.apply(now, update)),
        }))
    }

    /// Executes QUARANTINE (B9). A node that is already quarantined keeps its start time, so a
    /// process that takes over a bootstrap need not restart the wait.
    fn quarantine(
        &mut self,
        now: Instant,
        expected_nonce: Option<&Nonce>,
        expected_view: Option<ViewId>,
        nonce: &Nonce,
    ) -> Reply {
        // Compare-and-set: a delayed request must not stop a node that has since been readmitted,
        // or overwrite a nonce that its sender has not seen.
        let current = self.member.as_ref().map(|member| &member.nonce);
        if current != expected_nonce || self.serving != expected_view {
            return Reply::Refused(self.status());
        }
        let before = match self.status().standing() {
            NodeState::Quarantined => self.member.as_ref().and_then(|member| member.since),
            NodeState::Absent | NodeState::Serving(_) => None,
        };
        self.serving = None;
        self.counters.clear();
        self.member = Some(Member {
            since: Some(before.unwrap_or(now)),
            timers: TimerTable::default(),
            // T4: a bootstrap must choose a higher epoch, or fences would decrease.
            past: self.member.as_ref().map_or(0, Member::epoch_with_vote),
            nonce: Arc::clone(nonce),
            stamped: Arc::clone(&self.incarnation),
            view: None,
            past_document: self.member.as_ref().and_then(Member::last_document),
            promised: None,
            accepted: None,
        });
        Reply::Done
    }

    fn seal(&mut self, now: Instant, view: ViewId, expected: &Nonce, nonce: &Nonce) -> Reply {
        let promised = self.member.as_ref().and_then(|member| member.promised);
        // M12: the ballot serializes concurrent callers, which could otherwise seal a majority
        // between them. N19: only a serving node is known to have all its entries, as a seal
        // asserts.
        let is_preempted = seal_ballot(nonce).is_some_and(|ballot| Some(ballot) != promised);
        if is_preempted || self.status().served() != Some(view) {
            return Reply::Refused(self.status());
        }
        self.quarantine(now, Some(expected), Some(view), nonce)
    }

    /// Stores the view of a quarantine, if `reply` says that the quarantine took place.
    fn quarantine_with_view(
        &mut self,
        now: Instant,
        expected: (Option<&Nonce>, Option<ViewId>),
        nonce: &Nonce,
        (epoch, document): (u32, &Arc<str>),
    ) -> Reply {
        let was_retired = self.member.as_ref().is_some_and(Member::is_retired);
        let reply = self.quarantine(now, expected.0, expected.1, nonce);
        if let (Reply::Done, Some(member)) = (&reply, &mut self.member) {
            // A retired node may be joining another cluster, whose epochs are unrelated.
            member.past_document.take_if(|_| was_retired);
            member.store(epoch, document);
        }
        reply
    }

    fn prepare(&mut self, view: ViewId, ballot: Ballot) -> Reply {
        self.vote(view, ballot, |member| {
            Reply::Promised(member.accepted.clone().map(Box::new))
        })
    }

    fn accept(&mut self, view: ViewId, ballot: Ballot, next: ViewId, document: &Arc<str>) -> Reply {
        self.vote(view, ballot, |member| {
            member.accepted = Some(Accepted {
                ballot,
                view: next,
                document: Arc::clone(document),
            });
            Reply::Done
        })
    }

    /// Runs the acceptor check shared by PREPARE and ACCEPT (N11): promises `ballot` and calls
    /// `act`, unless a higher ballot was promised.
    fn vote(
        &mut self,
        view: ViewId,
        ballot: Ballot,
        act: impl FnOnce(&mut Member) -> Reply,
    ) -> Reply {
        // The view identifies the Paxos instance. A restarted node may have lost its promises, and
        // letting it vote could decide two views for one epoch.
        let serves = self.status().standing() == NodeState::Serving(view);
        match &mut self.member {
            Some(member) if serves => match member.promised {
                Some(promised) if promised > ballot => Reply::Preempted(promised),
                _ => {
                    member.promised = Some(ballot);
                    act(member)
                }
            },
            _ => Reply::Refused(self.status()),
        }
    }

    fn adopt(&mut self, view: ViewId, document: &Arc<str>, nonce: &Nonce) -> Reply {
        let incarnation = &self.incarnation;
        match &mut self.member {
            // N12, M3: a delayed ADOPT must not admit a node that has lost data again since the
            // view was decided.
            Some(member) if member.nonce == *nonce && member.stamped == *incarnation => {
                if member
                    .view
                    .as_ref()
                    .is_none_or(|(own, _)| own.epoch < view.epoch)
                {
                    // A new epoch starts a new Paxos instance and resets the counters (O6). Doing
                    // this for a repeated ADOPT would forget promises and issue duplicate fences.
                    member.view = Some((view, Arc::clone(document)));
                    member.past_document = None;
                    member.since = None;
                    member.promised = None;
                    member.accepted = None;
                    self.serving = Some(view);
                    self.counters.clear();
                    if stores_range(view.epoch) {
                        self.counters.insert(FenceCounterId::SINGLE, COUNTER_BASE);
                    }
                }
                Reply::Done
            }
            _ => Reply::Refused(self.status()),
        }
    }

    fn restamp(&mut self, expected: &Incarnation) -> Reply {
        match &mut self.member {
            Some(member) if member.stamped == *expected => {
                member.stamped = Arc::clone(&self.incarnation);
                member.timers = TimerTable::default();
                Reply::Done
            }
            _ => Reply::Refused(self.status()),
        }
    }

    /// Returns the live entry of `key`, and removes an expired one.
    fn entry(&mut self, now: Instant, key: &Key) -> Option<&mut Entry> {
        if !self.entries.get_mut(key)?.expire(now) {
            self.entries.remove(key);
        }
        self.entries.get_mut(key)
    }

    fn insert(&mut self, now: Instant, key: &Key, token: &Token, ttl: Ttl) {
        if self.entries.len() >= self.sweep_at {
            self.sweep(now);
        }
        let entry = Entry::new(token, now + ttl.get());
        self.entries.insert(key.clone(), entry);
    }

    /// Executes SWAP. Unlike ACQUIRE, it advances the counter only on success, because swaps do not
    /// share one increment per batch.
    fn swap(&mut self, now: Instant, swap: &Swap) -> Reply {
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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::node::message::Swap;

    const VIEW: ViewId = ViewId {
        epoch: 5,
        digest: 55,
    };
    const TTL: u64 = 10;

    fn at(secs: u64) -> Instant {
        Instant::from_nanos(secs * 1_000_000_000)
    }

    fn ttl(secs: u64) -> Ttl {
        let max = Duration::from_hours(1);
        Ttl::new(Duration::from_secs(secs), max).unwrap()
    }

    fn key() -> Key {
        Key::new("k").unwrap()
    }

    fn token(of: u128) -> Token {
        Token::new(of, None)
    }

    fn quarantine(table: &mut LockTable, nonce: &str) -> Reply {
        let NodeStatus {
            nonce: expected_nonce,
            serving: expected_view,
            ..
        } = *table.status();
        table.apply(
            at(0),
            &Request::Quarantine {
                expected_nonce,
                expected_view,
                nonce: nonce.into(),
            },
        )
    }

    fn adopt(table: &mut LockTable, view: ViewId, nonce: &str) -> Reply {
        table.apply(
            at(0),
            &Request::Adopt {
                view,
                document: format!("document of {view}").into(),
                nonce: nonce.into(),
            },
        )
    }

    /// Returns a node that serves [`VIEW`] under the nonce `n`, incarnation `run-1`.
    fn serving() -> LockTable {
        let mut table = LockTable::new("run-1");
        assert_eq!(quarantine(&mut table, "n"), Reply::Done);
        assert_eq!(adopt(&mut table, VIEW, "n"), Reply::Done);
        table
    }

    fn acquire(table: &mut LockTable, now: u64, of: u128, secs: u64) -> Reply {
        acquire_from(table, now, of, secs, 0)
    }

    fn acquire_from(table: &mut LockTable, now: u64, of: u128, secs: u64, floor: u64) -> Reply {
        table.apply(
            at(now),
            &Request::Acquire {
                view: VIEW,
                key: key(),
                token: token(of),
                ttl: ttl(secs),
                slot: FenceCounterId::SINGLE,
                floor,
                count: 1,
            },
        )
    }

    fn extend(
        table: &mut LockTable,
        now: u64,
        of: u128,
        secs: u64,
        if_missing: IfMissing,
    ) -> Reply {
        extend_from(table, now, (of, secs), if_missing, 0)
    }

    fn extend_from(
        table: &mut LockTable,
        now: u64,
        (of, secs): (u128, u64),
        if_missing: IfMissing,
        floor: u64,
    ) -> Reply {
        table.apply(
            at(now),
            &Request::Extend {
                view: VIEW,
                key: key(),
                token: token(of),
                ttl: ttl(secs),
                slot: FenceCounterId::SINGLE,
                floor,
                if_missing,
            },
        )
    }

    fn release(table: &mut LockTable, now: u64, of: u128) -> Reply {
        let (key, token) = (key(), token(of));
        table.apply(at(now), &Request::Release { key, token })
    }

    fn held(table: &LockTable, now: u64) -> Vec<(Token, Instant)> {
        let live = table.live(at(now));
        live.map(|(_, token, end)| (token.clone(), end.unwrap()))
            .collect()
    }

    #[test]
    fn a_key_has_one_holder_until_it_expires() {
        let mut table = serving();
        assert_eq!(
            acquire(&mut table, 0, 1, TTL),
            Reply::Granted { counter: 1 }
        );
        let busy = acquire(&mut table, 4, 2, TTL);
        let Reply::Busy(holder) = busy else {
            panic!("{busy:?}")
        };
        assert_eq!(holder.remaining, Some(Duration::from_secs(6)));
        // The refused request also advanced the counter, so that a batch needs only one increment.
        assert_eq!(
            acquire(&mut table, TTL, 2, TTL),
            Reply::Granted { counter: 3 }
        );
    }

    #[test]
    fn every_acquire_takes_a_count_and_none_below_the_floor() {
        let mut table = serving();
        assert_eq!(
            acquire_from(&mut table, 0, 1, TTL, 7),
            Reply::Granted { counter: 7 }
        );
        assert_eq!(
            acquire(&mut table, 0, 1, TTL),
            Reply::Granted { counter: 8 }
        );
        assert!(matches!(acquire(&mut table, 0, 2, TTL), Reply::Busy(_)));
        let counters: Vec<_> = table.counters().collect();
        assert_eq!(counters, [(FenceCounterId::SINGLE, 9)]);
    }

    #[test]
    fn an_acquire_takes_as_many_counts_as_it_asks_for() {
        let mut table = serving();
        let mut take = |of, floor, count| {
            let request = Request::Acquire {
                view: VIEW,
                key: key(),
                token: token(of),
                ttl: ttl(TTL),
                slot: FenceCounterId::SINGLE,
                floor,
                count,
            };
            table.apply(at(0), &request)
        };
        assert_eq!(take(1, 0, 5), Reply::Granted { counter: 5 });
        // The same holds for a refused request, and for one whose floor is below the new value.
        assert!(matches!(take(2, 0, 5), Reply::Busy(_)));
        assert_eq!(take(1, 12, 5), Reply::Granted { counter: 15 });
        assert_eq!(take(1, 30, 5), Reply::Granted { counter: 30 });
    }

    #[test]
    fn no_operation_shortens_an_own_entry() {
        let mut table = serving();
        let _ = acquire(&mut table, 0, 1, TTL);
        let entry = vec![(token(1), at(TTL))];
        let _ = acquire(&mut table, 1, 1, 2);
        assert_eq!(held(&table, 1), entry);
        for if_missing in [IfMissing::Report, IfMissing::Recreate] {
            let kept = extend(&mut table, 1, 1, 2, if_missing);
            assert!(matches!(kept, Reply::Kept { .. }));
            assert_eq!(held(&table, 1), entry);
        }
        let _ = extend(&mut table, 1, 1, TTL, IfMissing::Report);
        assert_eq!(held(&table, 1), [(token(1), at(TTL + 1))]);
    }

    #[test]
    fn an_own_entry_without_expiry_gets_one_again() {
        type Ask = fn(&mut LockTable, u64) -> Reply;
        let asks: [Ask; 3] = [
            |table, now| acquire(table, now, 1, 2),
            |table, now| extend(table, now, 1, 2, IfMissing::Report),
            |table, now| extend(table, now, 1, 2, IfMissing::Recreate),
        ];
        for ask in asks {
            let mut table = serving();
            let _ = acquire(&mut table, 0, 1, TTL);
            table.persist(at(0), &key(), &token(1));
            assert!(table.is_held(&key(), at(100 * TTL)));
            let reply = ask(&mut table, 1);
            assert!(matches!(reply, Reply::Granted { .. } | Reply::Kept { .. }));
            // The one case in which a holder's own entry is shortened.
            assert_eq!(held(&table, 1), [(token(1), at(3))]);
        }
        let mut table = serving();
        table.persist(at(0), &key(), &token(1));
        assert_eq!(release(&mut table, 9, 1), Reply::Released);
    }

    #[test]
    fn another_holders_entry_without_expiry_is_reported_and_left_untouched() {
        let mut table = serving();
        table.persist(at(0), &key(), &token(2));
        for reply in [
            acquire(&mut table, 1, 1, TTL),
            extend(&mut table, 1, 1, TTL, IfMissing::Recreate),
        ] {
            let (Reply::Busy(holder) | Reply::Lost(Some(holder))) = reply else {
                panic!("{reply:?}")
            };
            assert_eq!(holder.remaining, None);
            assert!(holder.holder.unwrap().never_expires());
        }
        table.sweep(at(100 * TTL));
        assert!(table.is_held(&key(), at(100 * TTL)));
        assert_eq!(release(&mut table, 1, 1), Reply::Foreign);
    }

    #[test]
    fn an_extend_finds_its_entry_or_heals_it_or_has_lost_it() {
        let mut table = serving();
        let lost = extend(&mut table, 0, 1, TTL, IfMissing::Report);
        assert_eq!(lost, Reply::Lost(None));
        assert!(held(&table, 0).is_empty());
        let made = extend_from(&mut table, 0, (1, TTL), IfMissing::Recreate, 4);
        assert_eq!(made, Reply::Made { counter: 4 });
        let kept = extend_from(&mut table, 0, (1, TTL), IfMissing::Report, 2);
        assert_eq!(kept, Reply::Kept { counter: 4 });
        for if_missing in [IfMissing::Report, IfMissing::Recreate] {
            let lost = extend_from(&mut table, 1, (2, TTL), if_missing, 99);
            assert!(matches!(lost, Reply::Lost(Some(_))));
        }
        // A request that does not own the entry raises no counter either.
        let counters: Vec<_> = table.counters().collect();
        assert_eq!(counters, [(FenceCounterId::SINGLE, 4)]);
        assert_eq!(held(&table, 0), [(token(1), at(TTL))]);
    }

    #[test]
    fn a_swap_takes_the_place_of_the_token_that_it_names() {
        let mut table = serving();
        let mut swap = |now, (from, of): (u128, u128), if_missing| {
            let request = Request::Swap(Box::new(Swap {
                view: VIEW,
                key: key(),
                from: token(from),
                token: token(of),
                ttl: ttl(TTL),
                slot: FenceCounterId::SINGLE,
                floor: 3,
                count: 1,
                if_missing,
            }));
            table.apply(at(now), &request)
        };
        use IfMissing::{Recreate, Report};
        assert_eq!(swap(0, (1, 2), Report), Reply::Lost(None));
        assert_eq!(swap(0, (1, 2), Recreate), Reply::Granted { counter: 3 });
        assert_eq!(swap(1, (2, 4), Report), Reply::Granted { counter: 4 });
        // Neither a competing SWAP nor a repeated one finds the previous token.
        for if_missing in [Report, Recreate] {
            for of in [4, 5] {
                let lost = swap(1, (2, of), if_missing);
                assert!(matches!(lost, Reply::Lost(Some(_))), "{lost:?}");
            }
        }
        assert_eq!(held(&table, 1), [(token(4), at(TTL))]);
        let counters: Vec<_> = table.counters().collect();
        assert_eq!(counters, [(FenceCounterId::SINGLE, 4)]);
    }

    #[test]
    fn an_inspection_changes_nothing() {
        let mut table = serving();
        let view = VIEW;
        let inspect = Request::Inspect { view, key: key() };
        assert_eq!(table.apply(at(0), &inspect), Reply::Holder(None));
        let _ = acquire(&mut table, 0, 1, TTL);
        let before = table.clone();
        let Reply::Holder(Some(found)) = table.apply(at(4), &inspect) else {
            panic!("it is held")
        };
        assert_eq!(found.remaining, Some(Duration::from_secs(TTL - 4)));
        assert_eq!(table, before);
        table.restart("run-2");
        assert_eq!(table.apply(at(4), &inspect), Reply::Stale(None));
    }

    #[test]
    fn a_release_looks_at_the_token_alone() {
        let mut table = serving();
        assert_eq!(release(&mut table, 0, 1), Reply::Missing);
        let _ = acquire(&mut table, 0, 1, TTL);
        assert_eq!(release(&mut table, 0, 2), Reply::Foreign);
        assert_eq!(held(&table, 0).len(), 1);
        // A release works whatever view the node serves, and when it serves none.
        table.restart("run-2");
        assert_eq!(acquire(&mut table, 0, 1, TTL), Reply::Stale(None));
        assert_eq!(release(&mut table, 0, 1), Reply::Released);
        table = serving();
        let _ = acquire(&mut table, 0, 1, TTL);
        let _ = quarantine(&mut table, "n2");
        assert_eq!(release(&mut table, TTL, 1), Reply::Missing);
    }

    #[test]
    fn another_view_learns_what_is_served_and_nothing_is_done() {
        let mut table = serving();
        let next = ViewId {
            epoch: 6,
            digest: 66,
        };
        assert_eq!(adopt(&mut table, next, "n"), Reply::Done);
        let before = table.clone();
        let stale = Reply::Stale(Some(next));
        assert_eq!(acquire(&mut table, 0, 1, TTL), stale);
        for if_missing in [IfMissing::Report, IfMissing::Recreate] {
            assert_eq!(extend(&mut table, 0, 1, TTL, if_missing), stale);
        }
        assert_eq!(table, before);
    }

    #[test]
    fn an_absent_or_quarantined_node_grants_nothing() {
        let mut table = LockTable::new("run-1");
        assert_eq!(acquire(&mut table, 0, 1, TTL), Reply::Stale(None));
        let _ = quarantine(&mut table, "n");
        assert_eq!(acquire(&mut table, 0, 1, TTL), Reply::Stale(None));
        let healed = extend(&mut table, 0, 1, TTL, IfMissing::Recreate);
        assert_eq!(healed, Reply::Stale(None));
        assert!(held(&table, 0).is_empty());
    }

    #[test]
    fn a_restart_grants_nothing_until_it_is_stamped_again() {
        let mut table = serving();
        let _ = acquire(&mut table, 0, 1, TTL);
        table.restart("run-2");
        assert_eq!(acquire(&mut table, 0, 1, TTL), Reply::Stale(None));
        let restamp = |expected: &str| Request::Restamp {
            expected: expected.into(),
        };
        assert!(matches!(
            table.apply(at(0), &restamp("run-0")),
            Reply::Refused(_)
        ));
        assert_eq!(table.apply(at(0), &restamp("run-1")), Reply::Done);
        assert_eq!(
            acquire(&mut table, 0, 1, TTL),
            Reply::Granted { counter: 2 }
        );
    }

    #[test]
    fn adopting_needs_the_nonce_and_the_incarnation() {
        let mut table = LockTable::new("run-1");
        assert!(matches!(adopt(&mut table, VIEW, "n"), Reply::Refused(_)));
        let _ = quarantine(&mut table, "n");
        assert!(matches!(adopt(&mut table, VIEW, "m"), Reply::Refused(_)));
        table.restart("run-2");
        assert!(matches!(adopt(&mut table, VIEW, "n"), Reply::Refused(_)));
        assert_eq!(table.status().standing(), NodeState::Absent);
        // A second loss replaces the nonce: a request sent for the first is too late.
        let _ = quarantine(&mut table, "n2");
        assert!(matches!(adopt(&mut table, VIEW, "n"), Reply::Refused(_)));
        assert_eq!(adopt(&mut table, VIEW, "n2"), Reply::Done);
        assert_eq!(table.status().standing(), NodeState::Serving(VIEW));
    }

    #[test]
    fn epochs_jump_up_and_never_down() {
        let mut table = serving();
        let _ = acquire(&mut table, 0, 1, TTL);
        let far = ViewId {
            epoch: 2000,
            digest: 1,
        };
        let twin = ViewId {
            epoch: 2000,
            digest: 2,
        };
        assert_eq!(adopt(&mut table, far, "n"), Reply::Done);
        assert_eq!(table.status().serving, Some(far));
        // The counters restart, because the epoch forms the fence's high bits. Entries remain.
        assert_eq!(table.counters().count(), 0);
        assert_eq!(held(&table, 0).len(), 1);
        for older in [VIEW, twin, far] {
            assert_eq!(adopt(&mut table, older, "n"), Reply::Done);
            assert_eq!(table.status().serving, Some(far));
        }
        let document = table.apply(at(0), &Request::Document);
        assert_eq!(
            document,
            Reply::Document(Some(format!("document of {far}").into()))
        );
    }

    #[test]
    fn quarantine_is_a_compare_and_set() {
        let mut table = serving();
        let quarantine = |nonce: Option<&str>, view| Request::Quarantine {
            expected_nonce: nonce.map(Into::into),
            expected_view: view,
            nonce: "mine".into(),
        };
        let before = table.clone();
        for request in [
            quarantine(None, None),
            quarantine(Some("n"), None),
            quarantine(None, Some(VIEW)),
            quarantine(Some("m"), Some(VIEW)),
        ] {
            assert!(matches!(table.apply(at(0), &request), Reply::Refused(_)));
            assert_eq!(table, before);
        }
        let document = table.apply(at(0), &Request::Document);
        let request = quarantine(Some("n"), Some(VIEW));
        assert_eq!(table.apply(at(0), &request), Reply::Done);
        assert_eq!(table.status().standing(), NodeState::Quarantined);
        // The document does not list the node, which is thus retired, and keeps it all the same.
        assert_ne!(document, Reply::Document(None));
        assert_eq!(table.apply(at(0), &Request::Document), document);
        // Of two requests based on the same state, the second is refused.
        assert!(matches!(table.apply(at(0), &request), Reply::Refused(_)));
    }

    fn past(table: &mut LockTable, now: u64) -> (u32, Option<u64>) {
        let Reply::PriorState(past) = table.apply(at(now), &Request::PriorState) else {
            panic!("PAST is answered by a past");
        };
        (past.epoch, past.quarantined_for.map(|span| span.as_secs()))
    }

    fn quarantine_at(table: &mut LockTable, now: u64, nonce: &str) {
        let status = table.status();
        let request = Request::Quarantine {
            expected_nonce: status.nonce,
            expected_view: status.serving,
            nonce: nonce.into(),
        };
        assert_eq!(table.apply(at(now), &request), Reply::Done);
    }

    #[test]
    fn quarantine_remembers_since_when_and_the_highest_epoch() {
        let mut table = LockTable::new("run-1");
        assert_eq!(past(&mut table, 9), (0, None));
        quarantine_at(&mut table, 10, "a");
        assert_eq!(past(&mut table, 12), (0, Some(2)));
        // A process that takes over continues the same quarantine time.
        quarantine_at(&mut table, 15, "b");
        assert_eq!(past(&mut table, 16), (0, Some(6)));
        // A clock that was set back gives no information.
        assert_eq!(past(&mut table, 3), (0, Some(0)));
        assert_eq!(adopt(&mut table, VIEW, "b"), Reply::Done);
        assert_eq!(past(&mut table, 20), (5, None));
        // The node has served in between.
        quarantine_at(&mut table, 30, "c");
        assert_eq!(past(&mut table, 31), (5, Some(1)));
        let lower = ViewId {
            epoch: 3,
            digest: 3,
        };
        assert_eq!(adopt(&mut table, lower, "c"), Reply::Done);
        assert_eq!(table.status().serving, Some(lower));
        assert_eq!(past(&mut table, 40), (5, None));
        quarantine_at(&mut table, 50, "d");
        table.restart("run-2");
        // A quarantine of another incarnation does not count.
        assert_eq!(past(&mut table, 60), (5, None));
        quarantine_at(&mut table, 70, "e");
        assert_eq!(past(&mut table, 71), (5, Some(1)));
    }

    #[test]
    fn quarantine_keeps_the_entries() {
        let mut table = serving();
        let _ = acquire(&mut table, 0, 1, TTL);
        let _ = quarantine(&mut table, "n2");
        assert_eq!(held(&table, 0), [(token(1), at(TTL))]);
    }

    #[test]
    fn only_a_node_that_serves_is_sealed() {
        let mut table = serving();
        let _ = acquire(&mut table, 0, 1, TTL);
        let seal = |table: &mut LockTable, view, expected: &str| {
            let (expected, nonce) = (expected.into(), "n>s-sealed".into());
            let request = Request::Seal {
                view,
                expected,
                nonce,
            };
            table.apply(at(0), &request) == Reply::Done
        };
        let own = table.status().nonce.unwrap();
        let later = ViewId { epoch: 9, ..VIEW };
        assert!(!seal(&mut table, later, &own));
        assert!(!seal(&mut table, VIEW, "another"));
        // A restarted server may have loaded stale data.
        let mut restarted = table.clone();
        restarted.restart("run-2");
        assert!(!seal(&mut restarted, VIEW, &own));
        assert!(seal(&mut table, VIEW, &own));
        assert_eq!(table.status().standing(), NodeState::Quarantined);
        assert_eq!(held(&table, 0), [(token(1), at(TTL))]);
        assert!(!seal(&mut table, VIEW, "n>s-sealed"));
    }

    #[test]
    fn sweeping_drops_only_what_has_expired() {
        let mut table = serving();
        let _ = acquire(&mut table, 0, 1, TTL);
        let before = table.clone();
        table.sweep(at(TTL - 1));
        assert_eq!(table.entries, before.entries);
        table.sweep(at(TTL));
        assert!(table.entries.is_empty());
        assert_eq!(table.counters, before.counters);
    }

    #[test]
    fn a_table_of_short_entries_does_not_grow() {
        let mut table = serving();
        for now in 0..1000 {
            let request = Request::Acquire {
                view: VIEW,
                key: Key::new(format!("k{now}")).unwrap(),
                token: token(1),
                ttl: ttl(1),
                slot: FenceCounterId::SINGLE,
                floor: 0,
                count: 1,
            };
            let _ = table.apply(at(now), &request);
        }
        assert!(table.entries.len() <= SWEEP_SLACK + 2);
    }

    #[test]
    fn fence_counters_are_independent() {
        let mut table = serving();
        let _ = acquire(&mut table, 0, 1, TTL);
        let other = FenceCounterId {
            replicas: 3,
            arc: 1,
            part: 0,
        };
        let request = Request::Acquire {
            view: VIEW,
            key: Key::new("other").unwrap(),
            token: token(2),
            ttl: ttl(TTL),
            slot: other,
            floor: 0,
            count: 1,
        };
        let granted = table.apply(at(0), &request);
        assert_eq!(granted, Reply::Granted { counter: 1 });
    }

    const NEXT: ViewId = ViewId {
        epoch: 6,
        digest: 66,
    };

    fn ballot(round: u32) -> Ballot {
        Ballot { round, proposer: 9 }
    }

    fn prepare(table: &mut LockTable, round: u32) -> Reply {
        let ballot = ballot(round);
        table.apply(at(0), &Request::Prepare { view: VIEW, ballot })
    }

    fn accept(table: &mut LockTable, round: u32, document: &str) -> Reply {
        table.apply(
            at(0),
            &Request::Accept {
                view: VIEW,
                ballot: ballot(round),
                next: NEXT,
                document: document.into(),
            },
        )
    }

    fn accepted(round: u32, document: &str) -> Option<Accepted> {
        Some(Accepted {
            ballot: ballot(round),
            view: NEXT,
            document: document.into(),
        })
    }

    #[test]
    fn a_promise_keeps_lower_ballots_out_and_reports_what_was_accepted() {
        let mut table = serving();
        assert_eq!(prepare(&mut table, 2), Reply::Promised(None));
        assert_eq!(prepare(&mut table, 1), Reply::Preempted(ballot(2)));
        assert_eq!(accept(&mut table, 1, "a"), Reply::Preempted(ballot(2)));
        assert_eq!(prepare(&mut table, 2), Reply::Promised(None));
        assert_eq!(accept(&mut table, 2, "a"), Reply::Done);
        assert_eq!(
            prepare(&mut table, 3),
            Reply::Promised(accepted(2, "a").map(Box::new))
        );
        // An ACCEPT is also a promise.
        assert_eq!(accept(&mut table, 5, "b"), Reply::Done);
        assert_eq!(prepare(&mut table, 4), Reply::Preempted(ballot(5)));
        assert_eq!(
            prepare(&mut table, 5),
            Reply::Promised(accepted(5, "b").map(Box::new))
        );
    }

    #[test]
    fn a_vote_is_only_for_what_follows_the_view_that_is_served() {
        let mut table = serving();
        let _ = accept(&mut table, 7, "a");
        assert_eq!(adopt(&mut table, NEXT, "n"), Reply::Done);
        assert!(matches!(prepare(&mut table, 8), Reply::Refused(_)));
        assert!(matches!(accept(&mut table, 8, "b"), Reply::Refused(_)));
        // The next decision starts without promises.
        let request = Request::Prepare {
            view: NEXT,
            ballot: ballot(1),
        };
        assert_eq!(table.apply(at(0), &request), Reply::Promised(None));
    }

    #[test]
    fn a_node_that_may_have_lost_its_promises_has_no_vote() {
        let mut table = serving();
        table.restart("run-2");
        assert!(matches!(prepare(&mut table, 1), Reply::Refused(_)));
        let mut table = serving();
        let _ = quarantine(&mut table, "n2");
        assert!(matches!(accept(&mut table, 1, "a"), Reply::Refused(_)));
    }
}
