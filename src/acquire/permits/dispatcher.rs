//! The background task that takes permits for the callers of one lane (U8, U10).
//!
//! The lane has one place in the semaphore's wait queue. In its *turn* it takes the free permits in
//! batches, and then queues again at the tail. While its first caller waits for several permits, a second
//! dispatcher queues behind it for the smaller calls, so that they pass it as other processes would (U9).

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;

use crate::acquire::failure::FailedAttempt;
use crate::acquire::permits::call::{AcquirePermitCall, Attempted, Refused, Taker, pick};
use crate::acquire::retry::Limits;
use crate::acquire::waiting::lane::{self, Demand};
use crate::acquire::waiting::place::{first_usable, may_have_waiters};
use crate::acquire::waiting::wait::{Progress, Wait};
use crate::clock;
use crate::cluster::nodes::ViewNodes;
use crate::error::Error;
use crate::lease::guard::Guard;
use crate::node::wait_queue::{Join, QueueStatus, WaitQueues};
use crate::proto::lease::{Key, Permit};
use crate::proto::node::wait_queue::head_timeout;
use crate::proto::operation::waiting::Pace;
use crate::proto::operation::waiting::behind::CallTimes;

/// The maximum number of permits that a caller of one permit watches.
const MAX_WATCHED_PERMITS: u16 = 64;

/// How often the first waiter of a larger semaphore tries without a notification.
const UNWATCHED_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The attempts in a batch, for each permit that its turn has had and one more. A single node reports its
/// free permits only with a refusal, so the batches grow until one is refused.
const BATCH_GROWTH: usize = 4;

/// The most attempts in flight.
const MAX_BATCH: usize = 256;

/// The bound on weights that includes every caller.
const ANY_WEIGHT: u16 = u16::MAX;

type Lane = lane::Lane<AcquirePermitCall>;
type Callers = lane::State<AcquirePermitCall>;

/// Serves the `lane` that the `first` call has opened. Never completes.
pub(super) async fn serve_all(first: &AcquirePermitCall, lane: &Lane) {
    let mut unit = first.without_deadline();
    unit.weight = 1;
    serve(lane, &unit, ANY_WEIGHT).await;
}

/// Serves the callers that need fewer than `below` permits. Never completes.
fn serve<'a>(lane: &'a Lane, unit: &'a AcquirePermitCall, below: u16) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        let queue = unit.queue();
        loop {
            lane.until_callers(|it| it.first_weight(below).is_some())
                .await;
            let mut dispatcher = Dispatcher::new(lane, unit, &queue, below);
            tokio::select! {
                biased;
                () = lane.until_callers(|it| it.first_weight(below).is_none()) => {}
                Err(error) = dispatcher.run() => fail_each(lane, |_| Some(error.clone())),
            }
        }
    })
}

impl Callers {
    /// Returns the weight of the first caller that needs fewer than `below` permits.
    fn first_weight(&self, below: u16) -> Option<u16> {
        let mut weights = self.waiting.values().map(|it| it.member.weight);
        weights.find(|&it| it < below)
    }

    /// Returns the times of the caller that gives up next, among those that need fewer than `below` permits.
    fn most_urgent(&self, below: u16) -> CallTimes {
        let in_time = self.deadlines.range((clock::now(), Default::default())..);
        let mut calls = in_time.map(|(_, id)| &self.waiting[id].member);
        let call = calls.find(|it| it.weight < below);
        call.map(|it| it.call().times()).unwrap_or_default()
    }
}

/// Fails the callers for which `check` returns an error.
fn fail_each(lane: &Lane, check: impl Fn(&AcquirePermitCall) -> Option<Error>) {
    let mut state = lane.state.lock();
    let callers = state.waiting.iter();
    let failed: Vec<_> = (callers.filter_map(|(&id, it)| Some((id, check(&it.member)?)))).collect();
    (failed.into_iter()).for_each(|(id, error)| state.finish(id, Err(error)));
    lane.notify();
}

/// Gives the result of an attempt for `call` to the first caller with the same terms. A release in the
/// middle of a batch would otherwise let a later caller go first.
fn deliver(lane: &Lane, call: &AcquirePermitCall, result: Result<Vec<Guard>, Error>) {
    let first = |callers: &Callers| {
        let mut all = callers.waiting.iter();
        all.find_map(|(&id, it)| it.member.has_terms_of(call).then_some(id))
    };
    lane.deliver(first, result.map(|guards| (guards, None)));
    lane.notify();
}

struct Dispatcher<'a> {
    lane: &'a Lane,
    /// A call for one permit of the lane's semaphore.
    unit: &'a AcquirePermitCall,
    queue: &'a Key,
    /// Only callers that need fewer permits are served.
    below: u16,
    wait: Wait<'a>,
    view_nodes: Arc<ViewNodes>,
    limit: u16,
    /// The weight of the current place in the queue.
    weight: u16,
    /// How long the last batch took.
    rtt: Duration,
    /// The free permits according to the last batch.
    free: Vec<u16>,
    /// The permits that the current turn has had.
    served: usize,
}

impl<'a> Dispatcher<'a> {
    fn new(lane: &'a Lane, unit: &'a AcquirePermitCall, queue: &'a Key, below: u16) -> Self {
        let view_nodes = unit.each.leases.nodes();
        let owner = view_nodes.handle(view_nodes.view.place(queue).nodes()[0]);
        let rtt = owner.reply_time.shortest();
        let mut wait = Wait::new(&unit.each.leases, &unit.call_for(queue), Pace::Queued, rtt);
        wait.place.fallback = Some(Arc::clone(&unit.semaphores.local_queues) as _);
        Self {
            lane,
            unit,
            queue,
            below,
            wait,
            view_nodes,
            limit: 0,
            weight: 0,
            rtt,
            free: Vec::new(),
            served: 0,
        }
    }

    /// Takes turns until an error that waiting cannot cure.
    async fn run(&mut self) -> Result<std::convert::Infallible, Error> {
        let (lane, unit, below) = (self.lane, self.unit, self.below);
        let (mut refusal, mut join) = {
            let mut state = lane.state.lock();
            let first = state
                .waiting
                .values_mut()
                .find(|it| it.member.weight < below);
            let refusal = first.and_then(|it| it.refusal.take());
            let is_busy = state.obstacle.iter().any(Error::is_contention);
            (refusal, is_busy.then_some(Join::Always))
        };
        loop {
            self.follow_demand().await?;
            // A call for several permits watches them all, which costs more than another attempt.
            if refusal
                .take_if(|it| self.weight > 1 && it.error.is_contention())
                .is_some()
            {
                join = Some(Join::Always);
            }
            if let Some(failed) = refusal {
                self.on_refused(failed);
            } else if !self.has_place() && (join.is_some() || self.may_have_rivals()) {
                (self.wait.waiter).queue(join.unwrap_or(Join::IfNotEmpty), clock::now());
            }
            join = None;
            let (weight, from) = (
                self.weight,
                clock::now() + head_timeout(self.wait.waiter.profile()),
            );
            let smaller_calls = async {
                // Most turns end before they could pass, unless one of them is about to give up.
                let is_urgent = |callers: &mut Callers| {
                    let call = callers.most_urgent(weight);
                    (call.deadline).is_some_and(|it| it <= from + call.node_timeout)
                };
                clock::within(Some(from), lane.until_callers(is_urgent)).await;
                serve(lane, unit, weight).await;
            };
            refusal = tokio::select! {
                biased;
                refusal = self.take_turn() => refusal?,
                () = smaller_calls, if weight > 1 => None,
            };
        }
    }

    /// Adapts the wait to the first caller, and to the semaphore's limit in the latest view.
    async fn follow_demand(&mut self) -> Result<(), Error> {
        let (unit, below) = (self.unit, self.below);
        self.view_nodes = unit.each.leases.nodes();
        let limit = unit.limit(&self.view_nodes)?;
        let mut weight = 0;
        while !(1..=limit).contains(&weight) {
            if weight > limit {
                fail_each(self.lane, |call| call.limit(&self.view_nodes).err());
            }
            let has_caller =
                |it: &mut Callers| it.first_weight(below).map(|it| weight = it).is_some();
            self.lane.until_callers(has_caller).await;
        }
        let (call, now) = (self.lane.state.lock().most_urgent(below), clock::now());
        self.wait.waiter.on_call(call, now);
        if (self.weight, self.limit) != (weight, limit) {
            (self.weight, self.limit) = (weight, limit);
            let count = if weight > 1 {
                limit
            } else {
                MAX_WATCHED_PERMITS
            };
            let numbers = pick(&[], fastrand::u16(..limit), limit).take(count.into());
            self.wait.permits = numbers
                .map(|it| unit.semaphore.permit(Permit::Number(it)))
                .collect();
            self.wait.waiter.on_demand(weight, limit, now);
        }
        Ok(())
    }

    fn has_place(&self) -> bool {
        self.wait.place.status() != QueueStatus::Unavailable
    }

    fn may_have_rivals(&self) -> bool {
        // The answer serves the next batch.
        first_usable(&self.view_nodes, self.queue).map(|it| it.probe_semaphore(self.queue));
        let local_queues = &self.unit.semaphores.local_queues;
        may_have_waiters(&self.view_nodes, self.queue, false)
            || local_queues.may_have_waiters(self.queue, false) == Some(true)
    }

    fn on_refused(&mut self, mut failed: Box<FailedAttempt>) {
        let obstacle = &mut failed.conflict.obstacle;
        if self.limit > MAX_WATCHED_PERMITS && obstacle.is_contention {
            let free_in = obstacle.free_in.unwrap_or(Duration::MAX);
            obstacle.free_in = Some(free_in.min(UNWATCHED_RETRY_INTERVAL));
        }
        self.wait.on_refused(*failed);
    }

    /// Records why the callers wait. `None` stands for other holders.
    fn report(&self, error: Option<Error>) {
        if self.below == ANY_WEIGHT {
            let error = error.unwrap_or_else(|| Error::Exhausted {
                key: self.unit.semaphore.clone(),
                permits: self.limit,
                holder: None,
                remaining: None,
            });
            self.lane.state.lock().obstacle = Some(self.wait.explain(error));
        }
    }

    /// Waits for permits and takes as many as are free, unless the first caller's weight changes before. Returns
    /// the refusal that has ended the turn, if any.
    async fn take_turn(&mut self) -> Result<Option<Box<FailedAttempt>>, Error> {
        let (unit, weight) = (self.unit, self.weight);
        while self.wait_for_attempt().await {
            if self.view_nodes.is_superseded() {
                self.follow_demand().await?;
                continue;
            }
            self.served = 0;
            let refused = unit.without_deadline().take_free(&mut 0, self).await?.err();
            let refusal = refused.map(|it| it.failed);
            if self.served > 0 {
                self.wait.on_granted(self.rtt);
                return Ok(refusal);
            }
            refusal.into_iter().for_each(|it| self.on_refused(it));
            if self.weight != weight {
                break;
            }
        }
        Ok(None)
    }

    /// Waits until an attempt is due. Returns false if the first caller's weight has changed.
    async fn wait_for_attempt(&mut self) -> bool {
        let (lane, unit, below, weight) = (self.lane, self.unit, self.below, Some(self.weight));
        loop {
            let call = lane.state.lock().most_urgent(below);
            self.wait.waiter.on_call(call, clock::now());
            let drain = |head| unit.semaphores.history.drain(&unit.semaphore, head);
            tokio::select! {
                biased;
                () = lane.until_callers(|it| it.first_weight(below) != weight) => return false,
                progress = self.wait.next(None, drain) => if progress == Progress::Due {
                    return true;
                } else if self.wait.waiter.position().is_some() {
                    let obstacle = lane.state.lock().obstacle.clone();
                    self.report(obstacle.filter(Error::is_contention));
                    self.free.clear();
                },
                () = lane.until_callers(|it| it.most_urgent(below) != call) => {}
            }
        }
    }

    fn is_quorum(&self) -> bool {
        self.view_nodes.view.place(self.queue).nodes().len() > 1
    }

    /// Makes one attempt for each of the first callers that the `room` admits. Returns the last refusal.
    async fn send(&mut self, room: Room) -> Option<Refused> {
        let (calls, _batch) = {
            let (mut state, mut fits) = (self.lane.state.lock(), room.admit());
            state.prune(clock::now());
            let callers = state.waiting.values_mut();
            let callers = callers.filter(|it| it.member.weight < self.below);
            let calls = callers.take_while(|it| fits(it.member.weight, it.attempts));
            let calls = calls.map(|caller| {
                (caller.attempts, caller.refusal) = (caller.attempts + 1, None);
                Arc::clone(&caller.member)
            });
            (Vec::from_iter(calls), self.lane.start_batch(&mut state))
        };
        let (limit, began, view_nodes) = (self.limit, clock::now(), &self.view_nodes);
        let numbers: Vec<_> = pick(&self.free, fastrand::u16(..limit), limit).collect();
        let available = if self.is_quorum() {
            self.free.len().min(numbers.len())
        } else {
            numbers.len()
        };
        let (mut attempts, mut next) = (FuturesUnordered::new(), 0);
        for (index, call) in calls.iter().enumerate() {
            let weight = usize::from(call.weight);
            // A call beyond the free permits repeats the first choice.
            let start = if next + weight <= available { next } else { 0 };
            next += weight;
            let numbers = numbers[start..start + weight].to_vec();
            // An attempt that a deadline cut short would look like an outage to all.
            let limits = Limits {
                deadline: None,
                ..call.limits
            };
            let attempt = call.attempt_at(view_nodes, limits, limit, numbers);
            attempts.push(async move { (index, call, attempt.await) });
        }
        let mut last = None;
        while let Some((index, call, result)) = attempts.next().await {
            match result {
                Ok(guards) => {
                    self.served += guards.len();
                    deliver(self.lane, call, Ok(guards));
                }
                Err(refused) if !refused.failed.error.is_transient() => {
                    deliver(self.lane, call, Err(refused.failed.error))
                }
                Err(refused) => {
                    last = last
                        .filter(|(other, _)| *other > index)
                        .or(Some((index, refused)))
                }
            }
        }
        let refused = last.map(|(_, refused)| refused);
        self.rtt = clock::now().saturating_since(began);
        match &refused {
            Some(refused) => self.free.clone_from(&refused.free),
            None => self
                .free
                .retain(|it| !numbers[..next.min(numbers.len())].contains(it)),
        }
        refused
    }
}

impl Taker for Dispatcher<'_> {
    type Taken = ();

    /// Sends batches until one is refused, or the turn is used up.
    async fn try_once(&mut self, _: Limits, _: &[u16]) -> Attempted<()> {
        let (lane, below, limit) = (self.lane, self.below, self.limit);
        loop {
            tokio::task::coop::consume_budget().await;
            self.unit.each.leases.lifecycle().check()?;
            let is_behind = self.wait.place.status().position().is_some();
            let is_out_of_turn = || is_behind || !self.has_place() && self.may_have_rivals();
            let weight = lane.state.lock().first_weight(below);
            // In a newer view, the queue may be on another node.
            if self.view_nodes.is_superseded()
                || weight.is_none_or(|it| it > limit)
                || self.served >= limit.into()
                || self.served > 0 && is_out_of_turn()
            {
                return Ok(Ok(()));
            }
            let room = Room {
                limit,
                free: self.free.len(),
                served: self.served,
                is_quorum: self.is_quorum(),
                is_outage: lane
                    .state
                    .lock()
                    .obstacle
                    .iter()
                    .any(|it| !it.is_contention()),
            };
            let refused = self.send(room).await;
            self.report(refused.as_ref().map(|it| it.failed.error.clone()));
            if let Some(mut refused) = refused {
                refused.needed = lane.state.lock().first_weight(below).unwrap_or(1);
                return Ok(Err(refused));
            }
        }
    }
}

/// What decides the size of a batch.
#[derive(Clone, Copy)]
struct Room {
    limit: u16,
    /// The free permits according to the last batch.
    free: usize,
    /// The permits that the turn has had.
    served: usize,
    is_quorum: bool,
    is_outage: bool,
}

impl Room {
    /// Returns a function that tells, for the weight and the earlier attempts of each caller in turn,
    /// whether that caller fits into the batch.
    fn admit(self) -> impl FnMut(u16, u32) -> bool {
        // Q4: each unanswered attempt costs the server a search for its permits.
        let max_calls = if self.is_outage {
            1
        } else {
            (BATCH_GROWTH * (self.served + 1)).min(MAX_BATCH)
        };
        let (mut calls, mut total, mut min_weight) = (0, 0, 1);
        move |weight, attempts| {
            // Q3: a quorum gets one call beyond its free permits, whose refusal lists those that are left.
            let has_room = if self.is_quorum {
                calls <= 1 || total <= self.free
            } else {
                total + usize::from(weight) <= self.limit.into()
            };
            // Smaller calls would take the permits that the first one has been waiting for.
            if calls == 0 && self.served == 0 && attempts > 0 && self.free < weight.into() {
                min_weight = weight;
            }
            (calls, total) = (calls + 1, total + usize::from(weight));
            has_room && calls <= max_calls && (min_weight..=self.limit).contains(&weight)
        }
    }
}

#[cfg(test)]
mod tests;
