//! The first-come, first-served queue of the processes that wait for one key (PROTOCOL U1 to U7).
//!
//! The queue is advisory. It decides which waiter tries next, and never who holds the lock.
//! In-memory nodes and the model checker run this type, and `queue.lua` follows it. To save round
//! trips, that script also admits several callers of permits at once (U8).

use std::time::Duration;

/// Identifies a waiter among all processes. In hex digits: 16 for its process, 1 for its kind, 3
/// for its round-trip time in milliseconds, and 12 for its number in the process. The kind is 1 for
/// a reader. It is 2 for a caller of permits, whose last 12 digits start with 3 for its weight and
/// 3 for the semaphore's limit.
///
/// With a [claim](PermitDemand::claim), the 12 bits of the round-trip time are a 1, then 5 for the bit
/// length of the claim in milliseconds, and 6 for the time in steps of 8 ms.
pub type WaiterId = u128;

/// The longest round-trip time that a waiter can claim. It bounds the wait for a dead head.
const MAX_RTT: Duration = Duration::from_millis(500);

/// How long the head may leave the key free before it is evicted, besides [`HEAD_ROUND_TRIPS`].
pub(crate) const HEAD_TIMEOUT: Duration = Duration::from_millis(50);

/// The round trips in which a new head is woken, fails once, reads the key and acquires it.
pub(crate) const HEAD_ROUND_TRIPS: u32 = 4;

/// A call may race the head for this long before its deadline, or for half of a shorter wait.
pub(crate) const MAX_RACE_TIME: Duration = Duration::from_secs(1);

const HAS_CLAIM: u128 = 0x800;

/// What other waiters need to know about a waiter. It is part of the [`WaiterId`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct WaiterProfile {
    /// Whether the waiter wants a shared lease.
    pub is_reader: bool,
    /// How long the waiter's last attempt took.
    pub rtt: Duration,
    /// What the waiter wants of a semaphore.
    pub permits: Option<PermitDemand>,
}

/// The size of a call for permits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct PermitDemand {
    /// How many permits the call needs.
    pub weight: u16,
    /// How many permits the semaphore has.
    pub limit: u16,
    /// How long smaller calls must let the permits drain for this one, at least (U10). `None` for a single
    /// permit.
    pub claim: Option<Duration>,
}

impl WaiterProfile {
    /// Returns the id of such a waiter.
    pub fn id(self, process: u64, number: u64) -> WaiterId {
        let (kind, rest) = match self.permits {
            None => (u8::from(self.is_reader), number % (1 << 48)),
            Some(PermitDemand { weight, limit, .. }) => (
                2,
                u64::from(weight) << 36 | u64::from(limit) << 24 | number & 0xff_ffff,
            ),
        };
        let rtt = self.rtt.min(MAX_RTT).as_millis();
        let times = self.claim().map_or(rtt, |claim| {
            let bits = (u128::BITS - claim.as_millis().leading_zeros()).min(31);
            HAS_CLAIM | u128::from(bits) << 6 | rtt.div_ceil(8)
        });
        WaiterId::from(process) << 64
            | WaiterId::from(kind) << 60
            | times << 48
            | WaiterId::from(rest)
    }

    /// Returns how many keys must be free for the waiter: its permits, or the one lock.
    pub fn weight(self) -> u16 {
        self.permits.map_or(1, |demand| demand.weight.max(1))
    }

    /// See [`PermitDemand::claim`].
    pub fn claim(self) -> Option<Duration> {
        self.permits?.claim
    }

    /// Extracts the profile from an id. Its times are rounded up if it has a claim.
    pub fn from_id(id: WaiterId) -> Self {
        let (rtt, claim) = match id >> 48 & 0xfff {
            rtt if rtt & HAS_CLAIM == 0 || id >> 60 & 0xf != 2 => (rtt, None),
            times => (
                (times & 0x3f) * 8,
                Some(Duration::from_millis((1 << (times >> 6 & 0x1f)) - 1)),
            ),
        };
        Self {
            is_reader: id >> 60 & 0xf == 1,
            rtt: Duration::from_millis(rtt as u64).min(MAX_RTT),
            permits: (id >> 60 & 0xf == 2).then_some(PermitDemand {
                weight: (id >> 36 & 0xfff) as u16,
                limit: (id >> 24 & 0xfff) as u16,
                claim,
            }),
        }
    }
}

/// Returns the time in which a running waiter reacts to a change of the key or its queue.
pub fn head_timeout(waiter: WaiterProfile) -> Duration {
    HEAD_TIMEOUT + HEAD_ROUND_TRIPS * waiter.rtt
}

/// A waiter's position in a [`WaitQueue`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Position {
    /// Orders the waiters. A waiter that was removed while it was paused rejoins with its ticket.
    pub ticket: u64,
    /// The number of waiters ahead.
    pub ahead: usize,
    /// The first waiter.
    pub head: WaiterId,
}

impl Position {
    /// Returns true if the head has left the queue since `earlier`. Only then may a waiter near its
    /// deadline race the new head, so that the queue keeps moving (U5).
    pub fn has_advanced_from(self, earlier: Self) -> bool {
        self.head != earlier.head && self.ahead < earlier.ahead
    }
}

/// What a waiter knows about its place in a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueueStatus {
    /// The node has not answered yet.
    Pending,
    /// The waiter is the head, and competes for the key.
    Head,
    /// Other waiters are ahead.
    Behind(Position),
    /// The queue is not in use: [`Join::IfNotEmpty`] found it empty, or a process that cannot
    /// queue waits for the key (U6).
    Unused,
    /// The node cannot keep the queue at the moment.
    Unavailable,
}

impl QueueStatus {
    /// Returns the position of a waiter that is behind others.
    pub fn position(self) -> Option<Position> {
        match self {
            Self::Behind(position) => Some(position),
            _ => None,
        }
    }
}

/// Whether a waiter may start a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Join {
    /// The waiter has found the key busy.
    Always,
    /// The waiter has made no attempt yet, and only wants to let others go first.
    IfNotEmpty,
    /// The waiter replaces one of its own process that had this ticket.
    At(u64),
}

impl Join {
    /// The waiter replaces one whose turn it was, and so goes first.
    pub const AT_FRONT: Self = Self::At(0);
}

/// The event that ends the watch of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchEvent {
    /// No client held the key at the first read.
    Free,
    /// The key was deleted, has expired or was changed since the first read.
    Changed,
    /// The watch failed: the node can no longer observe the key.
    Lost,
}

/// The waiters of one key, sorted by ticket and then by id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct WaitQueue(Vec<(u64, WaiterId)>);

impl WaitQueue {
    /// Adds `waiter` unless it is queued already, and returns its position. It joins at the tail,
    /// or with its earlier `ticket`, so that waiters keep their order even in a new queue.
    pub fn join(&mut self, waiter: WaiterId, ticket: Option<u64>) -> Position {
        let ahead = self.index(waiter).unwrap_or_else(|| {
            let tail = self.0.last().map_or(1, |&(last, _)| last + 1);
            let entry = (ticket.unwrap_or(tail), waiter);
            let index = self.0.partition_point(|&other| other < entry);
            self.0.insert(index, entry);
            index
        });
        Position {
            ticket: self.0[ahead].0,
            ahead,
            head: self.0[0].1,
        }
    }

    /// Removes `waiter`. If it was the head, calls `wake` for the next one. `wake` returns false
    /// for a waiter that has disconnected, which is removed too. Readers directly behind a reader
    /// are woken and removed together, because they can share the key.
    pub fn remove(&mut self, waiter: WaiterId, mut wake: impl FnMut(WaiterId) -> bool) {
        let Some(index) = self.index(waiter) else {
            return;
        };
        self.0.remove(index);
        if index == 0 {
            let is_reader = |id| WaiterProfile::from_id(id).is_reader;
            let ids = self.0.iter().map(|&(_, id)| id);
            let gone = ids
                .take_while(|&next| !wake(next) || is_reader(waiter) && is_reader(next))
                .count();
            self.0.drain(..gone);
        }
    }

    /// Returns the waiters in their order.
    pub fn waiters(&self) -> impl Iterator<Item = WaiterId> {
        self.0.iter().map(|&(_, id)| id)
    }

    /// Returns true if nobody waits.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn index(&self, waiter: WaiterId) -> Option<usize> {
        self.0.iter().position(|&(_, other)| other == waiter)
    }
}
