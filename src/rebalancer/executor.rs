//! The coordinator's loop: poll the cluster, execute the [`Transition`]'s next step, repeat.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ringlock_ring::NodeIndex;

use crate::clock;
use crate::cluster::control::driver::{self, Former};
use crate::cluster::control::fan_out::{await_usual_handshakes, send_all};
use crate::cluster::control::proposer;
use crate::cluster::control::proposer::Vote;
use crate::cluster::control::snapshot::ClusterSnapshot;
use crate::cluster::nodes::{NodeHandle, ViewNodes};
use crate::error::{Error, NodeCause};
use crate::proto::membership::cluster_name::origin;
use crate::proto::membership::transition::{Action, Goal, Obstacle, Transition, WaitReason};
use crate::proto::membership::view::View;
use crate::proto::node::message::Nonce;
use crate::proto::node::message::{Reply, ViewId};
use crate::proto::operation::machine::Refusal;
use crate::proto::quorum::majority;
use crate::proto::time::Instant;
use crate::rebalancer::{
    DEFAULT_BLOCKED_TIMEOUT, Phase, Plan, Progress, RebalanceError, Rebalancer, Report, abort_note,
    joining, readiness,
};

/// The poll interval while the change is waiting or blocked.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The poll interval while a node is expected to catch up immediately.
const FAST_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A change in progress.
pub(crate) struct Executor<'a> {
    rebalancer: &'a Rebalancer,
    transition: Transition,
    goal: Goal,
    /// The members that have been removed since the change started.
    former: Vec<Former>,
    begun: Instant,
    /// The cluster's view when the change started.
    from: Arc<View>,
    blocked_since: Option<Instant>,
    /// The nodes that the plan moves keys to.
    recipients: BTreeSet<String>,
    /// The nodes that failed the last [`readiness`] check.
    unready: Vec<(String, Obstacle)>,
    /// The members that must serve the final view, even if they are unreachable now.
    awaited: BTreeSet<String>,
    /// Whether the executor also invalidates existing plans.
    is_outdating: bool,
    /// Whether the executor only cancels the seals of the awaited members.
    is_unsealing: bool,
    /// Whether the executor awaits every member that it finds without a view.
    is_readmitting_all: bool,
}

impl<'a> Executor<'a> {
    pub(crate) fn new(rebalancer: &'a Rebalancer, view_nodes: &ViewNodes, goal: Goal) -> Self {
        Self {
            rebalancer,
            transition: Transition::new(goal.clone(), Arc::clone(&view_nodes.view))
                .with_fenced(rebalancer.fenced.clone()),
            goal,
            former: Vec::new(),
            begun: clock::now(),
            from: Arc::clone(&view_nodes.view),
            blocked_since: None,
            recipients: BTreeSet::new(),
            unready: Vec::new(),
            awaited: BTreeSet::new(),
            is_outdating: false,
            is_unsealing: false,
            is_readmitting_all: false,
        }
    }

    /// Uses what `plan` says about the fenced, retired and receiving nodes.
    pub(crate) fn applying(mut self, plan: &Plan) -> Self {
        self.recipients = plan.recipients();
        let retired = plan
            .retired
            .iter()
            .filter_map(|(name, view)| Some((name.clone(), view.parse().ok()?)));
        self.transition = self
            .transition
            .with_fenced(plan.fenced.clone())
            .with_retired(retired)
            .with_recipients(self.recipients.clone());
        self
    }

    /// Requires that these members serve the view before the change is over.
    pub(crate) fn awaiting(mut self, nodes: BTreeSet<String>) -> Self {
        self.awaited.extend(nodes);
        self
    }

    /// Awaits these members. If there are none, awaits every member that it finds without a view, but
    /// finishes without one that stays unreachable for the blocked timeout.
    pub(crate) async fn readmitting(
        mut self,
        nodes: BTreeSet<String>,
        members: &[NodeHandle],
    ) -> Self {
        self.is_readmitting_all = nodes.is_empty();
        if self.is_readmitting_all {
            // Unreachable members are skipped, so give distant ones time to reply.
            self.await_lost_members(&ClusterSnapshot::poll_all(members).await);
        }
        self.awaiting(nodes)
    }

    /// Cancels the seals of these members, and awaits them. `seal_of` can limit that to one seal.
    pub(crate) fn unsealing(
        mut self,
        nodes: BTreeSet<String>,
        seal_of: impl Fn(&str) -> Option<Nonce>,
    ) -> Self {
        let seals = nodes.iter().map(|name| (name.clone(), seal_of(name)));
        self.transition = self.transition.with_unsealed(seals);
        self.is_unsealing = true;
        self.awaiting(nodes)
    }

    /// Makes the executor invalidate every plan for the current view.
    pub(crate) fn outdating(mut self) -> Self {
        self.transition = self.transition.with_plans_outdated();
        self.is_outdating = true;
        self
    }

    pub(crate) async fn run(
        mut self,
        mut progress: impl FnMut(&Progress),
    ) -> Result<Report, RebalanceError> {
        loop {
            self.rebalancer.leases.lifecycle().check()?;
            let (view, handles) = (Arc::clone(self.transition.view()), self.all_handles()?);
            await_usual_handshakes(&handles).await;
            let snapshot = ClusterSnapshot::poll_for_successor(&handles, &view).await;
            if let Some(newer) = snapshot.read(|it| it.successor(&view)).await? {
                self.follow(Arc::unwrap_or_clone(newer), &handles)?;
                continue;
            }
            let registry = self.rebalancer.leases.membership.registry();
            if joining::verify_aliases(&view, &self.goal, &snapshot, registry).await? {
                continue;
            }
            driver::observe(&mut self.transition, &handles, &snapshot).await;
            self.await_lost_members(&snapshot);
            match self.prepare_quarantines(&view, &snapshot).await {
                Ok(None) => {}
                Ok(Some(later)) => {
                    self.follow(later, &handles)?;
                    continue;
                }
                // The node has failed since the poll.
                Err(RebalanceError::Cluster(Error::Node(cause))) => {
                    self.transition.on_status(clock::now(), &cause.node, None);
                }
                Err(error) => return Err(error),
            }
            if self.is_overtaken() {
                return Err(self.stopped().await);
            }
            let (start, missing) = ((self.from.id(), self.begun), self.missing());
            let unready = std::mem::take(&mut self.unready);
            let announce =
                |next: &Action| progress(&progress_at(start, &view, next, &missing, &unready));
            let stepped = driver::step(&mut self.transition, &handles, announce).await?;
            let pause = match stepped.next {
                None => FAST_POLL_INTERVAL,
                Some(Action::Send(requests)) => {
                    let behind = |(name, _): (String, _)| (name, Obstacle::Behind);
                    let nodes = requests.into_iter().map(behind).collect();
                    self.retry_delay(RebalanceError::Blocked { nodes })?
                }
                // Another node's seal or quarantine is no reason to wait.
                Some(Action::Wait { .. }) if self.is_unsealing && missing.is_empty() => {
                    return Ok(self.report().await);
                }
                Some(Action::Wait { until, .. }) => {
                    self.blocked_since = None;
                    until.saturating_since(clock::now()).min(POLL_INTERVAL)
                }
                Some(Action::Propose(proposal)) => {
                    self.propose(&proposal, &handles, &snapshot).await?
                }
                Some(Action::Blocked(nodes)) => {
                    self.retry_delay(RebalanceError::Blocked { nodes })?
                }
                Some(Action::Done) if missing.is_empty() => return Ok(self.report().await),
                Some(Action::Done) if self.is_readmitting_all => {
                    if self.has_timed_out() {
                        return Ok(self.report().await);
                    }
                    POLL_INTERVAL
                }
                Some(Action::Done) => {
                    self.retry_delay(RebalanceError::Blocked { nodes: missing })?
                }
                Some(Action::Superseded) => return Err(self.stopped().await),
            };
            clock::sleep_until(clock::now() + pause).await;
        }
    }

    /// Reads the views that a quarantine could overwrite (P10, T10, T11). Returns a view that is later
    /// than `view`.
    async fn prepare_quarantines(
        &mut self,
        view: &View,
        snapshot: &ClusterSnapshot,
    ) -> Result<Option<View>, RebalanceError> {
        joining::check_stored_views(view, snapshot).await?;
        // A joining server may have been retired from an unrelated cluster.
        let later = snapshot
            .read(|it| it.later_stored_view(view, it))
            .await?
            .map(Arc::unwrap_or_clone);
        if let Some(later) = later.filter(|it| origin(it.cluster()) == origin(view.cluster())) {
            return Ok(Some(later));
        }
        let foreign = snapshot.read(|it| it.foreign_views(view, None)).await?;
        self.transition.set_foreign_views(foreign);
        Ok(None)
    }

    /// Returns true if an abort is too late, because its joint phase has completed or another one
    /// has started. A joint phase that races with the invalidation of plans is rolled back too, but
    /// one that starts afterward is not.
    fn is_overtaken(&self) -> bool {
        let (view, from) = (self.transition.view(), &self.from);
        let has_other_end = match (view.planned_next(), from.planned_next()) {
            (None, _) => false,
            (Some(_), None) => !self.is_outdating || view.since() > from.id().epoch + 1,
            (Some(_), Some(_)) => view.next() != from.next() || view.since() != from.since(),
        };
        self.goal == Goal::Abort && (view.topology() != from.topology() || has_other_end)
    }

    /// Returns the error for a change that was rolled back or superseded.
    async fn stopped(&self) -> RebalanceError {
        match self.transition.rolled_back_by() {
            Some(view) => RebalanceError::Aborted {
                view,
                by: abort_note::author(&self.rebalancer.leases).await,
            },
            None => RebalanceError::Superseded {
                view: self.transition.view().id(),
            },
        }
    }

    /// Returns handles for the current members, followed by the nodes that are joining.
    fn all_handles(&self) -> Result<Vec<NodeHandle>, RebalanceError> {
        let registry = self.rebalancer.leases.membership.registry();
        let view = Arc::clone(self.transition.view());
        let goal = match &self.goal {
            Goal::Reach { to, .. } => to.nodes.as_slice(),
            Goal::Keep | Goal::Abort => &[],
        };
        let newcomers = goal
            .iter()
            .filter(|node| view.index_of(&node.name).is_none());
        let nodes = view.members().chain(newcomers);
        nodes
            .map(|node| Ok(registry.member(&node.name, &node.address)?))
            .collect()
    }

    /// Switches to `view` and sends it to the nodes. `before` are the nodes of the last poll.
    fn follow(&mut self, view: View, before: &[NodeHandle]) -> Result<(), RebalanceError> {
        let membership = &self.rebalancer.leases.membership;
        self.former
            .retain(|(handle, _)| view.index_of(&handle.name).is_none());
        self.former.extend(driver::removed_members(
            self.transition.view(),
            before,
            &view,
        ));
        self.former.sort_by(|(a, _), (b, _)| a.name.cmp(&b.name));
        let handles = membership.registry().members(&view)?;
        driver::broadcast_view(&view, &handles, &self.former);
        self.transition.on_view_decided(Arc::new(view.clone()));
        membership.advance_to(view, handles);
        Ok(())
    }

    /// Runs a vote on `proposal`, and returns the delay before the next poll.
    async fn propose(
        &mut self,
        proposal: &View,
        handles: &[NodeHandle],
        snapshot: &ClusterSnapshot,
    ) -> Result<Duration, RebalanceError> {
        let view = Arc::clone(self.transition.view());
        if let (None, Some(to)) = (view.next(), proposal.next()) {
            let registry = self.rebalancer.leases.membership.registry();
            let nodes =
                readiness::obstacles(&view, to, &self.recipients, snapshot, registry).await?;
            if !nodes.is_empty() {
                self.unready.clone_from(&nodes);
                // Each check opens connections, so it is never repeated at the fast interval.
                self.retry_delay(RebalanceError::Blocked { nodes })?;
                return Ok(POLL_INTERVAL);
            }
        }
        let own = self.rebalancer.leases.nodes();
        let known_at = if own.view.id() == view.id() {
            own.created_at
        } else {
            clock::now()
        };
        match proposer::decide(&view, known_at, handles, proposal).await? {
            Vote::Decided(view) => {
                self.blocked_since = None;
                self.follow(*view, handles)?;
                Ok(FAST_POLL_INTERVAL)
            }
            Vote::Overtaken => Ok(FAST_POLL_INTERVAL),
            Vote::TooFew { voted, refusals } => {
                self.retry_delay(too_few_votes(&view, handles, voted, refusals))
            }
        }
    }

    /// When readmitting all members, awaits those that `snapshot` shows without a view.
    fn await_lost_members(&mut self, snapshot: &ClusterSnapshot) {
        if self.is_readmitting_all {
            let lost = snapshot.answers().filter(|(_, it)| it.served().is_none());
            self.awaited.extend(lost.map(|(it, _)| it.name.to_string()));
        }
    }

    /// Returns the awaited members that do not serve the view.
    fn missing(&self) -> Vec<(String, Obstacle)> {
        let mut missing = self.transition.members_not_serving();
        missing.retain(|(name, _)| self.awaited.contains(name));
        missing
    }

    /// Records that the change is blocked. Returns true once that has lasted for the timeout.
    fn has_timed_out(&mut self) -> bool {
        let (now, timeout) = (clock::now(), self.rebalancer.blocked_timeout);
        now >= *self.blocked_since.get_or_insert(now) + timeout.unwrap_or(DEFAULT_BLOCKED_TIMEOUT)
    }

    /// Returns the delay before retrying a blocked step, or `error` once the change has been
    /// blocked for longer than its timeout.
    fn retry_delay(&mut self, error: RebalanceError) -> Result<Duration, RebalanceError> {
        if self.has_timed_out() {
            return Err(error);
        }
        let is_behind = |(_, obstacle): &(String, Obstacle)| {
            matches!(obstacle, Obstacle::Behind | Obstacle::Refuses)
        };
        let is_soon =
            matches!(&error, RebalanceError::Blocked { nodes } if nodes.iter().all(is_behind));
        Ok(if is_soon {
            FAST_POLL_INTERVAL
        } else {
            POLL_INTERVAL
        })
    }

    /// Sends the final view to the removed nodes, and reports which of them acknowledged it.
    async fn report(self) -> Report {
        let view = self.transition.view();
        let answers = send_all(driver::referrals(view, &self.former)).await;
        let names = self
            .former
            .iter()
            .map(|(handle, _)| handle.name.to_string());
        let knows = answers.into_iter().map(|answer| answer == Ok(Reply::Done));
        Report {
            from: self.from.id(),
            to: view.id(),
            elapsed: clock::now().saturating_since(self.begun),
            retired: names.zip(knows).collect(),
        }
    }
}

/// Returns the progress of a change that started at `begun` in view `from`, and is about to execute
/// `step` in `view`. `missing` are the awaited members that do not serve it, and `unready` the
/// nodes that held up the last proposal.
fn progress_at(
    (from, begun): (ViewId, Instant),
    view: &View,
    step: &Action,
    missing: &[(String, Obstacle)],
    unready: &[(String, Obstacle)],
) -> Progress {
    let now = clock::now();
    let (phase, remaining) = match step {
        Action::Wait { until, reason } => {
            let phase = match reason {
                WaitReason::Quarantine => Phase::Quarantine,
                WaitReason::Leases if view.is_automatic_change() => Phase::Failover,
                WaitReason::Leases => Phase::Joint,
            };
            (phase, Some(until.saturating_since(now)))
        }
        Action::Blocked(nodes) => (Phase::Blocked(nodes.clone()), None),
        Action::Done if !missing.is_empty() => (Phase::Blocked(missing.to_vec()), None),
        Action::Propose(_) if !unready.is_empty() => (Phase::Blocked(unready.to_vec()), None),
        _ if view.planned_next().is_some() => (Phase::Joint, None),
        _ if view.id() == from => (Phase::Beginning, None),
        _ => (Phase::Settling, None),
    };
    Progress {
        phase,
        view: view.id(),
        elapsed: now.saturating_since(begun),
        remaining,
    }
}

/// Returns the error for a vote on the successor of `view` in which too few nodes took part.
pub(super) fn too_few_votes(
    view: &View,
    handles: &[NodeHandle],
    voted: usize,
    refusals: Vec<(NodeIndex, Refusal)>,
) -> RebalanceError {
    let causes = refusals.into_iter().map(|(node, refusal)| NodeCause {
        node: Arc::clone(&handles[node.get()].name),
        cause: refusal.into(),
    });
    RebalanceError::TooFewVotes {
        voted,
        needed: majority(view.acceptors().len()),
        causes: causes.collect(),
    }
}
