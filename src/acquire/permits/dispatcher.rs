//! The background task that takes permits for the callers of one lane (U8, U10).
//!
//! The lane has one place in the semaphore's wait queue. In its *turn* it takes the free permits in
//! batches, and then queues again at the tail. While its first caller waits for several permits, a second
//! dispatcher queues behind it for the smaller calls, so that they pass it as other processes would (U9).

use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;

use crate::acquire::fifo::{self, PermitCallers, Waiter};
use crate::acquire::permits::call::{Attempted, Refused, Taker, pick};
use crate::acquire::permits::lane::{Batch, Lane, OpenLane};
use crate::acquire::retry::Limits;
use crate::acquire::wait::{Conflict, KeysWatch, RetryPacer};
use crate::clock;
use crate::cluster::nodes::ViewNodes;
use crate::error::Error;
use crate::node::WatchEvent;
use crate::node::wait_queue::{Join, WaitQueues};
use crate::proto::backoff::Backoff;
use crate::proto::lease::{Key, Permit};
use crate::proto::node::wait_queue::{PermitDemand, WaiterProfile, head_timeout};
use crate::proto::operation::passing::Claim;
use crate::proto::time::Instant;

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

/// Starts the dispatcher of a new lane. It ends with the last caller, or when the router is closed.
pub(super) fn spawn(open: OpenLane) {
    let leases = Arc::clone(&open.lane.unit.each.leases);
    let executor = leases.executor.clone();
    executor.spawn(async move {
        // In this order, so that a shutdown waits for the release of uncollected grants.
        let (_active, open) = (leases.active_calls.enter(), open);
        tokio::select! {
            biased;
            () = leases.readiness.closed(leases.lifecycle()) => {}
            () = open.close_when_empty() => {}
            () = serve(&open, ANY_WEIGHT) => {}
        }
    });
}

/// Serves the callers that need fewer than `below` permits. Never completes.
fn serve(open: &OpenLane, below: u16) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        let (lane, queue) = (&*open.lane, open.lane.unit.queue());
        loop {
            lane.until(|| lane.first_weight(below).is_some()).await;
            tokio::select! {
                biased;
                () = lane.until(|| lane.first_weight(below).is_none()) => {}
                ended = Dispatcher::new(open, &queue, below).run() => if let Err(error) = ended {
                    lane.fail_each(|_| Some(error.clone()));
                }
            }
        }
    })
}

struct Dispatcher<'a> {
    open: &'a OpenLane,
    lane: &'a Lane,
    queue: &'a Key,
    /// Only callers that need fewer permits are served.
    below: u16,
    view_nodes: Arc<ViewNodes>,
    limit: u16,
    rtt: Duration,
    /// The weight and the claim of the current place in the queue.
    weight: u16,
    claim: Claim,
    /// The free permits according to the last batch.
    free: Vec<u16>,
}

/// The watch of a call for several permits, and when it began.
type Turnover = Option<(KeysWatch, Instant)>;

impl<'a> Dispatcher<'a> {
    fn new(open: &'a OpenLane, queue: &'a Key, below: u16) -> Self {
        let view_nodes = open.lane.unit.each.leases.nodes();
        let owner = view_nodes.handle(view_nodes.view.place(queue).nodes()[0]);
        Self {
            open,
            lane: &open.lane,
            queue,
            below,
            rtt: owner.reply_time.shortest(),
            view_nodes,
            limit: 0,
            weight: 1,
            claim: Claim::default(),
            free: Vec::new(),
        }
    }

    /// Takes turns until no caller is left, or an error that waiting cannot cure.
    async fn run(mut self) -> Result<(), Error> {
        let mut join = match self.lane.obstacle() {
            Some(error) if error.is_contention() => Join::Always,
            _ => Join::IfNotEmpty,
        };
        let mut previous = None;
        loop {
            self.view_nodes = self.lane.unit.each.leases.nodes();
            self.limit = self.lane.unit.limit(&self.view_nodes)?;
            let Some(weight) = self.lane.first_weight(self.below) else {
                return Ok(());
            };
            if weight > self.limit {
                self.lane
                    .fail_each(|call| call.limit(&self.view_nodes).err());
                continue;
            }
            if std::mem::replace(&mut self.weight, weight) != weight {
                self.claim = Claim::default();
            }
            let mut waiter = self.waiter();
            if join != Join::IfNotEmpty || self.may_have_rivals() {
                waiter.take_place(&self.view_nodes, join).await;
            }
            drop(previous.take());
            let open = self.open;
            let from = clock::now() + head_timeout(self.profile());
            let smaller_calls = async {
                // Most turns end before they could pass, unless one of them is about to give up.
                let is_urgent = || {
                    let call = open.lane.most_urgent(weight);
                    call.deadline
                        .is_some_and(|it| it <= from + call.node_timeout)
                };
                clock::within(Some(from), open.lane.until(is_urgent)).await;
                serve(open, weight).await;
            };
            tokio::select! {
                biased;
                next = self.take_turn(&mut waiter) => join = next?,
                () = smaller_calls, if weight > 1 => {}
            }
            // Leaving before the new place exists would wake the next waiter.
            previous = (join == Join::AT_FRONT).then_some(waiter);
        }
    }

    fn may_have_rivals(&self) -> bool {
        // The answer serves the next batch.
        fifo::probe_semaphore(&self.view_nodes, self.queue);
        let local_queues = &self.open.semaphores.local_queues;
        fifo::may_have_waiters(&self.view_nodes, self.queue, false)
            || local_queues.may_have_waiters(self.queue, false) == Some(true)
    }

    fn profile(&self) -> WaiterProfile {
        let claim = (self.weight > 1).then_some(self.claim.time);
        let demand = PermitDemand {
            weight: self.weight,
            limit: self.limit,
            claim,
        };
        WaiterProfile {
            is_reader: false,
            rtt: self.rtt,
            permits: Some(demand),
        }
    }

    /// Returns a waiter that has no place yet.
    fn waiter(&self) -> Waiter<'a> {
        let Self {
            lane, below, limit, ..
        } = *self;
        let semaphores = &self.open.semaphores;
        let count = if self.weight > 1 {
            limit
        } else {
            MAX_WATCHED_PERMITS
        };
        let numbers = pick(&[], fastrand::u16(..limit), limit).take(count.into());
        let permits = numbers.map(|it| lane.unit.semaphore.permit(Permit::Number(it)));
        let callers = PermitCallers {
            watched: permits.collect(),
            most_urgent: Box::new(move || lane.most_urgent(below)),
            changed: &lane.changed,
            drain: Box::new(|head| semaphores.history.drain(&lane.unit.semaphore, head)),
            local_queues: Arc::clone(&semaphores.local_queues) as _,
        };
        let call = lane.most_urgent(below);
        Waiter::new(
            self.queue,
            call,
            &lane.unit.each,
            Some(self.profile()),
            Weak::new(),
        )
        .for_permits(callers)
    }

    /// Records why the callers wait. `None` stands for other holders.
    fn report(&self, waiter: &Waiter<'_>, error: Option<Error>) {
        if self.below == ANY_WEIGHT {
            let (key, permits) = (self.lane.unit.semaphore.clone(), self.limit);
            let error = error.unwrap_or(Error::Exhausted {
                key,
                permits,
                holder: None,
                remaining: None,
            });
            self.lane.set_obstacle(waiter.explain(error));
        }
    }

    /// Waits behind the waiters that go first. Returns false if there are none.
    async fn wait_in_queue(&mut self, waiter: &mut Waiter<'_>) -> bool {
        let must_wait = waiter.is_behind() && !waiter.may_pass();
        if must_wait {
            self.report(waiter, self.lane.obstacle().filter(Error::is_contention));
            waiter.wait_for_turn(&self.view_nodes).await;
            self.free.clear();
        }
        must_wait
    }

    /// Waits for permits, and takes as many as are free. Returns how to queue for the next turn.
    async fn take_turn(&mut self, waiter: &mut Waiter<'a>) -> Result<Join, Error> {
        let Self { lane, below, .. } = *self;
        let weight = Some(self.weight);
        let mut pacer = RetryPacer::default();
        let (mut turnover, mut watched_since) = (None, None);
        self.wait_in_queue(waiter).await;
        loop {
            let (served, Some(Refused { mut failed, .. })) = self.serve_batches(waiter).await?
            else {
                return Ok(Join::IfNotEmpty);
            };
            let conflict = &mut failed.conflict;
            if !conflict.is_contention() {
                waiter
                    .wait(&mut pacer, &self.view_nodes, conflict, None)
                    .await;
                continue;
            }
            if served > 0 || self.view_nodes.is_superseded() {
                return Ok(Join::Always);
            }
            if lane.first_weight(below) != weight {
                return Ok(if waiter.has_place() && !waiter.is_behind() {
                    Join::AT_FRONT
                } else {
                    Join::Always
                });
            }
            if watched_since
                .take()
                .is_some_and(|since| self.claim.on_passed(since, clock::now(), self.profile()))
            {
                return Ok(Join::AT_FRONT);
            }
            if self.limit > MAX_WATCHED_PERMITS {
                conflict.retry_within(UNWATCHED_RETRY_INTERVAL);
            }
            if self.weight == 1 {
                waiter
                    .wait(&mut pacer, &self.view_nodes, conflict, None)
                    .await;
            } else {
                waiter.take_place(&self.view_nodes, Join::Always).await;
                if self.wait_in_queue(waiter).await {
                    turnover = None;
                    continue;
                }
                watched_since = tokio::select! {
                    since = self.collect(waiter, &mut turnover, conflict) => since,
                    () = lane.until(|| lane.first_weight(below) != weight) => None,
                };
            }
            // The head may have made a claim since the position was read.
            if waiter.may_pass() {
                waiter.take_place(&self.view_nodes, Join::Always).await;
                if self.wait_in_queue(waiter).await {
                    (turnover, watched_since) = (None, None);
                }
            }
        }
    }

    /// Waits for the next attempt of a call for several permits. If enough different permits have been
    /// free by then, returns since when they were watched.
    async fn collect(
        &self,
        waiter: &Waiter<'_>,
        turnover: &mut Turnover,
        conflict: &Conflict,
    ) -> Option<Instant> {
        let (now, view_nodes) = (clock::now(), &self.view_nodes);
        if turnover.is_none() {
            let mut everywhere = Conflict::busy_everywhere(&view_nodes.view.place(self.queue));
            everywhere.set_needed(self.weight);
            *turnover = everywhere
                .watch_turnover(view_nodes, &waiter.watched())
                .zip(Some(now));
        }
        let (mut event, mut since) = (WatchEvent::Lost, now);
        if let Some((watch, began)) = turnover {
            let mut view_changed = pin!(view_nodes.view_changed.notified());
            view_changed.as_mut().enable();
            if view_nodes.is_superseded() {
                return None;
            }
            tokio::select! {
                seen = clock::within(Some(now + conflict.retry_delay()), watch) => (event, since) = (seen?, *began),
                () = view_changed => return None,
            }
        }
        *turnover = None;
        if event != WatchEvent::Changed {
            // G9: after a split vote the rivals would collide again. Without a watch, this polls.
            let failures = if event == WatchEvent::Lost {
                u32::MAX
            } else {
                2
            };
            clock::sleep_until(now + Backoff::SPLIT.wait(failures, fastrand::u32(..))).await;
        }
        (event != WatchEvent::Lost).then_some(since)
    }

    /// Returns how many permits were granted, and the refusal that has ended the batches, if any.
    async fn serve_batches(
        &mut self,
        waiter: &mut Waiter<'a>,
    ) -> Result<(usize, Option<Refused>), Error> {
        let unit = self.lane.unit.without_deadline();
        let mut turn = Turn {
            dispatcher: self,
            waiter,
            served: 0,
        };
        let refused = unit.take_free(&mut 0, &mut turn).await?.err();
        let served = turn.served;
        if served > 0 {
            self.claim = Claim::default();
            waiter.on_granted();
        }
        Ok((served, refused))
    }

    fn is_quorum(&self) -> bool {
        self.view_nodes.view.place(self.queue).nodes().len() > 1
    }

    /// Makes one attempt for each call. Returns the number of granted permits, and the last refusal.
    async fn send(&mut self, batch: Batch<'_>) -> (usize, Option<Refused>) {
        let (limit, began, view_nodes) = (self.limit, clock::now(), &self.view_nodes);
        let numbers: Vec<_> = pick(&self.free, fastrand::u16(..limit), limit).collect();
        let available = if self.is_quorum() {
            self.free.len().min(numbers.len())
        } else {
            numbers.len()
        };
        let (mut attempts, mut next) = (FuturesUnordered::new(), 0);
        for (index, call) in batch.calls.iter().enumerate() {
            let weight = usize::from(call.weight);
            // A call beyond the free permits repeats the first choice.
            let start = if next + weight <= available { next } else { 0 };
            next += weight;
            let numbers = numbers[start..start + weight].to_vec();
            let attempt = call.attempt(view_nodes, call.limits, limit, numbers);
            attempts.push(async move { (index, call, attempt.await) });
        }
        let (mut granted, mut last) = (0, None);
        while let Some((index, call, result)) = attempts.next().await {
            match result {
                Ok(guards) => {
                    granted += guards.len();
                    self.lane.deliver(call, Ok(guards));
                }
                Err(refused) if !refused.failed.error.is_transient() => {
                    self.lane.deliver(call, Err(refused.failed.error))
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
        (granted, refused)
    }
}

/// A dispatcher that may take permits.
struct Turn<'t, 'a> {
    dispatcher: &'t mut Dispatcher<'a>,
    waiter: &'t Waiter<'a>,
    /// The permits that it has had.
    served: usize,
}

impl Taker for Turn<'_, '_> {
    type Taken = ();

    /// Sends batches until one is refused, or the turn is used up.
    async fn try_once(&mut self, _: Limits, _: &[u16]) -> Attempted<()> {
        let Self {
            dispatcher,
            waiter,
            served,
        } = self;
        let Dispatcher {
            lane, below, limit, ..
        } = **dispatcher;
        loop {
            tokio::task::coop::consume_budget().await;
            lane.unit.each.leases.lifecycle().check()?;
            let is_out_of_turn =
                || waiter.is_behind() || !waiter.has_place() && dispatcher.may_have_rivals();
            // In a newer view, the queue may be on another node.
            if dispatcher.view_nodes.is_superseded()
                || lane.first_weight(below).is_none_or(|it| it > limit)
                || *served >= limit.into()
                || *served > 0 && is_out_of_turn()
            {
                return Ok(Ok(()));
            }
            let room = Room {
                limit,
                free: dispatcher.free.len(),
                served: *served,
                is_quorum: dispatcher.is_quorum(),
                is_outage: lane.obstacle().is_some_and(|it| !it.is_contention()),
            };
            let (granted, refused) = dispatcher.send(lane.start_batch(below, room.admit())).await;
            *served += granted;
            dispatcher.report(waiter, refused.as_ref().map(|it| it.failed.error.clone()));
            if let Some(mut refused) = refused {
                refused.needed = lane.first_weight(below).unwrap_or(1);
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
