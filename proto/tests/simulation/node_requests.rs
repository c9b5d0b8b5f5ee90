//! A client's requests to single nodes, in addition to its operations.

use std::time::Duration;

use rand::RngExt;
use ringlock_proto::lease::{Key, Token};
use ringlock_proto::node::message::{NodeError, NodeErrorKind, Reply, Request, ViewId};
use ringlock_proto::operation::machine::Step;
use ringlock_proto::operation::release::{ReleaseRetry, ReleaseStep};
use ringlock_proto::time::Instant;
use ringlock_ring::NodeIndex;

use crate::client::{Alarm, Client, ViewNodes};
use crate::core::Core;
use crate::network::{Answered, Ticket};

/// The timeout for a query about a node's own state.
const REPLY_TIMEOUT: Duration = Duration::from_millis(500);

/// One request and its purpose.
#[derive(Clone, Debug)]
pub(crate) enum NodeRequest {
    /// Repeated until it is answered, or there is nothing to release.
    Release(Box<PendingRelease>),
    /// With the send time.
    Status(Instant),
    Document(ViewId),
    Help,
}

/// A RELEASE that must still reach a node.
#[derive(Clone, Debug)]
pub(crate) struct PendingRelease {
    node: usize,
    key: Key,
    token: Token,
    owed: ReleaseRetry,
    is_out: bool,
}

impl Client {
    /// Asks a node, once.
    pub(crate) fn ask(
        &mut self,
        core: &mut Core,
        node: usize,
        node_request: NodeRequest,
        request: Request,
    ) {
        let operation = core.fresh();
        self.node_requests.insert(operation, node_request);
        let step = Step::Probe;
        core.send(self.host, node, Ticket { operation, step }, request);
        let at = core.local(self.host) + REPLY_TIMEOUT;
        core.wake(self.host, at, Alarm::NodeRequest(operation));
    }

    /// Sends a RELEASE to a node now, and repeats it until it is answered.
    pub(crate) fn release_at(
        &mut self,
        core: &mut Core,
        lease: u64,
        (at, node): (&ViewNodes, NodeIndex),
        undo: Option<Request>,
    ) {
        let lease = &self.leases[&lease];
        let release = PendingRelease {
            node: at.server(node),
            key: core.keys[lease.plan.key].clone(),
            token: lease.token.clone(),
            owed: ReleaseRetry::new(&at.view, undo, core.local(self.host)),
            is_out: false,
        };
        let id = core.fresh();
        self.node_requests
            .insert(id, NodeRequest::Release(Box::new(release)));
        self.run_node_request(core, id);
    }

    /// The timer of a request has fired.
    pub(crate) fn run_node_request(&mut self, core: &mut Core, id: u64) {
        let now = core.local(self.host);
        let Some(NodeRequest::Release(release)) = self.node_requests.get_mut(&id) else {
            let node_request = self.node_requests.remove(&id);
            if let Some(NodeRequest::Document(view)) = node_request {
                self.heard_document(core, view, None);
            }
            return;
        };
        if std::mem::take(&mut release.is_out) {
            let silence = Err(NodeError::new(NodeErrorKind::Timeout, "no answer"));
            match release.owed.on(&silence, now, core.random.random()) {
                ReleaseStep::At(due) => core.wake(self.host, due, Alarm::NodeRequest(id)),
                _ => drop(self.node_requests.remove(&id)),
            }
            return;
        }
        release.is_out = true;
        let request = release
            .owed
            .request(release.key.clone(), release.token.clone());
        let ticket = Ticket {
            operation: id,
            step: Step::Probe,
        };
        core.send(self.host, release.node, ticket, request);
        core.wake(self.host, now + REPLY_TIMEOUT, Alarm::NodeRequest(id));
    }

    /// An answer for which no operation waits.
    pub(crate) fn hear_node_request(&mut self, core: &mut Core, answered: Answered) {
        let Some(node_request) = self.node_requests.remove(&answered.ticket.operation) else {
            return;
        };
        match (node_request, answered.reply) {
            (NodeRequest::Status(sent_at), Reply::Status(status)) => {
                self.heard_status(core, (answered.node, sent_at), &status);
            }
            (NodeRequest::Document(id), Reply::Document(text)) => {
                self.heard_document(core, id, text.as_deref());
            }
            _ => {}
        }
    }
}
