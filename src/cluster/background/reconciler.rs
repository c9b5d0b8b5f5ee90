//! The reconciler: one background task per router that keeps the router and the nodes on the same
//! *view*, the cluster's membership document, versioned by its epoch.
//!
//! The task follows the cluster to newer views, sends the view to lagging nodes, readmits nodes
//! that lost their data, fails dead nodes over, adds the settings that the program has asked for, and
//! renews the view's range of fences before it runs out.
//!
//! There is no leader: every router does this work, and a Paxos vote among the nodes resolves
//! conflicting proposals. Labels such as M2 refer to the rules in `docs/PROTOCOL.md`.
//!
//! # When the task polls
//!
//! A *check* polls the members' status and takes the next step. It runs when:
//!
//! - a caller requests it through [`RefreshSignal`], typically after a STALE reply;
//! - a node reconnects, which may mean a restart or a failover;
//! - a step scheduled by the previous check is due, or a bootstrap ends;
//! - about half of `view_lease` has passed, unless lock traffic has confirmed every member.
//!
//! # States
//!
//! Each check executes the recovery [`decision`]. The first matching row applies.
//!
//! | state | action | rules |
//! |---|---|---|
//! | a node has a newer view | switch to that view | G10, B6 |
//! | the cluster was recreated, but not above this view | propose a higher epoch and range | V5 |
//! | a joining node denies this router's user | roll back the change | P5 |
//! | half or more lost their data, and all members respond | bootstrap, if allowed; if that fails, as below | B8, T6, T11 |
//! | any other | execute the next step of the [`Transition`] | M1, M2, V3, B16, K1 |
//!
//! In the last row, a member that lost its data goes through these steps:
//!
//! 1. It is quarantined under a fresh nonce, and grants nothing (M1).
//! 2. A vote excludes it from the view, in case its previous server still has clients (M2).
//! 3. The task waits `max_ttl + view_lease` plus a drift margin, so every lost lock has expired.
//!    The other members store when that wait began, so that a later process can finish it (M13).
//! 4. A second vote readmits it, in a new epoch whose fencing tokens exceed all earlier ones.
//!
//! A sealed node that restarts with its data normally skips steps 2 and 3 (M8, M9). With
//! `on_data_loss = "continue"`, the wait is zero (A1).
//!
//! # Invariants
//!
//! - The router's epoch never decreases (G10). [`Membership`] enforces this, because the rebalancer
//!   switches views too.
//! - The task sends a view to the nodes only after a vote or a bootstrap has produced it (N12).
//! - The task never starts or completes an operator's change. It can only roll one back, or finish
//!   another proposer's vote (V2). A failover changes only which members are out, and an addition only
//!   allows more (P11).
//! - At most one check and one bootstrap run at a time.
//! - A newer view is published before the callers that wait for the check are woken.
//! - No strong reference to [`Membership`] is held across an `await`, so dropping the router aborts
//!   the task. That is safe at any point: the nodes store every vote and quarantine.
//!
//! # Lock order
//!
//! No mutex is held across an `await`. A view switch locks `Membership::switching` and then the
//! [`NodeRegistry`]. The mutexes in [`RestartTask`] and [`ViewNodes`] are leaf locks: no other
//! lock is taken while one of them is held.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::{abortable, join};

use crate::clock;
use crate::cluster::membership::Membership;
use crate::cluster::nodes::{NodeHandle, Outlook, ViewNodes};
use crate::config::timeouts::MIN_STEP_TIMEOUT;
use crate::proto::membership::failover::{Outcome, Round};

use crate::cluster::background::refresh::RefreshSignal;
use crate::cluster::control::proposer::Vote;
use crate::cluster::registry::NodeRegistry;

use crate::cluster::background::restart_task::RestartTask;
use crate::cluster::background::timing::{
    MAX_BACKOFF_EXPONENT, MAX_URGENT_PROPOSAL_DELAY, MIN_POLL_INTERVAL, ProposalTimer,
    any_reconnects, idle_interval, proposal_jitter,
};
use crate::cluster::background::{address_check, failover, locked_out, observations};
use crate::cluster::control::{driver, proposer, round};
use crate::cluster::recovery::silences;
use crate::cluster::recovery::surveyor::Surveyor;
use crate::error::{Cause, Error, KeptOut};
use crate::proto::membership::decision::{self, Blocker, Caller, Decision, Group, Update};
use crate::proto::membership::loss_waits::waits_after_loss;
use crate::proto::membership::recovery::BOOTSTRAP_EPOCH_GAP;
use crate::proto::membership::transition::{Action, Transition};
use crate::proto::membership::view::View;
use crate::proto::operation::machine::Refusal;
use crate::proto::quorum::majority;
use crate::proto::time::Instant;
use crate::runtime::executor::Executor;
use crate::telemetry::events;

/// How long a single check keeps driving a readmission that has no quarantine wait (A1).
const READMISSION_TIMEOUT: Duration = Duration::from_millis(500);

/// The state of the reconciler task.
struct Reconciler {
    refresh: Arc<RefreshSignal>,
    registry: Arc<NodeRegistry>,

    membership: Weak<Membership>,
    /// The random delay before a proposal, which lets another router propose first.
    proposal_timer: ProposalTimer,
    /// The running bootstrap, if any, after half or more of the members lost their data.
    bootstrap: RestartTask,
    /// The nodes whose readmission wait has already been logged.
    announced: Vec<String>,
    /// Whether this router has ever had to wait for a readmission.
    has_waited: bool,
    /// What the last poll has shown about automatic failover.
    failover: Outcome,
}

/// Spawns the reconciler. The task is aborted when `membership` is dropped.
pub(crate) fn start(membership: &Arc<Membership>, executor: &Executor) {
    let reconciler = Reconciler::new(membership);
    let refresh = Arc::clone(&reconciler.refresh);
    if failover::is_due_at_connect(&membership.current()) {
        refresh.wake();
    }
    let addresses = address_check::run(Arc::downgrade(membership));
    let (run, abort) = abortable(join(reconciler.run(), addresses));
    membership.set_reconciler(abort);
    // However the task ends, close the signal so that no caller waits for a check forever.
    executor.spawn_then(async { _ = run.await }, move || refresh.close());
}

/// The result of a check.
#[derive(Default)]
struct NextStep {
    /// Whether a node adopted the view or a bootstrap ended, so that a retry may now succeed.
    made_progress: bool,
    /// A newer view to switch to, and its members.
    newer: Option<(View, Vec<NodeHandle>)>,
    /// When to check again, if that is sooner than usual.
    due: Option<Instant>,
    /// Whether the transition has another step that needs no wait.
    has_more: bool,
}

impl Reconciler {
    fn new(membership: &Arc<Membership>) -> Self {
        Self {
            refresh: Arc::clone(&membership.current().refresh),
            registry: Arc::clone(membership.registry()),
            membership: Arc::downgrade(membership),
            proposal_timer: ProposalTimer::default(),
            bootstrap: RestartTask::default(),
            announced: Vec::new(),
            has_waited: false,
            failover: Outcome::default(),
        }
    }

    /// Runs checks as they become due or are requested, until the router is dropped.
    async fn run(mut self) {
        let Some(view_nodes) = self.view_nodes() else {
            return;
        };
        // One transition lasts across all rounds. Its waits count from this process's first
        // observation (V4), so recreating it would restart them.
        let mut round = Round::new(Arc::clone(&view_nodes.view));
        let mut due = clock::now() + idle_interval(&view_nodes.view);
        let (mut futile_polls, mut polled_at, mut has_next_step) = (0, clock::now(), false);
        drop(view_nodes);
        loop {
            let Some(view_nodes) = self.view_nodes() else {
                return;
            };
            let node_returns = any_reconnects(view_nodes.handles(), &round.transition, polled_at);
            drop(view_nodes);
            let is_wanted = tokio::select! {
                Some(started) = self.bootstrap.join() => {
                    if !self.on_bootstrap_end(started)
                        && !self.bootstrap.has_skipped_members(&round.transition)
                    {
                        // Ignore the reconnects that the failed bootstrap caused, which would
                        // otherwise trigger another check immediately.
                        polled_at = clock::now();
                        continue;
                    }
                    true
                }
                is_wanted = self.refresh.wanted(due) => is_wanted,
                // A reconnect may mean a restart or a failover (C4). A running bootstrap polls the
                // nodes itself.
                () = node_returns, if !self.bootstrap.is_running() => true,
            };
            let Some(view_nodes) = self.view_nodes() else {
                return;
            };
            if !is_wanted
                && !has_next_step
                && let Some(later) = self.postpone_check(&view_nodes)
            {
                due = later;
                continue;
            }
            // Number the check before polling. A caller that requests a refresh after this point
            // must wait for the next check, because these replies may predate its request.
            self.refresh.begin();
            polled_at = clock::now();
            let checked = self.check(&view_nodes, &mut round).await;
            // Callers request no refresh for a node that is listed as awaiting readmission. Clear
            // the list on an error, or they would never see that error.
            let checked = checked.inspect_err(|_| view_nodes.set_returning(Vec::new()));
            let error = checked.as_ref().err().cloned();
            let next_step = checked.unwrap_or_default();
            let made_progress = next_step.made_progress || next_step.newer.is_some();
            // Back off while requested checks achieve nothing. Otherwise, during an outage, failing
            // calls would make every router poll every node at the maximum rate.
            futile_polls = if is_wanted && !made_progress {
                MAX_BACKOFF_EXPONENT.min(futile_polls + 1)
            } else {
                0
            };
            // Switch views before waking the callers, or they would retry under the stale view.
            if let Some((view, handles)) = next_step.newer {
                self.advance_to(view, handles);
            }
            let Some(view_nodes) = self.view_nodes() else {
                return;
            };
            has_next_step = next_step.due.is_some();
            let step_due = next_step.due.unwrap_or(Instant::MAX);
            due = step_due.min(clock::now() + idle_interval(&view_nodes.view));
            self.refresh
                .finish(next_step.made_progress, next_step.has_more, error);
            let transition = &round.transition;
            let sealed = (view_nodes.handles().iter()).filter(|it| transition.is_sealed(&it.name));
            let node_returns = any_reconnects(sealed, transition, polled_at);
            drop(view_nodes);
            clock::sleep_until(polled_at + MIN_POLL_INTERVAL).await;
            // Cut the backoff short when a step is due or a sealed node reconnects. A sealed node
            // extends no lease until it is readmitted (M7), so a delay could cost leases.
            let next = due.min(polled_at + MIN_POLL_INTERVAL * (1 << futile_polls));
            clock::within(Some(next), node_returns).await;
        }
    }

    /// Returns a later time for the periodic check if a bootstrap is running or recent
    /// replies show that the cluster is healthy.
    fn postpone_check(&self, view_nodes: &ViewNodes) -> Option<Instant> {
        let interval = idle_interval(&view_nodes.view);
        if self.bootstrap.is_running() {
            // The bootstrap polls the nodes itself.
            return Some(clock::now() + interval);
        }
        // G6: grants need a recently confirmed view, and replies to lock requests confirm it too.
        // Require every member, or a data loss on a node without traffic would go unnoticed.
        let due = view_nodes.confirmations.all_seen_at() + interval;
        let is_healthy = !view_nodes.needs_renewal()
            && clock::now() < due
            && !failover::is_active(&view_nodes.view)
            && view_nodes.returning.lock().is_empty()
            && !view_nodes.handles().iter().any(silences::has_returned)
            // A6: only STATUS reads all of the state, which a cache would otherwise evict as unused.
            && view_nodes.handles().iter().all(|it| it.node.lossy().is_none());
        if is_healthy {
            let handles = view_nodes.handles().iter();
            handles.for_each(|handle| handle.meter.serves());
        }
        is_healthy.then_some(due)
    }

    /// Handles the result of a bootstrap. Returns true if the cluster should be checked again
    /// immediately, or false if the bootstrap failed.
    fn on_bootstrap_end(&self, started: Result<Option<View>, Error>) -> bool {
        let is_ok = started.is_ok();
        match started {
            Ok(Some(view)) => {
                if let Ok(handles) = self.registry.members(&view) {
                    self.advance_to(view, handles);
                }
            }
            Err(Error::InitRefused(cause)) => {
                if let Some(view_nodes) = self.view_nodes()
                    && let Some(node) = view_nodes.view.index_of(&cause.node)
                    && let Cause::Failed(error) = cause.cause
                {
                    view_nodes.record_refusal(node, error);
                }
            }
            Ok(None) | Err(_) => {}
        }
        is_ok
    }

    fn advance_to(&self, view: View, handles: Vec<NodeHandle>) {
        if let Some(membership) = self.membership.upgrade() {
            membership.advance_to(view, handles);
        }
    }

    fn view_nodes(&self) -> Option<Arc<ViewNodes>> {
        Some(self.membership.upgrade()?.current())
    }

    fn with_additions(&self, view: &View) -> Option<View> {
        self.membership.upgrade()?.with_additions(view)
    }

    /// Runs one check.
    ///
    /// With `on_data_loss = "continue"`, the steps of a readmission are only milliseconds apart
    /// (A1). The check then waits for them, so that even a single-attempt acquire finds the new
    /// view.
    async fn check(
        &mut self,
        view_nodes: &Arc<ViewNodes>,
        round: &mut Round,
    ) -> Result<NextStep, Error> {
        let transition = &mut round.transition;
        transition.on_view_decided(Arc::clone(&view_nodes.view));
        transition.renew(self.refresh.epoch_to_renew());
        let deadline = clock::now() + READMISSION_TIMEOUT;
        loop {
            let mut next_step = self.poll(view_nodes, round).await?;
            let failover = std::mem::take(&mut self.failover);
            let has_news = next_step.made_progress || next_step.newer.is_some();
            let due = next_step.due.filter(|due| *due < deadline);
            match due.filter(|_| !has_news && !waits_after_loss(&view_nodes.view)) {
                Some(due) => clock::sleep_until(due).await,
                None => {
                    next_step.due = next_step.due.into_iter().chain(failover.next_poll).min();
                    next_step.has_more |= failover.has_more;
                    return Ok(next_step);
                }
            }
        }
    }

    /// Polls the members once, and takes the action for the cluster's state (see the module docs).
    async fn poll(
        &mut self,
        view_nodes: &Arc<ViewNodes>,
        round: &mut Round,
    ) -> Result<NextStep, Error> {
        let (view, registry) = (&view_nodes.view, Arc::clone(&self.registry));
        let known = self
            .membership
            .upgrade()
            .ok_or(Error::Closed)?
            .knowledge(view_nodes);
        observations::record_service(view_nodes, &mut round.transition);
        let caller = Caller::Running {
            was_confirmed: view_nodes.confirmations.was_ever_confirmed(view),
            is_bootstrapping: self.bootstrap.is_running(),
        };
        let mut surveyor = Surveyor::new(&registry, Some(Arc::clone(view_nodes)));
        let decision = match surveyor.decide(&known, &caller).await? {
            Decision::Learn(Update::View(later)) => {
                return self.follow(Arc::unwrap_or_clone(later));
            }
            Decision::Raise(other) => {
                return self.raise(Arc::unwrap_or_clone(other), view).await;
            }
            Decision::Refuse(
                it @ (decision::Refusal::Topology(_) | decision::Refusal::Unread(_)),
            ) => return Err(it.into()),
            decision => decision,
        };
        let snapshot = surveyor.snapshot(Group::Members);
        observations::record(view_nodes, &mut round.transition, snapshot);
        let replied_at = |node| view_nodes.confirmations.seen_at(node);
        self.failover = round::run(round, snapshot, &registry, replied_at).await;
        failover::publish(view_nodes, &self.failover);
        let transition = &mut round.transition;
        observations::record_returning(view_nodes, transition);
        // P5: this router's leases cannot move to a joining node that denies its user, and would be
        // lost if the change completed.
        if let Some(view) = locked_out::roll_back(view_nodes).await? {
            return self.distribute(view_nodes, view);
        }

        // T1: the bootstrap needs its own nonce on every member. Quarantining a member here could
        // replace that nonce and make the bootstrap repeat its work.
        //
        // T5: quarantine the members that a failed bootstrap has skipped, or a process with a
        // partial node list could create a second cluster there.
        if self.recover(view_nodes, decision, &surveyor)
            && !self.bootstrap.has_skipped_members(transition)
        {
            return Ok(self
                .await_quick_bootstrap(&view_nodes.view, transition)
                .await);
        }
        // T5: no node serves this view, so it may come from an old snapshot. A quarantine would
        // record the view on the server (T2), and other processes would then trust it.
        if known.is_for_force && snapshot.newest().is_none() {
            return Ok(NextStep::default());
        }
        transition.set_foreign_views(surveyor.survey.foreign_views(view)?);
        if snapshot.can_vote(&view_nodes.view) {
            observations::announce_waits(transition, &mut self.announced);
        }
        self.step_transition(view_nodes, transition).await
    }

    /// Waits briefly for a bootstrap that has no quarantine wait (A1), so that even a
    /// single-attempt acquire finds the new view. Otherwise returns immediately.
    async fn await_quick_bootstrap(&mut self, view: &View, transition: &Transition) -> NextStep {
        let mut next_step = NextStep::default();
        if !waits_after_loss(view) {
            let started =
                clock::within(Some(clock::now() + MIN_STEP_TIMEOUT), self.bootstrap.join());
            let ended = started.await.flatten();
            next_step.made_progress = ended.is_some_and(|it| self.on_bootstrap_end(it));
            let is_due = next_step.made_progress || self.bootstrap.has_skipped_members(transition);
            next_step.due = is_due.then(clock::now);
        }
        next_step
    }

    /// Returns the step that switches to `view`. Fails if a member's URL is invalid, or if this
    /// router must reject the view's key prefix (C12) or `on_data_loss` setting (A3).
    fn follow(&self, view: View) -> Result<NextStep, Error> {
        let handles = self.registry.members(&view)?;
        let has_more = driver::begins_wait(&view) || self.with_additions(&view).is_some();
        Ok(NextStep {
            has_more,
            due: (has_more || view.topology().failover()).then(clock::now),
            newer: Some((view, handles)),
            ..NextStep::default()
        })
    }

    /// Sends a view that this router's vote has decided to the nodes (V3), and returns the step
    /// that switches to it.
    fn distribute(&self, view_nodes: &ViewNodes, view: View) -> Result<NextStep, Error> {
        let next_step = self.follow(view)?;
        if let Some((view, handles)) = &next_step.newer {
            // P10: removed nodes get the view too, so that they can redirect outdated clients.
            let former = driver::removed_members(&view_nodes.view, view_nodes.handles(), view);
            driver::broadcast_view(view, handles, &former);
        }
        Ok(next_step)
    }

    /// If the cluster cannot vote, records the reason for callers' errors, and starts a bootstrap if
    /// one is needed and allowed. Returns true in that last case.
    fn recover(
        &mut self,
        view_nodes: &ViewNodes,
        decision: Decision,
        surveyor: &Surveyor<'_>,
    ) -> bool {
        use decision::Refusal::{Conflict, ForeignMember, MajorityLost};

        let bootstrapping = Some(KeptOut::StartsAnew { remaining: None });
        let why = match decision {
            Decision::Wait(Blocker::TooFewVoters) => Some(KeptOut::TooFewAnswer),
            Decision::Wait(Blocker::Silent { failures, .. }) => Some(KeptOut::Awaits {
                nodes: failures.iter().map(|(name, _)| name.to_string()).collect(),
            }),
            Decision::Wait(_) => {
                if !self.bootstrap.is_running() {
                    self.refresh.wake();
                }
                bootstrapping
            }
            Decision::Refuse(ForeignMember(obstacle)) => Some(KeptOut::needs_force(&obstacle)),
            Decision::Refuse(Conflict(conflict)) => Some(KeptOut::NeedsForce {
                reason: conflict.to_string(),
            }),
            Decision::Refuse(MajorityLost) => Some(KeptOut::needs_init()),
            Decision::Refuse(refusal) => {
                self.bootstrap.fail(refusal.into());
                bootstrapping
            }
            Decision::Bootstrap(start) => {
                let servers = surveyor.handles(&start);
                self.bootstrap
                    .spawn(&view_nodes.view, *start, servers, &self.registry);
                bootstrapping
            }
            _ => None,
        };
        let snapshot = surveyor.snapshot(Group::Members);
        let is_bootstrapping = matches!(why, Some(KeptOut::StartsAnew { .. }));
        let due = self.bootstrap.wait_deadline();
        view_nodes.set_outlook(why.map(|why| Outlook {
            why,
            due,
            foreign_member: observations::foreign_member(&view_nodes.view, snapshot),
        }));
        is_bootstrapping
    }

    /// Executes the transition's next step: quarantines a node, sends the view to a lagging node,
    /// waits, or proposes the next view.
    async fn step_transition(
        &mut self,
        view_nodes: &ViewNodes,
        transition: &mut Transition,
    ) -> Result<NextStep, Error> {
        let announce = |next: &Action| driver::log(&view_nodes.view, next);
        let mut stepped = driver::step(transition, view_nodes.handles(), announce).await?;
        for (node, error) in stepped.failed.drain(..) {
            view_nodes.record_refusal(node, error);
        }
        if let Some(Action::Done | Action::Wait { .. } | Action::Blocked(_)) = stepped.next
            && let Some(view) = self.with_additions(&view_nodes.view)
        {
            stepped.next = Some(Action::Propose(Box::new(view)));
        }
        // Another router may have made the proposal. Reset the timer, or the next proposal would
        // find it expired and skip its jitter.
        if !matches!(stepped.next, Some(Action::Propose(_))) {
            self.proposal_timer.reset();
        }
        let (mut next_step, now) = (NextStep::default(), clock::now());
        next_step.made_progress = stepped.is_adopted;
        next_step.has_more = stepped.has_more();
        match stepped.next {
            // A request changed a node's state, so poll again before choosing the next step.
            None => next_step.due = Some(now + MIN_POLL_INTERVAL),
            Some(Action::Wait { until, .. }) => {
                (next_step.due, self.has_waited) = (Some(until), true)
            }
            Some(Action::Propose(view)) => {
                // M2: all routers reach this step at about the same time. Without jitter, their
                // ballots would keep preempting each other.
                let jitter = proposal_jitter(&view_nodes.view, &view);
                // M13: a router that finds the wait over is not in step with the others. It proposes
                // within this check, so that its first call finds the node serving.
                let is_overdue = !self.has_waited
                    && jitter > MAX_URGENT_PROPOSAL_DELAY
                    && view.nonces() != view_nodes.view.nonces();
                // B16: so does a renewal, because a call may have met the end of the range.
                if is_overdue || view_nodes.needs_renewal() {
                    clock::sleep_until(now + MAX_URGENT_PROPOSAL_DELAY.mul_f64(fastrand::f64()))
                        .await;
                    return self.propose(view_nodes, *view).await;
                }
                next_step.due = self.proposal_timer.pending_until(now, jitter);
                if next_step.due.is_none() {
                    return self.propose(view_nodes, *view).await;
                }
            }
            Some(Action::Send(_) | Action::Blocked(_) | Action::Done | Action::Superseded) => {}
        }
        Ok(next_step)
    }

    /// Proposes to raise the view `other` above `known`, so that fencing tokens keep increasing (V5).
    /// A process that did not know the earlier cluster has bootstrapped `other`.
    async fn raise(&mut self, other: View, known: &View) -> Result<NextStep, Error> {
        debug_assert!(
            !other.numbering().is_above(known.numbering()),
            "V5: a higher view is followed"
        );
        let jitter = proposal_jitter(&other, &other);
        if let Some(due) = self.proposal_timer.pending_until(clock::now(), jitter) {
            return Ok(NextStep {
                due: Some(due),
                ..NextStep::default()
            });
        }
        let members = self.registry.members(&other)?;
        if other.next().is_some() {
            // P6 applies only to stable views. Proposing a stable view now would roll back the
            // membership change (P5), so fail until that change has ended.
            return Err(Error::StaleView {
                node: Arc::clone(&members[0].name),
                serving: other.id(),
                known: known.id(),
            });
        }
        let raised = other.raised(known.id().epoch + BOOTSTRAP_EPOCH_GAP, known.fences().end())?;
        // V1: the nodes vote under the view that they serve. The router never locks under `other`.
        let other = ViewNodes::new(Arc::new(other), members, Arc::clone(&self.refresh));
        self.propose(&other, raised).await
    }

    /// Runs a vote on a view with the same members. It excludes, readmits or fails over nodes, has
    /// additions, or only moves to higher fences.
    async fn propose(&self, view_nodes: &ViewNodes, view: View) -> Result<NextStep, Error> {
        let before = &view_nodes.view;
        match proposer::decide(before, view_nodes.created_at, view_nodes.handles(), &view).await? {
            Vote::Decided(view) => {
                // V2: the decided view may be another proposer's. Sending this router's proposal
                // instead would create two views with the same epoch (S3).
                driver::log_decided(before, &view);
                self.distribute(view_nodes, *view)
            }
            Vote::Overtaken => Ok(NextStep {
                due: Some(clock::now() + MIN_POLL_INTERVAL),
                has_more: true,
                ..NextStep::default()
            }),
            Vote::TooFew { voted, refusals } => {
                for (node, refusal) in refusals {
                    if let Refusal::Failed(error) = refusal {
                        view_nodes.record_refusal(node, error);
                    }
                }
                if view.nonces() != before.nonces() {
                    events::not_readmitted(voted, majority(before.acceptors().len()));
                }
                Ok(NextStep::default())
            }
        }
    }
}
