//! The in-process FIFO queue of each key, which lets one caller at a time compete for the key.
//!
//! That caller has the *turn*. A turn lasts from the first attempt to the end of the lease, so
//! other local waiters cost the servers nothing. Dropping the ticket passes the turn on. The next
//! acquire can then follow the release on the same connections, so a local handoff takes one round
//! trip.
//!
//! Other processes never see the key free during such a handoff. Each turn therefore counts the
//! consecutive grants before it, and its owner lets waiting processes go first: through their FIFO
//! queue (`acquire/fifo.rs`) or, as a fallback, by pausing (`fairness.rs`).
//!
//! A queue also stores the last attempt's error, which callers report if they time out in it.
//!
//! # States of a key
//!
//! - **Absent**: the key has no queue, and the next caller gets the turn at once.
//! - **Contending**: a caller has the turn, but no lease yet.
//! - **Held**: the turn belongs to a granted lease.
//! - **Idle**: nobody has the turn, and the queue stores a lease for the next caller (PROTOCOL I1).
//!
//! # Invariants
//!
//! - A key has at most one current turn. A shard never reuses a turn number, so a stale ticket
//!   cannot end a later turn.
//! - An idle key has neither a holder nor waiters.
//! - An idle lease that leaves the queue is either given to a caller or released.
//! - After `close`, no caller starts to wait and no lease becomes idle.
//!
//! # Lock order
//!
//! A thread holds at most one shard lock, and never locks a lease's state under it. Unlock the
//! shard before ending a lease, or dropping a ticket or a holder's last handle: each may pass a
//! turn on, which locks the shard again and would deadlock.

pub(crate) mod queue;
pub(crate) mod ticket;
pub(crate) mod wait;

use std::collections::hash_map::{Entry, HashMap};
use std::hash::{BuildHasherDefault, Hash, Hasher};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::clock;
use crate::error::Error;
use crate::lease::fairness::{RecentStreaks, Streak};
use crate::lease::local_queue::queue::{Blocker, Callers, Queue};
use crate::lease::local_queue::ticket::{NONE, Ticket};
use crate::lease::local_queue::wait::QueueWait;
use crate::proto::lease::Key;
use crate::proto::time::Instant;
use crate::runtime::identity_hasher::IdentityHasher;
use crate::runtime::random;
use crate::runtime::shrink::shrink_if_sparse;
use crate::telemetry::stats::Counters;

/// The number of locks over which the keys are spread.
const SHARDS: usize = 64;

/// A holder of a key that can lose it by expiry.
pub(crate) trait Expires {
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

/// The queues of all keys.
#[derive(Debug)]
#[repr(align(64))] // Keeps the fields off the cache line of the `Arc`'s count, which every call changes.
pub(crate) struct LocalQueue<H: Expires> {
    /// A random hash seed, so that whoever chooses the keys cannot force collisions.
    seed: u64,
    shards: Vec<Mutex<Shard<H>>>,
    /// Whether new waiters are refused.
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
}

impl Hash for QueueId {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.short());
    }
}

/// The latest information about a key that a caller gained while it was queued.
#[derive(Clone, Debug)]
pub(crate) enum QueueHistory {
    /// This process held the key during the wait.
    Held,
    /// An attempt of this process failed, and none has succeeded since.
    Failed(Arc<Error>),
    /// An attempt of this process has not been answered yet.
    Unanswered,
}

/// The result of joining a key's queue.
pub(crate) enum Admission<H: Expires> {
    /// The caller got the turn, or was refused without being queued.
    Settled(Result<Ticket<H>, Blocker<H>>),
    /// The caller is queued and must wait.
    Wait(QueueWait<H>),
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
                vacant.insert(Queue::new(&ticket));
                Ok(ticket)
            }
            Entry::Occupied(queue) => {
                let queue = queue.into_mut();
                let Some(idle) = queue.idle.take() else {
                    return Err(queue);
                };
                let mut ticket = self.ticket(queue_id, &mut shard.turns);
                ticket.idle = Some(idle);
                queue.ticket = ticket.number;
                queue.holder = Weak::new();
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
                Some(queue) if queue.waiters().next().is_some() => return true,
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
            queue.ahead(queue.ticket)
        })
    }

    /// Takes the turn if it is free, and otherwise queues the caller.
    pub(crate) fn join(
        self: &Arc<Self>,
        key: &Key,
        deadline: Option<Instant>,
        now: Instant,
    ) -> Admission<H> {
        let queue_id = self.queue_id(key);
        let (receiver, watch, since) = {
            let mut shard = self.shard(queue_id).lock();
            match self.admit(&mut shard, queue_id, now) {
                Ok(ticket) => return Admission::Settled(Ok(ticket)),
                Err(queue) if self.is_closed.load(Ordering::Acquire) => {
                    return Admission::Settled(Err(queue.ahead(queue.ticket)));
                }
                Err(queue) => queue.push_waiter(),
            }
        };
        self.counters.hot.record(key);
        Admission::Wait(QueueWait {
            queues: Arc::clone(self),
            place: queue_id,
            receiver,
            watch,
            since,
            deadline,
        })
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

    /// Returns the error of this process's last attempt at `key`, if the process has not held the
    /// key since and some caller still wants it.
    pub(crate) fn last_failure(&self, key: &Key) -> Option<Arc<Error>> {
        let queue_id = self.queue_id(key);
        let shard = self.shard(queue_id).lock();
        shard.queues.get(&queue_id)?.last_failure().map(Arc::clone)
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

    /// Ends the wait of all current and future waiters.
    pub(crate) fn close(&self) {
        // `join` reads the flag under the locks taken below: a caller that did not
        // see it set has queued by then, and is found here.
        self.is_closed.store(true, Ordering::Release);
        for shard in &self.shards {
            let lines: Vec<_> = {
                let mut shard = shard.lock();
                shard
                    .queues
                    .values_mut()
                    .filter_map(Queue::take_waiters)
                    .collect()
            };
            drop(lines);
        }
    }

    /// Returns the blocker of a caller that has been queued since turn `since`.
    fn ahead(&self, queue_id: QueueId, since: u64) -> Blocker<H> {
        let shard = self.shard(queue_id).lock();
        let queue = shard.queues.get(&queue_id);
        queue.map_or(Blocker::Contender(QueueHistory::Held), |queue| {
            queue.ahead(since)
        })
    }

    /// Returns the key's history for a caller that has been queued since turn `since`.
    fn history_since(&self, queue_id: QueueId, since: u64) -> QueueHistory {
        let shard = self.shard(queue_id).lock();
        let queue = shard.queues.get(&queue_id);
        queue.map_or(QueueHistory::Held, |queue| queue.met(since))
    }

    /// Changes the queue of `queue_id`, if turn `number` is still the current one.
    fn on_turn(&self, queue_id: QueueId, number: u64, change: impl FnOnce(&mut Queue<H>)) {
        let mut shard = self.shard(queue_id).lock();
        let queue = shard.queues.get_mut(&queue_id);
        if let Some(queue) = queue.filter(|queue| queue.ticket == number) {
            change(queue);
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
            since: NONE,
            idle: None,
            is_handed: false,
        }
    }

    /// Returns when the holder's lease expires, or the waiter's `deadline` if that comes first.
    fn next_check(&self, queue_id: QueueId, deadline: Option<Instant>) -> Instant {
        let shard = self.shard(queue_id).lock();
        let holder = shard.queues.get(&queue_id).and_then(Queue::present_holder);
        drop(shard);
        let lapse = holder.map_or(Instant::MAX, |holder| holder.valid_until());
        deadline.map_or(lapse, |deadline| deadline.min(lapse))
    }

    /// Ends the turn of a holder whose lease has expired (B12). Otherwise a guard that is never
    /// dropped would block the local waiters forever.
    fn evict_lapsed(self: &Arc<Self>, queue_id: QueueId) {
        let now = clock::now();
        let present = {
            let shard = self.shard(queue_id).lock();
            shard
                .queues
                .get(&queue_id)
                .map(|queue| (queue.ticket, queue.present_holder()))
        };
        // Outside the lock: ending or dropping a lease passes its turn, which locks the shard.
        if let Some((ticket, Some(holder))) = present
            && holder.is_over(now)
        {
            self.pass_on(queue_id, ticket, Streak::default(), None, now);
        }
    }

    /// Ends turn `number` at `now`, if it is still current, and gives the next turn to the first
    /// waiter that has not given up. The `idle` lease goes to the next turn, whenever that begins.
    fn pass_on(
        self: &Arc<Self>,
        queue_id: QueueId,
        number: u64,
        streak: Streak,
        mut idle: Option<Arc<H>>,
        now: Instant,
    ) {
        debug_assert_ne!(number, NONE, "a turn is passed on only once");
        let mut ended = number;
        loop {
            let mut shard = self.shard(queue_id).lock();
            // Read under the lock, or a lease could become idle after a shutdown's `end_all_idle`
            // has visited this shard, and miss its release.
            let is_closed = self.is_closed.load(Ordering::Acquire);
            if let Some(recalled) = idle.take_if(|idle| is_closed || !idle.may_be_idle()) {
                drop(shard);
                // I4: release before passing the turn, or the next attempt would find the key busy.
                recalled.end_idle();
                continue;
            }
            let Shard {
                queues,
                turns,
                streaks,
            } = &mut *shard;
            let mut entry = match queues.entry(queue_id) {
                Entry::Occupied(entry) if entry.get().ticket == ended => entry,
                // The turn has already ended, for example because a waiter saw the lease expire.
                _ => break,
            };
            let queue = entry.get_mut();
            let Some(next) = queue.next_waiter() else {
                if idle.is_some() {
                    queue.keep_idle(idle);
                } else {
                    entry.remove();
                    shrink_if_sparse(queues);
                    streaks.keep(queue_id.short(), streak, now);
                }
                return;
            };
            let mut ticket = self.ticket(queue_id, turns);
            ticket.streak = streak;
            ticket.is_handed = idle.is_some();
            queue.hand_over(idle.take());
            queue.ticket = ticket.number;
            queue.holder = Weak::new();
            drop(shard);
            match next.send(ticket) {
                Ok(()) => return,
                Err(mut refused) => {
                    // The waiter has given up. Disarm its ticket and loop, because the ticket's
                    // destructor would recurse once per canceled waiter.
                    idle = refused.take_idle();
                    ended = std::mem::replace(&mut refused.number, NONE);
                }
            }
        }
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
        if let Some(idle) = &queue.idle {
            if let Some(way) = idle.recall() {
                streaks.keep(queue_id.short(), way, clock::now());
            }
            let idle = entry.remove().idle;
            drop(shard);
            idle.iter().for_each(H::end_idle);
            return;
        }
        let holder = queue.holder.upgrade();
        match &holder {
            Some(holder) => drop(holder.recall()),
            None => queue.recall(),
        }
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
        let Some(idle) = &queue.idle else {
            let holder = queue.holder.upgrade()?;
            let is_meant = is_meant(&holder);
            drop(shard);
            return is_meant.then_some(holder);
        };
        if is_meant(idle) {
            let idle = entry.remove().idle;
            shrink_if_sparse(&mut shard.queues);
            drop(shard);
            idle.iter().for_each(H::end_idle);
        }
        None
    }

    /// Releases all idle leases.
    pub(crate) fn end_all_idle(&self) {
        for shard in &self.shards {
            let is_idle = |queue: &mut Queue<H>| queue.idle.is_some();
            let ended: Vec<_> = {
                let mut shard = shard.lock();
                let handed = shard.queues.values_mut().filter_map(Queue::take_handed);
                let handed: Vec<_> = handed.collect();
                let ended = shard.queues.extract_if(|_, queue| is_idle(queue));
                let ended = ended.filter_map(|(_, queue)| queue.idle);
                ended.chain(handed).collect()
            };
            ended.iter().for_each(H::end_idle);
        }
    }
}
