//! A node's queues of the processes that wait for its keys (PROTOCOL U1 to U7).

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

use tokio::sync::watch;

use crate::clock;
use crate::proto::lease::{Holder, Key, Token, stamped};
pub use crate::proto::node::wait_queue::{Join, QueueStatus};
use crate::proto::node::wait_queue::{Position, WaiterId, WaiterProfile};
use crate::runtime::shrink::shrink_if_sparse;

/// The most waiters that one router queues at one node. Further ones wait in no order.
const MAX_QUEUED: usize = 65_536;

/// A new waiter, and the updates of its status.
pub type Registered = (WaiterId, watch::Receiver<QueueStatus>);

/// The wait queues of one node. No method blocks.
pub trait WaitQueues: Send + Sync {
    /// Registers a waiter, which others see by its `label`. Returns `None` if the node cannot keep queues at
    /// the moment.
    fn register(&self, profile: WaiterProfile, label: Option<&str>) -> Option<Registered>;

    /// Returns the writer that was the head of the queue when the reader `waiter` last joined.
    fn writer_ahead(&self, waiter: WaiterId) -> Option<Holder>;

    /// Adds a registered waiter to the queue of `key` unless it is there, and updates its status.
    fn join(&self, key: &Key, waiter: WaiterId, join: Join);

    /// Removes a waiter of any process from the queue of `key`, and wakes the new head.
    fn evict(&self, key: &Key, waiter: WaiterId);

    /// Removes a registered waiter from the queue of `key`, and unregisters it.
    fn leave(&self, key: &Key, waiter: WaiterId);

    /// Returns true if this process could leave waiters behind on a server by exiting now.
    fn is_in_use(&self) -> bool {
        false
    }

    /// Returns whether this process has seen signs of a queue for `key`, or `None` if the node
    /// cannot keep queues at the moment. With `probe`, also asks the node in the background.
    fn may_have_waiters(&self, key: &Key, probe: bool) -> Option<bool>;

    /// Asks whether a semaphore has a queue, unless [`Self::may_have_waiters`] is up to date. The
    /// channel closes with the answer.
    fn probe_semaphore(&self, _key: &Key) -> Option<watch::Receiver<bool>> {
        None
    }
}

/// A place in the queue of a key. Dropping it leaves the queue.
pub(crate) struct QueueEntry {
    queues: Arc<dyn WaitQueues>,
    /// The first usable queues when the waiter joined. They may have refused it.
    pub(crate) first_choice: Option<Arc<dyn WaitQueues>>,
    key: Key,
    waiter: WaiterId,
    status: watch::Receiver<QueueStatus>,
}

impl QueueEntry {
    /// Joins the queue of `key`. Returns `None` if the node cannot keep queues at the moment.
    pub(crate) fn new(
        queues: Arc<dyn WaitQueues>,
        key: &Key,
        profile: WaiterProfile,
        label: Option<&str>,
        join: Join,
    ) -> Option<Self> {
        let (waiter, status) = queues.register(profile, label)?;
        queues.join(key, waiter, join);
        Some(Self {
            queues,
            first_choice: None,
            key: key.clone(),
            waiter,
            status,
        })
    }

    pub(crate) fn has_first_choice(&self, queues: Option<&Arc<dyn WaitQueues>>) -> bool {
        let address = |it: &Arc<dyn WaitQueues>| Arc::as_ptr(it).addr();
        self.first_choice.as_ref().map(address) == queues.map(address)
    }

    /// Reads the position again, rejoining after an eviction, and keeps the queue from expiring.
    pub(crate) fn refresh(&self) {
        self.queues.join(&self.key, self.waiter, Join::Always);
    }

    /// Removes a stalled head from the queue.
    pub(crate) fn evict(&self, head: WaiterId) {
        self.queues.evict(&self.key, head);
    }

    /// See [`WaitQueues::writer_ahead`].
    pub(crate) fn writer_ahead(&self) -> Option<Holder> {
        self.queues.writer_ahead(self.waiter)
    }

    pub(crate) fn status(&self) -> QueueStatus {
        *self.status.borrow()
    }

    /// Waits for the next answer or promotion.
    pub(crate) async fn changed(&mut self) -> QueueStatus {
        while self.status.changed().await.is_ok() {
            match *self.status.borrow_and_update() {
                QueueStatus::Pending => {}
                status => return status,
            }
        }
        QueueStatus::Unavailable
    }
}

impl fmt::Debug for QueueEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("QueueEntry").field(&self.key).finish()
    }
}

impl Drop for QueueEntry {
    fn drop(&mut self) {
        self.queues.leave(&self.key, self.waiter);
    }
}

/// The registered waiters of a [`WaitQueues`].
#[derive(Debug, Default)]
pub(crate) struct Waiters {
    waiters: HashMap<WaiterId, Waiter>,
    last_number: u64,
}

#[derive(Debug)]
struct Waiter {
    status: watch::Sender<QueueStatus>,
    ticket: Option<u64>,
    /// Its label and the time when it began to wait, in the format of a token.
    name: Box<[u8]>,
    writer_ahead: Option<Box<Holder>>,
}

impl Waiters {
    /// Adds a waiter of `process`.
    pub(crate) fn add(
        &mut self,
        process: u64,
        profile: WaiterProfile,
        label: Option<&str>,
    ) -> Option<Registered> {
        if self.waiters.len() >= MAX_QUEUED {
            return None;
        }
        self.last_number += 1;
        let id = profile.id(process, self.last_number);
        let (status, receiver) = watch::channel(QueueStatus::Pending);
        let name = Token::new(stamped(0, clock::unix_seconds()), label.map(Into::into));
        let waiter = Waiter {
            status,
            ticket: None,
            name: name.stored().into(),
            writer_ahead: None,
        };
        self.waiters.insert(id, waiter);
        Some((id, receiver))
    }

    pub(crate) fn name(&self, id: WaiterId) -> Option<&[u8]> {
        Some(&self.waiters.get(&id)?.name)
    }

    pub(crate) fn writer_ahead(&self, id: WaiterId) -> Option<Holder> {
        self.waiters.get(&id)?.writer_ahead.as_deref().cloned()
    }

    /// Unregisters a waiter. Returns false if it was not registered.
    pub(crate) fn remove(&mut self, id: WaiterId) -> bool {
        let was_registered = self.waiters.remove(&id).is_some();
        shrink_if_sparse(&mut self.waiters);
        was_registered
    }

    /// Unregisters all waiters, and tells them that the queue is unavailable.
    pub(crate) fn clear(&mut self) {
        self.set_unavailable();
        self.waiters = HashMap::new();
    }

    /// Tells all waiters that the queue is unavailable.
    pub(crate) fn set_unavailable(&self) {
        for waiter in self.waiters.values() {
            waiter.status.send_replace(QueueStatus::Unavailable);
        }
    }

    #[cfg(feature = "redis")]
    pub(crate) fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    pub(crate) fn ticket(&self, id: WaiterId, join: Join) -> Option<u64> {
        let inherited = match join {
            Join::At(ticket) => Some(ticket),
            Join::Always | Join::IfNotEmpty => None,
        };
        self.waiters.get(&id)?.ticket.or(inherited)
    }

    /// Sets a waiter's status. Returns false if the waiter is not registered.
    pub(crate) fn set_status(&self, id: WaiterId, status: QueueStatus) -> bool {
        let Some(waiter) = self.waiters.get(&id) else {
            return false;
        };
        waiter.status.send_replace(status);
        true
    }

    /// Records the answer to a join, which may name the `head`.
    pub(crate) fn set_position(&mut self, id: WaiterId, position: Position, head: Option<Holder>) {
        if let Some(waiter) = self.waiters.get_mut(&id) {
            let is_reader = |id| WaiterProfile::from_id(id).is_reader;
            let writer = head.filter(|_| is_reader(id) && !is_reader(position.head));
            waiter.writer_ahead = writer.map(Box::new);
            waiter.ticket = Some(position.ticket);
            waiter.status.send_replace(match position.ahead {
                0 => QueueStatus::Head,
                _ => QueueStatus::Behind(position),
            });
        }
    }
}
