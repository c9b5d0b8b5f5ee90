//! Sends a RELEASE to every node that may have an entry of a lease, repeated until it is
//! answered.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use ringlock_ring::NodeIndex;

use crate::clock;
use crate::cluster::nodes::ViewNodes;
use crate::lease::closing::outstanding::Outstanding;
use crate::lease::lifecycle::rollbacks::Rollback;
use crate::lease::scheduler::Due;
use crate::lease::state::{Lease, Phase, ReleaseProgress};
use crate::node::{ReplyTo, Sink};
use crate::proto::lease_record::state::LeaseState;
use crate::proto::node::message::{Answer, NodeErrorKind, Reply, Request};
use crate::proto::operation::release::{ReleaseOutcome, ReleaseRetry, ReleaseStep, ReleaseVotes};
use crate::proto::quorum::Placement;
use crate::proto::time::{Instant, with_slew_margin};
use crate::runtime::wake::Caller;
use crate::telemetry::{events, handles};

/// The maximum number of releases that wait for a retry (R1). Further ones are abandoned, and the
/// entry's TTL frees the key.
const MAX_DEFERRED: usize = 65_536;

impl Lease {
    /// Sends RELEASE to every node that may have an entry. [`Self::poll_released`] reports the
    /// result from the nodes of the last successful acquire or extend.
    pub(crate) fn release(self: &Arc<Self>, now: Instant) {
        let mut state = self.state.lock();
        let later = self.later_view_in(&state.lease_state);
        let last = later.as_ref().unwrap_or(&self.view_nodes);
        state.phase = Phase::Released(ReleaseProgress {
            sent_at: now,
            votes: ReleaseVotes::default(),
            caller: Caller::default(),
            outstanding: Some(self.context.outstanding.start()),
        });
        let record = state.lease_state.record();
        let placement = record.base().placement;
        let elsewhere = record
            .other_nodes_with_entries(now, |at, node| Arc::as_ptr(&at.handle(node).node).addr());
        drop(state);
        let deadline = last.deadline(self.ttl, now, None);
        let reply_timeout = last.reply_timeout(self.ttl, now, Some(now + self.ttl.get()));
        for &node in placement.nodes() {
            let (key, token) = (self.key.clone(), self.current_token());
            let sink = Arc::clone(self) as Arc<dyn Sink>;
            let reply = ReplyTo::new(sink, node.get() as u32).with(reply_timeout);
            last.handle(node)
                .ask(Request::Release { key, token }, deadline, reply);
        }
        for (at, node) in elsewhere {
            self.release_at(&at, node, None);
        }
    }

    /// Polls the release's outcome. Yields `None` if no release was sent, because the entries stay.
    /// Only the last holder may poll, because the release wakes a single task.
    pub(crate) fn poll_released(&self, context: &Context<'_>) -> Poll<Option<ReleaseOutcome>> {
        if self.context.lifecycle.origin.is_forked_child() {
            return Poll::Ready(Some(ReleaseOutcome::UNANSWERED));
        }
        let polled = self.on_release(|release, placement| {
            let Some(outcome) = release.votes.outcome(placement) else {
                release.caller.register(context);
                return Poll::Pending;
            };
            Poll::Ready(outcome)
        });
        polled.map_or(Poll::Ready(None), |polled| polled.map(Some))
    }

    /// Calls `act` with the release's progress and the placement of the last successful acquire or
    /// extend. Returns `None` if no release has started.
    fn on_release<T>(&self, act: impl FnOnce(&mut ReleaseProgress, &Placement) -> T) -> Option<T> {
        let state = &mut *self.state.lock();
        match &mut state.phase {
            Phase::Released(release) => Some(act(release, &state.lease_state.base().placement)),
            Phase::Asked(_) | Phase::Held(_) => None,
        }
    }

    /// Counts a node's reply to the release or to a retry of it.
    fn count_released(&self, from: NodeIndex, answer: Answer) {
        let counted = self.on_release(|release, placement| {
            let votes = &mut release.votes;
            votes.count(placement, from, answer);
            (
                (votes.outcome(placement)).and_then(|_| release.caller.answer()),
                release
                    .outstanding
                    .take_if(|_| votes.is_safe_to_exit(placement)),
            )
        });
        // Outside the lock: both the waker and dropping `outstanding` wake other tasks.
        if let Some((Some(waker), _)) = counted {
            waker.wake();
        }
    }

    /// Sends RELEASE to one node of view `at`, and retries until the node replies. An `undo`
    /// request goes first, and may already remove the entry (H5).
    pub(crate) fn release_at(
        self: &Arc<Self>,
        at: &Arc<ViewNodes>,
        node: NodeIndex,
        undo: Option<Request>,
    ) {
        let shutdown = OwedTo::Shutdown(Mutex::new(Some(self.context.outstanding.start())));
        PendingRelease::new(self, (at, node), undo, shutdown).send();
    }
}

/// Handles a node's reply to the release of `lease`, and schedules a retry after an error.
pub(crate) fn answered(lease: &Arc<Lease>, from: NodeIndex, answer: Answer) {
    let is_unreplicated = matches!(answer, Ok(Reply::Unreplicated { .. }));
    if handles::METRICS_ENABLED || answer.is_err() || is_unreplicated {
        let sent_at = lease.on_release(|release, _| release.sent_at);
        let took = sent_at.map(|sent_at| clock::now().saturating_since(sent_at));
        let later = lease.later_view();
        let at = later.as_ref().unwrap_or(&lease.view_nodes);
        at.handle(from).meter.on_reply(&answer, took);
        if answer.is_err() {
            PendingRelease::new(lease, (at, from), None, OwedTo::Release).on_reply(&answer);
        } else if is_unreplicated {
            // M7: the reconciler follows a sealed node to its replica. Waking it again would only
            // lengthen its backoff.
            if at.needs_refresh(from, None) {
                at.refresh.wake();
            }
            lease.release_at(at, from, None);
        }
    }
    lease.count_released(from, answer);
}

/// The party that waits for a pending RELEASE.
#[derive(Debug)]
enum OwedTo {
    /// A shutdown, which waits for this particular request while the key may depend on it.
    Shutdown(Mutex<Option<Outstanding>>),
    /// The lease's original release, which knows whether the other nodes' replies suffice.
    Release,
}

/// A RELEASE that one node has not answered yet.
#[derive(Debug)]
struct PendingRelease {
    owed_to: OwedTo,
    lease: Arc<Lease>,
    at: Arc<ViewNodes>,
    node: NodeIndex,
    owed: Mutex<ReleaseRetry>,
    rollback: Option<Arc<Rollback>>,
}

impl PendingRelease {
    fn new(
        lease: &Arc<Lease>,
        (at, node): (&Arc<ViewNodes>, NodeIndex),
        undo: Option<Request>,
        owed_to: OwedTo,
    ) -> Arc<Self> {
        let pending = &lease.context.pending_releases;
        pending.fetch_add(1, Ordering::Relaxed);
        let rollback = undo.clone().map(|request| {
            let node = Arc::clone(&at.handle(node).name);
            lease
                .context
                .rollbacks
                .add(&lease.key, Rollback { node, request })
        });
        Arc::new(Self {
            rollback,
            owed_to,
            lease: Arc::clone(lease),
            at: Arc::clone(at),
            node,
            owed: Mutex::new(ReleaseRetry::new(&at.view, undo, clock::now())),
        })
    }

    /// Sends the request.
    fn send(self: &Arc<Self>) {
        let (lease, at, now) = (&self.lease, &self.at, clock::now());
        let owed = self.owed.lock();
        let request = owed.request(lease.key.clone(), lease.current_token());
        let reply_timeout = (at.reply_timeout(lease.ttl, now, Some(owed.until()))).patient(true);
        drop(owed);
        let reply = ReplyTo::new(Arc::clone(self) as Arc<dyn Sink>, 0).with(reply_timeout);
        at.handle(self.node)
            .ask(request, at.deadline(lease.ttl, now, None), reply);
    }

    /// Finishes, retries or gives up, depending on `answer`.
    fn on_reply(self: &Arc<Self>, answer: &Answer) {
        let is_away = match answer {
            Ok(reply) => matches!(reply, Reply::Unreplicated { .. }),
            Err(error) => error.kind() == NodeErrorKind::Unreachable,
        };
        if let OwedTo::Shutdown(outstanding) = &self.owed_to
            && is_away
            && self.is_dispensable()
        {
            outstanding.lock().take();
        }
        let context = &self.lease.context;
        let has_room = || context.pending_releases.load(Ordering::Relaxed) <= MAX_DEFERRED;
        let owed = self.owed.lock().on(answer, clock::now(), fastrand::u32(..));
        match owed {
            ReleaseStep::Nothing => {}
            ReleaseStep::Now => self.send(),
            ReleaseStep::At(due) if has_room() => {
                if !context
                    .scheduler
                    .schedule(Arc::clone(self) as Arc<dyn Due>, due)
                {
                    self.give_up();
                }
            }
            ReleaseStep::At(_) => self.give_up(),
            ReleaseStep::TooLate => self.count_failure(),
        }
    }

    /// Returns true if an entry on this node cannot block the key, because a quorum of the other
    /// nodes has been answering since the lease's attempt.
    fn is_dispensable(&self) -> bool {
        let (at, name) = (self.at.latest(), &self.at.handle(self.node).name);
        let (placement, began) = (
            at.view.place(&self.lease.key),
            self.lease.read(LeaseState::began),
        );
        let others = placement.voters().iter().filter(|&voter| {
            let node = placement.node(voter);
            at.handle(node).name != *name && at.confirmations.is_seen_since(node, began)
        });
        placement.has_quorum(others.collect())
    }

    fn count_failure(&self) {
        // Unblock a shutdown now, because handles to the lease may live for a long time.
        drop(
            self.lease
                .on_release(|release, _| release.outstanding.take()),
        );
        events::release_given_up(&self.lease.key);
        self.lease.context.counters.release_failures.increment();
    }
}

impl Due for PendingRelease {
    fn run(self: Arc<Self>, _: Instant) -> Option<Instant> {
        self.send();
        None
    }

    /// Abandons the release, and records until when the key may stay locked.
    fn give_up(&self) {
        let expires_by = clock::now() + with_slew_margin(self.at.view.longest_ttl());
        self.lease.context.outstanding.record_unreleased(expires_by);
        self.count_failure();
    }
}

impl Sink for PendingRelease {
    fn accept(self: Arc<Self>, _: u32, answer: Answer) {
        self.at.handle(self.node).meter.on_reply(&answer, None);
        self.on_reply(&answer);
        if let (OwedTo::Release, Ok(_)) = (&self.owed_to, &answer) {
            self.lease.count_released(self.node, answer);
        }
    }
}

impl Drop for PendingRelease {
    fn drop(&mut self) {
        let pending = &self.lease.context.pending_releases;
        pending.fetch_sub(1, Ordering::Relaxed);
        if let Some(rollback) = &self.rollback {
            self.lease
                .context
                .rollbacks
                .remove(&self.lease.key, rollback);
        }
    }
}
