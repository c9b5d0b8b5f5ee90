//! The queue of one key.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use tokio::sync::{Notify, oneshot};

use crate::error::Error;
use crate::lease::local_queue::ticket::Ticket;
use crate::lease::local_queue::{Expires, QueueHistory};
use crate::node::wait_queue::SavedEntry;

/// A summary of this process's callers for one key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Callers {
    /// The number of callers that wait for the key.
    pub(crate) waiting: usize,
    /// Whether the process has an idle lease on the key.
    pub(crate) is_idle: bool,
}

/// Canceled waiters are purged when a queue reaches twice its length after the last purge, plus
/// this number.
const PURGE_SLACK: usize = 16;

/// The queue of a key that is requested, held or idle. Most keys have no waiters.
#[derive(Debug)]
pub(super) struct Queue<H: Expires> {
    /// Number of the current turn.
    pub(super) ticket: u64,
    /// The holder of the current turn, once it holds the key.
    pub(super) holder: Weak<H>,
    /// The idle lease that keeps the key locked between two turns.
    pub(super) idle: Option<Arc<H>>,
    /// The last turn in which the key was held, or 0 if none.
    held_in: u64,
    /// Boxed: there may be very many held keys, and few are contended for.
    contention: Option<Box<Contention<H>>>,
}

/// The additional state of a key that has waiters, a failed attempt or a recall.
#[derive(Debug)]
struct Contention<H: Expires> {
    /// The error of the last attempt, if the key was not held since.
    met: Option<Arc<Error>>,
    line: Option<Waiters<H>>,
    /// The lease that the previous turn has left, until the waiter that got the turn takes it.
    /// It stays here so that a shutdown finds it, even if that waiter is never polled.
    handed: Option<Arc<H>>,
    /// The last turn in which a recall arrived before the key was held, or 0 if none.
    recalled_in: u64,
    /// This process's place among the waiting processes, until it holds the key. Dropping it takes
    /// only the lock of the node's wait queues, under which no other lock is taken.
    saved_entry: Option<Arc<SavedEntry>>,
}

impl<H: Expires> Default for Contention<H> {
    fn default() -> Self {
        Self {
            met: None,
            line: None,
            handed: None,
            recalled_in: 0,
            saved_entry: None,
        }
    }
}

/// The waiters of a key.
#[derive(Debug)]
pub(super) struct Waiters<H: Expires> {
    /// One sender for each waiting call, in arrival order.
    waiters: VecDeque<oneshot::Sender<Ticket<H>>>,
    /// Wakes one waiter to set a timer for the current lease's expiry.
    watch: Arc<Notify>,
    purge_at: usize,
}

/// Ensures that some waiter watches for the current lease's expiry: a waiter that leaves wakes
/// another one to take over.
pub(super) struct Watch {
    pub(super) notify: Arc<Notify>,
    is_needed: bool,
}

impl Watch {
    /// Called when the waiter gets the turn, and so there is no lease left to watch.
    pub(super) fn end(&mut self) {
        self.is_needed = false;
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        if self.is_needed {
            self.notify.notify_one();
        }
    }
}

/// The reason why a caller did not get the turn.
pub(crate) enum Blocker<H> {
    /// A lease of this process.
    Holder(Arc<H>),
    /// A caller of this process that is still trying.
    Contender(QueueHistory),
}

impl<H: Expires> Queue<H> {
    pub(super) fn new(ticket: &Ticket<H>) -> Self {
        Self {
            ticket: ticket.number,
            holder: Weak::new(),
            idle: None,
            held_in: 0,
            contention: None,
        }
    }

    /// Ends the current turn without a successor, and stores the `idle` lease.
    pub(super) fn keep_idle(&mut self, idle: Option<Arc<H>>) {
        debug_assert!(idle.is_some() && self.waiters().next().is_none());
        self.holder = Weak::new();
        self.idle = idle;
        self.contention = None;
    }

    /// Returns the lease of the current turn, or `None` if the key is idle or not held yet.
    pub(super) fn present_holder(&self) -> Option<Arc<H>> {
        match self.idle {
            Some(_) => None,
            None => self.holder.upgrade(),
        }
    }

    /// Records a recall that arrived before the current turn's owner holds the key.
    pub(super) fn recall(&mut self) {
        self.contention().recalled_in = self.ticket;
    }

    /// Returns the waiters that have not given up.
    pub(super) fn waiters(&self) -> impl Iterator {
        let line = self.contention.as_ref().and_then(|met| met.line.as_ref());
        let waiters = line.into_iter().flat_map(|line| &line.waiters);
        waiters.filter(|waiter| !waiter.is_closed())
    }

    /// Removes and returns the first waiter.
    pub(super) fn next_waiter(&mut self) -> Option<oneshot::Sender<Ticket<H>>> {
        let line = self.contention.as_mut()?.line.as_mut()?;
        line.waiters.pop_front()
    }

    /// Records that the current turn's owner holds the key, and applies a pending recall. Returns
    /// the watch of the key's waiters, if there are any.
    pub(super) fn hold(&mut self, holder: &Arc<H>) -> Option<Arc<Notify>> {
        self.holder = Arc::downgrade(holder);
        self.held_in = self.ticket;
        let contention = self.contention.as_mut()?;
        if contention.recalled_in == self.ticket {
            holder.recall();
        }
        contention.met = None;
        contention.saved_entry = None;
        Some(Arc::clone(&contention.line.as_ref()?.watch))
    }

    /// Makes waiters that time out report the key as held in the current turn.
    pub(super) fn count_as_held(&mut self) {
        self.held_in = self.ticket;
    }

    /// Records a failed attempt in the current turn.
    pub(super) fn fail(&mut self, error: &Error) {
        self.contention().met = Some(Arc::new(error.clone()));
    }

    pub(super) fn saved_entry(&mut self) -> Weak<SavedEntry> {
        Arc::downgrade(self.contention().saved_entry.get_or_insert_default())
    }

    /// Keeps `idle` for the owner of the current turn.
    pub(super) fn hand_over(&mut self, idle: Option<Arc<H>>) {
        self.contention().handed = idle;
    }

    pub(super) fn take_handed(&mut self) -> Option<Arc<H>> {
        self.contention.as_mut()?.handed.take()
    }

    /// Removes and returns all waiters.
    pub(super) fn take_waiters(&mut self) -> Option<Waiters<H>> {
        self.contention.as_mut()?.line.take()
    }

    fn contention(&mut self) -> &mut Contention<H> {
        self.contention.get_or_insert_default()
    }

    /// Returns the last attempt's error, unless the key has been held since.
    pub(super) fn last_failure(&self) -> Option<&Arc<Error>> {
        self.contention.as_ref()?.met.as_ref()
    }

    /// Returns the blocker of a caller that has been queued since turn `since`.
    pub(super) fn ahead(&self, since: u64) -> Blocker<H> {
        let holder = self.present_holder();
        holder.map_or_else(|| Blocker::Contender(self.met(since)), Blocker::Holder)
    }

    /// Returns the key's latest history for a caller that has been queued since turn `since`.
    pub(super) fn met(&self, since: u64) -> QueueHistory {
        match self.last_failure() {
            Some(error) => QueueHistory::Failed(Arc::clone(error)),
            None if self.held_in >= since => QueueHistory::Held,
            None => QueueHistory::Unanswered,
        }
    }

    /// Appends a waiter. Returns its ticket receiver, its expiry watch and the current turn number.
    pub(super) fn push_waiter(&mut self) -> (oneshot::Receiver<Ticket<H>>, Watch, u64) {
        debug_assert!(self.idle.is_none(), "nobody waits for an idle lease");
        let turn = self.ticket;
        let line = self.contention().line.get_or_insert_with(|| Waiters {
            waiters: VecDeque::new(),
            watch: Arc::default(),
            purge_at: PURGE_SLACK,
        });
        if line.waiters.len() >= line.purge_at {
            line.waiters.retain(|waiter| !waiter.is_closed());
            line.purge_at = 2 * line.waiters.len() + PURGE_SLACK;
        }
        let (sender, receiver) = oneshot::channel();
        line.waiters.push_back(sender);
        let watch = Watch {
            notify: Arc::clone(&line.watch),
            is_needed: true,
        };
        (receiver, watch, turn)
    }

    /// Returns a summary of this process's callers for the key.
    pub(super) fn callers(&self) -> Callers {
        let is_idle = self.idle.is_some();
        // The owner of the turn contends for the key until it holds it.
        let contends = !is_idle && self.holder.strong_count() == 0;
        Callers {
            waiting: self.waiters().count() + usize::from(contends),
            is_idle,
        }
    }
}
