//! The queue in front of each key: one contender per process, first come,
//! first served.
//!
//! A turn lasts from the first attempt to the end of the lease, so waiters of the
//! same process cost the servers nothing. The turn passes on when its ticket is
//! dropped, by any owner: the next acquire follows the release on the same
//! connections at once. Within a process a key thus changes hands in one round
//! trip. Other processes never see it free then; that is why a turn knows how many
//! consecutive grants came before it (see `streak.rs`).
//!
//! A queue also keeps the error of the last attempt made for it: a caller that
//! times out in the queue reports what the contender ahead of it has met.

mod idle;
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
use crate::lease::local_queue::queue::{Blocker, Callers, Queue};
use crate::lease::local_queue::ticket::{NONE, Ticket};
use crate::lease::local_queue::wait::QueueWait;
use crate::lease::streak::{RecentStreaks, Streak};
use crate::proto::lease::Key;
use crate::proto::time::Instant;
use crate::runtime::given_hash::GivenHash;
use crate::runtime::shrink::shrink_if_sparse;
use crate::telemetry::stats::Counters;

/// The number of locks over which the keys are spread.
const SHARDS: usize = 64;

/// A holder of a key that can lose it by expiry.
pub(crate) trait Expires {
    /// When it loses the key, unless it is extended.
    fn valid_until(&self) -> Instant;

    /// Whether it has lost the key by `now`, for whatever reason.
    fn is_over(self: &Arc<Self>, now: Instant) -> bool;

    /// Whether it may keep the key although its caller has ended it.
    fn may_be_idle(&self) -> bool;

    /// Another process waits for the key. Called under a lock of the queue. Returns how this
    /// one leaves it to the other.
    fn recall(&self) -> Option<Streak>;

    /// Releases the key, which it has kept without a caller.
    fn end_idle(self: &Arc<Self>);

    /// Lets callers of other processes in, as far as its own can have company.
    fn open(self: &Arc<Self>);
}

/// The queues of all keys.
#[derive(Debug)]
pub(crate) struct LocalQueue<H: Expires> {
    /// Random: a client that chooses keys cannot choose their places.
    seed: u64,
    shards: Vec<Mutex<Shard<H>>>,
    /// No further caller may queue.
    is_closed: AtomicBool,
    counters: Arc<Counters>,
}

/// The queues of some of the keys.
#[derive(Debug)]
struct Shard<H: Expires> {
    queues: HashMap<Place, Queue<H>, BuildHasherDefault<GivenHash>>,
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

/// Where the queue of a key is: 128 bits of a seeded hash, which is computed once per turn.
/// If two keys ever had the same, their callers would take turns, and no more: a lease that
/// stays with the process is handed over for its own key only.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place([u64; 2]);

impl Place {
    /// A part of it, for tables that may confuse two keys.
    pub(crate) fn short(self) -> u64 {
        self.0[0]
    }
}

impl Hash for Place {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.short());
    }
}

/// What a caller knows of a key for which it queued.
#[derive(Clone, Debug)]
pub(crate) enum QueueHistory {
    /// This process held the key during the wait.
    Held,
    /// An attempt of this process failed, and none has succeeded since.
    Failed(Arc<Error>),
    /// An attempt of this process has not been answered yet.
    Unanswered,
}

/// What becomes of a caller that wants the turn.
pub(crate) enum Admission<H: Expires> {
    /// It has the turn, or no place in the queue.
    Settled(Result<Ticket<H>, Blocker<H>>),
    /// It has a place in the queue.
    Wait(QueueWait<H>),
}

impl<H: Expires> LocalQueue<H> {
    pub(crate) fn new(counters: Arc<Counters>) -> Arc<Self> {
        let shards = (0..SHARDS).map(|_| Mutex::default()).collect();
        Arc::new(Self {
            seed: rand::random(),
            shards,
            is_closed: AtomicBool::new(false),
            counters,
        })
    }

    /// The place of `key` in these queues.
    pub(crate) fn place(&self, key: &Key) -> Place {
        // A semaphore may have the name of a key.
        let seed = self.seed ^ u64::from(key.as_permit().is_some());
        let hash = xxh3_128_with_seed(key.as_bytes(), seed);
        Place([(hash >> 64) as u64, hash as u64])
    }

    fn shard(&self, place: Place) -> &Mutex<Shard<H>> {
        // The map uses the other bits.
        &self.shards[(place.short() >> 32) as usize % SHARDS]
    }

    /// Gives the turn to a caller if it is free, with the idle lease that has kept it.
    fn admit<'a>(
        self: &Arc<Self>,
        shard: &'a mut Shard<H>,
        place: Place,
        now: Instant,
    ) -> Result<Ticket<H>, &'a mut Queue<H>> {
        match shard.queues.entry(place) {
            Entry::Vacant(vacant) => {
                let mut ticket = self.ticket(place, &mut shard.turns);
                ticket.streak = shard.streaks.resume(place.short(), now);
                vacant.insert(Queue::of(&ticket));
                Ok(ticket)
            }
            Entry::Occupied(queue) => {
                let queue = queue.into_mut();
                let Some(idle) = queue.idle.take() else {
                    return Err(queue);
                };
                let mut ticket = self.ticket(place, &mut shard.turns);
                ticket.idle = Some(idle);
                queue.ticket = ticket.number;
                queue.holder = Weak::new();
                Ok(ticket)
            }
        }
    }

    /// Whether a caller of this process wants `key` alone, or holds it so: `is_open` is
    /// whether a holder can have company.
    pub(crate) fn is_wanted(&self, key: &Key, is_open: impl FnOnce(&H) -> bool) -> bool {
        let place = self.place(key);
        let holder = {
            let shard = self.shard(place).lock();
            match shard.queues.get(&place) {
                None => return false,
                Some(queue) if queue.waiters().next().is_some() => return true,
                Some(queue) => queue.present_holder(),
            }
        };
        // The last handle to a lease gives its turn back, and needs the lock for it.
        !holder.is_some_and(|holder| is_open(&holder))
    }

    /// Takes the turn if it is free.
    pub(crate) fn try_enter(
        self: &Arc<Self>,
        key: &Key,
        now: Instant,
    ) -> Result<Ticket<H>, Blocker<H>> {
        let place = self.place(key);
        let mut shard = self.shard(place).lock();
        self.admit(&mut shard, place, now).map_err(|queue| {
            self.counters.hot.note(key);
            queue.ahead(queue.ticket)
        })
    }

    /// Takes the turn if it is free, or a place in the queue for it.
    pub(crate) fn join(
        self: &Arc<Self>,
        key: &Key,
        deadline: Option<Instant>,
        now: Instant,
    ) -> Admission<H> {
        let place = self.place(key);
        let (receiver, watch, since) = {
            let mut shard = self.shard(place).lock();
            match self.admit(&mut shard, place, now) {
                Ok(ticket) => return Admission::Settled(Ok(ticket)),
                Err(queue) if self.is_closed.load(Ordering::Acquire) => {
                    return Admission::Settled(Err(queue.ahead(queue.ticket)));
                }
                Err(queue) => queue.line_up(),
            }
        };
        self.counters.hot.note(key);
        Admission::Wait(QueueWait {
            queues: Arc::clone(self),
            place,
            receiver,
            watch,
            since,
            deadline,
        })
    }

    /// The callers of this process at `key`.
    pub(crate) fn callers(&self, key: &Key) -> Callers {
        let place = self.place(key);
        let shard = self.shard(place).lock();
        shard
            .queues
            .get(&place)
            .map(Queue::callers)
            .unwrap_or_default()
    }

    /// The error of this process's last attempt at `key`, if it has not held the key
    /// since and some caller still wants it.
    pub(crate) fn last_failure(&self, key: &Key) -> Option<Arc<Error>> {
        let place = self.place(key);
        let shard = self.shard(place).lock();
        shard.queues.get(&place)?.last_failure().map(Arc::clone)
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
                    .filter_map(Queue::take_line)
                    .collect()
            };
            drop(lines);
        }
    }

    /// What blocks a caller that has queued since turn `since`.
    fn ahead(&self, place: Place, since: u64) -> Blocker<H> {
        let shard = self.shard(place).lock();
        let queue = shard.queues.get(&place);
        queue.map_or(Blocker::Contender(QueueHistory::Held), |queue| {
            queue.ahead(since)
        })
    }

    /// What a caller met that has queued since turn `since`.
    fn met(&self, place: Place, since: u64) -> QueueHistory {
        let shard = self.shard(place).lock();
        let queue = shard.queues.get(&place);
        queue.map_or(QueueHistory::Held, |queue| queue.met(since))
    }

    /// Changes the queue of `place`, if turn `number` is still the current one.
    fn on_turn(&self, place: Place, number: u64, change: impl FnOnce(&mut Queue<H>)) {
        let mut shard = self.shard(place).lock();
        let queue = shard.queues.get_mut(&place);
        if let Some(queue) = queue.filter(|queue| queue.ticket == number) {
            change(queue);
        }
    }

    /// The ticket of turn `turns` + 1.
    fn ticket(self: &Arc<Self>, place: Place, turns: &mut u64) -> Ticket<H> {
        *turns += 1;
        Ticket {
            queues: Arc::clone(self),
            place,
            number: *turns,
            streak: Streak::default(),
            since: NONE,
            idle: None,
            is_handed: false,
        }
    }

    fn holder(&self, place: Place) -> Option<Arc<H>> {
        let shard = self.shard(place).lock();
        shard.queues.get(&place)?.present_holder()
    }

    /// Ends the turn of a holder whose lease has lapsed: the holder may never pass
    /// it on.
    fn evict_lapsed(self: &Arc<Self>, place: Place) {
        let now = clock::now();
        let present = {
            let shard = self.shard(place).lock();
            shard
                .queues
                .get(&place)
                .map(|queue| (queue.ticket, queue.present_holder()))
        };
        // Outside the lock: the last handle to a lease gives its turn back.
        if let Some((ticket, Some(holder))) = present
            && holder.is_over(now)
        {
            self.pass_on(place, ticket, Streak::default(), None, now);
        }
    }

    /// Ends turn `number` at `now`, if it is still the current one, and gives the next turn
    /// to the first waiter that has not given up. `idle` is a lease that the ended turn
    /// leaves: the next one has it, whenever that begins.
    fn pass_on(
        self: &Arc<Self>,
        place: Place,
        number: u64,
        streak: Streak,
        mut idle: Option<Arc<H>>,
        now: Instant,
    ) {
        let mut ended = number;
        loop {
            let mut shard = self.shard(place).lock();
            // Read under the lock, so that `end_all_idle` finds what is kept before the close.
            let is_closed = self.is_closed.load(Ordering::Acquire);
            if let Some(recalled) = idle.take_if(|idle| is_closed || !idle.may_be_idle()) {
                drop(shard);
                // Ahead of the next turn's requests.
                recalled.end_idle();
                continue;
            }
            let Shard {
                queues,
                turns,
                streaks,
            } = &mut *shard;
            let mut entry = match queues.entry(place) {
                Entry::Occupied(entry) if entry.get().ticket == ended => entry,
                // It has ended before.
                _ => break,
            };
            let queue = entry.get_mut();
            let Some(next) = queue.next_waiter() else {
                if idle.is_some() {
                    queue.keep_idle(idle);
                } else {
                    entry.remove();
                    shrink_if_sparse(queues);
                    streaks.keep(place.short(), streak, now);
                }
                return;
            };
            let mut ticket = self.ticket(place, turns);
            ticket.streak = streak;
            ticket.is_handed = idle.is_some();
            queue.hand_over(idle.take());
            queue.ticket = ticket.number;
            queue.holder = Weak::new();
            drop(shard);
            match next.send(ticket) {
                Ok(()) => return,
                Err(mut refused) => {
                    idle = refused.take_idle();
                    ended = std::mem::replace(&mut refused.number, NONE);
                }
            }
        }
        if let Some(idle) = idle {
            idle.end_idle();
        }
    }
}
