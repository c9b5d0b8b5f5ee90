//! The wait queues of an in-memory node.

use std::collections::HashMap;

use parking_lot::Mutex;

use crate::node::crowd::{KeyWaiter, MAX_LISTED};
use crate::node::wait_queue::{Join, QueueStatus, Registered, WaitQueues, Waiters};
use crate::proto::lease::{Holder, Key};
use crate::proto::node::wait_queue::{WaitQueue, WaiterId, WaiterProfile};
use crate::runtime::shrink::shrink_if_sparse;

#[derive(Debug, Default)]
pub(crate) struct MemoryQueues(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// No queue here is empty.
    queues: HashMap<Key, WaitQueue>,
    waiters: Waiters,
}

impl MemoryQueues {
    pub(super) fn waiters(&self, key: &Key) -> Vec<KeyWaiter> {
        let State { queues, waiters } = &*self.0.lock();
        let ids = queues.get(key).into_iter().flat_map(WaitQueue::waiters);
        let waiter = |id| KeyWaiter::new(id, waiters.name(id));
        ids.take(MAX_LISTED).map(waiter).collect()
    }

    /// Drops all queues, as a server does when it loses its connections.
    pub(super) fn clear(&self) {
        let mut state = self.0.lock();
        state.queues.clear();
        state.waiters.clear();
    }
}

impl WaitQueues for MemoryQueues {
    fn register(&self, profile: WaiterProfile, label: Option<&str>) -> Option<Registered> {
        self.0.lock().waiters.add(0, profile, label)
    }

    fn writer_ahead(&self, waiter: WaiterId) -> Option<Holder> {
        self.0.lock().waiters.writer_ahead(waiter)
    }

    fn join(&self, key: &Key, waiter: WaiterId, join: Join) {
        let State { queues, waiters } = &mut *self.0.lock();
        if join == Join::IfNotEmpty && !queues.contains_key(key) {
            waiters.set_status(waiter, QueueStatus::Unused);
        } else if waiters.set_status(waiter, QueueStatus::Pending) {
            let queue = queues.entry(key.clone()).or_default();
            let position = queue.join(waiter, waiters.ticket(waiter, join));
            let head = waiters.name(position.head).map(Holder::from_stored);
            waiters.set_position(waiter, position, head);
        }
    }

    fn evict(&self, key: &Key, waiter: WaiterId) {
        let State { queues, waiters } = &mut *self.0.lock();
        let Some(queue) = queues.get_mut(key) else {
            return;
        };
        queue.remove(waiter, |next| waiters.set_status(next, QueueStatus::Head));
        if queue.is_empty() {
            queues.remove(key);
            shrink_if_sparse(queues);
        }
    }

    fn leave(&self, key: &Key, waiter: WaiterId) {
        self.0.lock().waiters.remove(waiter);
        self.evict(key, waiter);
    }

    fn may_have_waiters(&self, key: &Key, _probe: bool) -> Option<bool> {
        Some(self.0.lock().queues.contains_key(key))
    }
}
