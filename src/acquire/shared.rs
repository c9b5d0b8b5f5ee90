//! Acquires shared (read) leases.

use std::sync::Arc;

use tokio::sync::MutexGuard;

use crate::acquire::Acquire;
use crate::acquire::call::AcquireCall;
use crate::acquire::retry::Limits;
use crate::clock;
use crate::cluster::nodes::ViewNodes;
use crate::error::Error;
use crate::lease::guard::{Granted, Guard};
use crate::lease::local_queue::Expires;
use crate::lease::local_queue::QueueHistory;
use crate::lease::reuse::readers::{ReadTerms, SharedKey};
use crate::lease::state::Lease;
use crate::proto::lease::Key;
use crate::proto::lease_record::state::LeaseState;
use crate::runtime::wake;
use crate::telemetry::stats::CallMetrics;

impl Acquire {
    /// Asks for a shared lease: other shared leases of the key may be valid at the same
    /// time, an exclusive one may not. See the guide's section on
    /// [readers and writers](crate::guide::locking#readers-and-writers).
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> Result<(), ringlock::Error> {
    /// # let router = ringlock::Router::in_memory(1).await?;
    /// let (one, other) = (router.acquire("doc/7").shared(), router.acquire("doc/7").shared());
    /// let readers = (one.await?, other.await?);
    /// assert!(router.try_acquire("doc/7").await.is_err());
    /// # drop(readers); Ok(()) }
    /// ```
    ///
    /// While nobody else waits for the key, readers of one router share a single lease, and only
    /// the first contacts the nodes. All have the first reader's fencing token, expiry and label.
    /// The lease is released when the last reader finishes.
    ///
    /// It lasts 25% longer than the requested TTL, up to `max_ttl`. If it is lost, all of those
    /// readers lose it, and one that joins it can reach `max_hold` up to a sixteenth early. Other
    /// Redlock clients cannot acquire a key that readers hold.
    ///
    /// An [adopted](crate::Router::adopt) lease ignores this setting, and is exclusive until
    /// [`Guard::downgrade`].
    pub fn shared(mut self) -> Self {
        self.rare_mut().is_shared = true;
        self
    }

    pub(super) fn is_shared(&self) -> bool {
        let rare = self.rare();
        rare.is_shared && rare.previous_token.is_none()
    }

    /// Fails unless the cluster's view allows shared leases (W7). Waits while the router adds them.
    pub(super) async fn check_shared(&self, key: &Key, limits: &Limits) -> Result<(), Error> {
        if self
            .leases
            .membership
            .read(|it| it.view.has_shared_leases())
        {
            return Ok(());
        }
        let read = |it: &ViewNodes| it.additions.lock().has_shared_leases(&it.view);
        let added = Box::pin(self.leases.when_added(limits.addition_deadline(), read)).await;
        let is_on = added.map_err(|error| limits.give_up(1, error))?;
        is_on
            .then_some(())
            .ok_or_else(|| Error::NotShared { key: key.clone() })
    }

    /// Runs a reader's call: joins a lease of this process, or acquires one that others can join.
    pub(super) async fn read(&self, metrics: &mut CallMetrics) -> Result<Guard, Error> {
        let acquire_call = self.acquire_call()?;
        self.check_shared(acquire_call.key, &acquire_call.limits)
            .await?;
        let place = self.leases.shared_keys.get_or_insert(acquire_call.key);
        if let Some(guard) = acquire_call.join_readers(&place, metrics) {
            return Ok(guard);
        }
        let result = self.read_in_turn(acquire_call, &place, metrics).await;
        // The readers behind this one can join its lease only while it lasts, which may be no time at all.
        if result.is_ok() && place.turn.try_lock().is_err() {
            wake::requeue().await;
        }
        result.and_then(|guard| acquire_call.check_still_valid(&guard).map(|()| guard))
    }

    /// One reader of this process queues with its writers. The others join its lease.
    async fn read_in_turn(
        &self,
        acquire_call: AcquireCall<'_>,
        place: &SharedKey,
        metrics: &mut CallMetrics,
    ) -> Result<Guard, Error> {
        let (_first, inherited) = if self.retry.is_one_try() {
            (None, None)
        } else {
            let (first, inherited) = acquire_call.become_first(place).await?;
            if let Some(guard) = acquire_call.join_readers(place, metrics) {
                return Ok(guard);
            }
            (Some(first), inherited)
        };
        if !acquire_call.is_wanted() {
            place.open();
        }
        let mut turn = acquire_call.turn().await?;
        if let Some(kept) = acquire_call.take_over(&mut turn) {
            // W8: the lease stays exclusive on the nodes until others want the key. The next local
            // writer waits for its turn, and can then also reuse the lease without a request.
            let guard = acquire_call.begin(kept, turn, metrics)?;
            place.offer(guard.lease());
            if !guard.lease().may_be_idle() {
                // Retention has ended in the meantime, for example by a recall.
                guard.lease().open();
            }
            return Ok(guard);
        }
        if let Some((ticket, obstacle)) = turn.as_mut().zip(inherited) {
            ticket.failed(&obstacle);
        }
        let competed = acquire_call.compete(&mut turn).await;
        let obstacle = competed.as_ref().err();
        *place.last_error.lock() =
            obstacle.and_then(|_| self.leases.queues.last_failure(acquire_call.key));
        let guard = competed?;
        place.offer(guard.lease());
        // Pass the turn on, so that the next local writer competes with all readers on the nodes.
        drop(turn);
        acquire_call.begin(guard, None, metrics)
    }
}

impl AcquireCall<'_> {
    /// Returns true if a local caller waits for the key or holds it exclusively.
    fn is_wanted(&self) -> bool {
        let are_readers = |holder: &Lease| holder.sharing.is_locally_shared();
        self.call.leases.queues.is_wanted(self.key, are_readers)
    }

    /// Waits until this caller is the one reader that contacts the nodes. If it had to wait, also
    /// returns the previous reader's error.
    async fn become_first<'p>(
        &self,
        place: &'p SharedKey,
    ) -> Result<(MutexGuard<'p, ()>, Option<Arc<Error>>), Error> {
        if let Ok(first) = place.turn.try_lock() {
            *place.last_error.lock() = None;
            return Ok((first, None));
        }
        let leases = &self.call.leases;
        let _waiting = leases.counters().waiting.enter();
        let first = clock::within(self.limits.deadline, place.turn.lock());
        let first = leases.suspended(first).await?;
        let inherited = place.last_error.lock().clone();
        if let Some(first) = first {
            return Ok((first, inherited));
        }
        // The reader ahead may have met an outage, or may still wait for its first answer.
        let met = match leases.queues.last_failure(self.key).or(inherited) {
            Some(error) => QueueHistory::Failed(error),
            None => {
                self.turn_from_admission(leases.queues.try_enter(self.key, clock::now()))?;
                QueueHistory::Held
            }
        };
        Err(self.give_up(0, self.queue_error(&met)))
    }

    /// Joins the readers of this process.
    fn join_readers(&self, place: &SharedKey, metrics: &mut CallMetrics) -> Option<Guard> {
        let (call, limits) = (self.call, &self.limits);
        // A custom keep-alive interval needs a separate lease, and a minimum hold time or grace
        // period needs separate entries.
        if matches!(call.keep_alive, Some(Some(_))) || call.rare().has_reserve() {
            return None;
        }
        let now = clock::now();
        let kept = self.keep_alive_from(now);
        let terms = ReadTerms {
            called_at: limits.started,
            is_wanted: self.is_wanted(),
            ttl: limits.ttl,
            kept_until: kept.map(|kept| kept.until),
            max_local_handoffs: call.leases.defaults.max_local_handoffs,
        };
        let lease = place.join(terms, now)?;
        call.leases.counters().reused.increment();
        let fence = lease.read(LeaseState::fence)?;
        let won = Granted { lease, fence };
        metrics.granted(|| now.saturating_since(limits.started));
        won.announce();
        Some(call.guard(won))
    }
}
