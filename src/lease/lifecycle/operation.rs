//! Performs the I/O of an operation: sends the requests of its [`Driver`], feeds the replies back,
//! and wakes the caller once, when the outcome is known.
//!
//! There is no task per operation. The code that receives an answer feeds the
//! driver: a connection's task, or the caller itself if a node answers at once.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use parking_lot::{Mutex, MutexGuard};
use ringlock_ring::NodeIndex;

use crate::clock;
use crate::cluster::nodes::ViewNodes;
use crate::lease::closing::outstanding::Outstanding;
use crate::lease::lifecycle::confirmation::Confirmation;
use crate::lease::lifecycle::ending::LapseTimer;
use crate::lease::lifecycle::renewal_queue::RenewalSlot;
use crate::lease::state::{Lease, Phase};
use crate::node::{ReplyTo, Sink};
use crate::proto::confirmation::Probe;
use crate::proto::driver::{Action, Driver, EventContext};
use crate::proto::lease::Token;
use crate::proto::node::message::{Answer, FenceCounterId, NodeError, NodeErrorKind, Request};
use crate::proto::operation::acquire::Attempt;
use crate::proto::operation::extend::ExtendOutcome;
use crate::proto::operation::machine::{Event, Machine, Step, ends_patience};
use crate::proto::operation::running::{Outcome, Running};
use crate::proto::quorum::Placement;
use crate::proto::time::Instant;
use crate::runtime::helper::without_blocking;
use crate::runtime::lifecycle::Lifecycle;
use crate::runtime::wake::Caller;
use crate::telemetry::events;

/// How long an operation waits for its nodes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TimeLimit {
    /// No node is awaited beyond this time.
    pub(crate) until: Option<Instant>,
    /// Whether a silent node is awaited too, because another request could only queue behind this one (X14).
    pub(crate) is_patient: bool,
}

/// One operation of a lease in flight.
pub(crate) struct Operation {
    lease: Arc<Lease>,
    /// The view under which the operation runs.
    at: Arc<ViewNodes>,
    /// The key's fence counter in that view.
    counter: FenceCounterId,
    t0: Instant,
    limit: TimeLimit,
    /// Set by a reply after which another operation could do better than this one.
    is_worth_repeating: AtomicBool,
    core: Mutex<Core>,
    /// `Some` for an extend.
    outstanding: Option<Outstanding>,
}

struct Core {
    driver: Driver,
    /// Whether a thread is executing the driver's actions. Synchronous replies re-enter `feed`.
    is_sending: bool,
    outcome: Option<Outcome>,
    caller: Caller,
    /// Held by a renewal until its outcome. Boxed to keep attempts small.
    slot: Option<Box<RenewalSlot>>,
}

impl Operation {
    /// Starts an attempt to acquire `lease`, waiting for no node past `limit`. With `instead_of`,
    /// the attempt adopts that token's entries (H2).
    // Inlined, like its callees, so that the state machine is built in place and not moved.
    #[inline]
    pub(crate) fn attempt(
        lease: &Arc<Lease>,
        instead_of: Option<&Token>,
        limit: TimeLimit,
    ) -> OperationFuture {
        let mut params = lease.params();
        params.previous_token = instead_of.cloned();
        let attempt = Running::Attempt(Attempt::new(params));
        Self::start(attempt, lease, Arc::clone(&lease.view_nodes), limit)
    }

    /// Starts an operation of `lease` in the view of `at`. It waits for no node past `limit`.
    #[inline]
    pub(crate) fn start(
        machine: Running,
        lease: &Arc<Lease>,
        at: Arc<ViewNodes>,
        limit: TimeLimit,
    ) -> OperationFuture {
        let t0 = machine.started_at();
        let probes = at.confirmations.probes(&at.view, machine.placement(), t0);
        // A shutdown waits for extends until every node has answered.
        let is_extend = matches!(machine, Running::Extend(_));
        let operation = Arc::new(Self {
            lease: Arc::clone(lease),
            at,
            counter: machine.placement().slot(),
            t0,
            limit,
            is_worth_repeating: AtomicBool::new(false),
            core: Mutex::new(Core {
                driver: Driver::new(machine),
                is_sending: false,
                outcome: None,
                caller: Caller::default(),
                slot: None,
            }),
            outstanding: is_extend.then(|| lease.context.outstanding.start()),
        });
        // The operation starts at `t0`.
        operation.feed(t0, Event::Start { probes });
        OperationFuture {
            operation,
            is_over: false,
        }
    }

    fn lifecycle(&self) -> &Lifecycle {
        &self.lease.context.lifecycle
    }

    fn feed(self: &Arc<Self>, now: Instant, event: Event) {
        let Self { lease, at, .. } = &**self;
        let moment = EventContext {
            at,
            now,
            confirmed_at: at.confirmations.for_operation(&at.view, self.t0),
            is_shared: lease.sharing.is_shared(),
            random: fastrand::f64(),
        };
        let mut core = self.core.lock();
        if let Some(outcome) =
            lease.update(|lease_state| core.driver.on(lease_state, &moment, event))
        {
            if let Outcome::Extend(outcome) = &outcome {
                without_blocking(|| self.count(outcome));
                core.slot = None;
            }
            core.outcome = Some(outcome);
        }
        // A thread that is sending takes the new actions too, so that they keep their order.
        if std::mem::replace(&mut core.is_sending, true) {
            return;
        }
        while let Some(action) = core.driver.poll() {
            MutexGuard::unlocked(&mut core, || match action {
                Action::Ask(node, step, request) => self.ask(node, step, request, now),
                Action::Release(node, undo) => lease.release_at(at, node, undo),
                Action::Wake(due) => LapseTimer::start(lease, due),
                Action::Confirm(due) => Confirmation::schedule(lease, due),
                Action::End(ending) => lease.finish(ending, now),
            });
        }
        core.is_sending = false;
        // Wake the caller last, so that its next request cannot overtake the ones above.
        if core.outcome.is_some()
            && let Some(waker) = core.caller.answer()
        {
            drop(core);
            waker.wake();
        }
    }

    fn count(&self, outcome: &ExtendOutcome) {
        let counters = &self.lease.context.counters;
        match outcome {
            ExtendOutcome::Extended(_) => counters.extended.increment(),
            ExtendOutcome::Unchanged { refusals, .. } => {
                events::extend_failed(&self.lease.key, refusals.len());
                counters.extend_unchanged.increment();
            }
            ExtendOutcome::Lost { .. } => counters.extend_lost.increment(),
        }
    }

    fn ask(self: &Arc<Self>, node: NodeIndex, step: Step, request: Request, now: Instant) {
        // B5: the process may exit after the release, before it could remove a new entry.
        if step == Step::Heal && matches!(self.lease.state.lock().phase, Phase::Released(_)) {
            let unsent = NodeError::new(NodeErrorKind::NotReady, "the lease has ended").unsent();
            let (from, answer) = (node, Err(unsent));
            return self.feed(now, Event::Answered { from, step, answer });
        }
        let (at, ttl) = (&self.at, self.lease.ttl);
        if matches!(request, Request::Acquire { .. } | Request::AcquireAny(_))
            && at.skips(node, &self.lease.key)
        {
            let unsent =
                NodeError::new(NodeErrorKind::Unreachable, "it has stopped answering").unsent();
            let (from, answer) = (node, Err(unsent));
            return self.feed(now, Event::Answered { from, step, answer });
        }
        let TimeLimit { until, is_patient } = self.limit;
        let deadline = at.deadline(ttl, now, until);
        let mut reply_timeout = at.reply_timeout(ttl, now, until).patient(is_patient);
        // X4: an extend counts for as long as its lease is valid.
        if let Some(valid_until) = until.filter(|_| self.outstanding.is_some()) {
            reply_timeout.latest = valid_until;
        }
        let sink = Arc::clone(self) as Arc<dyn Sink>;
        let mut reply = ReplyTo::new(sink, ticket(node, step, now > self.t0));
        if step == Step::Probe {
            let probe = Probe {
                sent_at: now,
                deadline,
                latest: reply_timeout.latest,
            };
            return at.probe(node, probe, reply_timeout, reply);
        }
        let handle = at.handle(node);
        if matches!(request, Request::Swap(_)) {
            let Lease { context, key, .. } = &*self.lease;
            let timeouts = (deadline, reply_timeout);
            reply = context.rollbacks.resend(key, handle, timeouts, reply);
        }
        handle.ask(request, deadline, reply.with(reply_timeout));
    }
}

impl Sink for Operation {
    fn keeps_waiting(&self, ticket: u32) -> bool {
        self.at.on_silence(node(ticket));
        let is_futile = self.outstanding.is_some() && self.lease.context.lifecycle.is_shut();
        !is_futile && !self.is_worth_repeating.load(Ordering::Relaxed)
    }

    fn accept(self: Arc<Self>, ticket: u32, answer: Answer) {
        let (from, step) = (node(ticket), step(ticket));
        if ends_patience(&answer, self.outstanding.is_some()) {
            self.is_worth_repeating.store(true, Ordering::Relaxed);
        }
        let now = clock::now();
        // The send time of later requests is not kept.
        let was_first = ticket & LATER == 0;
        let took = was_first.then(|| now.saturating_since(self.t0));
        // G3: a shared probe may be older than this operation, and has recorded its own time.
        if step != Step::Probe {
            self.at.on_reply(from, &answer, self.t0, took);
            self.at.watch_counter(self.counter, &answer);
        }
        self.feed(now, Event::Answered { from, step, answer });
    }
}

const STEPS: [Step; 4] = [Step::Main, Step::WriteBack, Step::Probe, Step::Heal];

/// A ticket flag for a request that was sent after its operation started.
const LATER: u32 = 0x80;

fn ticket(node: NodeIndex, step: Step, is_later: bool) -> u32 {
    let mark = if is_later { LATER } else { 0 };
    (node.get() as u32) << 8 | mark | step as u32
}

fn node(ticket: u32) -> NodeIndex {
    NodeIndex::new((ticket >> 8) as u16)
}

fn step(ticket: u32) -> Step {
    STEPS[(ticket & 0x7f) as usize]
}

/// The future of an operation. Dropping it abandons the operation, and releases any entries that an
/// attempt may have created.
#[must_use]
pub(crate) struct OperationFuture {
    operation: Arc<Operation>,
    is_over: bool,
}

impl OperationFuture {
    /// Returns the operation's nodes, and the placement that defines its quorum.
    pub(crate) fn place(&self) -> (Arc<ViewNodes>, Placement) {
        let placement = *self.operation.core.lock().driver.machine().placement();
        (Arc::clone(&self.operation.at), placement)
    }

    /// Lets a renewal continue without a caller, and frees its `slot` at the outcome.
    pub(crate) fn detach(self, slot: RenewalSlot) {
        let mut core = self.operation.core.lock();
        if core.outcome.is_none() {
            core.slot = Some(Box::new(slot));
        }
    }

    /// Waits for the outcome. Returns `None` if the router's tasks have stopped; see
    /// [`Lifecycle::await_tasks`].
    pub(crate) async fn by(self, limit: Instant) -> Option<Outcome> {
        let operation = Arc::clone(&self.operation);
        operation
            .lifecycle()
            .await_tasks(self, limit)
            .await
            .flatten()
    }
}

impl Future for OperationFuture {
    /// `None` in a forked child, which gets no answer.
    type Output = Option<Outcome>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if self.operation.lifecycle().origin.is_forked_child() {
            return Poll::Ready(None);
        }
        let mut core = self.operation.core.lock();
        if !core.is_sending
            && let Some(outcome) = core.outcome.take()
        {
            drop(core);
            self.is_over = true;
            return Poll::Ready(Some(outcome));
        }
        core.caller.register(context);
        Poll::Pending
    }
}

impl Drop for OperationFuture {
    fn drop(&mut self) {
        let operation = &self.operation;
        if operation.lifecycle().origin.is_forked_child() {
            std::mem::forget(Arc::clone(operation));
        } else if !self.is_over {
            operation.feed(clock::now(), Event::Abandoned);
        }
    }
}
