//! Executes the actions that an operation's driver requests, and feeds it the replies.

use std::sync::Arc;

use rand::RngExt;
use ringlock_proto::driver::{Action, Driver, EventContext};
use ringlock_proto::node::message::{NodeError, NodeErrorKind, NodeState, Reply};
use ringlock_proto::operation::machine::{Event, Machine, Step, confirms_view};
use ringlock_proto::operation::running::{Outcome, Running};
use ringlock_proto::time::Instant;

use crate::client::{Alarm, Client, ViewNodes};
use crate::core::Core;
use crate::leases::node_timeout;
use crate::network::{Answered, Ticket};

#[derive(Debug)]
pub(crate) struct Operation {
    pub(crate) lease: u64,
    view_nodes: Arc<ViewNodes>,
    t0: Instant,
    pub(crate) driver: Driver,
    /// Nodes that have not answered yet, each with its deadline.
    waits: Vec<(usize, Step, Instant)>,
    /// No caller waits for its outcome.
    pub(crate) is_over: bool,
}

impl Client {
    /// Starts an operation of `lease` in the view of `view_nodes`.
    pub(crate) fn begin(
        &mut self,
        core: &mut Core,
        lease: u64,
        view_nodes: Arc<ViewNodes>,
        running: Running,
    ) {
        let t0 = core.local(self.host);
        let confirmations = &view_nodes.confirmations;
        let probes = confirmations.probes(&view_nodes.view, running.placement(), t0);
        let operation = Operation {
            lease,
            view_nodes,
            t0,
            driver: Driver::new(running),
            waits: Vec::new(),
            is_over: false,
        };
        let id = core.fresh();
        self.operations.insert(id, operation);
        self.feed(core, id, Event::Start { probes });
    }

    /// Passes an event to the driver of an operation, and executes its actions.
    pub(crate) fn feed(&mut self, core: &mut Core, id: u64, event: Event) {
        let Some(operation) = self.operations.get_mut(&id) else {
            return;
        };
        let (about, t0, now) = (operation.lease, operation.t0, core.local(self.host));
        let at = &Arc::clone(&operation.view_nodes);
        let lease = self
            .leases
            .get_mut(&about)
            .expect("a lease outlives its operations");
        let moment = EventContext {
            at,
            now,
            confirmed_at: at.confirmations.for_operation(&at.view, t0),
            is_shared: false,
            random: core.random.random(),
        };
        let outcome = operation.driver.on(&mut lease.lease_state, &moment, event);
        operation.is_over |= outcome.is_some();
        let deadline = now + node_timeout(lease.lease_state.terms().ttl);
        let mut has_asked = false;
        while let Some(operation) = self.operations.get_mut(&id)
            && let Some(action) = operation.driver.poll()
        {
            match action {
                Action::Ask(node, step, request) => {
                    has_asked = true;
                    operation.waits.push((at.server(node), step, deadline));
                    let ticket = Ticket {
                        operation: id,
                        step,
                    };
                    core.send(self.host, at.server(node), ticket, request);
                }
                Action::Release(node, undo) => self.release_at(core, about, (at, node), undo),
                Action::Wake(due) => core.wake(self.host, due, Alarm::CheckLease(about)),
                // A confirmation is a short extend, and holders begin those at random.
                Action::Confirm(_) => {}
                Action::End(_) => self.settle(core, about),
            }
        }
        if has_asked {
            core.wake(self.host, deadline, Alarm::GiveUp(id));
        }
        match outcome {
            None | Some(Outcome::Permits(_)) => {}
            Some(Outcome::Attempt(Ok(grant))) => self.granted(core, about, &grant),
            Some(Outcome::Attempt(Err(denied))) => self.denied(core, about, &denied),
            Some(Outcome::Extend(extension)) => self.renewed(core, about, at, t0, &extension),
        }
        self.tidy(id);
    }

    /// Drops an operation for which no answer is outstanding.
    fn tidy(&mut self, id: u64) {
        let Some(operation) = self.operations.get(&id) else {
            return;
        };
        if !(operation.is_over && operation.waits.is_empty()) {
            return;
        }
        let about = operation.lease;
        self.operations.remove(&id);
        let is_over = self.leases[&about].lease_state.ended().is_some();
        if is_over && !self.operations.values().any(|other| other.lease == about) {
            self.leases.remove(&about);
        }
    }

    /// An answer has arrived.
    pub(crate) fn hear(&mut self, core: &mut Core, answered: Answered) {
        let Ticket {
            operation: id,
            step,
        } = answered.ticket;
        let node = answered.node;
        let Some(operation) = self.operations.get_mut(&id) else {
            return self.hear_node_request(core, answered);
        };
        let waited = operation
            .waits
            .iter()
            .position(|&(from, of, _)| (from, of) == (node, step));
        let (Some(waited), Some(from)) = (waited, operation.view_nodes.member(node)) else {
            return;
        };
        operation.waits.swap_remove(waited);
        let view = operation.view_nodes.view.id();
        let answer = Ok(answered.reply);
        if confirms_view(&answer, view) {
            operation
                .view_nodes
                .confirmations
                .record(from, operation.t0, || Instant::MAX);
        }
        let stale = match &answer {
            Ok(Reply::Stale(serving)) => Some(*serving),
            Ok(Reply::Status(status)) => match status.standing() {
                NodeState::Serving(serving) if serving == view => None,
                NodeState::Serving(serving) => Some(Some(serving)),
                NodeState::Absent | NodeState::Quarantined => Some(None),
            },
            _ => None,
        };
        self.feed(core, id, Event::Answered { from, step, answer });
        if let Some(serving) = stale {
            self.heard_stale(core, node, serving);
        }
    }

    /// Nodes that have not answered by now count as silent.
    pub(crate) fn give_up(&mut self, core: &mut Core, id: u64) {
        let now = core.local(self.host);
        while let Some(operation) = self.operations.get_mut(&id) {
            let late = operation.waits.iter().position(|&(.., by)| by <= now);
            let Some(late) = late else { return };
            let (node, step, _) = operation.waits.swap_remove(late);
            let Some(from) = operation.view_nodes.member(node) else {
                continue;
            };
            let answer = Err(NodeError::new(NodeErrorKind::Timeout, "no answer"));
            self.feed(core, id, Event::Answered { from, step, answer });
        }
    }
}
