//! A router's waiting callers of permits.
//!
//! The callers of one semaphore with the same weight form a *lane*. Its dispatcher attempts for them
//! in their order of arrival, and leaves each result for its caller to collect. So no caller depends
//! on another one being polled.
//!
//! # Lock order
//!
//! The map of lanes, then a lane. Guards and settings are dropped outside of both.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};

use crate::acquire::permits::call::AcquirePermitCall;
use crate::acquire::permits::hold_times::HoldTimes;
use crate::clock;
use crate::error::Error;
use crate::lease::closing::outstanding::Outstanding;
use crate::lease::guard::Guard;
use crate::lease::local_queue::QueueHistory;
use crate::node::MemoryQueues;
use crate::proto::lease::Key;
use crate::proto::operation::waiting::CallTimes;
use crate::proto::time::Instant;
use crate::runtime::shrink::shrink_if_sparse;

/// What one router knows about its semaphores.
#[derive(Default)]
pub(crate) struct Semaphores {
    /// By semaphore and weight. Each lane here has a dispatcher.
    lanes: Mutex<HashMap<Key, BTreeMap<u16, Arc<Lane>>>>,
    pub(super) hold_times: HoldTimes,
    pub(super) local_queues: Arc<MemoryQueues>,
}

/// When a call started, and a serial number.
pub(super) type CallerId = (Instant, u64);

pub(super) struct Lane {
    /// The call that opened the lane. It has the router, the semaphore and the weight.
    pub(super) first: AcquirePermitCall,
    pub(super) most_urgent: watch::Sender<CallTimes>,
    state: Mutex<State>,
    /// Tells the dispatcher that the first caller has come, or the last one has gone.
    changed: Notify,
}

#[derive(Default)]
struct State {
    waiting: BTreeMap<CallerId, Waiting>,
    deadlines: BTreeSet<(Instant, CallerId)>,
    /// Results that have not been collected, with their numbers of attempts.
    results: BTreeMap<CallerId, (Result<Vec<Guard>, Error>, u32)>,
    /// Why the callers wait. `None` if they only wait for replies.
    obstacle: Option<Error>,
    serial: u64,
    is_attempting: bool,
    /// Makes `drained` wait for the current batch, which may have a grant for a canceled call.
    canceled: Option<Outstanding>,
}

struct Waiting {
    /// Has no deadline, because an attempt that it cut short would look like an outage to all.
    call: AcquirePermitCall,
    times: CallTimes,
    /// When the caller has given up, even if it has not been polled.
    gives_up_at: Instant,
    attempts: u32,
    /// Dropping this wakes the caller.
    _done: oneshot::Sender<()>,
}

impl Semaphores {
    pub(super) fn has_waiters(&self, semaphore: &Key) -> bool {
        let lanes = self.lanes.lock();
        lanes
            .get(semaphore)
            .is_some_and(|lanes| lanes.values().any(|lane| lane.has_waiters()))
    }

    /// Adds `call` to its lane, after its own attempt has met `refusal`. Calls `spawn` for a new lane.
    pub(super) fn join<'a>(
        self: &Arc<Self>,
        call: &'a AcquirePermitCall,
        refusal: Option<Error>,
        spawn: fn(OpenLane),
    ) -> Caller<'a> {
        let (mut lanes, mut is_new) = (self.lanes.lock(), false);
        let by_weight = lanes.entry(call.semaphore.clone()).or_default();
        let lane = by_weight.entry(call.weight).or_insert_with(|| {
            is_new = true;
            Arc::new(Lane {
                first: call.clone(),
                most_urgent: watch::Sender::default(),
                state: Mutex::default(),
                changed: Notify::new(),
            })
        });
        let caller = lane.push(call, refusal);
        drop(lanes);
        if is_new {
            spawn(OpenLane {
                semaphores: Arc::clone(self),
                lane: Arc::clone(&caller.lane),
            });
        }
        caller
    }
}

impl fmt::Debug for Semaphores {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Semaphores").finish_non_exhaustive()
    }
}

/// The dispatcher's handle to its lane. Dropping it fails the callers and releases their permits.
pub(super) struct OpenLane {
    pub(super) semaphores: Arc<Semaphores>,
    pub(super) lane: Arc<Lane>,
}

impl OpenLane {
    /// Waits for a caller that needs permits. Closes the lane and returns false if all have gone.
    pub(super) async fn has_work(&self) -> bool {
        while !self.lane.has_waiters() {
            if self.close_if(|state| state.waiting.is_empty() && state.results.is_empty()) {
                return false;
            }
            self.lane.changed.notified().await;
        }
        true
    }

    fn close_if(&self, is_due: fn(&State) -> bool) -> bool {
        let (mut lanes, semaphore) = (self.semaphores.lanes.lock(), &self.lane.first.semaphore);
        let is_due = is_due(&self.lane.state.lock());
        if is_due && let Some(by_weight) = lanes.get_mut(semaphore) {
            by_weight.retain(|_, lane| !Arc::ptr_eq(lane, &self.lane));
            if by_weight.is_empty() {
                lanes.remove(semaphore);
                shrink_if_sparse(&mut lanes);
            }
        }
        is_due
    }
}

impl Drop for OpenLane {
    fn drop(&mut self) {
        self.close_if(|_| true);
        let _state = std::mem::take(&mut *self.lane.state.lock());
    }
}

impl Lane {
    fn push<'a>(
        self: &Arc<Self>,
        call: &'a AcquirePermitCall,
        refusal: Option<Error>,
    ) -> Caller<'a> {
        let (sender, done) = oneshot::channel();
        let mut waiting = Waiting {
            call: call.clone(),
            times: call.call_for(&call.semaphore).times(),
            gives_up_at: call.limits.answer_by().unwrap_or(Instant::MAX),
            attempts: 0,
            _done: sender,
        };
        waiting.call.limits.deadline = None;
        let mut state = self.state.lock();
        state.serial += 1;
        let id = (call.limits.started, state.serial);
        if state.waiting.is_empty() {
            state.obstacle = refusal;
            self.changed.notify_one();
        } else if state.obstacle.is_none() {
            state.obstacle = refusal;
        }
        state.deadlines.insert((waiting.gives_up_at, id));
        state.waiting.insert(id, waiting);
        self.publish(&state);
        Caller {
            lane: Arc::clone(self),
            call,
            id,
            done,
        }
    }

    fn remove(&self, state: &mut State, id: CallerId) -> Option<Waiting> {
        let waiting = state.waiting.remove(&id);
        if let Some(waiting) = &waiting {
            state.deadlines.remove(&(waiting.gives_up_at, id));
        }
        self.publish(state);
        waiting
    }

    fn publish(&self, state: &State) {
        match state
            .deadlines
            .first()
            .map(|(_, id)| state.waiting[id].times)
        {
            Some(times) => {
                _ = self
                    .most_urgent
                    .send_if_modified(|it| std::mem::replace(it, times) != times)
            }
            None => self.changed.notify_one(),
        }
    }

    pub(super) fn has_waiters(&self) -> bool {
        !self.state.lock().waiting.is_empty()
    }

    /// Completes when no caller waits.
    pub(super) async fn emptied(&self) {
        while self.has_waiters() {
            self.changed.notified().await;
        }
    }

    pub(super) fn obstacle(&self) -> Option<Error> {
        self.state.lock().obstacle.clone()
    }

    pub(super) fn set_obstacle(&self, error: Error) {
        self.state.lock().obstacle = Some(error);
    }

    /// Returns the error of a caller whose time is up.
    fn timeout_error(&self) -> Error {
        let call = self.first.call_for(&self.first.semaphore);
        self.obstacle()
            .unwrap_or_else(|| call.queue_error(&QueueHistory::Unanswered))
    }

    /// Returns the first `size` callers, and counts an attempt for each.
    pub(super) fn start_batch(&self, size: usize) -> Vec<(CallerId, AcquirePermitCall)> {
        let overdue = || {
            self.state
                .lock()
                .deadlines
                .first()
                .copied()
                .filter(|it| it.0 <= clock::now())
        };
        while let Some((_, id)) = overdue() {
            self.finish(id, Err(self.timeout_error()));
        }
        let mut state = self.state.lock();
        state.is_attempting = true;
        let start = |(&id, waiting): (_, &mut Waiting)| {
            waiting.attempts += 1;
            (id, waiting.call.clone())
        };
        state.waiting.iter_mut().take(size).map(start).collect()
    }

    pub(super) fn end_batch(&self) {
        let mut state = self.state.lock();
        (state.is_attempting, state.canceled) = (false, None);
    }

    /// Gives the permits that were taken for `call` to the first caller that they suit. A release in the
    /// middle of a batch would otherwise let a later caller go first.
    pub(super) fn grant(&self, call: &AcquirePermitCall, guards: Vec<Guard>) {
        let state = self.state.lock();
        let first = state
            .waiting
            .iter()
            .find(|(_, it)| it.call.has_terms_of(call))
            .map(|(&id, _)| id);
        drop(state);
        if let Some(id) = first {
            self.finish(id, Ok(guards));
        }
    }

    /// Leaves `result` for a caller, or drops it if the caller has gone.
    pub(super) fn finish(&self, id: CallerId, result: Result<Vec<Guard>, Error>) {
        let mut state = self.state.lock();
        if let Some(waiting) = self.remove(&mut state, id) {
            state.results.insert(id, (result, waiting.attempts));
            drop(state);
        }
    }
}

/// A call's place in its lane. Dropping it leaves the lane, and releases an uncollected grant.
pub(super) struct Caller<'a> {
    lane: Arc<Lane>,
    call: &'a AcquirePermitCall,
    id: CallerId,
    done: oneshot::Receiver<()>,
}

impl Caller<'_> {
    /// Waits for permits until the call's deadline, and adds the dispatcher's attempts to `attempts`.
    pub(super) async fn wait(mut self, attempts: &mut u32) -> Result<Vec<Guard>, Error> {
        let (limits, _waiting) = (
            self.call.limits,
            self.call.each.leases.counters().waiting.enter(),
        );
        if clock::within(limits.deadline, &mut self.done)
            .await
            .is_none()
        {
            // However short its wait is, a call gets the time for one reply.
            if self.lane.obstacle().is_none() || self.lane.state.lock().is_attempting {
                clock::within(limits.answer_by(), &mut self.done).await;
            }
        }
        let mut state = self.lane.state.lock();
        let finished = state.results.remove(&self.id);
        let made = state.waiting.get(&self.id).map(|it| it.attempts);
        drop(state);
        let timed_out = || Some((Err(self.lane.timeout_error()), made?));
        let (result, made) = finished.or_else(timed_out).ok_or(Error::Closed)?;
        *attempts += made;
        result
    }
}

impl Drop for Caller<'_> {
    fn drop(&mut self) {
        let mut state = self.lane.state.lock();
        let _result = state.results.remove(&self.id);
        let waiting = self.lane.remove(&mut state, self.id);
        if waiting.is_some() && state.is_attempting {
            state.canceled = Some(self.call.each.leases.context.outstanding.start());
        }
        drop(state);
    }
}
