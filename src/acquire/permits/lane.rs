//! A router's waiting callers of permits.
//!
//! The callers of one semaphore form a *lane*. Its dispatcher attempts for them in their order of
//! arrival, and leaves each result for its caller to collect. So no caller depends on another one being
//! polled. A grant that is not collected soon is released, and its caller joins again when it runs.
//!
//! # Lock order
//!
//! The map of lanes, then a lane. Guards are dropped outside of both.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use crate::acquire::permits::call::AcquirePermitCall;
use crate::acquire::permits::history::History;
use crate::acquire::permits::polling::Pollers;
use crate::clock;
use crate::error::Error;
use crate::lease::closing::outstanding::Outstanding;
use crate::lease::guard::Guard;
use crate::lease::local_queue::QueueHistory;
use crate::node::MemoryQueues;
use crate::proto::lease::Key;
use crate::proto::operation::waiting::{CallTimes, collection_time};
use crate::proto::time::Instant;
use crate::runtime::shrink::shrink_if_sparse;

/// What one router knows about its semaphores.
#[derive(Default)]
pub(crate) struct Semaphores {
    /// Each lane here has a dispatcher.
    lanes: Mutex<HashMap<Key, Arc<Lane>>>,
    pub(super) history: Arc<History>,
    pub(super) pollers: Pollers,
    pub(super) local_queues: Arc<MemoryQueues>,
}

/// When a call started, and a serial number.
type CallerId = (Instant, u64);

pub(super) struct Lane {
    /// A call for one permit of the lane's semaphore.
    pub(super) unit: AcquirePermitCall,
    state: Mutex<State>,
    /// Notified when a caller comes or goes.
    pub(super) changed: Notify,
}

#[derive(Default)]
struct State {
    waiting: BTreeMap<CallerId, Waiting>,
    deadlines: BTreeSet<(Instant, CallerId)>,
    /// Grants that have not been collected, and when each is released.
    grants: BTreeMap<CallerId, (Vec<Guard>, Instant)>,
    /// Why the callers wait. `None` if they only wait for replies.
    obstacle: Option<Error>,
    serial: u64,
    batches: usize,
    /// Makes `drained` wait for the current batch, which may have a grant for a canceled call.
    canceled: Option<Outstanding>,
}

impl State {
    fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.grants.is_empty()
    }
}

struct Waiting {
    /// Has no deadline, because an attempt that it cut short would look like an outage to all.
    call: AcquirePermitCall,
    times: CallTimes,
    /// When the caller has given up, even if it has not been polled.
    gives_up_at: Instant,
    collection_time: Duration,
    attempts: u32,
    done: oneshot::Sender<(u32, Result<(), Error>)>,
}

impl Semaphores {
    pub(super) fn has_waiters(&self, call: &AcquirePermitCall) -> bool {
        let lanes = self.lanes.lock();
        let lane = lanes.get(&call.semaphore);
        lane.is_some_and(|it| !it.state.lock().waiting.is_empty())
    }

    /// Adds `call` to its lane, after its own attempt has met `refusal` and it has failed to collect
    /// `misses` grants. Calls `spawn` for a new lane.
    pub(super) fn join<'a>(
        self: &'a Arc<Self>,
        call: &'a AcquirePermitCall,
        refusal: Option<Error>,
        misses: u32,
        spawn: fn(OpenLane),
    ) -> Caller<'a> {
        let (mut lanes, mut is_new) = (self.lanes.lock(), false);
        let lane = lanes.entry(call.semaphore.clone()).or_insert_with(|| {
            is_new = true;
            Arc::new(Lane {
                unit: AcquirePermitCall {
                    weight: 1,
                    ..call.clone()
                },
                state: Mutex::default(),
                changed: Notify::new(),
            })
        });
        let caller = lane.push(call, refusal, misses);
        drop(lanes);
        if is_new {
            spawn(OpenLane {
                semaphores: Arc::clone(self),
                lane: Arc::clone(&caller.lane),
            });
        }
        caller
    }

    /// Keeps further callers out of `lane`, if its state `is_due`.
    fn close_if(&self, lane: &Arc<Lane>, is_due: fn(&State) -> bool) -> bool {
        let mut lanes = self.lanes.lock();
        let is_due = is_due(&lane.state.lock());
        let semaphore = &lane.unit.semaphore;
        if is_due && lanes.get(semaphore).is_some_and(|it| Arc::ptr_eq(it, lane)) {
            lanes.remove(semaphore);
            shrink_if_sparse(&mut lanes);
        }
        is_due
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
    /// Releases the grants that are not collected in time. Closes the lane and returns once it is empty.
    pub(super) async fn close_when_empty(&self) {
        loop {
            let changed = self.lane.changed.notified();
            if self.semaphores.close_if(&self.lane, State::is_empty) {
                return;
            }
            let due = |(&id, grant): (&CallerId, &(_, Instant))| (grant.1, id);
            let next = self.lane.state.lock().grants.iter().map(due).min();
            if clock::within(next.map(|it| it.0), changed).await.is_none() {
                let uncollected =
                    next.and_then(|(_, id)| self.lane.state.lock().grants.remove(&id));
                drop(uncollected);
            }
        }
    }
}

impl Drop for OpenLane {
    fn drop(&mut self) {
        self.semaphores.close_if(&self.lane, |_| true);
        let _state = std::mem::take(&mut *self.lane.state.lock());
    }
}

impl Lane {
    fn push<'a>(
        self: &Arc<Self>,
        call: &'a AcquirePermitCall,
        refusal: Option<Error>,
        misses: u32,
    ) -> Caller<'a> {
        let (sender, done) = oneshot::channel();
        let waiting = Waiting {
            call: call.without_deadline(),
            times: call.call_for(&call.semaphore).times(),
            gives_up_at: call.limits.answer_by().unwrap_or(Instant::MAX),
            collection_time: collection_time(misses).min(call.limits.ttl.get() / 2),
            attempts: 0,
            done: sender,
        };
        let mut state = self.state.lock();
        state.serial += 1;
        let id = (call.limits.started, state.serial);
        if state.waiting.is_empty() || state.obstacle.is_none() {
            state.obstacle = refusal;
        }
        state.deadlines.insert((waiting.gives_up_at, id));
        state.waiting.insert(id, waiting);
        self.changed.notify_waiters();
        Caller {
            lane: Arc::clone(self),
            call,
            id,
            done,
        }
    }

    /// Removes a caller, and tells it `result`.
    fn finish(&self, state: &mut State, id: CallerId, result: Result<(), Error>) {
        let Some(waiting) = state.waiting.remove(&id) else {
            return;
        };
        state.deadlines.remove(&(waiting.gives_up_at, id));
        let _ = waiting.done.send((waiting.attempts, result));
        self.changed.notify_waiters();
    }

    /// Returns the weight of the first caller that needs fewer than `below` permits.
    pub(super) fn first_weight(&self, below: u16) -> Option<u16> {
        let state = self.state.lock();
        let mut weights = state.waiting.values().map(|it| it.call.weight);
        weights.find(|&it| it < below)
    }

    /// Returns the times of the caller that gives up next, among those that need fewer than `below` permits.
    pub(super) fn most_urgent(&self, below: u16) -> CallTimes {
        let state = self.state.lock();
        let in_time = state.deadlines.range((clock::now(), CallerId::default())..);
        let mut callers = in_time.map(|(_, id)| &state.waiting[id]);
        let caller = callers.find(|it| it.call.weight < below);
        caller.map(|it| it.times).unwrap_or_default()
    }

    /// Completes when the callers are such that `is_due` returns true.
    pub(super) async fn until(&self, is_due: impl Fn() -> bool) {
        loop {
            let changed = self.changed.notified();
            if is_due() {
                return;
            }
            changed.await;
        }
    }

    pub(super) fn obstacle(&self) -> Option<Error> {
        self.state.lock().obstacle.clone()
    }

    pub(super) fn set_obstacle(&self, error: Error) {
        self.state.lock().obstacle = Some(error);
    }

    fn time_out(&self, state: &mut State, id: CallerId) {
        let silence = || {
            self.unit
                .call_for(&self.unit.semaphore)
                .queue_error(&QueueHistory::Unanswered)
        };
        let error = state.obstacle.clone().unwrap_or_else(silence);
        self.finish(state, id, Err(error));
    }

    /// Fails the callers for which `check` returns an error.
    pub(super) fn fail_each(&self, check: impl Fn(&AcquirePermitCall) -> Option<Error>) {
        let mut state = self.state.lock();
        let failed: Vec<_> = state
            .waiting
            .iter()
            .filter_map(|(&id, it)| Some((id, check(&it.call)?)))
            .collect();
        for (id, error) in failed {
            self.finish(&mut state, id, Err(error));
        }
    }

    /// Starts a batch with the first callers that need fewer than `below` permits, for as long as `fits`
    /// accepts their weights and earlier attempts.
    pub(super) fn start_batch(
        &self,
        below: u16,
        mut fits: impl FnMut(u16, u32) -> bool,
    ) -> Batch<'_> {
        let mut state = self.state.lock();
        while let Some(&(_, id)) = state.deadlines.first().filter(|it| it.0 <= clock::now()) {
            self.time_out(&mut state, id);
        }
        state.batches += 1;
        let callers = state
            .waiting
            .values_mut()
            .filter(|it| it.call.weight < below);
        let start = |waiting: &mut Waiting| {
            waiting.attempts += 1;
            waiting.call.clone()
        };
        let calls = callers
            .take_while(|it| fits(it.call.weight, it.attempts))
            .map(start)
            .collect();
        Batch { lane: self, calls }
    }

    /// Gives the result of an attempt for `call` to the first caller with the same terms. A release in the
    /// middle of a batch would otherwise let a later caller go first.
    pub(super) fn deliver(&self, call: &AcquirePermitCall, result: Result<Vec<Guard>, Error>) {
        let mut state = self.state.lock();
        let Some((&id, first)) = state
            .waiting
            .iter()
            .find(|(_, it)| it.call.has_terms_of(call))
        else {
            return;
        };
        let due = clock::now() + first.collection_time;
        let result = result.map(|guards| drop(state.grants.insert(id, (guards, due))));
        self.finish(&mut state, id, result);
    }
}

/// The calls whose attempts are in flight.
pub(super) struct Batch<'a> {
    lane: &'a Lane,
    pub(super) calls: Vec<AcquirePermitCall>,
}

impl Drop for Batch<'_> {
    fn drop(&mut self) {
        let mut state = self.lane.state.lock();
        state.batches -= 1;
        if state.batches == 0 {
            state.canceled = None;
        }
    }
}

/// A call's place in its lane. Dropping it leaves the lane, and releases an uncollected grant.
pub(super) struct Caller<'a> {
    lane: Arc<Lane>,
    call: &'a AcquirePermitCall,
    id: CallerId,
    done: oneshot::Receiver<(u32, Result<(), Error>)>,
}

impl Caller<'_> {
    /// Waits for permits until the call's deadline, and adds the dispatcher's attempts to `attempts`.
    /// Returns `None` if the grant was released before this future was polled.
    pub(super) async fn wait(mut self, attempts: &mut u32) -> Result<Option<Vec<Guard>>, Error> {
        let limits = self.call.limits;
        let _waiting = self.call.each.leases.counters().waiting.enter();
        let mut done = clock::within(limits.deadline, &mut self.done).await;
        // However short its wait is, a call gets the time for one reply.
        if done.is_none() && (self.lane.obstacle().is_none() || self.lane.state.lock().batches > 0)
        {
            done = clock::within(limits.answer_by(), &mut self.done).await;
        }
        let mut state = self.lane.state.lock();
        if done.is_none() {
            self.await_batch(&mut state);
            self.lane.time_out(&mut state, self.id);
        }
        let done = done.map_or_else(|| self.done.try_recv().ok(), Result::ok);
        let (made, result) = done.ok_or(Error::Closed)?;
        *attempts += made;
        result.map(|()| state.grants.remove(&self.id).map(|(guards, _)| guards))
    }

    /// See [`State::canceled`].
    fn await_batch(&self, state: &mut State) {
        if state.batches > 0 && state.waiting.contains_key(&self.id) {
            state.canceled = Some(self.call.each.leases.context.outstanding.start());
        }
    }
}

impl Drop for Caller<'_> {
    fn drop(&mut self) {
        let mut state = self.lane.state.lock();
        self.await_batch(&mut state);
        self.lane.finish(&mut state, self.id, Ok(()));
        let _grant = state.grants.remove(&self.id);
        let is_empty = state.is_empty();
        drop(state);
        if is_empty {
            self.lane.changed.notify_waiters();
        }
    }
}
