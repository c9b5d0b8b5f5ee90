//! The wait queues of an in-memory node.

use std::collections::HashMap;

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::node::wait_queue::{Join, QueueStatus, WaitQueues, Waiters};
use crate::proto::lease::Key;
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
    /// Drops all queues, as a server does when it loses its connections.
    pub(super) fn clear(&self) {
        let mut state = self.0.lock();
        state.queues.clear();
        state.waiters.clear();
    }
}

impl WaitQueues for MemoryQueues {
    fn register(&self, profile: WaiterProfile) -> Option<(WaiterId, watch::Receiver<QueueStatus>)> {
        self.0.lock().waiters.add(0, profile)
    }

    fn join(&self, key: &Key, waiter: WaiterId, join: Join) {
        let State { queues, waiters } = &mut *self.0.lock();
        if join == Join::IfNotEmpty && !queues.contains_key(key) {
            waiters.set_status(waiter, QueueStatus::Unused);
        } else if waiters.set_status(waiter, QueueStatus::Pending) {
            let queue = queues.entry(key.clone()).or_default();
            waiters.set_position(waiter, queue.join(waiter, waiters.ticket(waiter, join)));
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
