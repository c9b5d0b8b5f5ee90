//! Acquires shared (read) leases.

use crate::acquire::Acquire;
use crate::acquire::call::{AcquireCall, Turn};
use crate::acquire::retry::Limits;
use crate::clock;
use crate::cluster::nodes::ViewNodes;
use crate::error::Error;
use crate::lease::guard::{Granted, Guard};
use crate::lease::local_queue::Expires;
use crate::lease::reuse::readers::ReadTerms;
use crate::lease::state::Lease;
use crate::proto::lease::Key;
use crate::proto::lease_record::state::LeaseState;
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
}

impl AcquireCall<'_> {
    /// Runs a reader's call: joins a lease of this process, or acquires one that others can join.
    pub(super) async fn read(&self, metrics: &mut CallMetrics) -> Result<Guard, Error> {
        let leases = &self.call.leases;
        self.call.check_shared(self.key, &self.limits).await?;
        let are_readers = |holder: &Lease| holder.sharing.is_locally_shared();
        let is_wanted = leases.queues.is_wanted(self.key, are_readers);
        if let Some(guard) = self.join_readers(is_wanted) {
            leases.counters().reused.increment();
            metrics.granted(|| clock::now().saturating_since(self.limits.started));
            guard.announce();
            return Ok(guard);
        }
        if !is_wanted {
            // W8: a reader that cannot join those of an exclusive lease need not wait for them.
            let holder = leases.queues.holder(leases.queues.queue_id(self.key));
            holder.iter().for_each(Expires::open);
        }
        self.lock(metrics).await
    }

    /// Begins a reader's lease, and offers it to further readers.
    pub(super) fn begin_reading(&self, guard: &Guard, mut turn: Turn) {
        let (lease, shared_keys) = (guard.lease(), &self.call.leases.shared_keys);
        if !self.limits.is_of_group {
            shared_keys.get_or_insert(self.key).offer(lease);
            // W8: a lease that was idle keeps the turn, and stays exclusive on the nodes until others want the
            // key. The next local writer can then also reuse it without a request.
            guard.begin(turn.take_if(|_| lease.sharing.is_locally_shared()));
            if !lease.may_be_idle() {
                // Retention may have ended in the meantime, for example by a recall.
                lease.open();
            }
        }
        // Only then does the turn pass on, so that the next local writer competes with all readers on the nodes.
        self.share_grant();
    }

    /// Joins the readers of this process. The key `is_wanted` if a local caller is ahead of this one.
    pub(super) fn join_readers(&self, is_wanted: bool) -> Option<Guard> {
        let (call, limits) = (self.call, &self.limits);
        if !call.is_shared() || limits.is_of_group {
            return None;
        }
        // A custom keep-alive interval needs a separate lease, and a minimum hold time or grace
        // period needs separate entries.
        if matches!(call.keep_alive, Some(Some(_))) || call.rare().has_reserve() {
            return None;
        }
        let now = clock::now();
        let kept = self.keep_alive_from(now);
        let terms = ReadTerms {
            called_at: limits.started,
            is_wanted,
            ttl: limits.ttl,
            kept_until: kept.map(|kept| kept.until),
            max_local_handoffs: call.leases.defaults.max_local_handoffs,
        };
        let lease = call.leases.shared_keys.get(self.key)?.join(terms, now)?;
        let fence = lease.read(LeaseState::fence)?;
        Some(call.guard(Granted { lease, fence }))
    }
}
