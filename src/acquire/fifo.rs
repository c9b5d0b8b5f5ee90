//! First come, first served between processes (PROTOCOL U1 to U9).
//!
//! The waiters of a key join a queue on the first reachable node of the key's group. Only the
//! head competes for the key, exactly as a waiter without a queue does (`wait.rs`). The head
//! leaves the queue when it is granted the key, so the next waiter is ready before the release.
//! Acquire and release requests know nothing of the queue, and no safety rule depends on it.
//!
//! A waiter is in one of three states:
//! - **Competing**: it is the head, its node has not answered yet, or there is no usable queue.
//! - **Behind**: it watches the key, and does what its [`WaitPolicy`] says.
//! - **Attempting**: it keeps its place, and reads its position again if the attempt fails.

use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::OptionFuture;
use tokio::sync::{Notify, watch};

use crate::acquire::Acquire;
use crate::acquire::wait::{Conflict, RetryPacer, unprompted_retry_delay};
use crate::clock;
use crate::cluster::nodes::ViewNodes;
use crate::error::Error;
use crate::node::WatchEvent;
use crate::node::wait_queue::{Join, QueueEntry, QueueStatus, SavedEntry, WaitQueues};
use crate::proto::lease::Key;
use crate::proto::node::wait_queue::{Position, WaiterId, WaiterProfile, head_timeout};
use crate::proto::operation::passing::Drain;
use crate::proto::operation::waiting::{CallTimes, WaitPolicy, WaitStep};
use crate::proto::time::Instant;
use crate::runtime::lifecycle::Lifecycle;

/// How soon a waiter that could not queue tries again. Others may have formed a queue by then,
/// whose head would always be faster.
const REJOIN_INTERVAL: Duration = Duration::from_secs(1);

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
    first_usable(view_nodes, key)?.probe_semaphore(key)
}

/// Returns the queues in which a new waiter for `key` would look first.
fn first_usable(view_nodes: &ViewNodes, key: &Key) -> Option<Arc<dyn WaitQueues>> {
    let placement = view_nodes.view.place(key);
    let nodes = placement.nodes().iter();
    let mut all = nodes.filter_map(|&node| view_nodes.handle(node).node.wait_queues());
    all.find(|queues| queues.may_have_waiters(key, false).is_some())
}

/// What a waiter needs in order to stand for several callers of a semaphore.
pub(super) struct PermitCallers<'a> {
    /// The permits whose release ends a wait.
    pub(super) watched: Arc<[Key]>,
    /// Returns the caller with the earliest deadline.
    pub(super) most_urgent: Box<dyn Fn() -> CallTimes + Send + Sync + 'a>,
    /// Notified when a caller comes or goes.
    pub(super) changed: &'a Notify,
    /// Returns the argument of [`WaitPolicy::on_larger_head`] for a head.
    pub(super) drain: Box<dyn Fn(WaiterId) -> Drain + Send + Sync + 'a>,
    /// Orders this router's own waiters if no node can keep the queue.
    pub(super) local_queues: Arc<dyn WaitQueues>,
}

/// The waits of one call between its attempts at one key. Dropping it leaves its place to the next
/// local caller, or leaves the queue if there is none.
pub(super) struct Waiter<'a> {
    key: &'a Key,
    life: &'a Lifecycle,
    /// `None` for a call that follows its own retry schedule, and does not queue.
    profile: Option<WaiterProfile>,
    /// How operators and other waiters see it.
    label: Option<&'a str>,
    policy: WaitPolicy,
    permits: Option<Box<PermitCallers<'a>>>,
    entry: Option<QueueEntry>,
    /// How to get the last place back if `entry` is lost.
    rejoin: Option<Join>,
    /// How many nodes of the key's group have been tried for `entry`.
    tried: usize,
    /// Whether the last answer gave the waiter a place.
    is_ordered: bool,
    saved: Weak<SavedEntry>,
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
        call: CallTimes,
        settings: &'a Acquire,
        profile: Option<WaiterProfile>,
        saved: Weak<SavedEntry>,
    ) -> Self {
        let inherited = saved.upgrade().and_then(|saved| saved.lock().take());
        Self {
            key,
            policy: WaitPolicy::new(profile.unwrap_or_default(), call),
            permits: None,
            is_racing: false,
            life: settings.leases.lifecycle(),
            label: settings.holder_label().as_deref(),
            profile,
            entry: inherited.filter(|_| profile.is_some()),
            rejoin: None,
            tried: 0,
            is_ordered: false,
            saved,
        }
    }

    /// Leaves the queue. After a grant out of turn, also evicts the head that did not take the key
    /// (U5): calls that are shorter than [`head_timeout`] would otherwise never remove a dead one.
    pub(super) fn on_granted(&mut self) {
        self.rejoin = None;
        if let Some(entry) = self.entry.take()
            && let QueueStatus::Behind(position) = entry.status()
            && !self.is_racing
            // U5: a larger call keeps its place, because it can be passed there.
            && !self.policy.is_behind_larger_call()
        {
            entry.evict(position.head);
        }
    }

    pub(super) fn for_permits(mut self, callers: PermitCallers<'a>) -> Self {
        self.permits = Some(Box::new(callers));
        self
    }

    /// Returns the keys whose release ends a wait.
    pub(super) fn watched(&self) -> Arc<[Key]> {
        self.permits
            .as_ref()
            .map_or_else(|| [self.key.clone()].into(), |it| Arc::clone(&it.watched))
    }

    pub(super) fn is_behind(&self) -> bool {
        self.entry
            .as_ref()
            .is_some_and(|it| matches!(it.status(), QueueStatus::Behind(_)))
    }

    /// See [`WaitPolicy::may_pass`].
    pub(super) fn may_pass(&self) -> bool {
        self.policy.may_pass(clock::now())
    }

    pub(super) fn has_place(&self) -> bool {
        self.entry
            .as_ref()
            .is_some_and(|it| it.status() != QueueStatus::Unavailable)
    }

    fn has_lost_place(&self) -> bool {
        let is_on_node = self
            .entry
            .as_ref()
            .is_some_and(|it| it.first_choice.is_some());
        self.rejoin.is_some() && !is_on_node
    }

    /// Joins the queue or reads the position again, and briefly waits for the answer.
    pub(super) async fn take_place(&mut self, view_nodes: &ViewNodes, join: Join) {
        self.join(view_nodes, join);
        self.answer_in_time(view_nodes, join).await;
    }

    fn join(&mut self, view_nodes: &ViewNodes, join: Join) {
        self.is_racing = false;
        // U1: after an outage or a change of view, newcomers would not see a place on another node.
        let first = first_usable(view_nodes, self.key);
        if self.has_place()
            && self
                .entry
                .iter()
                .all(|it| it.has_first_choice(first.as_ref()))
        {
            self.entry.iter().for_each(QueueEntry::refresh);
        } else {
            self.tried = 0;
            self.join_next_node(view_nodes, join);
        }
    }

    /// Adds the waiter's position to the error with which its call gives up.
    pub(super) fn explain(&self, mut error: Error) -> Error {
        if let Error::Contended { holder, .. } | Error::Exhausted { holder, .. } = &mut error
            && let Some(position) = self.policy.position()
        {
            let known = holder.get_or_insert_default().circumstances_mut();
            known.ahead = position.ahead;
            known.writer = self.entry.as_ref().and_then(QueueEntry::writer_ahead);
        }
        error
    }

    /// Joins an existing queue before the call's first attempt (U3). Returns false if there is
    /// none, or the call's whole wait is too short for it.
    pub(super) async fn follow(&mut self, view_nodes: &ViewNodes) -> bool {
        let Some(limit) = self.policy.start_yielding(clock::now()) else {
            return false;
        };
        if self.entry.is_none() {
            self.join_next_node(view_nodes, Join::IfNotEmpty);
        }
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
        let (life, keys) = (self.life, &self.watched());
        self.is_racing = false;
        if self.profile.is_none() || !conflict.is_contention() {
            return pacer.wait(life, view_nodes, keys, conflict, deadline).await;
        }
        self.join(view_nodes, Join::Always);
        if self.is_ordered && !self.may_pass() {
            pacer.stop_reading_first();
        }
        // The waiter competes until it hears otherwise, so a slow queue delays nobody.
        let stops_competing = async {
            match self.answer(view_nodes, Join::Always).await {
                // U7: a writer must renew its intent, and a reader at the head may be blocked
                // by the intent of a writer behind it.
                QueueStatus::Behind(_) if !conflict.are_readers() && !self.may_pass() => {}
                status if status == QueueStatus::Unused || self.has_lost_place() => {
                    clock::sleep_until(clock::now() + REJOIN_INTERVAL).await
                }
                _ => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = stops_competing => {}
            is_due = pacer.wait(life, view_nodes, keys, conflict, deadline) => return is_due,
        }
        // Boxed, so that the many calls that wait out an overload stay small.
        clock::within(deadline, Box::pin(self.wait_for_turn(view_nodes))).await;
        deadline.is_none_or(|deadline| clock::now() < deadline)
    }

    /// Waits while other waiters are ahead. Also returns for a periodic attempt and for a last
    /// one before the deadline (U5), so that a broken queue cannot keep the call from a free key.
    pub(super) async fn wait_for_turn(&mut self, view_nodes: &ViewNodes) {
        // A newer view may move the key, and a shutdown ends the call.
        let mut interrupted = pin!(view_nodes.view_changed.notified());
        interrupted.as_mut().enable();
        if view_nodes.is_superseded() || self.life.check().is_err() {
            return;
        }
        self.policy
            .start_waiting(clock::now(), unprompted_retry_delay());
        let turn = async {
            while let Some(QueueStatus::Behind(position)) =
                self.answer_in_time(view_nodes, Join::Always).await
                && !self.may_pass()
                && self.wait_behind(view_nodes, position).await
            {}
        };
        tokio::select! {
            biased;
            () = interrupted => {}
            () = turn => {}
        }
    }

    /// Follows the policy at `position`. Returns true if the position may have changed, and false if
    /// an attempt is due. Sends nothing while one holder keeps the key.
    async fn wait_behind(&mut self, view_nodes: &ViewNodes, position: Position) -> bool {
        let (key, watched) = (self.key, &self.watched());
        let (own, head) = (
            self.profile.unwrap_or_default(),
            WaiterProfile::from_id(position.head),
        );
        let Self {
            entry: Some(entry),
            policy,
            permits,
            ..
        } = self
        else {
            return false;
        };
        // Watching a semaphore takes many reads, and its turns usually pass before they are needed.
        let from = clock::now() + own.permits.map_or(Duration::ZERO, |_| head_timeout(own));
        let until_free = |waiter: WaiterProfile, reads, from| async move {
            clock::sleep_until(from).await;
            let mut conflict = Conflict::busy_everywhere(&view_nodes.view.place(key));
            conflict.set_needed(waiter.weight());
            conflict.until_free(view_nodes, watched, reads).await
        };
        let mut free_for_head = pin!(until_free(head, 1, from).fuse());
        let mut released = pin!(until_free(own, 0, Instant::default()).fuse());
        // Without a watch, a stalled head cannot be recognized.
        let mut is_blind = false;
        loop {
            let callers_changed = permits.as_ref().map(|it| it.changed.notified());
            if let Some(callers) = permits {
                policy.set_call((callers.most_urgent)(), clock::now());
            }
            let (until, may_race) = match policy.step(clock::now()) {
                WaitStep::WaitUntil(until) => (until, false),
                WaitStep::RaceUntil(until) => (until, true),
                WaitStep::Attempt => return false,
                WaitStep::Evict(_) if is_blind => return false,
                // If the queue has moved since `position` was read, this evicts nobody.
                WaitStep::Evict(head) => break entry.evict(head),
                WaitStep::Refresh => break,
            };
            tokio::select! {
                biased;
                _ = entry.changed_from(QueueStatus::Behind(position)) => return true,
                Some(WatchEvent::Changed) = &mut released, if may_race => {
                    policy.on_race();
                    self.is_racing = true;
                    return false;
                }
                event = &mut free_for_head => {
                    is_blind = event.is_none();
                    if !(is_blind && policy.is_behind_larger_call()) {
                        policy.on_free_for_head(clock::now(), event == Some(WatchEvent::Changed));
                    }
                }
                () = clock::sleep_until(until) => {}
                Some(()) = OptionFuture::from(callers_changed) => {}
            }
        }
        entry.refresh();
        true
    }

    /// Like [`Self::answer`], but a node that stops answering does not keep the waiter from a free key.
    async fn answer_in_time(&mut self, view_nodes: &ViewNodes, join: Join) -> Option<QueueStatus> {
        let limit = self.policy.answer_by(clock::now());
        clock::within(Some(limit), self.answer(view_nodes, join)).await
    }

    /// Waits for the node's answer. Moves on to the group's next node if that one has no queues.
    async fn answer(&mut self, view_nodes: &ViewNodes, join: Join) -> QueueStatus {
        self.is_ordered = false;
        while let Some(entry) = &mut self.entry {
            let status = entry.changed_from(QueueStatus::Pending).await;
            let is_on_node = entry.first_choice.is_some();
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
            self.policy.on_position(position);
            if is_on_node {
                let place = position.map_or(Join::AT_FRONT, |it| Join::At(it.ticket));
                self.rejoin = self.is_ordered.then_some(place);
            }
            if let (Some(position), Some(callers)) = (position, &self.permits)
                && self.policy.is_behind_larger_call()
            {
                self.policy.set_call((callers.most_urgent)(), clock::now());
                self.policy.on_larger_head((callers.drain)(position.head));
            }
            return status;
        }
        QueueStatus::Unavailable
    }

    fn join_next_node(&mut self, view_nodes: &ViewNodes, join: Join) {
        let placement = view_nodes.view.place(self.key);
        let first_choice = first_usable(view_nodes, self.key);
        let join = self.rejoin.unwrap_or(join);
        self.entry = None;
        self.entry = placement.nodes().iter().skip(self.tried).find_map(|&node| {
            self.tried += 1;
            QueueEntry::new(
                view_nodes.handle(node).node.wait_queues()?,
                self.key,
                self.profile?,
                self.label,
                join,
            )
        });
        if let (None, Some(callers), Some(profile)) = (&self.entry, &self.permits, self.profile) {
            self.entry = QueueEntry::new(
                Arc::clone(&callers.local_queues),
                self.key,
                profile,
                self.label,
                join,
            );
        }
        if let Some(entry) = &mut self.entry {
            entry.first_choice = first_choice;
        }
    }
}
