//! Lets concurrent operations share one STATUS probe per node (G3). With a probe of its own for
//! each operation, a backlog would multiply its own load.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use ringlock_ring::NodeIndex;

use crate::clock;
use crate::cluster::nodes::ViewNodes;
use crate::node::{ReplyTimeout, ReplyTo, Sink};
use crate::proto::confirmation::Probe;
use crate::proto::node::message::{Answer, Request};

/// The latest probe of one node.
pub(super) type LatestProbe = Mutex<Weak<SharedProbe>>;

pub(super) struct SharedProbe {
    view_nodes: Arc<ViewNodes>,
    node: NodeIndex,
    probe: Probe,
    /// The operations that wait for the reply, or `None` once it has arrived.
    waiters: Mutex<Option<Vec<ReplyTo>>>,
}

impl ViewNodes {
    /// Probes `node`, or joins a probe in flight. The answer is recorded before `reply` gets it. The
    /// operation must not record it again, because the node may have replied before it started.
    pub(crate) fn probe(
        self: &Arc<Self>,
        node: NodeIndex,
        probe: Probe,
        timeout: ReplyTimeout,
        reply: ReplyTo,
    ) {
        let mut latest = self.probes[node.get()].lock();
        if let Some(shared) = latest.upgrade()
            && shared.probe.can_replace(probe, self.view.view_lease())
            && let Some(waiters) = &mut *shared.waiters.lock()
        {
            return waiters.push(reply);
        }
        let shared = Arc::new(SharedProbe {
            view_nodes: Arc::clone(self),
            node,
            probe,
            waiters: Mutex::new(Some(vec![reply])),
        });
        *latest = Arc::downgrade(&shared);
        drop(latest);
        let reply = ReplyTo::new(shared, 0).with(timeout);
        self.handle(node)
            .ask(Request::Status, probe.deadline, reply);
    }
}

impl Sink for SharedProbe {
    fn accept(self: Arc<Self>, _: u32, answer: Answer) {
        let sent_at = self.probe.sent_at;
        let took = clock::now().saturating_since(sent_at);
        self.view_nodes
            .on_reply(self.node, &answer, sent_at, Some(took));
        let waiters = self.waiters.lock().take();
        for waiter in waiters.into_iter().flatten() {
            waiter.send(answer.clone());
        }
    }
}
