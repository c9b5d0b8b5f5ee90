//! A router's waiting callers of one key or semaphore.
//!
//! The callers form a *lane*, in their order of arrival. The lane's task attempts for
//! them, and leaves each grant for its caller to collect. A grant that is not collected soon is
//! released, and its caller joins again when it is polled (U2). So does a caller that has not reacted to a
//! *roll call*, in which the lane wakes callers to find out whether they are polled. A caller that is a task of its own
//! gets no roll call, and more time: if it is late, its runtime is busy.
//!
//! The key's local queue stores the lane, and gives it every turn that begins while it is open. If no other process
//! is known to want the key, the lane passes the turn straight to its first caller, which costs the least.
//! Most lanes last for only a few such handoffs, so the task starts when it is first needed. Whoever changes the lane
//! then polls or wakes the task, so [`Lane::until`] needs no waker.
//!
//! # Lock order
//!
//! A shard of the local queues, then a lane. Guards and tickets are dropped outside of both.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::future::poll_fn;
use std::mem::{DropGuard, take};
use std::ops::Deref;
use std::sync::{Arc, OnceLock, Weak};
use std::task::Poll;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use crate::acquire::call::{AcquireCall, Turn};
use crate::acquire::failure::FailedAttempt;
use crate::acquire::inspect::Replies;
use crate::acquire::waiting::mailbox::Mailbox;
use crate::clock;
use crate::error::Error;
use crate::lease::closing::outstanding::Outstanding;
use crate::lease::leases::Leases;
use crate::lease::local_queue::ticket::Ticket;
use crate::lease::local_queue::{QueueId, Successor};
use crate::lease::state::Lease;
use crate::proto::operation::waiting::{TASK_COLLECTION_TIME, collection_time};
use crate::proto::time::Instant;
use crate::runtime::inline_task::InlineTask;

/// The time between two roll calls, for each caller. Waking many callers more often would itself make a busy
/// runtime too slow to collect its grants.
const ROLL_CALL_INTERVAL: Duration = Duration::from_millis(1);

/// How often a lane looks at what its callers have not collected, and how soon a caller must react to a roll call.
pub(super) const TIDY_INTERVAL: Duration = Duration::from_millis(50);

/// What a caller wants: a lock, or permits.
pub(in crate::acquire) trait Demand: Send + Sync + Sized + 'static {
    type Grant: Send;

    /// Returns the caller's settings and limits.
    fn call(&self) -> AcquireCall<'_>;

    /// Returns the local queue whose lane the caller joins.
    fn queue_id(&self) -> QueueId;

    /// Returns true if that lane attempts for many callers at once.
    fn is_batched(&self) -> bool;

    /// Returns true if the caller can use `ticket` itself, as if it had found the key free.
    fn can_use(&self, _ticket: &Ticket<Lease>) -> bool {
        false
    }

    /// Serves the `lane` that this caller has opened. Never completes.
    fn serve<'a>(&'a self, lane: &'a Lane<Self>) -> BoxFuture<'a, ()>;
}

/// When a call arrived, and a serial number.
pub(in crate::acquire) type CallerId = (Instant, u64);

pub(in crate::acquire) struct Lane<D: Demand> {
    pub(super) leases: Arc<Leases>,
    pub(super) queue_id: QueueId,
    pub(super) is_batched: bool,
    pub(in crate::acquire) state: Mutex<State<D>>,
    /// The caller that has opened the lane.
    first: Arc<Member<D>>,
    pub(super) this: Weak<Self>,
    pub(super) task: OnceLock<Arc<InlineTask>>,
}

pub(in crate::acquire) struct State<D: Demand> {
    pub(in crate::acquire) waiting: BTreeMap<CallerId, Waiting<D>>,
    /// Boxed, because a map reserves room for eleven values.
    pub(super) grants: BTreeMap<CallerId, Box<Uncollected<D::Grant>>>,
    /// When the callers of a batched lane give up. In other lanes, only the first caller's time matters.
    pub(in crate::acquire) deadlines: BTreeSet<(Instant, CallerId)>,
    /// Why the callers wait, unless this process has held the key since.
    pub(in crate::acquire) obstacle: Option<Error>,
    /// The serial number of the last caller, and of the last one that has seen this process hold the key.
    pub(super) serial: u64,
    pub(super) held_until: u64,
    /// How often a caller has come or gone.
    pub(super) changes: u64,
    /// The one caller for which the lane is working. The lane will end its wait in time.
    pub(super) served: Option<CallerId>,
    /// A turn that the lane has been given, and has yet to use.
    pub(super) turn: Turn,
    /// The current turn if a caller has it, and when the lane ends it if it has no lease by then. That caller may
    /// not be polled.
    pub(super) callers_turn: (Option<u64>, Instant),
    /// When to look for uncollected grants and stalled turns.
    pub(super) tidy_at: Instant,
    next_roll_call: Instant,
    pub(super) batches: usize,
    /// Makes `drained` wait for the current batch, which may have a grant for a canceled call.
    pub(super) canceled: Option<Outstanding>,
    pub(super) is_closed: bool,
}

/// What a caller shares with its lane: its demand, and where it awaits the result.
pub(in crate::acquire) struct Member<D> {
    pub(super) demand: D,
    /// When the caller has given up, even if it has not been polled.
    pub(super) gives_up_at: Instant,
    pub(super) collection_time: Duration,
    /// Whether punctual callers cut that time short.
    pub(super) may_be_passed: bool,
    pub(super) mailbox: Mailbox,
}

impl<D: Demand> Member<D> {
    /// Returns how long a grant awaits this caller.
    fn allowance(&self) -> Duration {
        if self.is_batched() || !self.mailbox.is_task() {
            return self.collection_time;
        }
        let half_ttl = self.call().limits.ttl.get() / 2;
        self.collection_time.max(TASK_COLLECTION_TIME.min(half_ttl))
    }
}

impl<D> Deref for Member<D> {
    type Target = D;

    fn deref(&self) -> &D {
        &self.demand
    }
}

pub(in crate::acquire) struct Waiting<D> {
    pub(in crate::acquire) member: Arc<Member<D>>,
    /// The caller's own attempt, until the lane has taken it into account.
    pub(in crate::acquire) refusal: Option<Box<FailedAttempt>>,
    pub(in crate::acquire) attempts: u32,
}

impl<D: Demand> Waiting<D> {
    /// Returns true if the caller gets `ticket` itself. Nobody could take back the grant of its own attempt, so it must
    /// not be in a stream, which may be polled for the attempt and then not for a long time.
    fn can_use(&self, ticket: &Ticket<Lease>) -> bool {
        self.refusal.is_none()
            && self.member.can_use(ticket)
            && (ticket.idle.is_some() || self.member.mailbox.is_task())
    }

    /// Returns true if the caller has ignored a roll call.
    pub(super) fn is_absent(&self, now: Instant) -> bool {
        let unread_for = self.member.mailbox.unread_for(now);
        !unread_for.is_zero() && unread_for >= self.member.allowance() / 2
    }
}

/// What a lane has for a caller.
pub(in crate::acquire) enum Served<G> {
    Grant(G),
    Turn(Ticket<Lease>),
}

pub(super) struct Uncollected<G> {
    pub(super) served: Served<G>,
    /// When to look at it next, and whether a roll call was made at the last look.
    due: Instant,
    has_called: bool,
    is_task: bool,
    may_be_passed: bool,
    /// How much longer than that it may await its caller.
    rest: Duration,
}

impl<D: Demand> State<D> {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.grants.is_empty()
    }

    /// Returns true if the lane is working for one caller, which has left.
    pub(super) fn is_abandoned(&self) -> bool {
        self.served
            .is_some_and(|id| !self.waiting.contains_key(&id))
    }

    /// Records the attempts of the caller for which the lane is working.
    pub(super) fn set_attempts(&mut self, attempts: u32) {
        if let Some(caller) = self.served.and_then(|id| self.waiting.get_mut(&id)) {
            caller.attempts = attempts;
        }
    }

    /// Removes a caller, and tells it `result`.
    pub(in crate::acquire) fn finish(&mut self, id: CallerId, result: Result<(), Error>) {
        if let Some(waiting) = self.waiting.remove(&id) {
            self.deadlines.remove(&(waiting.member.gives_up_at, id));
            self.changes += 1;
            waiting.member.mailbox.send((waiting.attempts, result));
        }
    }

    /// Leaves something for a waiting caller to collect.
    fn serve(&mut self, id: CallerId, served: Served<D::Grant>, now: Instant) {
        let member = &self.waiting[&id].member;
        let (time, is_task) = (member.allowance(), member.mailbox.is_task());
        let step = TIDY_INTERVAL.min(time / 2);
        let uncollected = Uncollected {
            served,
            due: now + step,
            has_called: false,
            is_task,
            may_be_passed: member.may_be_passed && !is_task && !member.is_batched(),
            rest: time - step,
        };
        self.tidy_at = self.tidy_at.min(uncollected.due);
        self.grants.insert(id, Box::new(uncollected));
        self.finish(id, Ok(()));
    }

    /// Removes what has awaited its caller for too long, or while callers that were woken later have been polled.
    fn take_missed(&mut self, now: Instant, is_batched: bool) -> Vec<Served<D::Grant>> {
        let is_any_polled =
            || (self.waiting.values()).any(|it| it.member.mailbox.unread_for(now).is_zero());
        let missed = self.grants.extract_if(.., |_, it| {
            it.due <= now
                && (it.rest.is_zero() || it.has_called && it.may_be_passed && is_any_polled())
        });
        let missed = Vec::from_iter(missed.map(|(_, it)| it));
        // Its runtime may be blocked. The other tasks then come again when they run.
        let is_task_late = missed.iter().any(|it| it.is_task);
        while let Some((&id, first)) = self.waiting.first_key_value()
            && !missed.is_empty()
            && !is_batched
            && self.served != Some(id)
            && let mailbox = &first.member.mailbox
            && (mailbox.unread_for(now) >= TIDY_INTERVAL || is_task_late && mailbox.is_task())
        {
            self.finish(id, Ok(()));
        }
        // The other callers may be in the same stream, and would each waste a grant.
        let calls = now >= self.next_roll_call && self.grants.values().any(|it| it.due <= now);
        if calls {
            self.next_roll_call = now + ROLL_CALL_INTERVAL.mul_f64(self.waiting.len() as f64);
            // Each task would take a place in a busy runtime's queue, ahead of the next one that has a grant.
            let mailboxes = self.waiting.values().map(|it| &it.member.mailbox);
            mailboxes
                .filter(|it| !it.is_task())
                .for_each(|it| it.call(now));
        }
        for late in self.grants.values_mut().filter(|it| it.due <= now) {
            let step = TIDY_INTERVAL.min(late.rest);
            (late.due, late.has_called, late.rest) = (now + step, calls, late.rest - step);
        }
        missed.into_iter().map(|it| it.served).collect()
    }

    /// Records that the present callers have waited for a holder of this process.
    pub(super) fn note_held(&mut self) {
        (self.obstacle, self.held_until) = (None, self.serial);
    }

    /// Returns why the caller `id` has no grant, or `None` if it has only waited for replies.
    pub(super) fn reason(&self, id: CallerId, call: &AcquireCall<'_>) -> Option<Error> {
        let was_held = || (id.1 <= self.held_until).then(|| call.contended());
        self.obstacle.clone().or_else(was_held)
    }

    pub(super) fn time_out(&mut self, id: CallerId) {
        if let Some(call) = self.waiting.get(&id).map(|it| it.member.call()) {
            let error = self.reason(id, &call).unwrap_or_else(|| call.unanswered());
            self.finish(id, Err(error));
        }
    }

    /// Removes the callers whose time is up, and those at the front that are absent.
    pub(in crate::acquire) fn prune(&mut self, now: Instant) {
        while let Some(&(_, id)) = self.deadlines.first().filter(|it| it.0 <= now) {
            self.time_out(id);
        }
        while let Some((&id, first)) = self.waiting.first_key_value() {
            if first.member.gives_up_at <= now {
                self.time_out(id);
            } else if first.is_absent(now) {
                self.finish(id, Ok(()));
            } else {
                break;
            }
        }
    }
}

impl<D: Demand> Lane<D> {
    /// Creates the lane for `first`, during the turn with the number `turn`.
    pub(super) fn new(first: &Arc<Member<D>>, turn: u64) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            leases: Arc::clone(&first.call().call.leases),
            queue_id: first.queue_id(),
            is_batched: first.is_batched(),
            state: Mutex::new(State {
                waiting: BTreeMap::new(),
                deadlines: BTreeSet::new(),
                grants: BTreeMap::new(),
                obstacle: None,
                serial: 0,
                held_until: 0,
                changes: 0,
                served: None,
                turn: None,
                callers_turn: (Some(turn), Instant::MAX),
                tidy_at: Instant::MAX,
                next_roll_call: Instant::default(),
                batches: 0,
                canceled: None,
                is_closed: false,
            }),
            first: Arc::clone(first),
            this: Weak::clone(this),
            task: OnceLock::new(),
        })
    }

    /// The lane's task. It ends with the last caller, or when the router is closed.
    fn work(self: Arc<Self>) -> impl Future<Output = ()> {
        let lane = DropGuard::new(self, |lane| lane.close());
        async move {
            let leases = Arc::clone(&lane.leases);
            // In this order, so that a shutdown waits for the release of uncollected grants.
            let (_active, lane) = (leases.active_calls.enter(), lane);
            tokio::select! {
                biased;
                () = lane.until(|_| leases.lifecycle().check().is_err()) => {}
                () = lane.first.serve(&lane) => {}
                () = lane.end_stalled_turns(), if !lane.is_batched => {}
                () = lane.tidy_until_empty() => {}
            }
        }
    }

    /// Lets the task act on a change, and starts it if necessary.
    pub(in crate::acquire) fn notify(&self) {
        let mut this = None;
        let task = self.task.get_or_init(|| {
            this = self.this.upgrade();
            InlineTask::new(self.leases.executor.clone())
        });
        this.into_iter().for_each(|lane| task.start(lane.work()));
        // A batch gains from the callers that come before the task runs.
        if self.is_batched {
            task.poll_on_executor();
        } else {
            task.poll_here();
        }
    }

    /// Handles the end of the last caller.
    pub(super) fn on_empty(&self) {
        let is_closed = self.close_if(State::is_empty);
        if self.task.get().is_some() {
            self.notify();
        } else if is_closed {
            self.leases.context.scheduler.forget(self);
        }
    }

    /// Completes when `is_due` returns true. Only the lane's task may await this.
    pub(in crate::acquire) fn until(
        &self,
        mut is_due: impl FnMut(&mut State<D>) -> bool,
    ) -> impl Future<Output = ()> {
        poll_fn(move |_| {
            if is_due(&mut self.state.lock()) {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
    }

    /// Like [`Self::until`], for a condition that depends only on who waits, and may take long to check.
    pub(in crate::acquire) fn until_callers(
        &self,
        mut is_due: impl FnMut(&mut State<D>) -> bool,
    ) -> impl Future<Output = ()> {
        let mut checked = None;
        self.until(move |state| checked.replace(state.changes) != checked && is_due(state))
    }

    /// Gives `result` to the caller that `choose` returns.
    pub(in crate::acquire) fn deliver(
        &self,
        choose: impl FnOnce(&State<D>) -> Option<CallerId>,
        result: Result<D::Grant, Error>,
    ) {
        let mut state = self.state.lock();
        let Some(id) = choose(&state).filter(|id| state.waiting.contains_key(id)) else {
            drop(state);
            return;
        };
        match result {
            Ok(grant) => state.serve(id, Served::Grant(grant), clock::now()),
            Err(error) => state.finish(id, Err(error)),
        }
    }

    /// Counts attempts in flight, until the result is dropped.
    pub(in crate::acquire) fn start_batch(&self, state: &mut State<D>) -> impl Sized + use<'_, D> {
        state.batches += 1;
        DropGuard::new(self, |lane| {
            let mut state = lane.state.lock();
            state.batches -= 1;
            if state.batches == 0 {
                (state.served, state.canceled) = (None, None);
            }
        })
    }

    /// Ends each turn whose caller has had the reply to its attempt, but is not polled. Never completes.
    async fn end_stalled_turns(&self) {
        let (queues, key) = (&self.leases.queues, self.first.call().key);
        let is_due = |(turn, at): (Option<_>, _)| turn.is_some() && at <= clock::now();
        loop {
            self.until(|state| is_due(state.callers_turn)).await;
            let (turn, _) = take(&mut self.state.lock().callers_turn);
            while turn.is_some_and(|it| queues.is_without_holder(self.queue_id, it)) {
                // This reply follows the one to that attempt. Before it, a second attempt would only add load.
                match Box::pin(self.leases.find_holder(key, Replies::Decisive)).await {
                    Ok(_) => {
                        self.state.lock().note_held();
                        queues.end_stalled_turn(self.queue_id, turn, clock::now());
                    }
                    Err(error) => {
                        self.state.lock().obstacle = Some(error);
                        clock::sleep_until(clock::now() + collection_time(Duration::ZERO)).await;
                    }
                }
            }
        }
    }

    /// Keeps the lane tidy. Closes it and returns once it is empty.
    async fn tidy_until_empty(&self) {
        while !self.close_if(State::is_empty) {
            let due = self.tidy(clock::now());
            tokio::select! {
                biased;
                () = self.until(|state| state.is_empty() || state.tidy_at < due) => {}
                () = clock::sleep_toward(due) => {}
            }
        }
    }

    /// Releases the grants that are not collected in time, and ends the turn of a lapsed lease. Returns when to do so again.
    pub(super) fn tidy(&self, now: Instant) -> Instant {
        let mut state = self.state.lock();
        let missed = state.take_missed(now, self.is_batched);
        let (_, ends_at) = state.callers_turn;
        let dues = state.grants.values().map(|it| it.due).chain([ends_at]);
        state.tidy_at = dues.filter(|&due| due > now).min().unwrap_or(Instant::MAX);
        drop(state);
        drop(missed);
        let lapses_at = (self.leases.queues).end_stalled_turn(self.queue_id, None, now);
        let mut state = self.state.lock();
        state.tidy_at = state.tidy_at.min(lapses_at);
        state.tidy_at
    }

    /// Keeps further callers and turns out of the lane, if its state `is_due`.
    fn close_if(&self, is_due: fn(&State<D>) -> bool) -> bool {
        self.leases
            .queues
            .remove_successor_if(self.queue_id, self, || {
                let mut state = self.state.lock();
                state.is_closed |= is_due(&state);
                state.is_closed
            })
    }

    /// Fails the callers, and releases what they have not collected.
    fn close(&self) {
        self.close_if(|_| true);
        let mut state = self.state.lock();
        while let Some(&id) = state.waiting.keys().next() {
            state.finish(id, Err(Error::Closed));
        }
        let rest = (take(&mut state.grants), state.turn.take());
        drop(state);
        drop(rest);
    }
}

impl<D: Demand> Successor<Lease> for Lane<D> {
    fn take_turn(&self, ticket: Ticket<Lease>, was_held: bool) {
        let mut state = self.state.lock();
        if state.is_closed {
            drop(state);
            return;
        }
        if was_held {
            state.note_held();
        }
        let (now, tidy_at) = (clock::now(), state.tidy_at);
        state.prune(now);
        match state.waiting.first_key_value() {
            Some((&id, first)) if first.can_use(&ticket) => {
                state.callers_turn = (Some(ticket.number()), now + first.member.allowance());
                state.serve(id, Served::Turn(ticket), now);
                let sooner = (state.tidy_at < tidy_at).then_some(state.tidy_at);
                drop(state);
                sooner.into_iter().for_each(|time| self.remind(time));
            }
            _ => {
                (state.turn, state.callers_turn) = (Some(ticket), (None, Instant::MAX));
                drop(state);
                self.notify();
            }
        }
    }

    fn wake(&self) {
        self.notify();
    }

    fn waiting(&self) -> usize {
        self.state.lock().waiting.len()
    }
}

impl<D: Demand> fmt::Debug for Lane<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Lane").field(self.first.call().key).finish()
    }
}
