//! Extends leases: when their holder asks for it, and automatically with
//! keep-alive.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_core::Stream;
use futures_util::future::BoxFuture;

use crate::clock;
use crate::cluster::nodes::ViewNodes;
use crate::error::{Error, Loss};
use crate::lease::lifecycle::operation::{Operation, OperationFuture, TimeLimit};
use crate::lease::lifecycle::renewal_queue::{Renew, RenewalSlot};
use crate::lease::reuse::retained::Retained;
use crate::lease::scheduler::Due;
use crate::lease::state::Lease;
use crate::proto::lease::Ttl;
use crate::proto::lease_record::state::{LeaseState, TimerAction};
use crate::proto::operation::extend::{Extend, ExtendParams};
use crate::proto::operation::running::Running;
use crate::proto::time::Instant;
use crate::runtime::fork::SameProcess;

impl Lease {
    /// Schedules the lease's renewals, if keep-alive was requested.
    pub(crate) fn start_keep_alive(self: &Arc<Self>) {
        let state = self.state.lock();
        let Some(keep_alive) = state.lease_state.terms().keep_alive else {
            return;
        };
        // A retained lease has a full TTL left until its retention ends. Keep-alive starts then.
        let lasts =
            |retained: &Arc<Retained>| !retained.is_over() && keep_alive.until > retained.until;
        if self.retained.as_ref().is_some_and(lasts) {
            return;
        }
        let node_timeout = self.view_nodes.node_timeout(self.ttl);
        let due = (state.lease_state).first_wake(state.lease_state.granted_at(), node_timeout);
        drop(state);
        let item = Arc::clone(self) as Arc<dyn Due>;
        // Once the task has ended, the lease lapses at its end.
        let _ = self.context.scheduler.schedule(item, due);
    }

    /// Renews the lease as soon as its nodes have room for it (X13).
    pub(crate) fn queue_renewal(self: &Arc<Self>) {
        let (placement, expiry) = self.read(|lease_state| {
            let position = lease_state.record().newest();
            let moved = position.at.newest().map(|at| at.view.place(&self.key));
            (
                moved.unwrap_or(position.placement),
                lease_state.valid_until(),
            )
        });
        self.context.renewals.push(self, &placement, expiry);
    }

    /// Starts an extend to `ttl`; the state records its success or failure.
    pub(crate) fn renew(self: &Arc<Self>, ttl: Ttl) -> Result<OperationFuture, Error> {
        let t0 = clock::now();
        let over = self.check(t0);
        // W8: an extended lease cannot be reused by a local writer, so its readers share the key
        // with other processes from now on.
        let is_opened = over.is_none() && self.sharing.open();
        let begun = match over {
            None => self.update(|lease_state| extend(lease_state, self, ttl, t0)),
            Some(_) => None,
        };
        let Some((at, params)) = begun else {
            return Err(Error::Lost {
                key: self.key.clone(),
                reason: over.unwrap_or(Loss::Expired),
            });
        };
        if let Some(retained) = &self.retained {
            // I3: if the lease were reused, a late reply could release an entry of the next caller.
            retained.end();
        }
        // An extend that is sent long after `max_hold` would only keep the key from others.
        let useful_until = (self.read(LeaseState::valid_until)).max(t0 + at.node_timeout(self.ttl));
        let limit = TimeLimit {
            until: Some(params.valid_until.min(useful_until)),
            is_patient: true,
        };
        let extend = Operation::start(Running::Extend(Extend::new(params)), self, at, limit);
        if is_opened {
            self.leave_queue();
        }
        Ok(extend)
    }

    /// Passes the turn on while the holders continue as readers. Local writers then compete with
    /// all readers on the nodes.
    pub(crate) fn leave_queue(self: &Arc<Self>) {
        let turn = self.state.lock().take_turn();
        self.pass(turn, clock::now());
        // Start keep-alive here, because the retention timer only finds leases that are in a queue.
        if self.retained.is_some() {
            self.start_keep_alive();
        }
    }
}

/// Returns the newest view and the parameters to extend `lease` to `ttl` at `t0`, or `None` if the
/// lease is not held.
fn extend(
    lease_state: &mut LeaseState<Arc<ViewNodes>>,
    lease: &Lease,
    ttl: Ttl,
    t0: Instant,
) -> Option<(Arc<ViewNodes>, ExtendParams)> {
    let newest = lease_state.record().newest().at.newest();
    let token = lease.current_token();
    let params = lease_state.extend(newest, (&lease.key, &token), ttl, t0)?;
    // Under the lease's mutex, so that its end comes afterward.
    let meter = &lease.context.counters.meter;
    meter.renewing(lease.series, lease_state.granted_at(), t0);
    Some((Arc::clone(&lease_state.record().newest().at), params))
}

impl Renew for Lease {
    fn start_renewal(self: Arc<Self>, slot: RenewalSlot) {
        // The lease records the outcome.
        if let Ok(extend) = self.renew(self.ttl) {
            extend.detach(slot.sent(self.view_nodes.node_timeout(self.ttl)));
        }
    }
}

/// The timer of a lease.
impl Due for Lease {
    fn run(self: Arc<Self>, now: Instant) -> Option<Instant> {
        self.check(now);
        let node_timeout = self.view_nodes.node_timeout(self.ttl);
        match self.update(|lease_state| lease_state.take_due(now, node_timeout)) {
            Some(TimerAction::Extend) => self.queue_renewal(),
            Some(TimerAction::Release) => {
                // The thread that ended the lease may not have passed its turn on yet.
                let turn = self.state.lock().take_turn();
                if !self.was_shed() {
                    self.release(now);
                }
                self.pass(turn, now);
            }
            None => {}
        }
        self.read(|lease_state| lease_state.wake_at(now))
    }

    fn is_obsolete(&self, now: Instant) -> bool {
        self.read(|lease_state| lease_state.wake_at(now).is_none())
    }

    fn view_changed(&self, now: Instant) -> bool {
        self.update(|lease_state| lease_state.view_changed(now))
    }
}

/// A stream of a lease's renewals; see [`Guard::renewals`](crate::Guard::renewals).
///
/// Each item is the new [`deadline`](crate::Guard::deadline). The stream reports only the latest
/// extend since the last poll, and skips extends that have no effect because of `max_hold`. It ends
/// with the lease; [`Guard::lost`](crate::Guard::lost) gives the reason. The stream borrows
/// nothing, so it can move to another task and outlive the guard.
#[must_use = "a stream does nothing until it is polled"]
pub struct Renewals {
    /// `None` once the lease is over.
    next: Option<SameProcess<BoxFuture<'static, Option<Renewed>>>>,
}

/// An extended lease and its new expiry time.
type Renewed = (Arc<Lease>, Instant);

impl Renewals {
    pub(crate) fn new(lease: &Arc<Lease>) -> Self {
        let origin = &lease.context.lifecycle.origin;
        let next = (!origin.is_forked_child())
            .then(|| next_after(lease, lease.read(LeaseState::valid_until)));
        Self { next }
    }

    /// Waits for the next deadline. Returns `None` once the lease has ended.
    ///
    /// # Cancel safety
    /// Cancel safe: an extend between two calls is reported by the second.
    pub async fn next(&mut self) -> Option<std::time::Instant> {
        std::future::poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }
}

fn next_after(
    lease: &Arc<Lease>,
    end: Instant,
) -> SameProcess<BoxFuture<'static, Option<Renewed>>> {
    let renewed: BoxFuture<'static, _> = Box::pin(renewed_after(Arc::clone(lease), end));
    SameProcess::new(&lease.context.lifecycle.origin, renewed, || None)
}

/// Waits until `lease` is extended past `end`. Returns `None` if the lease ends first.
async fn renewed_after(lease: Arc<Lease>, end: Instant) -> Option<Renewed> {
    let signal = lease.signal();
    loop {
        let notified = signal.changed.notified();
        if lease.check(clock::now()).is_some() {
            return None;
        }
        let until = lease.read(LeaseState::valid_until);
        if until > end {
            return Some((lease, until));
        }
        clock::within(Some(until), notified).await;
    }
}

impl Stream for Renewals {
    type Item = std::time::Instant;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(next) = &mut self.next else {
            return Poll::Ready(None);
        };
        let renewed = ready!(Pin::new(next).poll(context));
        self.next = renewed.as_ref().map(|(lease, end)| next_after(lease, *end));
        Poll::Ready(renewed.map(|(_, end)| clock::deadline(|| end.saturating_since(clock::now()))))
    }
}

impl fmt::Debug for Renewals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Renewals")
            .field("is_over", &self.next.is_none())
            .finish_non_exhaustive()
    }
}
