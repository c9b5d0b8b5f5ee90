//! First come, first served between processes (PROTOCOL U1 to U7).
//!
//! The waiters of a key join a queue on the first reachable node of the key's group. Only the
//! head competes for the key, exactly as a waiter without a queue does (`wait.rs`). The head
//! leaves the queue when it is granted the key, so the next waiter is ready before the release.
//! Acquire and release requests know nothing of the queue, and no safety rule depends on it.
//!
//! A waiter is in one of three states:
//! - **Competing**: it is the head, its node has not answered yet, or there is no usable queue.
//! - **Behind**: it evicts a head that does not take the free key, and races the head only near its
//!   own deadline.
//! - **Attempting**: it keeps its place, and reads its position again if the attempt fails.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::watch;

use crate::acquire::retry::Limits;
use crate::acquire::wait::{Conflict, RetryPacer, unprompted_retry_delay};
use crate::clock;
use crate::cluster::nodes::ViewNodes;
use crate::error::Error;
use crate::node::WatchEvent;
use crate::node::wait_queue::{Join, QueueEntry, QueueStatus, SavedEntry};
use crate::proto::lease::Key;
use crate::proto::node::wait_queue::{PermitDemand, Position, WaiterProfile};
use crate::proto::time::Instant;
use crate::runtime::lifecycle::Lifecycle;

/// How long the head may leave the key free before it is evicted, besides [`HEAD_ROUND_TRIPS`].
const HEAD_TIMEOUT: Duration = Duration::from_millis(50);

/// The round trips in which a new head is woken, fails once, reads the key and acquires it.
const HEAD_ROUND_TRIPS: u32 = 4;

/// The pause between two checks on the head, per waiter in between. It keeps the reads of a long
/// queue from growing with its length.
const HEAD_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The longest pause between two checks on the head.
const MAX_HEAD_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// How soon a waiter that could not queue tries again. Others may have formed a queue by then,
/// whose head would always be faster.
const REJOIN_INTERVAL: Duration = Duration::from_secs(1);

/// How long a waiter makes no attempt out of turn while the head collects several permits: nearly
/// the default wait. It bounds the harm of a head whose permits are never all free.
const WEIGHTED_HEAD_TIMEOUT: Duration = Duration::from_secs(14);

/// A call may race the head for this long before its deadline, or for half of a shorter wait.
const MAX_RACE_TIME: Duration = Duration::from_secs(1);

/// A call that has waited this long inside its process may extend the process's turn. Otherwise
/// many short calls of one process would each wait for a whole hold of every other process.
pub(super) const BACKLOG_DELAY: Duration = Duration::from_secs(1);

/// Returns true if this process has seen signs of a queue for `key`. With `probe`, also asks
/// the node so that the next call knows.
pub(super) fn may_have_waiters(view_nodes: &ViewNodes, key: &Key, probe: bool) -> bool {
    let placement = view_nodes.view.place(key);
    let nodes = placement.nodes().iter();
    let mut all = nodes.filter_map(|&node| view_nodes.handle(node).node.wait_queues());
    // Only the node that `Waiter` would join counts: nothing clears the signs of the others.
    all.find_map(|queues| queues.may_have_waiters(key, probe)) == Some(true)
}

/// Asks whether the semaphore `key` has a queue, unless its node was asked just before.
pub(super) fn probe_semaphore(view_nodes: &ViewNodes, key: &Key) -> Option<watch::Receiver<bool>> {
    let placement = view_nodes.view.place(key);
    let mut all = placement
        .nodes()
        .iter()
        .filter_map(|&node| view_nodes.handle(node).node.wait_queues());
    let queues = all.find(|queues| queues.may_have_waiters(key, false).is_some());
    queues?.probe_semaphore(key)
}

/// The waits of one call between its attempts at one key. Dropping it leaves its place to the next
/// local caller, or leaves the queue if there is none.
pub(super) struct Waiter<'a> {
    key: &'a Key,
    /// The keys whose release ends a wait: `key` itself, or permits of that semaphore.
    watched: Arc<[Key]>,
    limits: Limits,
    life: &'a Lifecycle,
    /// `None` for a call that follows its own retry schedule, and does not queue.
    profile: Option<WaiterProfile>,
    entry: Option<QueueEntry>,
    /// How many nodes of the key's group have been tried for `entry`.
    tried: usize,
    /// Whether the last answer gave the waiter a place.
    is_ordered: bool,
    saved: Weak<SavedEntry>,
    /// The call makes no attempt out of turn before this time.
    yields_until: Instant,
    /// The last known position, unless the waiter is the head.
    position: Option<Position>,
    /// Whether the queue advanced between the last two positions.
    has_advanced: bool,
    /// Whether the current attempt races the head, which is then not to blame for losing.
    is_racing: bool,
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        if let Some((entry, saved)) = self.entry.take().zip(self.saved.upgrade()) {
            *saved.lock() = Some(entry);
        }
    }
}

impl<'a> Waiter<'a> {
    pub(super) fn new(
        key: &'a Key,
        limits: Limits,
        life: &'a Lifecycle,
        profile: Option<WaiterProfile>,
        saved: Weak<SavedEntry>,
    ) -> Self {
        let inherited = saved.upgrade().and_then(|saved| saved.lock().take());
        Self {
            key,
            watched: [key.clone()].into(),
            position: None,
            has_advanced: false,
            is_racing: false,
            limits,
            life,
            profile,
            entry: inherited.filter(|_| profile.is_some()),
            tried: 0,
            is_ordered: false,
            saved,
            yields_until: Instant::default(),
        }
    }

    /// Leaves the queue. After a grant out of turn, also evicts the head that did not take the key
    /// (U5): calls that are shorter than [`HEAD_TIMEOUT`] would otherwise never remove a dead one.
    pub(super) fn on_granted(&mut self) {
        if let Some(entry) = self.entry.take()
            && let QueueStatus::Behind(position) = entry.status()
            && !self.is_racing
        {
            entry.evict(position.head);
        }
    }

    /// Makes the waiter a caller of permits, which watches the `watched` ones.
    pub(super) fn set_permits(&mut self, demand: PermitDemand, watched: Arc<[Key]>) {
        self.watched = watched;
        if let Some(profile) = &mut self.profile {
            profile.permits = Some(demand);
        }
    }

    /// Adds the waiter's position to the error with which its call gives up.
    pub(super) fn explain(&self, mut error: Error) -> Error {
        if let Error::Contended { holder, .. } | Error::Exhausted { holder, .. } = &mut error
            && let Some(position) = self.position
        {
            holder
                .get_or_insert_default()
                .set_waiters_ahead(position.ahead);
        }
        error
    }

    /// Joins an existing queue before the call's first attempt (U3). Returns false if there is
    /// none, or the call's whole wait is too short for it.
    pub(super) async fn follow(&mut self, view_nodes: &ViewNodes) -> bool {
        let (now, rtt) = (clock::now(), self.profile.unwrap_or_default().rtt);
        if self.last_attempt_at(view_nodes) <= self.limits.started + rtt {
            return false;
        }
        // In a backlog, every call gets its turn just before its deadline. If those calls did not
        // yield, their process would keep the key.
        if let Some(deadline) = self.limits.deadline {
            self.yields_until = now + deadline.saturating_since(now) / 2;
        }
        let last_attempt = self.last_attempt_at(view_nodes);
        if self.entry.is_none() {
            self.join_next_node(view_nodes, Join::IfNotEmpty);
        }
        let limit = last_attempt.min(now + view_nodes.node_timeout(self.limits.ttl));
        let status = clock::within(Some(limit), self.answer(view_nodes, Join::IfNotEmpty)).await;
        matches!(status, Some(QueueStatus::Head | QueueStatus::Behind(_)))
    }

    /// Waits until another attempt is due, after one that `conflict` blocked. Returns false if
    /// that is not before `deadline`.
    pub(super) async fn wait(
        &mut self,
        pacer: &mut RetryPacer,
        view_nodes: &ViewNodes,
        conflict: &Conflict,
        deadline: Option<Instant>,
    ) -> bool {
        let (life, keys) = (self.life, &Arc::clone(&self.watched));
        self.is_racing = false;
        if self.profile.is_none() || !conflict.is_contention() {
            return pacer.wait(life, view_nodes, keys, conflict, deadline).await;
        }
        let entry = self.entry.as_ref();
        match entry.filter(|entry| entry.status() != QueueStatus::Unavailable) {
            Some(entry) => entry.refresh(),
            None => {
                self.tried = 0;
                self.join_next_node(view_nodes, Join::Always);
            }
        }
        if self.is_ordered {
            pacer.stop_reading_first();
        }
        // The waiter competes until it hears otherwise, so a slow queue delays nobody.
        let stops_competing = async {
            match self.answer(view_nodes, Join::Always).await {
                // U7: a writer must renew its intent, and a reader at the head may be blocked
                // by the intent of a writer behind it.
                QueueStatus::Behind(_) if !conflict.are_readers() => {}
                QueueStatus::Unused => clock::sleep_until(clock::now() + REJOIN_INTERVAL).await,
                _ => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = stops_competing => {}
            is_due = pacer.wait(life, view_nodes, keys, conflict, deadline) => return is_due,
        }
        self.wait_for_turn(view_nodes).await;
        deadline.is_none_or(|deadline| clock::now() < deadline)
    }

    /// Waits while other waiters are ahead. Also returns for a periodic attempt and for a last
    /// one before the deadline (U5), so that a broken queue cannot keep the call from a free key.
    pub(super) async fn wait_for_turn(&mut self, view_nodes: &ViewNodes) {
        // A newer view may move the key, and a shutdown ends the call.
        let mut interrupted = std::pin::pin!(view_nodes.view_changed.notified());
        interrupted.as_mut().enable();
        if view_nodes.newest().is_some() || self.life.check().is_err() {
            return;
        }
        let (last_attempt, deadline) = (
            self.last_attempt_at(view_nodes),
            self.limits.deadline.unwrap_or(Instant::MAX),
        );
        let limit = deadline.min(clock::now() + WEIGHTED_HEAD_TIMEOUT);
        let turn = async {
            loop {
                let now = clock::now();
                let mut due = limit.min(now + unprompted_retry_delay());
                if now < last_attempt {
                    due = due.min(last_attempt);
                }
                let reached = clock::within(Some(due), self.reach_head(view_nodes)).await;
                if reached.is_some() || due == limit || !self.is_behind_weighted_head() {
                    return;
                }
                self.entry.iter().for_each(QueueEntry::refresh);
            }
        };
        tokio::select! {
            biased;
            () = interrupted => {}
            () = turn => {}
        }
    }

    /// Returns true if an attempt out of turn would take a permit that the head is collecting (U8).
    pub(super) fn is_behind_weighted_head(&self) -> bool {
        self.position
            .is_some_and(|it| WaiterProfile::from_id(it.head).weight() > 1)
    }

    /// Waits until no waiter is known to be ahead, and evicts stalled heads meanwhile (U4).
    async fn reach_head(&mut self, view_nodes: &ViewNodes) {
        // A node that stops answering must not keep the waiter from a free key.
        let own = self.profile.unwrap_or_default();
        let (timeout, races_from) = (head_timeout(own), self.races_from());
        while let Some(status @ QueueStatus::Behind(position)) = clock::within(
            Some(clock::now() + timeout),
            self.answer(view_nodes, Join::Always),
        )
        .await
        {
            let may_race = self.has_advanced && !self.is_behind_weighted_head();
            let Some(entry) = &mut self.entry else { return };
            let race = async {
                clock::sleep_until(races_from).await;
                let conflict = assumed_conflict(view_nodes, self.key, own);
                conflict.until_free(view_nodes, &self.watched, 0).await
            };
            tokio::select! {
                biased;
                _ = entry.changed_from(status) => continue,
                Some(WatchEvent::Changed) = race, if may_race => {
                    (self.is_racing, self.has_advanced) = (true, false);
                    return;
                }
                is_overdue = until_head_is_overdue(view_nodes, self.key, &self.watched, position) => {
                    if !is_overdue {
                        return;
                    }
                }
            }
            // If the queue has moved since `position` was read, this evicts nobody, and the
            // current head gets its own timeout.
            entry.evict(position.head);
            entry.refresh();
            self.has_advanced = false;
        }
    }

    /// Waits for the node's answer. Moves on to the group's next node if that one has no queues.
    async fn answer(&mut self, view_nodes: &ViewNodes, join: Join) -> QueueStatus {
        self.is_ordered = false;
        while let Some(entry) = &mut self.entry {
            let status = entry.changed_from(QueueStatus::Pending).await;
            match status {
                QueueStatus::Unavailable => {
                    self.join_next_node(view_nodes, join);
                    continue;
                }
                QueueStatus::Unused => self.entry = None,
                _ => self.is_ordered = true,
            }
            let position = match status {
                QueueStatus::Behind(position) => Some(position),
                _ => None,
            };
            if position != self.position {
                self.has_advanced = position
                    .zip(self.position)
                    .is_some_and(|(new, old)| new.has_advanced_from(old));
            }
            self.position = position;
            return status;
        }
        QueueStatus::Unavailable
    }

    fn join_next_node(&mut self, view_nodes: &ViewNodes, join: Join) {
        let placement = view_nodes.view.place(self.key);
        self.entry = None;
        self.entry = placement.nodes().iter().skip(self.tried).find_map(|&node| {
            self.tried += 1;
            QueueEntry::new(
                view_nodes.handle(node).node.wait_queues()?,
                self.key,
                self.profile?,
                join,
            )
        });
    }

    /// Returns from when the call may race the head for a released key (U5).
    fn races_from(&self) -> Instant {
        self.limits.deadline.map_or(Instant::MAX, |deadline| {
            let wait = deadline.saturating_since(self.limits.started);
            (deadline - MAX_RACE_TIME.min(wait / 2)).max(self.yields_until)
        })
    }

    /// Returns when the call makes its last attempt out of turn: early enough for an answer.
    fn last_attempt_at(&self, view_nodes: &ViewNodes) -> Instant {
        self.limits.deadline.map_or(Instant::MAX, |deadline| {
            let wait = deadline.saturating_since(self.limits.started);
            let lead = (wait / 4).max(2 * self.profile.unwrap_or_default().rtt);
            (deadline - lead.min(view_nodes.node_timeout(self.limits.ttl))).max(self.yields_until)
        })
    }
}

/// Returns what blocks `waiter`, as far as that can be known without an attempt.
fn assumed_conflict(view_nodes: &ViewNodes, key: &Key, waiter: WaiterProfile) -> Conflict {
    let mut conflict = Conflict::busy_everywhere(&view_nodes.view.place(key));
    conflict.set_needed(waiter.weight());
    conflict
}

fn head_timeout(head: WaiterProfile) -> Duration {
    HEAD_TIMEOUT + HEAD_ROUND_TRIPS * head.rtt
}

/// Waits until `key` has been free and the head has had time to take it. Returns false if the key
/// cannot be watched. Sends nothing while one holder keeps the key.
///
/// The key may be held again by then. That proves nothing about the head: a caller outside the
/// queue may have taken it.
async fn until_head_is_overdue(
    view_nodes: &ViewNodes,
    key: &Key,
    watched: &[Key],
    position: Position,
) -> bool {
    let head = WaiterProfile::from_id(position.head);
    let event = assumed_conflict(view_nodes, key, head)
        .until_free(view_nodes, watched, 1)
        .await;
    let mut delay = head_timeout(head);
    if event == Some(WatchEvent::Changed) {
        // The key was in use, so the queue is probably moving.
        let between = u32::try_from(position.ahead - 1).unwrap_or(u32::MAX);
        delay += (HEAD_CHECK_INTERVAL * between).min(MAX_HEAD_CHECK_INTERVAL);
    }
    clock::sleep_until(clock::now() + delay).await;
    event.is_some()
}
