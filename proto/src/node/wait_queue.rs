//! The first-come, first-served queue of the processes that wait for one key (PROTOCOL U1 to U7).
//!
//! The queue is advisory. It decides which waiter tries next, and never who holds the lock.
//! In-memory nodes and the model checker run this type, and `queue.lua` follows it.

/// Identifies a waiter among all processes.
pub type WaiterId = u128;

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

/// The waiters of one key, sorted by ticket and then by id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct WaitQueue(Vec<(u64, WaiterId)>);

impl WaitQueue {
    /// Adds `waiter` unless it is queued already, and returns its position. It joins at the tail,
    /// or with its earlier `ticket` if that is lower.
    pub fn join(&mut self, waiter: WaiterId, ticket: Option<u64>) -> Position {
        let ahead = self.index(waiter).unwrap_or_else(|| {
            let tail = self.0.last().map_or(1, |&(last, _)| last + 1);
            let entry = (ticket.map_or(tail, |ticket| ticket.min(tail)), waiter);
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
    /// for a waiter that has disconnected, which is removed too.
    pub fn remove(&mut self, waiter: WaiterId, mut wake: impl FnMut(WaiterId) -> bool) {
        let Some(index) = self.index(waiter) else {
            return;
        };
        self.0.remove(index);
        if index == 0 {
            let gone = self.0.iter().take_while(|&&(_, next)| !wake(next)).count();
            self.0.drain(..gone);
        }
    }

    /// Returns true if nobody waits.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn index(&self, waiter: WaiterId) -> Option<usize> {
        self.0.iter().position(|&(_, other)| other == waiter)
    }
}
