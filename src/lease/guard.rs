//! The guard through which a caller holds a lease.

use std::fmt;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

use crate::clock;
use crate::error::{Causes, Error, Loss};
use crate::lease::leases::Leases;
use crate::lease::lifecycle::renewal::Renewals;
use crate::lease::local_queue::ticket::Ticket;
use crate::lease::set_warning::SetWarning;
use crate::lease::state::Lease;
use crate::proto::lease::{Fence, HandedOver, Key, Ttl};
use crate::proto::lease_record::state::LeaseState;
use crate::proto::node::message::ViewId;
use crate::proto::operation::extend::ExtendOutcome;
use crate::proto::operation::release::ReleaseOutcome;
use crate::proto::operation::running::Outcome;
use crate::proto::time::Instant;
use crate::runtime::ending;
use crate::runtime::fork::SameProcess;
use crate::runtime::lifecycle::Lifecycle;
use crate::telemetry::{events, handles};

/// A lease on a key, from the moment it is granted.
///
/// The lease is valid while [`remaining`](Self::remaining) is above zero, under the assumptions in
/// the crate documentation. The fencing token, [`fence`](Self::fence), protects your data even if
/// the process pauses or a clock is wrong: send it with every read and write, and have the resource
/// reject a token lower than one it has
/// seen.
///
/// The lease is renewed while the guard exists, unless its call has named a [`ttl`](crate::Acquire::ttl).
/// Dropping the guard releases the lease in the background; the release is repeated
/// until it succeeds or the ttl has freed the key. [`release`](Self::release) does
/// the same and returns the result. A lease is not re-entrant: another acquire of
/// its key waits like any other.
#[must_use = "dropping a guard releases its lease"]
#[doc(alias("lease", "LockGuard", "MutexGuard"))]
pub struct Guard {
    lease: Arc<Lease>,
    fence: Fence,
    /// The number of attempts, or 0 once released. A separate flag would slow down acquires,
    /// because the guard would no longer be copied in whole words.
    attempts: u32,
    /// The router lives as long as its leases.
    leases: Arc<Leases>,
}

/// The result of a successful attempt.
#[derive(Debug)]
pub(crate) struct Granted {
    pub(crate) lease: Arc<Lease>,
    pub(crate) fence: Fence,
}

impl From<&Guard> for Fence {
    fn from(guard: &Guard) -> Self {
        guard.fence
    }
}

/// The maximum number of times that an extend restarts under a newer view.
const MAX_EXTEND_RESTARTS: u32 = 4;

/// The result of a release. No variant is an error: the work under the lease is
/// done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Released {
    /// The lease was valid until its release.
    InTime,
    /// The lease had already ended, so another client may have held the key since.
    TooLate,
    /// The lease was valid until its release by the local clock, but too few nodes
    /// answered the release. The release is repeated in the background while the
    /// router lives; the ttl frees the key in any case.
    Unknown,
}

impl Guard {
    #[inline]
    pub(crate) fn new(won: Granted, leases: Arc<Leases>) -> Self {
        Self {
            lease: won.lease,
            fence: won.fence,
            attempts: 1,
            leases,
        }
    }

    /// Sets the number of attempts that the call needed. A lease that it has joined or taken over counts as one.
    pub(crate) fn after(mut self, attempts: u32) -> Self {
        self.attempts = attempts.max(1);
        self
    }

    /// Hands the lease to its caller. From now on it is renewed, if its terms
    /// say so, and other callers of this process queue behind it.
    pub(crate) fn begin(&self, ticket: Option<Ticket<Lease>>) {
        let streak = ticket.as_ref().map(|ticket| ticket.streak);
        let queues = &self.leases.queues;
        self.lease
            .count_holder(self.fence, streak.unwrap_or_default(), queues);
        let is_queued = ticket.map_or_else(|| self.lease.has_turn(), |it| self.lease.hold(it));
        // Readers give up their place in the queue when another process wants the key.
        if !is_queued || self.is_shared() {
            self.leases.add_unqueued(&self.lease);
        }
        self.lease.start_keep_alive();
    }

    /// Releases a lease that its caller never got. That counts as no release, and keeps no minimum hold time.
    pub(crate) fn withdraw(mut self) {
        self.attempts = 0;
        if !self.is_forked_child() && self.lease.sharing.leave() {
            self.lease.update(LeaseState::waive_minimum_hold);
            self.lease.end(Some(Loss::Released), clock::now());
        }
    }

    /// Emits the grant event. The log and the metrics may be slow, so all leases of the call must have begun.
    pub(crate) fn announce(&self) {
        events::granted(&self.lease.key, self.fence, self.lease.ttl.get());
    }

    pub(crate) fn lease(&self) -> &Arc<Lease> {
        &self.lease
    }

    /// Keeps the turn while the lease lasts: other callers of this process queue
    /// behind it.
    pub(crate) fn keep_turn(&self, turn: Option<Ticket<Lease>>) {
        if let Some(ticket) = turn {
            self.lease.hold(ticket);
        }
    }

    /// Returns the time from `started` to the grant.
    pub(crate) fn waited_since(&self, started: Instant) -> Duration {
        self.lease
            .read(LeaseState::granted_at)
            .saturating_since(started)
    }

    /// Returns the locked key.
    pub fn key(&self) -> &Key {
        &self.lease.key
    }

    /// Returns the fencing token, a number that increases with every exclusive grant of the key.
    /// The tokens of shared leases are not ordered among themselves.
    ///
    /// Tokens come from a range that routers renew by a majority vote of the nodes. A cluster that has
    /// lost half of its nodes cannot vote. Each server can then issue at least 37 million more tokens,
    /// after which it grants no locks until a majority is back.
    #[doc(alias("fencing token", "fencing_token"))]
    pub fn fence(&self) -> Fence {
        self.fence
    }

    /// Returns true if other shared leases of the key may be valid at the same time; see
    /// [`Acquire::shared`](crate::Acquire::shared).
    pub fn is_shared(&self) -> bool {
        self.lease.sharing.has_readers()
    }

    /// Returns the number of attempts that the acquire needed: 1 if the key was free.
    pub fn attempts(&self) -> u32 {
        self.attempts
    }

    /// Returns the view under which the lease was granted or last extended. After a membership
    /// change, it differs from [`Router::view`](crate::Router::view) until the next extend.
    pub fn view(&self) -> ViewId {
        let granted = &self.lease.view_nodes;
        let later = if self.is_forked_child() {
            None
        } else {
            self.lease.later_view()
        };
        later.as_ref().unwrap_or(granted).view.id()
    }

    /// Returns when the lease expires unless it is extended: the TTL minus 1% and 2 ms, counted
    /// from before the first request. If the lease is renewed, `max_hold` caps the result. For timers, use
    /// [`deadline`](Self::deadline).
    pub fn valid_until(&self) -> Instant {
        if self.is_forked_child() {
            Instant::default()
        } else {
            self.lease.read(LeaseState::valid_until)
        }
    }

    /// Returns the expiry time without regard to `max_hold`, which may end the lease earlier.
    pub(crate) fn extended_until(&self) -> Instant {
        self.lease
            .read(|lease_state| lease_state.record().valid_until())
    }

    /// Returns the time left on the lease, or zero once it has ended for any reason.
    pub fn remaining(&self) -> Duration {
        if self.is_forked_child() {
            return Duration::ZERO;
        }
        let now = clock::now();
        match self.lease.check(now) {
            Some(_) => Duration::ZERO,
            None => self
                .lease
                .read(LeaseState::valid_until)
                .saturating_since(now),
        }
    }

    /// Returns the lease's expiry for use with timers: now plus [`remaining`](Self::remaining). An
    /// extend does not update a deadline that was returned earlier. The timer clock stops while the
    /// machine is suspended, but the lease clock does not.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> Result<(), ringlock::Error> {
    /// # let router = ringlock::Router::in_memory(1).await?;
    /// # async fn charge() {}
    /// let guard = router.acquire("orders/42").await?;
    /// let charged = tokio::time::timeout_at(guard.deadline().into(), charge()).await;
    /// # charged.unwrap(); Ok(()) }
    /// ```
    pub fn deadline(&self) -> std::time::Instant {
        clock::deadline(|| self.remaining())
    }

    /// Returns the time until work under the lease must have stopped (R6). For `ringlock exec`.
    #[doc(hidden)]
    pub fn time_to_stop(&self) -> Duration {
        (self.lease.read(LeaseState::stop_by)).saturating_since(clock::now())
    }

    /// Returns why the lease has ended, or `None` while it is valid.
    pub fn loss(&self) -> Option<Loss> {
        self.lease.loss(clock::now())
    }

    /// Returns true in a forked child of the process that owns the lease.
    pub(crate) fn is_forked_child(&self) -> bool {
        self.lifecycle().origin.is_forked_child()
    }

    fn lifecycle(&self) -> &Lifecycle {
        &self.lease.context.lifecycle
    }

    /// Waits until the lease is over, and returns the reason.
    ///
    /// The signal needs no network and is final. Unless the lease ends earlier, a timer fires at
    /// [`valid_until`](Self::valid_until): a few milliseconds late, or more if the process is short
    /// of CPU. Work that must stop in time needs a margin; [`remaining`](Self::remaining) has no
    /// such delay. After a suspend, the signal comes within a second of resuming.
    ///
    /// The future borrows nothing. It can be spawned and can outlive the guard, in which case it
    /// reports the release.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub fn lost(&self) -> impl Future<Output = Loss> + Send + 'static {
        let lease = Arc::clone(&self.lease);
        let ended = Box::pin(async move { lease.ended().await });
        SameProcess::new(&self.lifecycle().origin, ended, || Loss::Forked)
    }

    /// Returns a stream of the new deadlines after future extends, whether manual or
    /// automatic. Use it to tell others how long the lock is held.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> Result<(), ringlock::Error> {
    /// # let router = ringlock::Router::in_memory(1).await?;
    /// # async fn announce(_: std::time::Instant) {}
    /// let guard = router.acquire("partition/7").await?;
    /// let mut renewals = guard.renewals();
    /// tokio::spawn(async move {
    ///     while let Some(deadline) = renewals.next().await {
    ///         announce(deadline).await;
    ///     }
    /// });
    /// # Ok(()) }
    /// ```
    pub fn renewals(&self) -> Renewals {
        Renewals::new(&self.lease)
    }

    /// Extends the lease by its ttl, from now.
    ///
    /// # Errors
    /// [`Error::Lost`]: the lease is over permanently. [`Error::NoQuorum`]: too few
    /// nodes answered; the lease stays valid as long as before, and another extend
    /// may succeed. A replica that refused the lease, timed out, or had a higher fence
    /// counter than the others counts only after the router has confirmed the lease there,
    /// shortly after the grant. If another replica dies before that, extends fail until it
    /// is back.
    ///
    /// # Cancel safety
    /// A dropped call may or may not extend; it never shortens or releases.
    #[doc(alias = "renew")]
    pub async fn extend(&self) -> Result<(), Error> {
        self.extend_to(self.lease.ttl.get()).await
    }

    /// Extends the lease so that its entries have at least `ttl` left. A ttl
    /// shorter than what is left changes nothing.
    ///
    /// # Errors
    /// The errors of [`extend`](Self::extend), and [`Error::Ttl`].
    ///
    /// # Cancel safety
    /// Like [`extend`](Self::extend).
    pub async fn extend_to(&self, ttl: Duration) -> Result<(), Error> {
        self.lifecycle().check_tasks()?;
        let mut extend = pin!(self.extend_with_restarts(ttl));
        let extended = poll_fn(|context| ending::poll(extend.as_mut(), context)).await;
        handles::report_after_call();
        extended
    }

    async fn extend_with_restarts(&self, ttl: Duration) -> Result<(), Error> {
        let lease = &self.lease;
        let lost = |reason| {
            let key = lease.key.clone();
            Err(Error::Lost { key, reason })
        };
        let view_nodes = lease.view_nodes.latest();
        let ttl = Ttl::new(ttl, view_nodes.view.max_ttl())?;
        let mut restarts = 0;
        loop {
            let extend = lease.renew(ttl)?;
            let (view_nodes, placement) = extend.place();
            let valid_until = lease.read(LeaseState::valid_until);
            let limit = valid_until + lease.view_nodes.node_timeout(lease.ttl);
            let Some(Outcome::Extend(extended)) = extend.by(limit).await else {
                self.lifecycle().check_tasks()?;
                return Err(Error::Closed);
            };
            // The tasks may have stopped in between.
            let is_extended = matches!(extended, ExtendOutcome::Extended(_));
            if !is_extended {
                self.lifecycle().check_tasks()?;
            }
            let (kept, refusals) = match extended {
                // By now another extend may have found that the lease is lost.
                ExtendOutcome::Extended(_) => {
                    return lease.check(clock::now()).map_or(Ok(()), lost);
                }
                ExtendOutcome::Lost { .. } => {
                    return lost(lease.check(clock::now()).unwrap_or(Loss::Gone));
                }
                ExtendOutcome::Unchanged { kept, refusals } => (kept, refusals),
            };
            if let Some(reason) = lease.check(clock::now()) {
                return lost(reason);
            }
            restarts += 1;
            let may_restart = restarts <= MAX_EXTEND_RESTARTS;
            if !(may_restart
                && view_nodes
                    .prepare_retry(&refusals, Some(valid_until))
                    .await?)
            {
                return Err(view_nodes.no_quorum(&lease.key, kept, &placement, refusals));
            }
        }
    }

    /// Downgrades the lease to a shared one, so that other readers can acquire the key.
    ///
    /// The holder counts as a reader from this call on, even if the call fails. There is no
    /// upgrade, because two readers that both waited to write would deadlock. To write again,
    /// release the lease and reacquire the key. In a cluster without `shared_leases` the call
    /// succeeds, but no other reader can acquire the key.
    ///
    /// # Errors
    /// The errors of [`extend`](Self::extend). After [`Error::NoQuorum`] the lease is
    /// valid as before, and readers may have to wait for its end or its next extend.
    ///
    /// # Cancel safety
    /// Like [`extend`](Self::extend).
    pub async fn downgrade(&self) -> Result<(), Error> {
        self.lifecycle().check_tasks()?;
        self.leases.add_unqueued(&self.lease);
        self.lease.sharing.downgrade();
        let extended = self.extend().await;
        self.lease.leave_queue();
        extended
    }

    /// Releases the lease.
    ///
    /// Neither an outage nor a lease that has already ended is an error; [`Released`] reports both.
    /// So `guard.release().await?` does not report finished work as failed.
    ///
    /// # Errors
    /// [`Error::Forked`]: the lease belongs to the process from which this one was
    /// forked, which continues to hold it.
    ///
    /// # Cancel safety
    /// A dropped call still releases the lease.
    #[doc(alias = "unlock")]
    pub async fn release(self) -> Result<Released, Error> {
        Ok(self.release_with_loss().await?.0)
    }

    /// Serializes the lease to a string that another process, or this one after a restart, passes
    /// to
    /// [`Router::adopt`](crate::Router::adopt). Nobody else gets the key in between.
    ///
    /// The lease ends for this holder at once. The key stays locked for the
    /// [`remaining`](Self::remaining) time, so [extend](Self::extend) the lease first if delivery
    /// is slow. If nobody adopts the lease in that time, the key becomes free.
    ///
    /// The string is printable ASCII without spaces, at most 4 KB. Anyone who has it can adopt the
    /// lease, so treat it like a password.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> Result<(), ringlock::Error> {
    /// # let router = ringlock::Router::in_memory(5).await?;
    /// # let successor = router.clone();
    /// let guard = router.acquire("shard/7").await?;
    /// let fence = guard.fence();
    /// let text = guard.hand_over()?;
    /// // … elsewhere:
    /// let guard = successor.adopt(&text).await?;
    /// assert!(guard.fence() > fence);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`Error::Lost`]: the lease had already ended. [`Error::Unadoptable`]: the lease is
    /// [shared](Self::is_shared), and is released. [`Error::Forked`]: called in a forked child.
    pub fn hand_over(mut self) -> Result<String, Error> {
        self.lifecycle().check_origin()?;
        let (lease, now) = (Arc::clone(&self.lease), clock::now());
        if self.is_shared() {
            let key = lease.key.clone();
            return Err(Error::Unadoptable { key });
        }
        if let Some(reason) = lease.end(Some(Loss::HandedOver), now) {
            let key = lease.key.clone();
            return Err(Error::Lost { key, reason });
        }
        self.attempts = 0;
        events::handed_over(&lease.key, self.fence);
        let (key, token) = (lease.key.clone(), lease.token.clone());
        Ok(HandedOver { key, token }.to_string())
    }

    /// Like `release`, but also returns the reason if the lease had already ended.
    pub(crate) async fn release_with_loss(self) -> Result<(Released, Option<Loss>), Error> {
        self.lifecycle().check_origin()?;
        let ended = self.end(None).await;
        handles::report_after_call();
        Ok(ended)
    }

    /// Ends the lease for this holder. Returns the reason if it had already ended, and whether this
    /// was its last holder.
    fn leave(&mut self, now: Instant) -> (Option<Loss>, bool) {
        self.attempts = 0;
        let loss = self.lease.check(now);
        // Emit first, so that this event precedes the next holder's.
        events::released(&self.lease.key, self.fence);
        let is_prolonged = loss.is_none() && self.lease.hold_longer(&self.leases, now);
        (loss, !is_prolonged && self.lease.leave(now))
    }

    /// Ends the lease for this holder at once. In the returned future, the last holder waits for the nodes'
    /// replies to the release. Must not be called in a forked child.
    pub(crate) fn end(
        mut self,
        warning: Option<&SetWarning>,
    ) -> impl Future<Output = (Released, Option<Loss>)> {
        let now = clock::now();
        let (loss, is_last) = self.leave(now);
        self.await_release(now, loss, is_last, warning)
    }

    async fn await_release(
        self,
        now: Instant,
        loss: Option<Loss>,
        is_last: bool,
        warning: Option<&SetWarning>,
    ) -> (Released, Option<Loss>) {
        let lease = &self.lease;
        // `None` if the entries are kept, or other readers still hold them.
        let outcome = if is_last {
            let limit = now + 2 * lease.view_nodes.node_timeout(lease.ttl);
            let outcome = poll_fn(|context| lease.poll_released(context));
            let outcome = self.lifecycle().await_tasks(outcome, limit).await;
            outcome.unwrap_or(Some(ReleaseOutcome::UNANSWERED))
        } else {
            if lease.read(LeaseState::renewed_until) > Some(now) {
                lease.end_signaled().await;
            }
            None
        };
        // A lease that has ended locally is too late, even if the nodes still had its entries.
        if loss.is_some() {
            return (Released::TooLate, loss);
        }
        match outcome {
            None | Some(ReleaseOutcome::Released) => (Released::InTime, None),
            Some(ReleaseOutcome::TooLate { is_taken }) => {
                lease.context.counters.gone.increment();
                events::released_too_late(
                    &lease.key,
                    self.fence,
                    warning.is_none_or(SetWarning::claim),
                );
                let loss = if is_taken {
                    Loss::TakenOver
                } else {
                    Loss::Gone
                };
                (Released::TooLate, Some(loss))
            }
            Some(ReleaseOutcome::Unknown { refusals }) => {
                let later = lease.later_view();
                let causes = later.as_ref().unwrap_or(&lease.view_nodes).causes(refusals);
                events::release_unanswered(&lease.key, self.fence, &Causes(&causes));
                (Released::Unknown, None)
            }
        }
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        if self.is_forked_child() {
            // The lease and its router belong to the parent process; this is a
            // copy.
            std::mem::forget((Arc::clone(&self.lease), Arc::clone(&self.leases)));
            return;
        }
        if self.attempts > 0 {
            self.leave(clock::now());
            self.leases.flush_at_exit();
            handles::report_after_call();
        }
    }
}

impl fmt::Debug for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Guard")
            .field("key", self.key())
            .field("fence", &self.fence)
            .field("remaining", &self.remaining())
            .finish()
    }
}
