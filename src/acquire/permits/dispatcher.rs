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
use crate::acquire::permits::call::{Picks, Refused, pick};
use crate::acquire::permits::lane::{Batch, Lane, OpenLane};
use crate::acquire::restart::Restarts;
use crate::acquire::wait::{Conflict, KeysWatch, RetryPacer};
use crate::clock;
use crate::cluster::nodes::ViewNodes;
use crate::error::Error;
use crate::node::WatchEvent;
use crate::node::wait_queue::{Join, WaitQueues};
use crate::proto::backoff::Backoff;
use crate::proto::lease::{Key, Permit};
use crate::proto::node::wait_queue::{PermitDemand, WaiterProfile};
use crate::proto::operation::waiting::{Claim, Drain, head_timeout};
use crate::proto::time::Instant;

/// The maximum number of permits that a caller of one permit watches.
const MAX_WATCHED_PERMITS: u16 = 64;

/// How often the first waiter of a larger semaphore tries without a notification.
const UNWATCHED_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The most attempts in the first batch of a turn. A single node reports its free permits only with a
/// refusal, so the batches grow until one is refused.
const FIRST_BATCH: usize = 4;

/// The most attempts in flight.
const MAX_BATCH: usize = 256;

/// The bound on weights that includes every caller.
const ANY_WEIGHT: u16 = u16::MAX;

/// Starts the dispatcher of a new lane. It ends with the last caller, or when the router is closed.
pub(super) fn spawn(open: OpenLane) {
    let leases = Arc::clone(&open.lane.unit.each.leases);
    leases.executor.clone().spawn(async move {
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
            lane.until_first_weight(below, |it| it.is_some()).await;
            tokio::select! {
                biased;
                () = lane.until_first_weight(below, |it| it.is_none()) => {}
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
        let is_exhausted = self.lane.obstacle().is_some_and(|it| it.is_contention());
        let (mut join, mut previous) = (
            if is_exhausted {
                Join::Always
            } else {
                Join::IfNotEmpty
            },
            None,
        );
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
            let (open, from) = (self.open, clock::now() + head_timeout(self.profile()));
            let smaller_calls = async {
                // Most turns end before they could pass, unless one of them is about to give up.
                let mut most_urgent = open.lane.most_urgent.subscribe();
                let is_urgent = most_urgent
                    .wait_for(|it| it.deadline.is_some_and(|end| end <= from + it.node_timeout));
                clock::within(Some(from), async { drop(is_urgent.await) }).await;
                serve(open, weight).await;
            };
            tokio::select! {
                biased;
                next = self.take_turn(&mut waiter) => join = next?,
                () = smaller_calls, if weight > 1 => {}
            }
            // Leaving before the new place exists would wake the next waiter.
            previous = (join == Join::AtFront).then_some(waiter);
        }
    }

    fn may_have_rivals(&self) -> bool {
        // The answer serves the next batch.
        fifo::probe_semaphore(&self.view_nodes, self.queue);
        fifo::may_have_waiters(&self.view_nodes, self.queue, false)
            || self
                .open
                .semaphores
                .local_queues
                .may_have_waiters(self.queue, false)
                == Some(true)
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
        let (semaphore, limit) = (self.lane.unit.semaphore.clone(), self.limit);
        let count = if self.weight > 1 {
            limit
        } else {
            MAX_WATCHED_PERMITS
        };
        let numbers = pick(&[], rand::random_range(0..limit), limit).take(count.into());
        let history = Arc::clone(&self.open.semaphores.history);
        let wait = self.lane.unit.usual_wait();
        let callers = PermitCallers {
            watched: numbers
                .map(|it| semaphore.permit(Permit::Number(it)))
                .collect(),
            most_urgent: self.lane.most_urgent.subscribe(),
            drain: Box::new(move |head| Drain {
                since: history.first_seen(head),
                hold: history.longest_hold(&semaphore),
                is_holding: history.is_holding(&semaphore),
                wait,
            }),
            local_queues: Arc::clone(&self.open.semaphores.local_queues) as _,
        };
        let (times, life) = (
            *callers.most_urgent.borrow(),
            self.lane.unit.each.leases.lifecycle(),
        );
        Waiter::new(self.queue, times, life, Some(self.profile()), Weak::new()).for_permits(callers)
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
        let (mut pacer, mut turnover, mut watched_since) = (RetryPacer::default(), None, None);
        let (lane, below, weight) = (self.lane, self.below, Some(self.weight));
        self.wait_in_queue(waiter).await;
        loop {
            let (served, Some(Refused { mut failed, .. })) = self.take_free(waiter).await? else {
                return Ok(Join::IfNotEmpty);
            };
            let conflict = &mut failed.conflict;
            if !conflict.is_contention() {
                waiter
                    .wait(&mut pacer, &self.view_nodes, conflict, None)
                    .await;
                continue;
            }
            if served > 0 || self.view_nodes.newest().is_some() {
                return Ok(Join::Always);
            }
            if lane.first_weight(below) != weight {
                return Ok(if waiter.has_place() && !waiter.is_behind() {
                    Join::AtFront
                } else {
                    Join::Always
                });
            }
            if watched_since
                .take()
                .is_some_and(|since| self.claim.on_passed(since, clock::now(), self.profile()))
            {
                return Ok(Join::AtFront);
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
                    () = lane.until_first_weight(below, |it| it != weight) => None,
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
            if view_nodes.newest().is_some() {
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
            clock::sleep_until(now + Backoff::SPLIT.wait(failures, rand::random())).await;
        }
        (event != WatchEvent::Lost).then_some(since)
    }

    /// Sends batches until one is refused, or the turn is used up. Returns how many permits were granted.
    async fn take_free(
        &mut self,
        waiter: &mut Waiter<'_>,
    ) -> Result<(usize, Option<Refused>), Error> {
        let unit = self.lane.unit.without_deadline();
        let call = unit.call_for(self.queue);
        let mut restarts = Restarts::new(call.limits, call.restart_deadline());
        let (mut served, mut picks) = (0, Picks::default());
        let refused = loop {
            tokio::task::coop::consume_budget().await;
            unit.each.leases.lifecycle().check()?;
            let first = self.lane.first_weight(self.below);
            // In a newer view, the queue may be on another node.
            if self.view_nodes.newest().is_some() || first.is_none_or(|it| it > self.limit) {
                break None;
            }
            let (granted, refused) = self.send(self.next_batch(served)).await;
            served += granted;
            self.report(waiter, refused.as_ref().map(|it| it.failed.error.clone()));
            if let Some(mut refused) = refused {
                let weight = self.lane.first_weight(self.below).unwrap_or(1);
                if !(restarts.is_due(&mut refused.failed, false).await?
                    || picks.is_due(&call, weight, &refused).await)
                {
                    break Some(refused);
                }
            }
            let is_out_of_turn =
                || waiter.is_behind() || !waiter.has_place() && self.may_have_rivals();
            if served >= self.limit.into() || served > 0 && is_out_of_turn() {
                break None;
            }
        };
        if served > 0 {
            self.claim = Claim::default();
            waiter.on_granted();
        }
        Ok((served, refused))
    }

    fn is_quorum(&self) -> bool {
        self.view_nodes.view.place(self.queue).nodes().len() > 1
    }

    /// Chooses the callers of the next batch, after this turn has had `served` permits.
    fn next_batch(&self, served: usize) -> Batch<'a> {
        // Q4: each unanswered attempt costs the server a search for its permits.
        let is_outage = self.lane.obstacle().is_some_and(|it| !it.is_contention());
        let max_calls = if is_outage {
            1
        } else {
            (FIRST_BATCH + 4 * served).min(MAX_BATCH)
        };
        let (is_quorum, limit) = (self.is_quorum(), usize::from(self.limit));
        let (mut calls, mut total, mut min_weight) = (0, 0, 1);
        self.lane.start_batch(self.below, |weight, attempts| {
            // Q3: a quorum gets one call beyond its free permits, whose refusal lists those that are left.
            let has_room = if is_quorum {
                calls < 2 || total <= self.free.len()
            } else {
                total + usize::from(weight) <= limit
            };
            // Smaller calls would take the permits that the first one has been waiting for.
            if calls == 0 && served == 0 && attempts > 0 && self.free.len() < weight.into() {
                min_weight = weight;
            }
            (calls, total) = (calls + 1, total + usize::from(weight));
            has_room && calls <= max_calls && (min_weight..=self.limit).contains(&weight)
        })
    }

    /// Makes one attempt for each call. Returns the number of granted permits, and the last refusal.
    async fn send(&mut self, batch: Batch<'_>) -> (usize, Option<Refused>) {
        let (limit, began, view_nodes) = (self.limit, clock::now(), &self.view_nodes);
        let numbers: Vec<_> = pick(&self.free, rand::random_range(0..limit), limit).collect();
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
            let attempt = call.attempt(view_nodes, limit, numbers[start..start + weight].to_vec());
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
