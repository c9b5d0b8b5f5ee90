//! Lets one caller of this process at a time compete for a key.
//!
//! That caller has the *turn*. A turn lasts from the first attempt to the end of the lease, so
//! other local callers cost the servers nothing. They wait in a *successor*, the key's lane
//! (`acquire/waiting.rs`), which gets the next turn. The next acquire can then follow the release on
//! the same connections, so a local handoff takes one round trip.
//!
//! Other processes never see the key free during such a handoff. Each turn therefore counts the
//! consecutive grants before it (`fairness.rs`), and its owner lets waiting processes go first.
//!
//! # States of a key
//!
//! - **Absent**: the key has no queue, and the next caller gets the turn at once.
//! - **Contending**: a caller or the successor has the turn, but no lease yet.
//! - **Held**: the turn belongs to a granted lease.
//! - **Idle**: nobody has the turn, and the queue stores a lease for the next caller (PROTOCOL I1).
//!
//! # Invariants
//!
//! - A key has at most one current turn. A shard never reuses a turn number, so a stale ticket
//!   cannot end a later turn.
//! - An idle key has neither a holder nor a successor.
//! - An idle lease that leaves the queue is either given to a caller or released.
//! - After `close`, no lease becomes idle.
//!
//! # Lock order
//!
//! A thread holds at most one shard lock, and never locks a lease's state under it. Unlock the
//! shard before ending a lease, or dropping a ticket or a holder's last handle: each may pass a
//! turn on, which locks the shard again and would deadlock.

pub(crate) mod queue;
pub(crate) mod ticket;

use std::any::Any;
use std::collections::hash_map::{Entry, HashMap};
use std::fmt;
use std::hash::{BuildHasherDefault, Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, MutexGuard};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::clock;
use crate::lease::fairness::{RecentStreaks, Streak};
use crate::lease::local_queue::queue::{Blocker, Callers, Phase, Queue};
use crate::lease::local_queue::ticket::{NONE, Ticket};
use crate::proto::lease::Key;
use crate::proto::time::Instant;
use crate::runtime::identity_hasher::IdentityHasher;
use crate::runtime::random;
use crate::runtime::shrink::shrink_if_sparse;
use crate::telemetry::stats::Counters;

/// The number of locks over which the keys are spread.
const SHARDS: usize = 64;

/// A holder of a key that can lose it by expiry.
pub(crate) trait Expires: 'static {
    /// Returns when the lease expires, unless it is extended.
    fn valid_until(&self) -> Instant;

    /// Returns true if the lease has ended by `now`, for any reason.
    fn is_over(self: &Arc<Self>, now: Instant) -> bool;

    /// Returns true if the lease may be retained after its caller has finished.
    fn may_be_idle(&self) -> bool;

    /// Records that another process waits for the key, and returns the streak that makes the next
    /// turn yield, if any. Runs under the shard lock, so it must not call into the queue.
    fn recall(&self) -> Option<Streak>;

    /// Releases an idle lease.
    fn end_idle(self: &Arc<Self>);

    /// Admits readers of other processes, if local readers hold the lease (W8).
    fn open(self: &Arc<Self>);
}

/// The callers that wait for a key. They get every turn that begins while they are registered.
pub(crate) trait Successor<H: Expires>: Any + fmt::Debug + Send + Sync {
    /// Gives them a turn. `was_held` tells whether the previous one had a lease.
    fn take_turn(&self, ticket: Ticket<H>, was_held: bool);

    /// Tells them that the router is closed.
    fn wake(&self);

    /// Returns their number. Runs under the shard lock.
    fn waiting(&self) -> usize;
}

/// The queues of all keys.
#[derive(Debug)]
#[repr(align(64))] // Keeps the fields off the cache line of the `Arc`'s count, which every call changes.
pub(crate) struct LocalQueue<H: Expires> {
    /// A random hash seed, so that whoever chooses the keys cannot force collisions.
    seed: u64,
    shards: Vec<Mutex<Shard<H>>>,
    is_closed: AtomicBool,
    counters: Arc<Counters>,
}

/// The queues of some of the keys.
#[derive(Debug)]
struct Shard<H: Expires> {
    queues: HashMap<QueueId, Queue<H>, BuildHasherDefault<IdentityHasher>>,
    /// The number of the last turn.
    turns: u64,
    /// The streaks of keys that no longer have a queue.
    streaks: RecentStreaks,
}

impl<H: Expires> Default for Shard<H> {
    fn default() -> Self {
        Self {
            queues: HashMap::default(),
            // Turn 0 means none.
            turns: 0,
            streaks: RecentStreaks::default(),
        }
    }
}

/// Identifies a key's queue: a seeded 128-bit hash, computed once per turn. A collision would only
/// make the callers of two keys take turns, because an idle lease is reused only for its own key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct QueueId([u64; 2]);

impl QueueId {
    /// Returns 64 bits of the hash, for tables that tolerate collisions.
    pub(crate) fn short(self) -> u64 {
        self.0[0]
    }

    /// Returns the id of another queue for the same key.
    pub(crate) fn variant(self, number: u64) -> Self {
        Self([self.0[0], self.0[1] ^ number])
    }
}

impl Hash for QueueId {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.short());
    }
}

impl<H: Expires> LocalQueue<H> {
    pub(crate) fn new(counters: Arc<Counters>) -> Arc<Self> {
        let shards = (0..SHARDS).map(|_| Mutex::default()).collect();
        Arc::new(Self {
            seed: random::unique_id(),
            shards,
            is_closed: AtomicBool::new(false),
            counters,
        })
    }

    /// Returns the hash that identifies the queue of `key`.
    pub(crate) fn queue_id(&self, key: &Key) -> QueueId {
        // O11: a semaphore and a lock with the same name must not share a queue.
        let seed = self.seed ^ u64::from(key.as_permit().is_some());
        let hash = xxh3_128_with_seed(key.as_bytes(), seed);
        QueueId([(hash >> 64) as u64, hash as u64])
    }

    fn shard(&self, queue_id: QueueId) -> &Mutex<Shard<H>> {
        // The map uses the other bits.
        &self.shards[(queue_id.short() >> 32) as usize % SHARDS]
    }

    /// Takes the turn if it is free, along with any idle lease. Otherwise returns the key's queue.
    fn admit<'a>(
        self: &Arc<Self>,
        shard: &'a mut Shard<H>,
        queue_id: QueueId,
        now: Instant,
    ) -> Result<Ticket<H>, &'a mut Queue<H>> {
        match shard.queues.entry(queue_id) {
            Entry::Vacant(vacant) => {
                let mut ticket = self.ticket(queue_id, &mut shard.turns);
                ticket.streak = shard.streaks.resume(queue_id.short(), now);
                vacant.insert(Queue::default()).begin(ticket.number);
                Ok(ticket)
            }
            Entry::Occupied(queue) => {
                let queue = queue.into_mut();
                if !queue.is_idle() {
                    return Err(queue);
                }
                let mut ticket = self.ticket(queue_id, &mut shard.turns);
                ticket.idle = queue.begin(ticket.number).into_idle();
                Ok(ticket)
            }
        }
    }

    /// Returns true if a local caller waits for `key` or holds it exclusively. `is_open` tells
    /// whether readers may join a holder.
    pub(crate) fn is_wanted(&self, key: &Key, is_open: impl FnOnce(&H) -> bool) -> bool {
        let queue_id = self.queue_id(key);
        let holder = {
            let shard = self.shard(queue_id).lock();
            match shard.queues.get(&queue_id) {
                None => return false,
                Some(queue) if queue.waiting() > 0 => return true,
                Some(queue) => queue.present_holder(),
            }
        };
        // Outside the lock: dropping a lease's last handle passes its turn, which locks the shard.
        !holder.is_some_and(|holder| is_open(&holder))
    }

    /// Takes the turn if it is free.
    pub(crate) fn try_enter(
        self: &Arc<Self>,
        key: &Key,
        now: Instant,
    ) -> Result<Ticket<H>, Blocker<H>> {
        let queue_id = self.queue_id(key);
        let mut shard = self.shard(queue_id).lock();
        self.admit(&mut shard, queue_id, now).map_err(|queue| {
            self.counters.hot.record(key);
            (queue.present_holder()).map_or(Blocker::Contender, Blocker::Holder)
        })
    }

    /// Calls `join` with the queue's successor, under the shard lock. If there is none, `open` creates it
    /// from the number of the current turn. Also returns the turn if that was free.
    pub(crate) fn with_successor<S: Successor<H>, T>(
        self: &Arc<Self>,
        queue_id: QueueId,
        now: Instant,
        open: impl FnOnce(u64) -> Arc<S>,
        join: impl FnOnce(&S) -> T,
    ) -> (Arc<S>, T, Option<Ticket<H>>) {
        let mut shard = self.shard(queue_id).lock();
        let ticket = self.admit(&mut shard, queue_id, now).ok();
        let queue = shard.queues.entry(queue_id).or_default();
        if let Phase::Contending { is_successors, .. } = &mut queue.phase {
            *is_successors |= ticket.is_some();
        }
        let successor = queue.successor().unwrap_or_else(|| {
            let successor = open(queue.ticket);
            queue.successor = Some(Box::new(Arc::clone(&successor) as _));
            successor
        });
        let joined = join(&successor);
        (successor, joined, ticket)
    }

    /// Returns the queue's successor, if it has this type.
    pub(crate) fn successor<S: Successor<H>>(&self, queue_id: QueueId) -> Option<Arc<S>> {
        self.shard(queue_id)
            .lock()
            .queues
            .get(&queue_id)?
            .successor()
    }

    /// Unregisters `successor` if `is_due`, which runs under the shard lock. Returns that result.
    pub(crate) fn remove_successor_if(
        &self,
        queue_id: QueueId,
        successor: &dyn Successor<H>,
        is_due: impl FnOnce() -> bool,
    ) -> bool {
        let mut shard = self.shard(queue_id).lock();
        let is_due = is_due();
        if let Some(queue) = shard.queues.get_mut(&queue_id).filter(|_| is_due) {
            (queue.successor).take_if(|it| std::ptr::addr_eq(Arc::as_ptr(it), successor));
        }
        is_due
    }

    /// Returns the number of local callers that wait for `key`, and whether its lease is idle.
    pub(crate) fn callers(&self, key: &Key) -> Callers {
        let queue_id = self.queue_id(key);
        let shard = self.shard(queue_id).lock();
        shard
            .queues
            .get(&queue_id)
            .map(Queue::callers)
            .unwrap_or_default()
    }

    /// Returns the lease that has the queue's turn.
    pub(crate) fn holder(&self, queue_id: QueueId) -> Option<Arc<H>> {
        let shard = self.shard(queue_id).lock();
        shard.queues.get(&queue_id)?.present_holder()
    }

    /// Returns true if `turn` is current, and has never had a lease.
    pub(crate) fn is_without_holder(&self, queue_id: QueueId, turn: u64) -> bool {
        let shard = self.shard(queue_id).lock();
        (shard.queues.get(&queue_id)).is_some_and(|it| it.ticket == turn && !it.was_held())
    }

    /// Returns the holders of all keys.
    pub(crate) fn holders(&self) -> Vec<Arc<H>> {
        let mut holders = Vec::new();
        for shard in &self.shards {
            let shard = shard.lock();
            holders.extend(shard.queues.values().filter_map(Queue::present_holder));
        }
        holders
    }

    /// Tells all successors that the router is closed.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        for shard in &self.shards {
            let successors: Vec<_> = {
                let shard = shard.lock();
                let queues = shard.queues.values();
                queues
                    .filter_map(|it| it.successor.as_deref().cloned())
                    .collect()
            };
            successors.iter().for_each(|it| it.wake());
        }
    }

    /// Increments `turns` and creates the ticket of the new turn.
    fn ticket(self: &Arc<Self>, queue_id: QueueId, turns: &mut u64) -> Ticket<H> {
        *turns += 1;
        Ticket {
            queues: Arc::clone(self),
            place: queue_id,
            number: *turns,
            streak: Streak::default(),
            idle: None,
        }
    }

    /// Ends the turn of a holder whose lease has expired (B12), and the `stalled` turn if that has no holder.
    /// Otherwise a guard that is never dropped, or a call that is not polled, would block the local callers
    /// forever. Returns when the holder's lease expires.
    pub(crate) fn end_stalled_turn(
        self: &Arc<Self>,
        queue_id: QueueId,
        stalled: Option<u64>,
        now: Instant,
    ) -> Instant {
        let shard = self.shard(queue_id).lock();
        let present = shard.queues.get(&queue_id);
        let present = present.map(|queue| (queue.ticket, queue.present_holder()));
        // Ending or dropping a lease passes its turn, which locks the shard.
        drop(shard);
        match present {
            // A lease that has ended in time passes its turn itself, after its release.
            Some((_, Some(holder))) if now < holder.valid_until() || !holder.is_over(now) => {
                return holder.valid_until();
            }
            Some((turn, holder)) if holder.is_some() || stalled == Some(turn) => {
                self.pass_on(queue_id, turn, Streak::default(), None, now);
            }
            _ => {}
        }
        Instant::MAX
    }

    /// Ends turn `number` at `now`, if it is still current, and gives the next turn to the successor.
    /// The `idle` lease goes to the next turn, whenever that begins.
    fn pass_on(
        self: &Arc<Self>,
        queue_id: QueueId,
        number: u64,
        streak: Streak,
        mut idle: Option<Arc<H>>,
        now: Instant,
    ) {
        debug_assert_ne!(number, NONE, "a turn is passed on only once");
        let mut shard = self.shard(queue_id).lock();
        // Read under the lock, or a lease could become idle after a shutdown's `end_all_idle` has
        // visited this shard, and miss its release.
        let is_closed = self.is_closed.load(Ordering::Acquire);
        if let Some(recalled) = idle.take_if(|idle| is_closed || !idle.may_be_idle()) {
            // I4: release before passing the turn, or the next attempt would find the key busy.
            MutexGuard::unlocked(&mut shard, || {
                let recalled = recalled;
                recalled.end_idle();
            });
        }
        let Shard {
            queues,
            turns,
            streaks,
        } = &mut *shard;
        // The turn may have ended already, for example because a waiter saw the lease expire.
        if let Entry::Occupied(mut entry) = queues.entry(queue_id)
            && entry.get().ticket == number
        {
            let queue = entry.get_mut();
            if let Some(successor) = queue.successor.as_deref().cloned() {
                let mut ticket = self.ticket(queue_id, turns);
                (ticket.streak, ticket.idle) = (streak, idle);
                let was_held = queue.was_held();
                queue.begin(ticket.number);
                drop(shard);
                successor.take_turn(ticket, was_held);
            } else if let Some(idle) = idle {
                queue.phase = Phase::Idle(idle);
            } else {
                entry.remove();
                shrink_if_sparse(queues);
                streaks.keep(queue_id.short(), streak, now);
            }
            return;
        }
        drop(shard);
        // A stale turn cannot store its lease, which would block the key until it expires.
        if let Some(idle) = idle {
            idle.end_idle();
        }
    }

    /// Handles a recall of `key` by another process (I4). Releases an idle lease at once, and marks
    /// a held lease for release when its holder finishes. The recall also applies to an attempt in
    /// flight, because others can see a lease before its caller learns of the grant.
    pub(crate) fn recall(&self, key: &Key) {
        let queue_id = self.queue_id(key);
        let mut shard = self.shard(queue_id).lock();
        let Shard {
            queues, streaks, ..
        } = &mut *shard;
        let Entry::Occupied(mut entry) = queues.entry(queue_id) else {
            return;
        };
        let queue = entry.get_mut();
        if let Phase::Idle(idle) = &queue.phase {
            if let Some(way) = idle.recall() {
                streaks.keep(queue_id.short(), way, clock::now());
            }
            let idle = entry.remove().phase.into_idle();
            drop(shard);
            idle.iter().for_each(H::end_idle);
            return;
        }
        if let Phase::Contending { is_recalled, .. } = &mut queue.phase {
            *is_recalled = true;
        }
        let holder = queue.present_holder().inspect(|it| _ = it.recall());
        // Unlock first: dropping a lease's last handle passes its turn, which locks the shard.
        drop(shard);
        holder.iter().for_each(H::open);
    }

    /// Releases the idle lease of `key` if it matches the predicate. If a caller holds the matching
    /// lease, returns the lease instead.
    pub(crate) fn end_idle_if(&self, key: &Key, is_meant: impl Fn(&H) -> bool) -> Option<Arc<H>> {
        let queue_id = self.queue_id(key);
        let mut shard = self.shard(queue_id).lock();
        let Entry::Occupied(mut entry) = shard.queues.entry(queue_id) else {
            return None;
        };
        let queue = entry.get_mut();
        let Phase::Idle(idle) = &queue.phase else {
            let holder = queue.present_holder()?;
            let is_meant = is_meant(&holder);
            drop(shard);
            return is_meant.then_some(holder);
        };
        if is_meant(idle) {
            let idle = entry.remove().phase.into_idle();
            shrink_if_sparse(&mut shard.queues);
            drop(shard);
            idle.iter().for_each(H::end_idle);
        }
        None
    }

    /// Releases all idle leases.
    pub(crate) fn end_all_idle(&self) {
        for shard in &self.shards {
            let ended: Vec<_> = {
                let mut shard = shard.lock();
                let ended = shard.queues.extract_if(|_, queue| queue.is_idle());
                ended
                    .filter_map(|(_, queue)| queue.phase.into_idle())
                    .collect()
            };
            ended.iter().for_each(H::end_idle);
        }
    }
}
