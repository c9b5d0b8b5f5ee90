//! Membership changes: computes a coordinator's next step from its observations of the nodes.
//!
//! A change from topology C to C' uses joint consensus (Diego Ongaro, “Consensus: Bridging Theory
//! and Practice”, 2014, §4.3). In the joint view, a lock needs a quorum of its old replicas and a
//! quorum of its new replicas, so neither side can grant a lock that the other has granted. Each
//! view is decided by Paxos. Labels such as P3 refer to rules in `docs/PROTOCOL.md`.
//!
//! # States
//!
//! The cluster moves through three views:
//!
//! - **Stable(C).** The coordinator quarantines each joining node, which gives the node a nonce for
//!   the next view to list. It then proposes the joint view (P2).
//! - **Joint(C, C').** Holders copy their leases to the new replicas when they extend them. The
//!   joint phase ends when every lease that relies on C alone has expired (P3, P4), and every
//!   joining node and a majority of C' serve the joint view (B7). Until then, an abort can roll
//!   back to Stable(C) (P5).
//! - **Stable(C').** The change is finished when a majority of the members, and every member that
//!   replies, serve this view (P9).
//!
//! A change that only adds permits or shared leases skips the joint view (P11).
//!
//! In any of these states, a member that lost its data is readmitted through further views that
//! change only nonces (P1, M4).
//!
//! # Invariants
//!
//! The caller sends the requests and runs Paxos. [`Transition`] does no I/O, takes no locks, and is
//! the only place that decides how long to wait before each step.
//!
//! - The coordinator's view is always a decided view, and its epoch only increases.
//! - Every proposal is the successor of this view.
//! - Every wait runs on the coordinator's own clock, starts at its own observation, and includes a
//!   margin for clock drift (V4). It also credits the time that a majority of the members has
//!   measured for an earlier coordinator (M13).
//! - The coordinator stores nothing that it cannot observe again. Another coordinator can take over
//!   at any point, and several can run concurrently.
//! - A coordinator never restarts a change that was rolled back (P7).

mod readmission;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ringlock_ring::NodeIndex;

use crate::membership::change::abort::TransitionStop;
use crate::membership::change::additions::only_adds;
use crate::membership::change::observation::NodeObservation;
pub use crate::membership::change::obstacle::Obstacle;
pub use crate::membership::change::requests::{adopt, adopt_under, quarantine, seal};
use crate::membership::change::timers::{Timers, end_of_wait, joint_timer};
use crate::membership::configuration::topology::{Topology, TopologyError};
use crate::membership::configuration::view::{Names, Nonces, View};
use crate::membership::recovery::foreign_views::ForeignViews;
use crate::node::message::{NodeState, NodeStatus, Nonce, Request, ViewId};
use crate::node::timer_table::TimerUpdate;
use crate::quorum::majority;
use crate::time::{Instant, with_drift_margin};

/// A coordinator's goal.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[expect(
    clippy::large_enum_variant,
    reason = "each coordinator holds only one value, for its whole lifetime"
)]
pub enum Goal {
    /// Keep the current topology, and readmit members that lost their data.
    Keep,
    /// Change from one topology to another.
    Reach {
        /// The topology before the change.
        from: Topology,
        /// The topology after the change.
        to: Topology,
    },
    /// Roll back the change that is in progress.
    Abort,
}

/// A coordinator's next step.
#[derive(Debug)]
pub enum Action {
    /// Send these requests, then poll the nodes again.
    Send(Vec<(String, Request)>),
    /// Propose this view through Paxos.
    Propose(Box<View>),
    /// Keep polling the nodes. No step is due before `until`.
    Wait {
        /// The time at which the next step is due.
        until: Instant,
        /// The reason for the wait.
        reason: WaitReason,
    },
    /// These nodes block the change. Keep polling.
    Blocked(Vec<(String, Obstacle)>),
    /// The goal is reached.
    Done,
    /// Another coordinator has changed the topology, or this change was or may have been rolled
    /// back.
    Superseded,
}

/// The reason for a wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum WaitReason {
    /// Leases from the previous server of a node must expire.
    Quarantine,
    /// Leases and view confirmations from before the joint view must expire.
    Leases,
}

/// A coordinator's state: its goal, the latest decided view, and its observations of the nodes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Transition {
    goal: Goal,
    view: Arc<View>,
    /// The nodes that the operator has declared unreachable for all clients (P4).
    fenced: BTreeSet<String>,
    /// For each retired node that rejoins, the view that the node still serves. The node may be
    /// quarantined only while it serves that view (P10).
    retired: BTreeMap<String, ViewId>,
    /// The nodes that the change moves keys to (P2).
    recipients: BTreeSet<String>,
    /// The members whose seals are canceled, each with the nonce of that seal, or `None` for any.
    unsealed: BTreeMap<String, Option<Nonce>>,
    observations: BTreeMap<String, NodeObservation>,
    /// When a majority of the old members was first seen to have reached the joint phase. Starts
    /// the wait of P3.
    majority_reached_at: Option<Instant>,
    /// When so many old members had reached the joint phase, or were fenced off, that the rest have
    /// no quorum for any key. Starts the wait of P4. Never set before `majority_reached_at`.
    cut_off_at: Option<Instant>,
    /// The reason why this coordinator must not continue its change (P7). Never cleared.
    stopped: Option<TransitionStop>,
    /// An epoch that must be followed by a view with the same topology, either to invalidate the
    /// plans made for the epoch (P6) or because its fence counters are running out (B16).
    epoch_to_advance: Option<u32>,
    /// The views with other cluster names that were found with the latest observations (T11).
    foreign_views: ForeignViews,
    /// The members that should be out, if that was decided under the current view.
    wanted_out: Option<Names>,
    /// The members' timers, and when they were read.
    timers: (Timers, Instant),
}

impl Transition {
    /// Creates a coordinator that has not observed any node yet. `view` must be decided.
    pub fn new(goal: Goal, view: Arc<View>) -> Self {
        Self {
            goal,
            view,
            fenced: BTreeSet::new(),
            retired: BTreeMap::new(),
            recipients: BTreeSet::new(),
            unsealed: BTreeMap::new(),
            observations: BTreeMap::new(),
            majority_reached_at: None,
            cut_off_at: None,
            stopped: None,
            epoch_to_advance: None,
            foreign_views: ForeignViews::default(),
            wanted_out: None,
            timers: Default::default(),
        }
    }

    /// Records the operator's assertion that no client can reach these nodes.
    #[must_use]
    pub fn with_fenced(mut self, names: impl IntoIterator<Item = String>) -> Self {
        self.fenced.extend(names);
        self
    }

    /// Allows retired nodes to rejoin. Each node is paired with the view that it still serves
    /// (P10).
    #[must_use]
    pub fn with_retired(mut self, nodes: impl IntoIterator<Item = (String, ViewId)>) -> Self {
        self.retired.extend(nodes);
        self
    }

    /// Names the nodes that receive keys. If one is a quarantined or sealed member, it is readmitted
    /// before the joint phase begins, because leases could not move to it (P2).
    #[must_use]
    pub fn with_recipients(mut self, names: impl IntoIterator<Item = String>) -> Self {
        self.recipients.extend(names);
        self
    }

    /// Makes [`Goal::Abort`] advance the epoch even if no change is in progress. This invalidates
    /// all plans that were made for the current view (P6).
    #[must_use]
    pub fn with_plans_outdated(mut self) -> Self {
        self.epoch_to_advance = Some(self.view.id().epoch);
        self
    }

    /// Makes [`Goal::Keep`] advance past `epoch`, whose fence counters are running out (B16).
    ///
    /// The next view differs only in its range of fences, also while a change is in progress.
    pub fn renew(&mut self, epoch: u32) {
        self.epoch_to_advance = Some(epoch);
    }

    /// Makes [`Goal::Keep`] take exactly these members out, until the view changes. That starts,
    /// completes or rolls back an automatic change (K1).
    pub fn set_wanted_out(&mut self, out: Option<Names>) {
        self.wanted_out = out;
    }

    /// Returns the view that rolled back this coordinator's change, if any. The coordinator does
    /// not restart the change.
    pub fn rolled_back_by(&self) -> Option<ViewId> {
        self.stopped.and_then(TransitionStop::rolled_back_by)
    }

    /// Returns the newest view that this coordinator knows to be decided.
    pub fn view(&self) -> &Arc<View> {
        &self.view
    }

    /// Returns the names of all nodes to poll: the members and the joining nodes.
    pub fn nodes_to_poll(&self) -> BTreeSet<String> {
        let newcomers = self.joining_nodes().into_iter();
        let members = self.view.members().map(|node| node.name.clone());
        members.chain(newcomers).collect()
    }

    /// Records that `view` was decided. Ignores a view that is not newer than the current one.
    pub fn on_view_decided(&mut self, view: Arc<View>) {
        if view.id().epoch <= self.view.id().epoch {
            return;
        }
        // P7: after a rollback, the cluster has its original topology again. Unless the coordinator
        // remembers the rollback, it would restart the change and undo the abort.
        if let Goal::Reach { from, to } = &self.goal {
            let stopped = || TransitionStop::detect(from, to, &self.view, &view);
            self.stopped = self.stopped.or_else(stopped);
        }
        // P3: a readmission continues the same joint phase, so the time already waited counts.
        // Before any other joint phase, the old replicas alone may have granted new leases, so the
        // waits must restart.
        let is_same_joint_phase =
            view.next() == self.view.next() && view.since() == self.view.since();
        if !is_same_joint_phase {
            (self.majority_reached_at, self.cut_off_at) = (None, None);
        }
        (self.view, self.wanted_out) = (view, None);
    }

    /// Records a node's STATUS reply, received at `now`. `None` means that the node did not reply.
    pub fn on_status(&mut self, now: Instant, name: &str, status: Option<NodeStatus>) {
        let listed = self.view.index_of(name).map(|node| self.view.nonce(node));
        let observation = self.observations.entry(name.into()).or_default();
        observation.on_status(now, listed, status);
        self.record_joint_progress(now);
        self.record_exclusions(now);
    }

    /// Records that a node failed to execute a request.
    ///
    /// The node gets no further request until it is observed again (M5). Requests take priority
    /// over proposals, so a server that rejects writes would otherwise block every readmission.
    pub fn on_refusal(&mut self, name: &str) {
        if let Some(observation) = self.observations.get_mut(name) {
            observation.has_refused = true;
        }
    }

    /// Returns the timers to start and read, unless this coordinator has read one for each running wait (M13).
    pub fn timer_update(&self, now: Instant) -> Option<TimerUpdate> {
        let update = self.timers_running_at(now);
        let is_due = update
            .start
            .iter()
            .any(|it| self.timers.0.age(it).is_none());
        (is_due && self.view.acceptors().len() > 1).then_some(update)
    }

    /// Returns the update that names the timer of each wait that has begun, so that no node drops it (N20).
    pub(super) fn all_timers(&self) -> TimerUpdate {
        self.timers_running_at(Instant::default())
    }

    fn timers_running_at(&self, now: Instant) -> TimerUpdate {
        let is_joint = self.joint_phase_end().is_some_and(|end| now < end);
        let joint = is_joint.then(|| joint_timer(&self.view));
        TimerUpdate {
            start: self.readmission_timers(now).chain(joint).collect(),
            stop: Vec::new(),
        }
    }

    /// Returns the members' timers, and when they were read.
    pub(super) fn timers(&self) -> (&Timers, Instant) {
        (&self.timers.0, self.timers.1)
    }

    /// Records the members' timers, which were read before `now`.
    pub fn on_timers(&mut self, now: Instant, timers: Timers) {
        self.timers = (timers, now);
    }

    /// Returns when `wait` ends by the timer `name`, or [`Instant::MAX`] if none was read.
    fn credited_end(&self, name: &str, wait: Duration) -> Instant {
        let (timers, read_at) = &self.timers;
        let age = timers.age(name);
        age.map_or(Instant::MAX, |age| end_of_wait(wait, age, *read_at))
    }

    /// Returns true if `node` was seen to serve `epoch` or a later one as a member.
    fn has_reached(&self, node: NodeIndex, epoch: u32) -> bool {
        let observation = self.observations.get(&self.view.member(node).name);
        observation.is_some_and(|observation| observation.reached >= epoch)
    }

    /// Returns true if so many acceptors have reached `epoch` that no earlier view can be
    /// confirmed any more (G6).
    fn has_majority_reached(&self, epoch: u32) -> bool {
        let acceptors = self.view.acceptors();
        let needed = majority(acceptors.len());
        acceptors
            .filter(|&node| self.has_reached(node, epoch))
            .count()
            >= needed
    }

    /// Starts the waits of P3 and P4 when their conditions first hold.
    fn record_joint_progress(&mut self, now: Instant) {
        let since = self.view.since();
        if self.majority_reached_at.is_none() && self.has_majority_reached(since) {
            self.majority_reached_at = Some(now);
        }
        // Fenced nodes count toward P4, but not toward the majority above: the operator's assertion
        // can shorten the wait, but cannot start it.
        let is_fenced = |node: NodeIndex| self.fenced.contains(&self.view.member(node).name);
        if self.cut_off_at.is_none()
            && self.majority_reached_at.is_some()
            && self
                .view
                .is_cut_off(|node| self.has_reached(node, since) || is_fenced(node))
        {
            self.cut_off_at = Some(now);
        }
    }

    /// Returns the step to take at `now`. `fresh` must return a nonce that has never been used.
    ///
    /// # Errors
    /// Returns [`TopologyError`] if the view to propose would be invalid.
    pub fn next(
        &self,
        now: Instant,
        mut fresh: impl FnMut() -> Nonce,
    ) -> Result<Action, TopologyError> {
        if !self.is_on_track() {
            return Ok(Action::Superseded);
        }
        // Update the nodes before proposing: an acceptor votes only while it serves exactly the
        // current view (V1).
        let requests = self.requests(&mut fresh);
        if !requests.is_empty() {
            return Ok(Action::Send(requests));
        }
        // M4: readmissions come before the goal, because the change may be unable to finish without
        // the affected node.
        let changes = self.nonce_changes();
        let ready: Nonces = changes
            .iter()
            .filter(|(_, (_, due))| due.is_some_and(|due| due <= now))
            .map(|(name, (nonce, _))| (name.clone(), Arc::clone(nonce)))
            .collect();
        if !ready.is_empty() {
            return self.with_nonces(ready).map(propose);
        }
        let is_in_progress = self.view.planned_next().is_some();
        let is_repeated = self.epoch_to_advance == Some(self.view.id().epoch);
        // K10: the view that has taken the next epoch may have kept the plans valid.
        let are_plans_valid = self.epoch_to_advance >= Some(self.view.plans_since());
        let repeat = || self.view.repeated().map(propose);
        let step = match &self.goal {
            Goal::Keep if is_repeated => self.view.renewed().map(propose),
            Goal::Keep if is_in_progress => Ok(Action::Done),
            Goal::Keep => self.automatic_step(now),
            Goal::Abort if are_plans_valid && self.view.is_automatic_change() => {
                self.end_joint_phase(now)
            }
            Goal::Abort if is_in_progress || are_plans_valid => repeat(),
            Goal::Abort => Ok(self.check_adoption()),
            Goal::Reach { to, .. } => match self.view.planned_next() {
                Some(next) if next == to => self.end_joint_phase(now),
                _ if self.view.topology() == to => Ok(self.check_adoption()),
                _ if self.view.is_automatic_change() => self.end_joint_phase(now),
                _ if only_adds(self.view.topology(), to) => {
                    self.view.with_additions(to).map(propose)
                }
                _ if changes.keys().any(|name| self.recipients.contains(name)) => {
                    Ok(Action::Blocked(self.members_not_serving()))
                }
                _ => self.begin_joint_phase(to),
            },
        }?;
        // A pending readmission is unfinished work, and may unblock the goal. Wake up for it.
        let soonest = changes.values().filter_map(|(_, due)| *due).min();
        Ok(match (soonest, step) {
            // A node is excluded, and too few acceptors serve that view for its wait to begin.
            (None, Action::Done) if !changes.is_empty() => {
                Action::Blocked(self.members_not_serving())
            }
            (Some(until), Action::Done | Action::Blocked(_)) => Action::Wait {
                until,
                reason: WaitReason::Quarantine,
            },
            (Some(soonest), Action::Wait { until, reason }) => Action::Wait {
                until: until.min(soonest),
                reason,
            },
            (_, step) => step,
        })
    }

    /// Returns the step toward the [wanted](Self::set_wanted_out) set of members that are out.
    fn automatic_step(&self, now: Instant) -> Result<Action, TopologyError> {
        let view = &self.view;
        match (&self.wanted_out, view.next()) {
            (Some(out), None) if out != view.out() => view
                .with_change(view.topology(), out.clone(), &view.nonces())
                .map(propose),
            (Some(out), Some(_)) if out == view.target_out() => self.end_joint_phase(now),
            (Some(_), Some(_)) => view.vetoed().map(propose),
            _ => Ok(Action::Done),
        }
    }

    /// Returns true if the current view is consistent with the goal, and the change was not
    /// stopped.
    fn is_on_track(&self) -> bool {
        let Goal::Reach { from, to } = &self.goal else {
            return true;
        };
        if self.stopped.is_some() {
            return false;
        }
        let (current, next) = (self.view.topology(), self.view.planned_next());
        current == to || next == Some(to) || (current == from && next.is_none())
    }

    /// Returns the joining nodes: those in the target topology that are not yet in the view.
    fn joining_nodes(&self) -> Vec<String> {
        let Goal::Reach { to, .. } = &self.goal else {
            return Vec::new();
        };
        let names = to.nodes.iter().map(|node| &node.name);
        names
            .filter(|name| self.view.index_of(name).is_none())
            .cloned()
            .collect()
    }

    /// Returns an ADOPT for each member that is behind (V3), and a QUARANTINE for each node that
    /// needs a new nonce (M1).
    fn requests(&self, fresh: &mut impl FnMut() -> Nonce) -> Vec<(String, Request)> {
        let mut requests = Vec::new();
        for name in self.nodes_to_poll() {
            let Some(status) = self.status(&name).filter(|_| !self.has_refused(&name)) else {
                continue;
            };
            let member = self.view.index_of(&name);
            let is_listed =
                member.is_some_and(|node| Some(self.view.nonce(node)) == status.nonce.as_ref());
            let request = match status.standing() {
                _ if self.needs_quarantine(&name, status) => {
                    Some(self.quarantine(&name, status, fresh()))
                }
                // N12: a node refuses ADOPT until a view lists its nonce.
                _ if !is_listed => None,
                NodeState::Serving(view) if view.epoch >= self.view.id().epoch => None,
                _ => member.map(|node| adopt(&self.view, node)),
            };
            requests.extend(request.map(|request| (name, request)));
        }
        requests
    }

    fn status(&self, name: &str) -> Option<&NodeStatus> {
        self.observations.get(name)?.status.as_ref()
    }

    fn has_refused(&self, name: &str) -> bool {
        let observation = self.observations.get(name);
        observation.is_some_and(|observation| observation.has_refused)
    }

    /// Returns the next view, with the same topologies and the new nonces in `ready` (P1).
    fn with_nonces(&self, ready: Nonces) -> Result<View, TopologyError> {
        let mut nonces = self.view.nonces();
        nonces.extend(ready);
        self.view.with_nonces(&nonces)
    }

    /// Proposes the joint view once every joining node is quarantined (P2).
    ///
    /// Joining nodes need not wait in quarantine. Any lease that they have lost expires before the
    /// joint phase ends, and until then every lock also needs a quorum of the old replicas.
    fn begin_joint_phase(&self, to: &Topology) -> Result<Action, TopologyError> {
        let mut nonces = self.view.nonces();
        let mut obstacles = Vec::new();
        for name in self.joining_nodes() {
            let status = self.status(&name);
            match status.map(|it| (it.standing(), &it.nonce)) {
                // P10: the process that chose the server's earlier nonce may still admit it.
                _ if status.is_some_and(|it| self.needs_quarantine(&name, it)) => {
                    obstacles.push((name, Obstacle::Refuses));
                }
                Some((NodeState::Quarantined, Some(nonce))) => {
                    nonces.insert(name, Arc::clone(nonce));
                }
                // The server may belong to another cluster, which a quarantine would disrupt.
                Some((NodeState::Serving(view), _)) => {
                    obstacles.push((name, Obstacle::Foreign(view)));
                }
                _ => obstacles.push((name, Obstacle::Silent)),
            }
        }
        // K10: members stay out if `to` allows that. Otherwise they must be able to take their keys back.
        let mut out = self.view.out().clone();
        out.retain(|name| to.has_node(name));
        if out.len() > to.max_out() {
            obstacles.extend(
                self.members_not_serving()
                    .into_iter()
                    .filter(|(name, _)| out.contains(name)),
            );
            out.clear();
        }
        if !obstacles.is_empty() {
            return Ok(Action::Blocked(obstacles));
        }
        self.view.with_change(to, out, &nonces).map(propose)
    }

    /// Returns when the leases from before the joint phase have expired, once that wait has begun.
    pub fn joint_phase_end(&self) -> Option<Instant> {
        self.view.next()?;
        let (ttl, lease) = (self.view.longest_ttl(), self.view.longest_view_lease());
        // P3: a client may reach old replicas that this coordinator cannot. The client can use the
        // old view for another `view_lease` (G6), and its last lease lasts up to `max_ttl`. Ending
        // the joint phase sooner would let the new replicas grant that key again.
        let end = self.majority_reached_at? + with_drift_margin(ttl + lease);
        let end = end.min(self.credited_end(&joint_timer(&self.view), ttl + lease));
        // P4: once the remaining old replicas have no quorum for any key, nothing more is granted
        // under the old view, so `max_ttl` is enough.
        Some(
            self.cut_off_at
                .map_or(end, |at| end.min(at + with_drift_margin(ttl))),
        )
    }

    /// Proposes the stable view that ends the joint phase, once all earlier leases have expired or
    /// moved and every joining node serves the joint view.
    fn end_joint_phase(&self, now: Instant) -> Result<Action, TopologyError> {
        debug_assert!(
            self.view.next().is_some(),
            "only a joint view has a joint phase"
        );
        debug_assert!(
            self.cut_off_at.is_none() || self.majority_reached_at.is_some(),
            "P4 needs the majority of P3"
        );
        // B7: holders cannot copy their leases to a joining node that does not serve the joint
        // view. The view lists the joining nodes after the old members.
        let old = self.view.acceptors().len();
        let newcomers = (old..self.view.len()).map(|node| NodeIndex::new(node as u16));
        let mut obstacles = self.obstacles(newcomers, self.view.since());
        if self.majority_reached_at.is_none() {
            obstacles.extend(self.obstacles(self.view.acceptors(), self.view.since()));
        }
        if !obstacles.is_empty() {
            return Ok(Action::Blocked(obstacles));
        }
        let (until, to) = (
            self.joint_phase_end().unwrap_or(Instant::MAX),
            self.view.target(),
        );
        if now < until {
            let reason = WaitReason::Leases;
            return Ok(Action::Wait { until, reason });
        }
        // B7: the new members become the acceptors. Unless a majority of them can vote, the cluster
        // could not decide another view.
        let new_members = to.nodes.iter();
        let new_members = new_members.filter_map(|node| self.view.index_of(&node.name));
        let unable = self.obstacles(new_members, self.view.since());
        if unable.len() > to.nodes.len() - majority(to.nodes.len()) {
            return Ok(Action::Blocked(unable));
        }
        self.view.completed().map(propose)
    }

    /// Returns the members that do not serve the view, each with the reason.
    pub fn members_not_serving(&self) -> Vec<(String, Obstacle)> {
        let members = self.view.indices();
        self.obstacles(members, self.view.id().epoch)
    }

    /// Returns `Done` if a majority of the members, and every member that replies, serve the view
    /// (P9). Returns `Blocked` otherwise.
    fn check_adoption(&self) -> Action {
        let obstacles = self.members_not_serving();
        let is_behind = |(_, obstacle): &(String, Obstacle)| *obstacle != Obstacle::Silent;
        let serves = self.view.len() - obstacles.len();
        if obstacles.iter().any(is_behind) || serves < majority(self.view.len()) {
            Action::Blocked(obstacles)
        } else {
            Action::Done
        }
    }

    /// Returns those of `members` that do not serve `epoch` or a later one, each with the reason.
    fn obstacles(
        &self,
        members: impl Iterator<Item = NodeIndex>,
        epoch: u32,
    ) -> Vec<(String, Obstacle)> {
        let obstacle = |node: NodeIndex| {
            let name = &self.view.member(node).name;
            let obstacle = match self.status(name) {
                None => Obstacle::Silent,
                Some(status) => match status.standing() {
                    NodeState::Serving(view)
                        if status.nonce.as_ref() != Some(self.view.nonce(node)) =>
                    {
                        Obstacle::Foreign(view)
                    }
                    NodeState::Serving(view) if view.epoch >= epoch => return None,
                    _ if self.has_refused(name) => Obstacle::Refuses,
                    _ => Obstacle::Behind,
                },
            };
            Some((name.clone(), obstacle))
        };
        members.filter_map(obstacle).collect()
    }
}

fn propose(view: View) -> Action {
    Action::Propose(Box::new(view))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::change::requests::quarantine_with_view;
    use crate::membership::planned_restart::seal::sealed;
    use crate::membership::recovery::quarantine_record::{QuarantineRecord, Requirements};
    use crate::membership::servers::placeholder::placeholder;
    use crate::node::message::Incarnation;

    const TTL: Duration = Duration::from_secs(30);
    const LEASE: Duration = Duration::from_secs(10);
    const NANO: Duration = Duration::from_nanos(1);

    const OLD: [&str; 3] = ["a", "b", "c"];
    /// The members after a change: `a` leaves, `d` joins.
    const NEW: [&str; 3] = ["b", "c", "d"];

    fn secs(secs: u64) -> Instant {
        Instant::default() + Duration::from_secs(secs)
    }

    fn topology(names: &[&str]) -> Topology {
        Topology {
            max_ttl_ms: TTL.as_millis() as u64,
            view_lease_ms: LEASE.as_millis() as u64,
            vnodes: 16,
            ..Topology::sample(names, 1)
        }
    }

    /// Returns the default nonce of a member in the tests.
    fn nonce(name: &str) -> Nonce {
        format!("nonce of {name}").into()
    }

    fn nonces(names: &[&str]) -> Nonces {
        names
            .iter()
            .map(|&name| (name.into(), nonce(name)))
            .collect()
    }

    fn stable(epoch: u32, names: &[&str]) -> View {
        View::stable(epoch, topology(names), &nonces(names)).unwrap()
    }

    fn joint(epoch: u32, old: &[&str], new: &[&str], since: u32) -> View {
        let all: Vec<&str> = old.iter().chain(new).copied().collect();
        let (from, to) = (topology(old), topology(new));
        View::joint(epoch, from, to, since, &nonces(&all)).unwrap()
    }

    fn reach(from: &[&str], to: &[&str]) -> Goal {
        Goal::Reach {
            from: topology(from),
            to: topology(to),
        }
    }

    fn absent() -> NodeStatus {
        NodeStatus {
            incarnation: "run-1".into(),
            ..NodeStatus::default()
        }
    }

    fn quarantined(nonce: &str) -> NodeStatus {
        let incarnation: Incarnation = "run-1".into();
        NodeStatus {
            serving: None,
            nonce: Some(nonce.into()),
            stamped: Some(Arc::clone(&incarnation)),
            incarnation,
        }
    }

    fn serving(nonce: &str, view: ViewId) -> NodeStatus {
        NodeStatus {
            serving: Some(view),
            ..quarantined(nonce)
        }
    }

    fn view_id(epoch: u32) -> ViewId {
        ViewId { epoch, digest: 7 }
    }

    /// A coordinator whose inputs and outputs a test controls.
    #[derive(Clone)]
    struct Script {
        coordinator: Transition,
        now: Instant,
    }

    impl Script {
        fn new(goal: Goal, view: View) -> Self {
            Self::with(Transition::new(goal, Arc::new(view)))
        }

        fn with(coordinator: Transition) -> Self {
            let now = secs(1000);
            Self { coordinator, now }
        }

        fn sees(&mut self, name: &str, status: NodeStatus) {
            self.coordinator.on_status(self.now, name, Some(status));
        }

        fn misses(&mut self, name: &str) {
            self.coordinator.on_status(self.now, name, None);
        }

        /// Reports that the node serves this epoch under the nonce that the view lists.
        fn serves(&mut self, name: &str, epoch: u32) {
            let view = self.coordinator.view();
            let view_id = match view.id() {
                own if own.epoch == epoch => own,
                _ => view_id(epoch),
            };
            let node = view.index_of(name).expect("a member");
            let status = serving(view.nonce(node), view_id);
            self.sees(name, status);
        }

        /// Reports that these nodes serve the view.
        fn serve(&mut self, names: &[&str]) {
            let epoch = self.coordinator.view().id().epoch;
            names.iter().for_each(|name| self.serves(name, epoch));
        }

        fn moves_to(&mut self, view: View) {
            self.coordinator.on_view_decided(Arc::new(view));
        }

        fn next(&self) -> Action {
            let mut drawn = 0;
            let fresh = || {
                drawn += 1;
                format!("fresh {drawn}").into()
            };
            self.coordinator.next(self.now, fresh).unwrap()
        }

        #[track_caller]
        fn reports(&self) -> Vec<(String, Request)> {
            match self.next() {
                Action::Send(requests) => requests,
                other => panic!("{other:?}"),
            }
        }

        #[track_caller]
        fn proposes(&self) -> View {
            match self.next() {
                Action::Propose(view) => *view,
                other => panic!("{other:?}"),
            }
        }

        #[track_caller]
        fn is_blocked_by(&self, obstacles: &[(&str, Obstacle)]) {
            let obstacles = obstacles.iter().map(|&(name, why)| (name.into(), why));
            match self.next() {
                Action::Blocked(found) => assert_eq!(found, obstacles.collect::<Vec<_>>()),
                other => panic!("{other:?}"),
            }
        }

        #[track_caller]
        fn is_done(&self) {
            assert!(matches!(self.next(), Action::Done), "{:?}", self.next());
        }

        #[track_caller]
        fn is_superseded(&self) {
            assert!(
                matches!(self.next(), Action::Superseded),
                "{:?}",
                self.next()
            );
        }

        /// Asserts that the next proposal only excludes the node, then lets `serving` adopt it.
        #[track_caller]
        fn excludes(&mut self, name: &str, serving: &[&str]) {
            let (before, next) = (Arc::clone(self.coordinator.view()), self.proposes());
            let mut nonces = before.nonces();
            nonces.insert(
                name.into(),
                placeholder(&nonces[name], before.id().epoch + 1),
            );
            assert_eq!(next.nonces(), nonces);
            assert_eq!(
                (next.topology(), next.next()),
                (before.topology(), before.next())
            );
            self.moves_to(next);
            self.serve(serving);
        }

        /// Asserts that the coordinator waits for `span` from `since`, and advances time to the
        /// end.
        #[track_caller]
        fn waits(&mut self, since: Instant, span: Duration, expected: WaitReason) {
            let end = since + with_drift_margin(span);
            assert!(self.now < end);
            for now in [self.now, end - NANO] {
                self.now = now;
                match self.next() {
                    Action::Wait { until, reason } => assert_eq!((until, reason), (end, expected)),
                    other => panic!("{other:?}"),
                }
            }
            self.now = end;
        }
    }

    #[track_caller]
    fn assert_same(proposed: &View, expected: &View) {
        assert_eq!(proposed.document(), expected.document());
    }

    /// Returns the default nonces, overridden by `others`.
    fn nonces_but(names: &[&str], others: &[(&str, &str)]) -> Nonces {
        let mut nonces = nonces(names);
        nonces.extend(
            others
                .iter()
                .map(|&(name, nonce)| (name.into(), nonce.into())),
        );
        nonces
    }

    /// Returns the request that quarantines a member under the script's view.
    fn member_quarantine(
        script: &Script,
        nonce: Option<&str>,
        view: Option<ViewId>,
        fresh: &str,
    ) -> Request {
        let known = script.coordinator.view();
        Request::QuarantineWithView {
            expected_nonce: nonce.map(Into::into),
            expected_view: view,
            nonce: fresh.into(),
            epoch: known.id().epoch,
            document: Arc::clone(known.document()),
        }
    }

    /// Returns the nonce, including its record, that a member is quarantined under.
    fn with_record(script: &Script, name: &str, fresh: &str) -> Nonce {
        let view = script.coordinator.view();
        let requirements = Requirements {
            epoch: view.id().epoch,
            wait: TTL + LEASE,
            members: 3,
            is_forced: false,
        };
        QuarantineRecord::new(name, requirements).to_nonce(fresh)
    }

    /// Returns the ADOPT requests for these members.
    fn adoptions(view: &View, names: &[&str]) -> Vec<(String, Request)> {
        let request = |&name: &&str| {
            let node = view.index_of(name).expect("a member");
            (name.into(), adopt(view, node))
        };
        names.iter().map(request).collect()
    }

    #[test]
    fn the_nodes_are_the_members_and_those_of_the_goal() {
        let everybody = |goal, view| {
            let everybody = Transition::new(goal, Arc::new(view)).nodes_to_poll();
            everybody.into_iter().collect::<String>()
        };
        assert_eq!(everybody(Goal::Keep, stable(4, &OLD)), "abc");
        assert_eq!(everybody(reach(&OLD, &NEW), stable(4, &OLD)), "abcd");
        assert_eq!(everybody(Goal::Abort, joint(5, &OLD, &NEW, 5)), "abcd");
    }

    #[test]
    fn a_node_without_state_is_quarantined() {
        let mut script = Script::new(Goal::Keep, stable(4, &OLD));
        script.serve(&["a"]);
        script.sees("b", absent());
        // Stamped by another incarnation: its entries may be lost.
        let status = serving("nonce of c", view_id(4));
        script.sees(
            "c",
            NodeStatus {
                incarnation: "run-2".into(),
                ..status
            },
        );
        let (b, c) = (
            with_record(&script, "b", "fresh 1"),
            with_record(&script, "c", "fresh 2"),
        );
        let expected = [
            ("b".into(), member_quarantine(&script, None, None, &b)),
            (
                "c".into(),
                member_quarantine(&script, Some("nonce of c"), Some(view_id(4)), &c),
            ),
        ];
        assert_eq!(script.reports(), expected);
    }

    #[test]
    fn a_replaced_record_keeps_the_time_that_does_not_count() {
        let mut script = Script::new(Goal::Keep, stable(4, &OLD));
        script.serve(&["a", "c"]);
        let mut record = QuarantineRecord::new("b", Requirements::default());
        record.skipped = Some(TTL);
        for (earlier, skipped) in [
            (record.to_nonce("earlier"), Some(TTL)),
            ("spare~4-joining".into(), None),
        ] {
            script.sees("b", quarantined(&earlier));
            let [(_, Request::QuarantineWithView { nonce, .. })] = &script.reports()[..] else {
                panic!("b was not quarantined again");
            };
            assert_eq!(
                QuarantineRecord::from_nonce(nonce).unwrap().skipped,
                skipped
            );
        }
    }

    #[test]
    fn a_node_that_is_behind_receives_the_view() {
        let mut script = Script::new(Goal::Keep, stable(4, &OLD));
        script.sees("a", quarantined("nonce of a"));
        script.serves("b", 3);
        script.serves("c", 5);
        let expected = adoptions(script.coordinator.view(), &["a", "b"]);
        assert_eq!(script.reports(), expected);
        script.serve(&["a", "b"]);
        script.is_done();
    }

    #[test]
    fn another_clusters_member_learns_nothing() {
        let mut script = Script::new(Goal::Keep, stable(4, &OLD));
        script.serve(&["a", "b"]);
        script.sees("c", serving("another nonce", view_id(3)));
        script.is_done();
    }

    #[test]
    fn a_member_is_excluded_and_then_readmitted_under_its_new_nonce() {
        let mut script = Script::new(Goal::Keep, stable(4, &OLD));
        script.serve(&["a", "c"]);
        script.sees("b", quarantined("x"));
        script.misses("c");
        script.excludes("b", &["a"]);
        // The wait begins once a majority serves the exclusion.
        script.now = script.now + 10 * TTL;
        script.is_blocked_by(&[("b", Obstacle::Behind), ("c", Obstacle::Silent)]);
        script.serve(&["c"]);
        script.waits(script.now, TTL + LEASE, WaitReason::Quarantine);
        let nonces = nonces_but(&OLD, &[("b", "x")]);
        let next = View::stable(6, topology(&OLD), &nonces).unwrap();
        assert_same(&script.proposes(), &next);
        script.moves_to(next.clone());
        assert_eq!(script.reports(), adoptions(&next, &OLD));
        script.serve(&OLD);
        script.is_done();
    }

    #[test]
    fn the_excluded_server_and_a_first_start_on_a_member_are_quarantined() {
        let mut script = Script::new(Goal::Keep, stable(4, &OLD));
        script.sees("b", quarantined("x"));
        script.excludes("b", &["a", "c"]);
        let fresh = with_record(&script, "b", "fresh 1");
        script.sees("b", serving("nonce of b", view_id(4)));
        let request = member_quarantine(&script, Some("nonce of b"), Some(view_id(4)), &fresh);
        assert_eq!(script.reports(), [("b".into(), request)]);
        script.sees("b", quarantined("y-new"));
        let request = member_quarantine(&script, Some("y-new"), None, &fresh);
        assert_eq!(script.reports(), [("b".into(), request)]);
        script.sees("b", serving("another cluster's", view_id(4)));
        script.is_done();
    }

    /// A node may refuse requests indefinitely, until an operator repairs it.
    #[test]
    fn a_node_that_refuses_its_request_holds_up_no_other() {
        let all = ["a", "b", "c", "d", "e"];
        let mut script = Script::new(Goal::Keep, stable(4, &all));
        script.serve(&["a", "d", "e"]);
        script.sees("b", quarantined("x"));
        script.serves("c", 3);
        assert_eq!(
            script.reports(),
            adoptions(script.coordinator.view(), &["c"])
        );
        script.coordinator.on_refusal("c");
        script.excludes("b", &["a", "d", "e"]);
        script.waits(script.now, TTL + LEASE, WaitReason::Quarantine);
        let nonces = nonces_but(&all, &[("b", "x")]);
        let next = View::stable(6, topology(&all), &nonces).unwrap();
        assert_same(&script.proposes(), &next);
        // The request is retried after each STATUS reply.
        script.serves("c", 3);
        assert_eq!(
            script.reports(),
            adoptions(script.coordinator.view(), &["c"])
        );
    }

    #[test]
    fn an_abort_needs_no_node_that_refuses_its_request() {
        let mut script = Script::new(Goal::Abort, joint(5, &OLD, &NEW, 5));
        script.serve(&["b", "c"]);
        script.serves("a", 4);
        script.sees("d", absent());
        assert_eq!(script.reports().len(), 2);
        script.coordinator.on_refusal("a");
        script.coordinator.on_refusal("d");
        let back = View::stable(6, topology(&OLD), &nonces(&OLD)).unwrap();
        assert_same(&script.proposes(), &back);
        script.moves_to(back);
        script.serve(&["b", "c"]);
        script.is_blocked_by(&[("a", Obstacle::Refuses)]);
    }

    #[test]
    fn each_member_is_waited_for_by_itself() {
        let (all, others) = (["a", "b", "c", "d", "e"], ["a", "d", "e"]);
        let mut script = Script::new(Goal::Keep, stable(4, &all));
        let first = script.now;
        script.sees("b", quarantined("x"));
        script.excludes("b", &others);
        script.now = first + Duration::from_secs(5);
        let second = script.now;
        script.sees("c", quarantined("y"));
        script.excludes("c", &others);
        script.waits(first, TTL + LEASE, WaitReason::Quarantine);
        let nonces = nonces_but(&all, &[("b", "x"), ("c", &placeholder("nonce of c", 6))]);
        let next = View::stable(7, topology(&all), &nonces).unwrap();
        assert_same(&script.proposes(), &next);
        script.moves_to(next);
        script.serve(&["a", "b", "d", "e"]);
        script.waits(second, TTL + LEASE, WaitReason::Quarantine);
        let nonces = nonces_but(&all, &[("b", "x"), ("c", "y")]);
        let last = View::stable(8, topology(&all), &nonces).unwrap();
        assert_same(&script.proposes(), &last);
    }

    #[test]
    fn a_second_loss_restarts_the_wait() {
        // Another coordinator may have quarantined it, unobserved.
        for (is_seen, nonce) in [(true, "y"), (false, "y"), (true, "x")] {
            let mut script = Script::new(Goal::Keep, stable(4, &OLD));
            script.sees("b", quarantined("x"));
            script.excludes("b", &["a", "c"]);
            script.now = script.now + TTL;
            if is_seen {
                script.sees("b", absent());
                let fresh = with_record(&script, "b", "fresh 1");
                assert_eq!(
                    script.reports(),
                    [("b".into(), member_quarantine(&script, None, None, &fresh))]
                );
            }
            script.sees("b", quarantined(nonce));
            script.waits(script.now, TTL, WaitReason::Quarantine);
            let nonces = nonces_but(&OLD, &[("b", nonce)]);
            let next = View::stable(6, topology(&OLD), &nonces).unwrap();
            assert_same(&script.proposes(), &next);
        }
    }

    #[test]
    fn a_node_that_falls_silent_in_quarantine_is_readmitted_once_it_answers() {
        let mut script = Script::new(Goal::Keep, stable(4, &OLD));
        let since = script.now;
        script.sees("b", quarantined("x"));
        script.excludes("b", &["a", "c"]);
        script.misses("b");
        script.is_done();
        script.now = since + with_drift_margin(TTL + LEASE) - NANO;
        script.sees("b", quarantined("x"));
        script.waits(since, TTL + LEASE, WaitReason::Quarantine);
        script.misses("b");
        script.is_done();
        script.sees("b", quarantined("x"));
        let _ = script.proposes();
    }

    #[test]
    fn a_readmission_continues_the_change() {
        let mut script = Script::new(Goal::Keep, joint(5, &OLD, &NEW, 4));
        script.serve(&["a", "c", "d"]);
        script.sees("b", quarantined("x"));
        script.excludes("b", &["a", "c", "d"]);
        script.waits(script.now, TTL + LEASE, WaitReason::Quarantine);
        let nonces = nonces_but(&["a", "b", "c", "d"], &[("b", "x")]);
        let next = View::joint(7, topology(&OLD), topology(&NEW), 4, &nonces).unwrap();
        assert_same(&script.proposes(), &next);
        // Ending the joint phase is not this coordinator's goal.
        script.moves_to(next);
        script.serve(&["a", "b", "c", "d"]);
        script.is_done();
    }

    #[test]
    fn a_joining_node_does_not_keep_an_outdated_quarantine() {
        for earlier in ["x~3-joining", "x-new", "x~3~1000~3~d~0"] {
            let mut script = Script::new(reach(&OLD, &NEW), stable(4, &OLD));
            script.serve(&OLD);
            script.sees("d", quarantined(earlier));
            let request = quarantine_with_view(
                &quarantined(earlier),
                "fresh 1~4-joining".into(),
                &stable(4, &OLD),
            );
            assert_eq!(script.reports(), [("d".into(), request)]);
            script.coordinator.on_refusal("d");
            script.is_blocked_by(&[("d", Obstacle::Refuses)]);
        }
    }

    #[test]
    fn a_joining_node_is_quarantined_before_the_joint_view() {
        let mut script = Script::new(reach(&OLD, &NEW), stable(4, &OLD));
        script.serve(&OLD);
        script.sees("d", absent());
        let request = quarantine_with_view(&absent(), "fresh 1~4-joining".into(), &stable(4, &OLD));
        assert_eq!(script.reports(), [("d".into(), request)]);
        script.sees("d", quarantined("fresh 1~4-joining"));
        let nonces = nonces_but(&OLD, &[("d", "fresh 1~4-joining")]);
        let next = View::joint(5, topology(&OLD), topology(&NEW), 5, &nonces).unwrap();
        assert_same(&script.proposes(), &next);
    }

    #[test]
    fn the_last_nonce_of_a_joining_node_counts() {
        let mut script = Script::new(reach(&OLD, &NEW), stable(4, &OLD));
        script.sees("d", quarantined("x"));
        // The node loses its data again.
        script.sees("d", quarantined("nonce of d"));
        assert_same(&script.proposes(), &joint(5, &OLD, &NEW, 5));
    }

    #[test]
    fn a_change_waits_for_a_quarantined_member_only_if_it_receives_keys() {
        let with_b_excluded = |recipient: &str| {
            let coordinator = Transition::new(reach(&OLD, &["b", "c"]), Arc::new(stable(4, &OLD)));
            let mut script = Script::with(coordinator.with_recipients([recipient.into()]));
            script.serve(&["a", "c"]);
            script.sees("b", quarantined("x"));
            script.excludes("b", &["a", "c"]);
            script
        };
        assert!(with_b_excluded("c").proposes().next().is_some());

        let mut script = with_b_excluded("b");
        script.waits(script.now, TTL + LEASE, WaitReason::Quarantine);
        let readmitted = script.proposes();
        assert!(readmitted.next().is_none());
        script.moves_to(readmitted);
        script.serve(&OLD);
        assert!(script.proposes().next().is_some());
    }

    #[test]
    fn a_change_without_new_nodes_begins_at_once() {
        let script = Script::new(reach(&OLD, &["b", "c"]), stable(4, &OLD));
        assert_same(&script.proposes(), &joint(5, &OLD, &["b", "c"], 5));
    }

    #[test]
    fn a_silent_or_foreign_joining_node_blocks_the_change() {
        let to = ["c", "d", "e"];
        let mut script = Script::new(reach(&OLD, &to), stable(4, &OLD));
        script.is_blocked_by(&[("d", Obstacle::Silent), ("e", Obstacle::Silent)]);
        script.sees("d", serving("x", view_id(9)));
        script.sees("e", quarantined("nonce of e"));
        script.now = script.now + with_drift_margin(TTL);
        script.is_blocked_by(&[("d", Obstacle::Foreign(view_id(9)))]);
        script.sees("d", quarantined("nonce of d"));
        script.now = script.now + with_drift_margin(TTL);
        script.misses("d");
        script.is_blocked_by(&[("d", Obstacle::Silent)]);
        script.sees("d", quarantined("nonce of d"));
        assert_same(&script.proposes(), &joint(5, &OLD, &to, 5));
    }

    #[test]
    fn a_retired_node_is_admitted_again() {
        let coordinator = Transition::new(reach(&OLD, &NEW), Arc::new(stable(4, &OLD)))
            .with_retired([("d".into(), view_id(3)), ("b".into(), view_id(3))]);
        let mut script = Script::with(coordinator);
        script.sees("d", serving("old", view_id(2)));
        script.is_blocked_by(&[("d", Obstacle::Foreign(view_id(2)))]);
        // A member may not be removed from the view that it serves.
        script.sees("b", serving("old", view_id(3)));
        script.sees("d", serving("old", view_id(3)));
        let request = quarantine_with_view(
            &serving("old", view_id(3)),
            "fresh 1~4-joining".into(),
            &stable(4, &OLD),
        );
        assert_eq!(script.reports(), [("d".into(), request)]);
        script.sees("d", quarantined("nonce of d"));
        assert_same(&script.proposes(), &joint(5, &OLD, &NEW, 5));
    }

    #[test]
    fn a_members_quarantine_and_a_change_do_not_hold_up_each_other() {
        let mut script = Script::new(reach(&OLD, &NEW), stable(4, &OLD));
        let since = script.now;
        script.sees("b", quarantined("x"));
        script.excludes("b", &["a", "c"]);
        script.now = since + Duration::from_secs(5);
        script.sees("d", quarantined("nonce of d"));
        let with_b = |epoch, nonce: &str| {
            let nonces = nonces_but(&["a", "b", "c", "d"], &[("b", nonce)]);
            View::joint(epoch, topology(&OLD), topology(&NEW), 6, &nonces).unwrap()
        };
        let begun = with_b(6, &placeholder("nonce of b", 5));
        assert_same(&script.proposes(), &begun);
        script.moves_to(begun);
        script.serve(&["a", "c", "d"]);
        script.waits(since, TTL + LEASE, WaitReason::Leases);
        assert_same(&script.proposes(), &with_b(7, "x"));
    }

    #[test]
    fn the_longer_ttl_of_both_topologies_is_waited_for() {
        let longer = 2 * TTL;
        let with = |names: &[&str], ttl: Duration| {
            let mut topology = topology(names);
            topology.max_ttl_ms = ttl.as_millis() as u64;
            topology
        };
        for (old, new) in [(TTL, longer), (longer, TTL)] {
            let (from, to) = (with(&OLD, old), with(&NEW, new));
            let goal = Goal::Reach {
                from: from.clone(),
                to: to.clone(),
            };
            let nonces = nonces(&["a", "b", "c", "d"]);
            let view = View::joint(5, from, to, 5, &nonces).unwrap();
            let mut script = Script::new(Goal::Keep, view.clone());
            script.serve(&["a", "c", "d"]);
            script.sees("b", quarantined("x"));
            script.excludes("b", &["a", "c", "d"]);
            script.waits(script.now, longer + LEASE, WaitReason::Quarantine);
            let _ = script.proposes();
            let mut script = Script::new(goal, view);
            script.serve(&["a", "b", "d"]);
            script.waits(script.now, longer + LEASE, WaitReason::Leases);
            let _ = script.proposes();
        }
    }

    #[test]
    fn the_joint_view_ends_when_leases_of_the_old_view_have_expired() {
        let mut script = Script::new(reach(&OLD, &NEW), joint(5, &OLD, &NEW, 5));
        script.serve(&["a", "d"]);
        script.now = script.now + 10 * TTL;
        script.is_blocked_by(&[("b", Obstacle::Silent), ("c", Obstacle::Silent)]);
        let since = script.now;
        script.serve(&["b"]);
        // The wait continues even if the majority stops replying.
        script.misses("a");
        script.misses("b");
        script.waits(since, TTL + LEASE, WaitReason::Leases);
        // A majority of the new acceptors must be available.
        script.is_blocked_by(&[("b", Obstacle::Silent), ("c", Obstacle::Silent)]);
        script.serve(&["b"]);
        assert_same(&script.proposes(), &stable(6, &NEW));
    }

    #[test]
    fn joining_nodes_are_no_part_of_the_old_majority() {
        let to = ["c", "d", "e"];
        let mut script = Script::new(reach(&OLD, &to), joint(5, &OLD, &to, 5));
        script.serve(&["c", "d", "e"]);
        script.is_blocked_by(&[("a", Obstacle::Silent), ("b", Obstacle::Silent)]);
    }

    #[test]
    fn without_view_lease_where_every_old_owner_is_reached() {
        let mut script = Script::new(reach(&OLD, &NEW), joint(5, &OLD, &NEW, 5));
        script.serve(&["a", "b", "d"]);
        script.now = script.now + Duration::from_secs(4);
        script.serve(&["c"]);
        script.waits(script.now, TTL, WaitReason::Leases);
        assert_same(&script.proposes(), &stable(6, &NEW));

        // The last node replies too late to shorten the wait.
        let mut script = Script::new(reach(&OLD, &NEW), joint(5, &OLD, &NEW, 5));
        let since = script.now;
        script.serve(&["a", "b", "d"]);
        script.now = since + TTL;
        script.serve(&["c"]);
        script.waits(since, TTL + LEASE, WaitReason::Leases);
        assert_same(&script.proposes(), &stable(6, &NEW));
    }

    #[test]
    fn without_view_lease_where_the_unreached_cannot_agree_on_any_key() {
        let (old, new) = (["a", "b", "c", "d", "e"], ["a", "b", "c", "d"]);
        let of_three = |names: &[&str]| Topology {
            replicas: 3,
            ..topology(names)
        };
        let (from, to) = (of_three(&old), of_three(&new));
        let view = View::joint(5, from.clone(), to.clone(), 5, &nonces(&old)).unwrap();
        let mut script = Script::new(Goal::Reach { from, to }, view);
        script.serve(&["a", "b", "c"]);
        script.now = script.now + Duration::from_secs(4);
        script.serve(&["e"]);
        script.waits(script.now, TTL, WaitReason::Leases);
        let _ = script.proposes();
    }

    #[test]
    fn fenced_nodes_need_not_be_reached() {
        let fenced = |names: &[&str]| {
            let view = Arc::new(joint(5, &OLD, &NEW, 5));
            let names = names.iter().map(|&name| name.into());
            Script::with(Transition::new(reach(&OLD, &NEW), view).with_fenced(names))
        };
        let mut script = fenced(&["c"]);
        script.serve(&["a", "b", "d"]);
        script.waits(script.now, TTL, WaitReason::Leases);
        assert_same(&script.proposes(), &stable(6, &NEW));
        // The operator's assertion alone does not make a majority.
        let mut script = fenced(&["b", "c"]);
        script.serve(&["a", "d"]);
        script.is_blocked_by(&[("b", Obstacle::Silent), ("c", Obstacle::Silent)]);
        script.now = script.now + TTL;
        script.serve(&["b"]);
        script.waits(script.now, TTL, WaitReason::Leases);
    }

    #[test]
    fn another_clusters_member_does_not_know_the_change() {
        let mut script = Script::new(reach(&OLD, &NEW), joint(5, &OLD, &NEW, 5));
        script.serve(&["a", "d"]);
        let foreign = view_id(9);
        script.sees("b", serving("another nonce", foreign));
        script.is_blocked_by(&[("b", Obstacle::Foreign(foreign)), ("c", Obstacle::Silent)]);
    }

    #[test]
    fn the_joint_view_does_not_end_before_every_joining_node_serves_it() {
        let mut script = Script::new(reach(&OLD, &NEW), joint(5, &OLD, &NEW, 5));
        script.serve(&OLD);
        script.now = script.now + 10 * TTL;
        script.is_blocked_by(&[("d", Obstacle::Silent)]);
        script.sees("d", serving("another nonce", view_id(9)));
        script.is_blocked_by(&[("d", Obstacle::Foreign(view_id(9)))]);
        script.sees("d", quarantined("nonce of d"));
        assert_eq!(
            script.reports(),
            adoptions(script.coordinator.view(), &["d"])
        );
        script.serve(&["d"]);
        assert_same(&script.proposes(), &stable(6, &NEW));
    }

    #[test]
    fn another_coordinator_takes_over_and_counts_from_its_own_observation() {
        let view = joint(7, &OLD, &NEW, 5);
        let mut script = Script::new(reach(&OLD, &NEW), view.clone());
        script.is_blocked_by(&[
            ("d", Obstacle::Silent),
            ("a", Obstacle::Silent),
            ("b", Obstacle::Silent),
            ("c", Obstacle::Silent),
        ]);
        script.serve(&["c", "d"]);
        // `a` does not know of the transition, `b` knows only of its beginning.
        script.serves("a", 4);
        script.now = script.now + 10 * TTL;
        let since = script.now;
        script.serves("b", 5);
        assert_eq!(script.reports(), adoptions(&view, &["a", "b"]));
        script.misses("a");
        script.now = script.now + Duration::from_secs(1);
        script.serve(&["b"]);
        script.waits(since, TTL + LEASE, WaitReason::Leases);
        assert_same(&script.proposes(), &stable(8, &NEW));
    }

    #[test]
    fn a_joining_node_that_is_lost_in_the_joint_phase_is_admitted_again() {
        let mut script = Script::new(reach(&OLD, &NEW), joint(5, &OLD, &NEW, 5));
        script.serve(&["a", "b", "c", "d"]);
        script.now = script.now + Duration::from_secs(1);
        script.sees("d", absent());
        let fresh = with_record(&script, "d", "fresh 1");
        assert_eq!(
            script.reports(),
            [("d".into(), member_quarantine(&script, None, None, &fresh))]
        );
        script.sees("d", quarantined("x"));
        script.excludes("d", &OLD);
        script.waits(script.now, TTL + LEASE, WaitReason::Quarantine);
        let nonces = nonces_but(&["a", "b", "c", "d"], &[("d", "x")]);
        let next = View::joint(7, topology(&OLD), topology(&NEW), 5, &nonces).unwrap();
        assert_same(&script.proposes(), &next);
        script.moves_to(next.clone());
        assert_eq!(script.reports(), adoptions(&next, &["a", "b", "c", "d"]));
        script.serve(&["a", "b", "c", "d"]);
        // It is the same transition: the time waited in between counts.
        let nonces = nonces_but(&NEW, &[("d", "x")]);
        let last = View::stable(8, topology(&NEW), &nonces).unwrap();
        assert_same(&script.proposes(), &last);
    }

    /// Each row has the coordinator's first view, the following views, and whether the coordinator
    /// can tell that its change was rolled back.
    #[test]
    fn an_aborted_change_is_not_started_again() {
        let back = |epoch| stable(epoch, &OLD);
        let again = |epoch| joint(epoch, &OLD, &NEW, epoch);
        let returned = |epoch: u32, nonce: &str| {
            let nonces = nonces_but(&OLD, &[("b", nonce)]);
            View::stable(epoch, topology(&OLD), &nonces).unwrap()
        };
        let joint_phase = |since: u32| joint(5, &OLD, &NEW, since);
        for (known, views, is_known) in [
            // Rolled back during the joint phase: seen in the next view, in a later view, or after
            // another change to the same target has begun.
            (joint_phase(5), vec![back(6)], true),
            (joint_phase(4), vec![returned(7, "x")], true),
            (joint_phase(5), vec![back(6), again(7)], true),
            (joint_phase(5), vec![again(7)], true),
            // Rolled back before this coordinator began: another one began the change, or the plan
            // was invalidated.
            (back(4), vec![back(6)], true),
            (back(4), vec![back(5)], true),
            (back(4), vec![returned(5, "x"), returned(6, "x")], true),
            (back(4), vec![back(6), again(7)], true),
            // A readmission can hide the rollback.
            (back(4), vec![returned(6, "x")], false),
        ] {
            let mut script = Script::new(reach(&OLD, &NEW), known);
            script.sees("d", quarantined(&nonce("d")));
            script.serve(&OLD);
            let by = views.iter().map(View::id);
            let by: Vec<ViewId> = by.collect();
            views.into_iter().for_each(|view| script.moves_to(view));
            script.now = script.now + 10 * TTL;
            script.is_superseded();
            let found = script.coordinator.rolled_back_by();
            assert_eq!(found.is_some(), is_known, "{by:?}");
            assert!(found.is_none_or(|found| by.contains(&found)), "{by:?}");
        }
    }

    #[test]
    fn a_continued_change_is_not_taken_for_an_aborted_one() {
        let returned = |epoch: u32, nonce: &str| {
            let nonces = nonces_but(&OLD, &[("b", nonce)]);
            View::stable(epoch, topology(&OLD), &nonces).unwrap()
        };
        let views = [
            returned(5, "x"),
            returned(6, "y"),
            joint(8, &OLD, &NEW, 8),
            joint(10, &OLD, &NEW, 8),
            stable(11, &NEW),
        ];
        let mut script = Script::new(reach(&OLD, &NEW), stable(4, &OLD));
        for view in views {
            script.moves_to(view);
            assert!(!matches!(script.next(), Action::Superseded));
            assert_eq!(script.coordinator.rolled_back_by(), None);
        }
        script.serve(&NEW);
        script.is_done();
        // A rollback does not affect the other goals.
        for goal in [Goal::Keep, Goal::Abort] {
            let mut script = Script::new(goal, joint(5, &OLD, &NEW, 5));
            script.moves_to(stable(6, &OLD));
            script.serve(&OLD);
            script.is_done();
        }
    }

    #[test]
    fn a_view_that_is_not_later_changes_nothing() {
        let mut script = Script::new(Goal::Keep, stable(4, &OLD));
        script.moves_to(stable(3, &NEW));
        script.moves_to(stable(4, &NEW));
        assert_same(script.coordinator.view(), &stable(4, &OLD));
    }

    #[test]
    fn a_change_is_rolled_back_without_waiting() {
        let mut script = Script::new(Goal::Abort, joint(5, &OLD, &NEW, 5));
        assert_same(&script.proposes(), &stable(6, &OLD));
        script.moves_to(stable(6, &OLD));
        script.serve(&["a"]);
        script.is_blocked_by(&[("b", Obstacle::Silent), ("c", Obstacle::Silent)]);
        script.serve(&["b"]);
        script.is_done();
    }

    #[test]
    fn an_epoch_is_renewed_once() {
        let mut script = Script::new(Goal::Keep, stable(4, &OLD));
        script.serve(&OLD);
        script.is_done();
        script.coordinator.renew(4);
        assert_same(&script.proposes(), &stable(5, &OLD));
        script.moves_to(stable(5, &OLD));
        script.serve(&OLD);
        script.is_done();
        // The joint phase continues.
        script.moves_to(joint(6, &OLD, &NEW, 6));
        script.coordinator.renew(6);
        script.serve(&OLD);
        assert_same(&script.proposes(), &joint(7, &OLD, &NEW, 6));
    }

    #[test]
    fn plans_are_outdated_by_the_same_topology_once_more() {
        let outdating = |view: View| {
            Script::with(Transition::new(Goal::Abort, Arc::new(view)).with_plans_outdated())
        };
        let mut script = outdating(stable(4, &OLD));
        assert_same(&script.proposes(), &stable(5, &OLD));
        script.moves_to(stable(5, &OLD));
        script.serve(&OLD);
        script.is_done();
        // A change that was decided first is rolled back.
        let mut script = outdating(stable(4, &OLD));
        script.moves_to(joint(5, &OLD, &NEW, 5));
        assert_same(&script.proposes(), &stable(6, &OLD));
        script.moves_to(stable(6, &OLD));
        script.serve(&OLD);
        script.is_done();
    }

    #[test]
    fn plans_are_outdated_after_a_failover_that_was_decided_first() {
        let view = View::stable(4, topology(&OLD).with_failover(true), &nonces(&OLD)).unwrap();
        let failover = view.with_change(view.topology(), ["c".into()].into(), &view.nonces());
        let mut script =
            Script::with(Transition::new(Goal::Abort, Arc::new(view)).with_plans_outdated());
        script.moves_to(failover.unwrap());
        script.serve(&["a", "b"]);
        script.waits(script.now, TTL + LEASE, WaitReason::Leases);
        for plans_since in [4, 7] {
            let next = script.proposes();
            assert_eq!((next.plans_since(), next.out().len()), (plans_since, 1));
            script.moves_to(next);
            script.serve(&["a", "b"]);
        }
        script.is_done();
    }

    #[test]
    fn a_change_is_finished_when_most_serve_and_all_that_answer() {
        let mut script = Script::new(reach(&OLD, &NEW), stable(6, &NEW));
        script.is_blocked_by(&[
            ("b", Obstacle::Silent),
            ("c", Obstacle::Silent),
            ("d", Obstacle::Silent),
        ]);
        script.serve(&["b", "c"]);
        script.is_done();
        script.serves("d", 5);
        assert_eq!(
            script.reports(),
            adoptions(script.coordinator.view(), &["d"])
        );
        script.sees("d", serving("another nonce", view_id(9)));
        script.is_blocked_by(&[("d", Obstacle::Foreign(view_id(9)))]);
        script.sees("d", quarantined("x"));
        script.excludes("d", &["b", "c"]);
        script.waits(script.now, TTL + LEASE, WaitReason::Quarantine);
        let _ = script.proposes();
    }

    #[test]
    fn a_change_is_superseded_by_another_topology() {
        let other = ["a", "b", "e"];
        for view in [
            stable(7, &other),
            joint(7, &OLD, &other, 7),
            joint(7, &other, &OLD, 7),
        ] {
            let mut script = Script::new(reach(&OLD, &NEW), stable(4, &OLD));
            script.moves_to(view);
            script.sees("a", absent());
            script.is_superseded();
        }
        // What follows the goal is not this coordinator's concern.
        for view in [stable(7, &NEW), joint(7, &NEW, &other, 7)] {
            let mut script = Script::new(reach(&OLD, &NEW), stable(4, &OLD));
            script.moves_to(view);
            script.serve(&NEW);
            script.is_done();
        }
    }

    #[test]
    fn a_goal_that_contradicts_itself_is_an_error() {
        let to = Topology {
            replicas: 2,
            ..topology(&["b", "c"])
        };
        let from = topology(&OLD);
        let goal = Goal::Reach { from, to };
        let coordinator = Transition::new(goal, Arc::new(stable(4, &OLD)));
        let next = coordinator.next(secs(0), || "x".into());
        assert!(matches!(
            next,
            Err(TopologyError::EvenReplicas { replicas: 2 })
        ));
    }

    /// A node that was sealed and is back with its data.
    #[test]
    fn a_sealed_node_returns_without_a_wait() {
        let mut script = Script::new(Goal::Keep, stable(7, &OLD));
        script.serve(&["b", "c"]);
        let sealed = sealed(&nonce("a"), "s");
        script.sees("a", quarantined(&sealed));
        script
            .coordinator
            .set_clock_monitored_since("a", Some(secs(0)));
        assert!(script.coordinator.is_sealed("a"));
        let since = script.now;
        // The server may restart at any moment, which changes its incarnation.
        let mut restarted = script.clone();
        restarted.misses("a");
        assert!(restarted.coordinator.is_sealed("a"));
        let status = NodeStatus {
            incarnation: "run-2".into(),
            ..quarantined(&sealed)
        };
        restarted.sees("a", status);
        let requests = restarted.reports();
        let [(_, Request::Quarantine { nonce: back, .. })] = &requests[..] else {
            panic!("{requests:?}");
        };
        assert_eq!(**back, *"nonce of a>fresh 1");
        let status = NodeStatus {
            stamped: Some("run-2".into()),
            incarnation: "run-2".into(),
            ..quarantined(back)
        };
        restarted.sees("a", status);
        assert!(!restarted.coordinator.is_sealed("a") && restarted.coordinator.keeps_entries("a"));
        // A process that has not monitored the server's clock must wait.
        restarted.coordinator.set_clock_monitored_since("a", None);
        restarted.clone().waits(since, TTL, WaitReason::Quarantine);
        // So does a process whose watch began after the seal, or with a step.
        restarted.coordinator.served_at("a", since);
        let late = Some(since + Duration::from_millis(1));
        restarted.coordinator.set_clock_monitored_since("a", late);
        restarted.clone().waits(since, TTL, WaitReason::Quarantine);
        restarted
            .coordinator
            .set_clock_monitored_since("a", Some(since));
        let mut stepped = restarted.clone();
        stepped.coordinator.on_clock_step("a");
        stepped.waits(since, TTL, WaitReason::Quarantine);
        let next = restarted.proposes();
        let expected = nonces_but(&OLD, &[("a", back)]);
        assert_same(&next, &View::stable(8, topology(&OLD), &expected).unwrap());
        // An older copy of the node's data no longer proves anything.
        restarted.moves_to(next);
        restarted.serve(&["b", "c"]);
        restarted.sees("a", quarantined("nonce of a>late"));
        restarted
            .coordinator
            .set_clock_monitored_since("a", Some(secs(0)));
        restarted.excludes("a", &["b", "c"]);
        restarted.waits(since, TTL + LEASE, WaitReason::Quarantine);
        // The seal is canceled if the server does not restart.
        script.waits(since, TTL, WaitReason::Quarantine);
        let expected = nonces_but(&OLD, &[("a", &sealed)]);
        let next = View::stable(8, topology(&OLD), &expected).unwrap();
        assert_same(&script.proposes(), &next);
    }
}
