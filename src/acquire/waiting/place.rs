//! A process's place in the queue of those that wait for a key. The queue is on the first usable
//! node of the key's group (U1).

use std::sync::Arc;

use crate::cluster::nodes::ViewNodes;
use crate::node::wait_queue::{Join, QueueEntry, QueueStatus, WaitQueues};
use crate::proto::lease::Key;
use crate::proto::node::wait_queue::WaiterProfile;

/// Returns the queues in which a new waiter for `key` would look first.
pub(in crate::acquire) fn first_usable(
    view_nodes: &ViewNodes,
    key: &Key,
) -> Option<Arc<dyn WaitQueues>> {
    let placement = view_nodes.view.place(key);
    let nodes = placement.nodes().iter();
    let mut all = nodes.filter_map(|&node| view_nodes.handle(node).node.wait_queues());
    all.find(|queues| queues.may_have_waiters(key, false).is_some())
}

/// Returns true if this process has seen signs of a queue for `key`. With `probe`, also asks
/// the node so that the next call knows.
pub(in crate::acquire) fn may_have_waiters(view_nodes: &ViewNodes, key: &Key, probe: bool) -> bool {
    let placement = view_nodes.view.place(key);
    let nodes = placement.nodes().iter();
    let mut all = nodes.filter_map(|&node| view_nodes.handle(node).node.wait_queues());
    // Only the node that a waiter would join counts: nothing clears the signs of the others.
    all.find_map(|queues| queues.may_have_waiters(key, probe)) == Some(true)
}

/// Dropping a place leaves the queue.
pub(in crate::acquire) struct Place {
    pub(super) key: Key,
    /// How operators and other waiters see the waiter.
    pub(super) label: Option<Arc<str>>,
    /// Orders this router's own waiters if no node can keep the queue.
    pub(in crate::acquire) fallback: Option<Arc<dyn WaitQueues>>,
    pub(super) entry: Option<QueueEntry>,
    /// The last request, until it has been answered.
    request: Option<Join>,
    /// How to get the last place back if `entry` is lost.
    rejoin: Option<Join>,
    /// How many nodes of the key's group have been tried for `entry`.
    tried: usize,
}

impl Place {
    pub(super) fn new(key: Key, label: Option<Arc<str>>) -> Self {
        Self {
            key,
            label,
            fallback: None,
            entry: None,
            request: None,
            rejoin: None,
            tried: 0,
        }
    }

    pub(in crate::acquire) fn status(&self) -> QueueStatus {
        let status = self.entry.as_ref().map(QueueEntry::status);
        status.unwrap_or(QueueStatus::Unavailable)
    }

    /// Joins the queue, or reads the position again.
    pub(super) fn join(&mut self, view_nodes: &ViewNodes, profile: WaiterProfile, join: Join) {
        // U1: after an outage or a change of view, newcomers would not see a place on another node.
        let is_current = |entry: &&QueueEntry| {
            entry.status() != QueueStatus::Unavailable
                && entry.has_first_choice(first_usable(view_nodes, &self.key).as_ref())
        };
        if let Some(entry) = self.entry.as_ref().filter(is_current) {
            entry.refresh();
        } else {
            self.request = Some(join);
            self.replace(view_nodes, profile, None);
        }
    }

    /// Takes a new place: where the present one is, unless `join` says otherwise.
    pub(super) fn replace(
        &mut self,
        view_nodes: &ViewNodes,
        profile: WaiterProfile,
        join: Option<Join>,
    ) {
        (self.rejoin, self.tried) = (join.or(self.rejoin), 0);
        self.join_next_node(view_nodes, profile);
    }

    pub(super) fn leave(&mut self) {
        (self.entry, self.request, self.rejoin) = (None, None, None);
    }

    /// Waits for the next answer or promotion. Moves on to the group's next node if one has no queues.
    pub(super) async fn changed(
        &mut self,
        view_nodes: &ViewNodes,
        profile: WaiterProfile,
    ) -> QueueStatus {
        while let Some(entry) = &mut self.entry {
            let status = entry.changed().await;
            if status == QueueStatus::Unavailable {
                self.join_next_node(view_nodes, profile);
                continue;
            }
            self.request = None;
            if status == QueueStatus::Unused {
                self.leave();
            } else if entry.first_choice.is_some() {
                self.rejoin = Some(
                    status
                        .position()
                        .map_or(Join::AT_FRONT, |it| Join::At(it.ticket)),
                );
            } else if self.rejoin.is_some() && status == QueueStatus::Head {
                return QueueStatus::Unused;
            }
            return status;
        }
        match (self.request.take(), self.rejoin) {
            (None, _) => std::future::pending().await,
            // The waiter has lost its place on a node, and must soon try to get it back.
            (Some(_), Some(_)) => QueueStatus::Unused,
            (Some(_), None) => QueueStatus::Unavailable,
        }
    }

    fn join_next_node(&mut self, view_nodes: &ViewNodes, profile: WaiterProfile) {
        let request = *self.request.get_or_insert(Join::Always);
        let (key, label) = (&self.key, self.label.as_deref());
        let join =
            |queues| QueueEntry::new(queues, key, profile, label, self.rejoin.unwrap_or(request));
        let placement = view_nodes.view.place(key);
        let on_node = placement.nodes().iter().skip(self.tried).find_map(|&node| {
            self.tried += 1;
            join(view_nodes.handle(node).node.wait_queues()?)
        });
        // The old entry leaves only now, or it would wake the next waiter.
        self.entry = on_node.or_else(|| join(self.fallback.clone()?));
        if let Some(entry) = &mut self.entry {
            entry.first_choice = first_usable(view_nodes, key);
        }
    }
}
