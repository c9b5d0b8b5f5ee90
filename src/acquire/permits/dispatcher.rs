//! The background task that takes permits for the callers of one lane (U8, U10).
//!
//! The lane has one place in the semaphore's wait queue. In its *turn* it takes the free permits in
//! batches, and then queues again at the tail.

use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use crate::acquire::fifo::{self, PermitCallers, Waiter};
use crate::acquire::permits::call::{AcquirePermitCall, Picks, Refused, pick};
use crate::acquire::permits::lane::{Lane, OpenLane, Semaphores};
use crate::acquire::restart::Restarts;
use crate::acquire::retry::Limits;
use crate::acquire::wait::{Conflict, KeysWatch, RetryPacer};
use crate::clock;
use crate::cluster::nodes::ViewNodes;
use crate::error::Error;
use crate::node::WatchEvent;
use crate::node::wait_queue::{Join, WaitQueues};
use crate::proto::backoff::Backoff;
use crate::proto::lease::{Key, Permit};
use crate::proto::node::wait_queue::{PermitDemand, WaiterProfile};
use crate::proto::operation::waiting::Claim;
use crate::proto::time::Instant;

/// The maximum number of permits that a lane of single permits watches.
const MAX_WATCHED_PERMITS: u16 = 64;

/// How often the first waiter of a larger semaphore tries without a notification.
const UNWATCHED_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The most attempts in the first batch of a turn. A single node reports its free permits only with a
/// refusal, and a refusal within a batch costs far less than another round trip.
const FIRST_BATCH: usize = 48;

/// The most attempts in flight.
const MAX_BATCH: usize = 256;

/// Starts the dispatcher of a new lane. It ends with the last caller, or when the router is closed.
pub(super) fn spawn(open: OpenLane) {
    let leases = Arc::clone(&open.lane.first.each.leases);
    leases.executor.clone().spawn(async move {
        // Dropped last, so that a shutdown waits for the release of uncollected grants.
        let _active = leases.active_calls.enter();
        let serve = async move {
            let (lane, queue) = (&*open.lane, open.lane.first.queue());
            while open.has_work().await {
                tokio::select! {
                    biased;
                    () = lane.emptied() => {}
                    ended = Dispatcher::new(&open, &queue).run() => if let Err(error) = ended {
                        for (id, _) in lane.start_batch(usize::MAX) {
                            lane.finish(id, Err(error.clone()));
                        }
                    }
                }
                lane.end_batch();
            }
        };
        tokio::select! {
            biased;
            () = leases.readiness.closed(leases.lifecycle()) => {}
            () = serve => {}
        }
    });
}

struct Dispatcher<'a> {
    semaphores: &'a Semaphores,
    lane: &'a Lane,
    call: &'a AcquirePermitCall,
    queue: &'a Key,
    view_nodes: Arc<ViewNodes>,
    limit: u16,
    rtt: Duration,
    /// The free permits according to the last batch.
    free: Vec<u16>,
    claim: Claim,
}

/// The watch of a call for several permits, and when it began.
type Turnover = Option<(KeysWatch, Instant)>;

impl<'a> Dispatcher<'a> {
    fn new(open: &'a OpenLane, queue: &'a Key) -> Self {
        let call = &open.lane.first;
        let view_nodes = call.each.leases.nodes();
        Self {
            semaphores: &open.semaphores,
            lane: &open.lane,
            call,
            queue,
            rtt: view_nodes
                .handle(view_nodes.view.place(queue).nodes()[0])
                .reply_time
                .shortest(),
            view_nodes,
            limit: 0,
            free: Vec::new(),
            claim: Claim::Ordinary,
        }
    }

    /// Takes turns until no caller is left, or an error that waiting cannot cure.
    async fn run(mut self) -> Result<(), Error> {
        let mut is_exhausted = self.lane.obstacle().is_some_and(|it| it.is_contention());
        while self.lane.has_waiters() {
            self.update_view()?;
            let mut waiter = self.waiter();
            if is_exhausted {
                self.wait_in_queue(&mut waiter, Join::Always).await;
            } else if self.may_have_rivals() {
                self.wait_in_queue(&mut waiter, Join::IfNotEmpty).await;
            }
            is_exhausted = self.take_turn(waiter).await?;
        }
        Ok(())
    }

    /// Returns true if the view has changed.
    fn update_view(&mut self) -> Result<bool, Error> {
        let before = std::mem::replace(&mut self.view_nodes, self.call.each.leases.nodes());
        self.limit = self.call.limit(&self.view_nodes)?;
        Ok(!Arc::ptr_eq(&before, &self.view_nodes))
    }

    fn may_have_rivals(&self) -> bool {
        // The answer serves the next batch.
        fifo::probe_semaphore(&self.view_nodes, self.queue);
        fifo::may_have_waiters(&self.view_nodes, self.queue, false)
            || self
                .semaphores
                .local_queues
                .may_have_waiters(self.queue, false)
                == Some(true)
    }

    fn profile(&self) -> WaiterProfile {
        let demand = PermitDemand {
            weight: self.call.weight,
            limit: self.limit,
            insists: self.claim.insists(),
        };
        WaiterProfile {
            is_reader: false,
            rtt: self.rtt,
            permits: Some(demand),
        }
    }

    /// Returns a waiter that has no place yet.
    fn waiter(&self) -> Waiter<'a> {
        let (semaphore, limit) = (self.call.semaphore.clone(), self.limit);
        let count = if self.call.weight > 1 {
            limit
        } else {
            MAX_WATCHED_PERMITS
        };
        let numbers = pick(&[], rand::random_range(0..limit), limit).take(count.into());
        let hold_times = self.semaphores.hold_times.clone();
        let callers = PermitCallers {
            watched: numbers
                .map(|it| semaphore.permit(Permit::Number(it)))
                .collect(),
            most_urgent: self.lane.most_urgent.subscribe(),
            usual_hold: Box::new(move || hold_times.usual(&semaphore)),
            local_queues: Arc::clone(&self.semaphores.local_queues) as _,
        };
        let (times, life) = (
            *callers.most_urgent.borrow(),
            self.call.each.leases.lifecycle(),
        );
        Waiter::new(self.queue, times, life, Some(self.profile()), Weak::new()).for_permits(callers)
    }

    /// Waits behind the waiters that are ahead. Returns false if there were none.
    async fn wait_in_queue(&mut self, waiter: &mut Waiter<'_>, join: Join) -> bool {
        waiter.take_place(&self.view_nodes, join).await;
        let is_behind = waiter.is_behind();
        if is_behind {
            let error = self.lane.obstacle().filter(Error::is_contention);
            self.lane
                .set_obstacle(waiter.explain(error.unwrap_or_else(|| self.exhausted())));
            waiter.wait_for_turn(&self.view_nodes).await;
            self.free.clear();
        }
        is_behind
    }

    fn exhausted(&self) -> Error {
        Error::Exhausted {
            key: self.call.semaphore.clone(),
            permits: self.limit,
            holder: None,
            remaining: None,
        }
    }

    /// Waits for permits, and takes as many as are free. Returns true if the lane must queue for more.
    async fn take_turn(&mut self, mut waiter: Waiter<'a>) -> Result<bool, Error> {
        let (mut pacer, mut turnover, mut passed_within) = (RetryPacer::default(), None, None);
        loop {
            let (served, refused) = self.take_free(&mut waiter).await?;
            let Some(Refused { mut failed, .. }) = refused else {
                return Ok(false);
            };
            let conflict = &mut failed.conflict;
            let is_exhausted = conflict.is_contention();
            if served > 0 || self.view_nodes.newest().is_some() {
                return Ok(is_exhausted);
            }
            if is_exhausted && self.limit > MAX_WATCHED_PERMITS {
                conflict.retry_within(UNWATCHED_RETRY_INTERVAL);
            }
            if !is_exhausted || self.call.weight == 1 {
                waiter
                    .wait(&mut pacer, &self.view_nodes, conflict, None)
                    .await;
                continue;
            }
            if passed_within
                .take()
                .is_some_and(|time| self.claim.on_passed(time, self.profile()))
            {
                return Ok(true);
            }
            // U10: a large call that has been evicted must not return before it has been passed.
            let may_join = turnover.is_none() && self.claim != Claim::Withdrawn;
            if !(may_join && self.wait_in_queue(&mut waiter, Join::Always).await) {
                passed_within = self.collect(&mut waiter, &mut turnover, conflict).await;
            }
        }
    }

    /// Waits for the next attempt of a call for several permits. If enough different permits have been
    /// free by then, returns the time that this took.
    async fn collect(
        &mut self,
        waiter: &mut Waiter<'a>,
        turnover: &mut Turnover,
        conflict: &Conflict,
    ) -> Option<Duration> {
        let (now, view_nodes) = (clock::now(), Arc::clone(&self.view_nodes));
        let until = self.claim.advance(now).min(now + conflict.retry_delay());
        if self.claim == Claim::Withdrawn && waiter.has_place() {
            (*waiter, *turnover) = (self.waiter(), None);
        }
        // The probe keeps the queue from expiring.
        fifo::probe_semaphore(&view_nodes, self.queue);
        if turnover.is_none() {
            let mut everywhere = Conflict::busy_everywhere(&view_nodes.view.place(self.queue));
            everywhere.set_needed(self.call.weight);
            *turnover = everywhere
                .watch_turnover(&view_nodes, &waiter.watched())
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
                seen = clock::within(Some(until), watch) => (event, since) = (seen?, *began),
                () = view_changed => return None,
            }
        }
        *turnover = None;
        if event != WatchEvent::Changed {
            // G9: after a split vote the rivals would collide again. Without a watch, this polls.
            clock::sleep_until(now + Backoff::SPLIT.wait(u32::MAX, rand::random())).await;
        }
        (event != WatchEvent::Lost).then(|| clock::now().saturating_since(since))
    }

    /// Sends batches until one is refused, or the turn is used up. Returns how many callers were served.
    async fn take_free(
        &mut self,
        waiter: &mut Waiter<'_>,
    ) -> Result<(usize, Option<Refused>), Error> {
        let mut call = self.call.call_for(self.queue);
        call.limits = Limits {
            started: clock::now(),
            deadline: None,
            ..call.limits
        };
        let mut restarts = Restarts::new(call.limits, call.restart_deadline());
        let (mut served, mut picks) = (0, Picks::default());
        let refused = loop {
            // In a newer view, the queue may be on another node.
            if self.update_view()? || !self.lane.has_waiters() {
                break None;
            }
            let (granted, refused) = self.send_batch(served).await;
            served += granted;
            if let Some(mut refused) = refused {
                self.lane
                    .set_obstacle(waiter.explain(refused.failed.error.clone()));
                if !(restarts.is_due(&mut refused.failed, false).await?
                    || picks.is_due(&call, self.call.weight, &refused).await)
                {
                    break Some(refused);
                }
            } else if granted > 0 {
                self.lane.set_obstacle(self.exhausted());
            }
            let is_used_up = served * usize::from(self.call.weight) >= self.limit.into();
            if is_used_up
                || served > 0
                    && (waiter.is_behind() || !waiter.has_place() && self.may_have_rivals())
            {
                break None;
            }
        };
        if served > 0 {
            self.claim = Claim::Ordinary;
            waiter.on_granted();
        }
        Ok((served, refused))
    }

    /// Makes one attempt for each of the first callers. Returns the number of grants, and the refusal
    /// of the last caller that had one.
    async fn send_batch(&mut self, served: usize) -> (usize, Option<Refused>) {
        tokio::task::coop::consume_budget().await;
        let (limit, weight) = (self.limit, usize::from(self.call.weight));
        let is_quorum = self.view_nodes.view.place(self.queue).nodes().len() > 1;
        let numbers: Vec<_> = pick(&self.free, rand::random_range(0..limit), limit).collect();
        let size = if is_quorum {
            self.free.len() / weight
        } else {
            FIRST_BATCH + 2 * served
        };
        let mut choices: Vec<_> = numbers
            .chunks_exact(weight)
            .take(size.clamp(1, MAX_BATCH))
            .collect();
        if is_quorum {
            // Q3: one more caller repeats the first choice. Its refusal lists the permits that are left.
            choices.push(choices[0]);
        }
        let (callers, began, view_nodes) = (
            self.lane.start_batch(choices.len()),
            clock::now(),
            &self.view_nodes,
        );
        let mut attempts = FuturesUnordered::new();
        for ((id, call), numbers) in callers.into_iter().zip(choices) {
            attempts.push(async move {
                (
                    id,
                    call.attempt(view_nodes, limit, numbers.to_vec()).await,
                    call,
                )
            });
        }
        let (mut granted, mut last) = (0, None);
        while let Some((id, result, call)) = attempts.next().await {
            match result {
                Ok(guards) => {
                    granted += 1;
                    self.lane.grant(&call, guards);
                }
                Err(refused) if !refused.failed.error.is_transient() => {
                    self.lane.finish(id, Err(refused.failed.error))
                }
                Err(refused) => {
                    last = last
                        .filter(|(other, _)| *other > id)
                        .or(Some((id, refused)))
                }
            }
        }
        self.lane.end_batch();
        let refused = last.map(|(_, refused)| refused);
        self.rtt = clock::now().saturating_since(began);
        self.free = refused
            .as_ref()
            .map(|it| it.free.clone())
            .unwrap_or_default();
        (granted, refused)
    }
}
