//! Installs a view without Paxos: at a cluster's first start, after half or more of the members
//! lost their data, or through `force` (PROTOCOL §7).
//!
//! The procedure has three steps:
//!
//! 1. Quarantine every server. A quarantined server grants nothing.
//! 2. Wait until every server has granted nothing for as long as any earlier lease can last.
//! 3. Send a view that lists the nonces of step 1.
//!
//! All progress is stored on the servers: the start of each quarantine, the [`Requirements`] in
//! each nonce, and the latest known view. Any process can therefore continue after another one
//! exits, and the strictest requirements apply no matter which process finishes.
//!
//! The process whose nonce is on the first server is the *leader*; the others follow, and take
//! over when the leader is late or knows less. Leadership only avoids wasted work. At most one
//! view results because a process sends a view only after it has seen its own nonces on all
//! servers, a server adopts only a view that lists its nonce, and a quarantine is a
//! compare-and-set that fails on a server that has adopted a view.

mod adoption;
mod agreed_time;
mod goal;
mod server;
mod takeover;

use std::time::Duration;

use self::agreed_time::AgreedTime;
pub use self::goal::{Goal, diverges};
use self::server::Server;
pub use self::server::{History, Report};
use self::takeover::TakeoverDelay;
use crate::lease::FORCE_EPOCH_GAP;
use crate::membership::change::requests::{quarantine, quarantine_with_view};
use crate::membership::configuration::cluster_name::{origin, renewed};
use crate::membership::configuration::numbering::{MIN_VIEW_AGE, Numbering};
use crate::membership::configuration::topology::{Node, TopologyError};
use crate::membership::configuration::view::{Nonces, View};
use crate::membership::recovery::BOOTSTRAP_EPOCH_GAP;
use crate::membership::recovery::quarantine_record::Requirements;
use crate::node::message::{Ballot, NodeStatus, Nonce, Reply, Request};
use crate::time::{Instant, with_drift_margin};

/// The next thing for the driver to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Ask every server, and pass the answers to [`Bootstrap::observe`].
    Observe,
    /// Send the request to the server at this index, and pass the reply to
    /// [`Bootstrap::on_reply`].
    Send(usize, Request),
    /// A surviving member has accepted a change that adds these nodes. The lost members may have
    /// decided it, so the cluster may have moved there. Ask all of them, and pass the latest view
    /// that they serve or have stored to [`Bootstrap::on_joining_nodes`].
    AskJoining(Vec<Node>),
    /// Observe again at this time, or earlier.
    Wait(Instant),
    /// Send this view to its members. The bootstrap is over.
    Adopt(Box<View>),
    /// The bootstrap cannot continue.
    Stop(StopReason),
}

/// Why a bootstrap cannot continue.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum StopReason {
    /// Since the bootstrap began, a server has adopted a view, or may have stored a later one
    /// than this process knows. Or two of the servers have turned out to be one.
    Superseded,
    /// The server at this index belongs to a cluster with nodes that the goal does not name.
    LargerCluster(usize),
    /// The clocks of the servers at these indexes are hours away from this process's clock.
    ClocksDisagree(Vec<usize>),
}

/// One process's part in a bootstrap.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Bootstrap {
    goal: Goal,
    /// The goal's requirements merged with every record seen so far. A server that loses its
    /// record does not lower them.
    merged: Requirements,
    /// The servers, in the same order in every process.
    servers: Vec<Server>,
    takeover_delay: TakeoverDelay,
    /// When the latest observation was requested.
    observed_at: Instant,
    /// A request has failed, so the latest observation is outdated.
    is_outdated: bool,
    /// Whether the goal's view has been replaced by [a later one](Self::learn).
    has_later_view: bool,
    /// The time of the latest observation by the wall clocks.
    wall_clock: AgreedTime,
    began_at: Instant,
    /// The end of the highest range among the views that members have accepted, or joining nodes know.
    other_end: u64,
    /// The ballot with which surviving members are asked what they have accepted.
    ballot: Ballot,
    /// The nodes outside `servers` that an accepted view names, until they have been asked.
    joining: Vec<Node>,
    /// Whether one of the servers is lossy, so that no cluster on them waits after a data loss (A4).
    has_lossy_server: bool,
    stopped: Option<StopReason>,
}

impl Bootstrap {
    /// Creates a bootstrap of `servers`, given as node names with the statuses that led to `goal`.
    ///
    /// The servers must include every node of the goal's topology. After a joint view, they must
    /// include both of its topologies, because a late ADOPT could otherwise complete the change
    /// (T6).
    ///
    /// `takeover_delay` should differ between processes by a factor of up to two, and `proposer`
    /// must be unique.
    pub fn new(
        goal: Goal,
        servers: impl IntoIterator<Item = (String, NodeStatus)>,
        now: Instant,
        takeover_delay: Duration,
        proposer: u64,
    ) -> Self {
        let servers = servers.into_iter();
        let mut bootstrap = Self {
            servers: servers
                .map(|(name, status)| Server::new(name, status, now))
                .collect(),
            merged: goal.requirements,
            goal,
            takeover_delay: TakeoverDelay::new(takeover_delay),
            observed_at: now,
            is_outdated: true,
            has_later_view: false,
            wall_clock: AgreedTime::default(),
            began_at: now,
            other_end: 0,
            ballot: Ballot { round: 1, proposer },
            joining: Vec::new(),
            has_lossy_server: false,
            stopped: None,
        };
        bootstrap.merge_records();
        if bootstrap.goal.requirements.is_forced {
            // F1: the abandoned nodes may have granted locks until now.
            bootstrap.restart_wait();
        }
        bootstrap
    }

    /// Records whether one of the servers is [lossy](crate::node::lossy).
    #[must_use]
    pub fn with_lossy_server(mut self, has_one: bool) -> Self {
        self.has_lossy_server = has_one;
        self
    }

    /// Discards the time waited so far, for every process: a server outside this bootstrap may
    /// have granted locks until now.
    fn restart_wait(&mut self) {
        self.servers.iter_mut().for_each(Server::restart_wait);
        self.is_outdated = true;
    }

    /// Takes into account a view that a joining node knows (T6). If it is later than the
    /// goal's, this bootstrap only stores it on the servers, for the next one.
    fn learn(&mut self, view: View) {
        self.other_end = self.other_end.max(view.fences().end());
        if view.id().epoch <= self.goal.known_requirements().epoch {
            // T11: under another cluster name, the view may be the later one all the same.
            if self.goal.known_view.as_ref().map(View::cluster) != Some(view.cluster()) {
                self.merged.wait = self.merged.wait.max(Requirements::from_view(&view).wait);
            }
            return;
        }
        self.merged = self.merged.merge(Requirements::from_view(&view));
        let names = self.servers.iter().map(|it| it.name.clone());
        self.goal
            .replace_known_view(view, &names.collect::<Vec<_>>());
        self.has_later_view = true;
        self.restart_wait();
    }

    /// Returns the latest view that this process knows.
    pub fn known_view(&self) -> Option<&View> {
        self.goal.known_view.as_ref()
    }

    /// Returns true if the next observation must include each server's [`History`].
    pub fn needs_history(&self) -> bool {
        self.servers.iter().any(Server::needs_history)
    }

    /// Returns, for each server, the incarnation whose [data age](History::data_age) could
    /// shorten the wait.
    pub fn incarnations_for_data_age(&self) -> impl Iterator<Item = Option<&str>> {
        let is_useful = self.is_first() && !self.goal.is_unused;
        self.servers.iter().map(move |server| {
            (is_useful && server.needs_history()).then_some(&*server.status.incarnation)
        })
    }

    /// Records one report for each server. All were requested at or after `asked_at`, and
    /// received by `now`. `wall_clock` is this process's time since 1970.
    pub fn observe(
        &mut self,
        asked_at: Instant,
        now: Instant,
        wall_clock: Duration,
        reports: Vec<Report>,
    ) {
        debug_assert_eq!(reports.len(), self.servers.len());
        let clocks: Vec<_> = reports.iter().map(|report| report.wall_clock).collect();
        self.wall_clock = AgreedTime::new(wall_clock, &clocks);
        let is_takeover = self.is_late_takeover(&reports[0].status, now);
        self.takeover_delay
            .adapt(now.saturating_since(asked_at), is_takeover);
        let known = self.goal.known_requirements();
        for (server, report) in self.servers.iter_mut().zip(reports) {
            // T5: the driver has read the views that were stored before the bootstrap began.
            if server.has_later_record(&report.status, known) || server.has_adopted(&report.status)
            {
                self.stopped = Some(StopReason::Superseded);
            }
            server.observe(now, report);
        }
        // C10: two addresses of an opaque server show as such only once it has a nonce.
        let opaque = self
            .servers
            .iter()
            .map(|it| &it.status)
            .filter(|it| it.is_opaque());
        let has_twin = |own| {
            opaque
                .clone()
                .filter(|it| it.is_from_same_server(own))
                .count()
                > 1
        };
        if opaque.clone().any(has_twin) {
            self.stopped = Some(StopReason::Superseded);
        }
        (self.observed_at, self.is_outdated) = (asked_at, false);
        self.merge_records();
    }

    /// Returns true if a poll that is too incomplete to [observe](Self::observe) shows a server that
    /// has changed, and so may have lost its record (T5). `statuses` has one entry per server.
    pub fn has_changed(&self, statuses: &[Option<NodeStatus>]) -> bool {
        let mut replies = self.servers.iter().zip(statuses);
        replies.any(|(server, status)| status.as_ref().is_some_and(|it| *it != server.status))
    }

    fn merge_records(&mut self) {
        let records = self.servers.iter().filter_map(Server::record);
        self.merged = records.fold(self.merged, |all, record| all.merge(record.requirements));
    }

    /// Records the reply to a [`Step::Send`].
    pub fn on_reply(&mut self, now: Instant, server: usize, request: &Request, reply: &Reply) {
        match (request, reply) {
            (
                Request::Quarantine { nonce, .. } | Request::QuarantineWithView { nonce, .. },
                Reply::Done,
            ) => {
                self.servers[server].on_quarantined(now, nonce);
            }
            (Request::Prepare { .. }, Reply::Promised(accepted)) => {
                self.servers[server].is_vote_checked = true;
                let accepted = accepted.as_ref();
                // T4: the lost members may have decided and served that view.
                let epoch = accepted.map_or(0, |next| next.view.epoch);
                let served = &mut self.servers[server].served_epoch;
                *served = epoch.max(*served);
                let view = accepted.and_then(|next| View::read(next.view, &next.document).ok());
                if let Some(view) = view {
                    self.on_accepted(&view);
                }
            }
            (_, Reply::Preempted(higher)) => {
                self.ballot.round = higher.round.saturating_add(1);
            }
            _ => self.is_outdated = true,
        }
    }

    /// T6: the lost members may have served `view`, with its fences, its times and its other nodes.
    fn on_accepted(&mut self, view: &View) {
        self.other_end = self.other_end.max(view.fences().end());
        self.merged.wait = self.merged.wait.max(Requirements::from_view(view).wait);
        let is_outside = |node: &&Node| self.servers.iter().all(|it| it.name != node.name);
        self.joining
            .extend(view.members().filter(is_outside).cloned());
    }

    /// Records the answer to a [`Step::AskJoining`]. A change cannot end before the nodes that it
    /// adds serve it (B7), so without a later view of this cluster it has not ended.
    pub fn on_joining_nodes(&mut self, latest: Option<View>) {
        self.joining.clear();
        let cluster = self.goal.known_view.as_ref().map(View::cluster);
        if let Some(view) =
            latest.filter(|view| Some(origin(view.cluster())) == cluster.map(origin))
        {
            self.learn(view);
        }
    }

    /// Returns the next step. `fresh` must return a string that has never been used.
    ///
    /// # Errors
    /// [`TopologyError`]: the topology is invalid, or the fences are exhausted.
    pub fn next(&self, mut fresh: impl FnMut() -> Nonce) -> Result<Step, TopologyError> {
        if let Some(reason) = &self.stopped {
            return Ok(Step::Stop(reason.clone()));
        }
        if !self.joining.is_empty() {
            return Ok(Step::AskJoining(self.joining.clone()));
        }
        if self.is_outdated {
            return Ok(Step::Observe);
        }
        let required = self.requirements();
        if let Some(step) = self.refusal(required).or_else(|| self.follow(required)) {
            return Ok(step);
        }
        if let Some(step) = self.check_votes() {
            return Ok(step);
        }
        if let Some((index, server)) = self.next_unclaimed(required) {
            let Some(skipped) = server.skipped() else {
                return Ok(Step::Observe);
            };
            let mut record = self.goal.record(&server.name, &server.status, required);
            record.skipped = Some(skipped);
            let nonce = record.to_nonce(&self.with_takeover_time(index, fresh()));
            let keeps_view =
                self.goal.keep_view_on.contains(&server.name) && server.status.nonce.is_some();
            let request = match self.goal.known_view.as_ref().filter(|_| !keeps_view) {
                Some(view) => quarantine_with_view(&server.status, nonce, view),
                None => quarantine(&server.status, nonce),
            };
            return Ok(Step::Send(index, request));
        }
        if self.has_later_view {
            return Ok(Step::Stop(StopReason::Superseded));
        }
        // The history is read after the last quarantine, and confirms all of them (T1).
        let Some(due) = self.wait_deadline() else {
            return Ok(Step::Observe);
        };
        if self.observed_at < due {
            return Ok(Step::Wait(due));
        }
        Ok(match self.numbering(required) {
            Some(numbering) => Step::Adopt(Box::new(self.view(numbering, &fresh())?)),
            None => Step::Wait(self.began_at + MIN_VIEW_AGE),
        })
    }

    /// Returns the next server to quarantine. A force begins with the nodes that were leaving,
    /// because any process may finish it once the remaining nodes have its record (F2).
    fn next_unclaimed(&self, required: Requirements) -> Option<(usize, &Server)> {
        // T7: the leader may be sending its view right now.
        let is_due = self
            .wait_deadline()
            .is_some_and(|due| due <= self.observed_at);
        let contested = if is_due { self.contested_node() } else { None };
        let servers = self.servers.iter().enumerate();
        servers
            .filter(|(_, server)| !server.is_claimed(required))
            .min_by_key(|(_, server)| {
                let remains_after_force = required.is_forced && self.goal.includes(&server.name);
                (remains_after_force, contested != Some(&server.name))
            })
    }

    /// Returns true if neither this process nor any server remembers a view, and no node was
    /// abandoned. Only then do these servers' own histories cover all earlier locks.
    pub fn is_first(&self) -> bool {
        self.knows_no_epoch() && !self.requirements().is_forced
    }

    fn knows_no_epoch(&self) -> bool {
        self.requirements().epoch == 0 && self.unknown_cluster().is_none()
    }

    /// Returns the indexes of the servers whose clocks keep this process from trusting its own (T4).
    pub fn disagreeing_clocks(&self) -> &[usize] {
        &self.wall_clock.disagreeing
    }

    /// Returns true if the first server has this process's nonce.
    pub fn is_leader(&self) -> bool {
        self.servers[0].is_own()
    }

    /// Returns when every earlier lease is over. `None` until every server is quarantined and
    /// has reported its history.
    pub fn wait_deadline(&self) -> Option<Instant> {
        self.deadline_after(Duration::ZERO)
    }

    /// Like [`Self::wait_deadline`], for a wait that is `extra` longer unless it is skipped.
    fn deadline_after(&self, extra: Duration) -> Option<Instant> {
        let wait = with_drift_margin(self.requirements().wait) + extra;
        let is_first = self.is_first();
        let mut due = Instant::default();
        for server in &self.servers {
            // T2: the server that stopped last decides.
            due = due.max(server.idle_until(wait, is_first)?);
        }
        Some(if self.is_waived() || self.requirements().wait.is_zero() {
            Instant::default()
        } else {
            due
        })
    }

    /// Returns true if the wait is skipped because the operator asserts that nothing was ever
    /// locked.
    pub fn is_waived(&self) -> bool {
        self.is_first() && self.goal.is_unused
    }

    /// Combines what this process knows with what the servers have stored.
    fn requirements(&self) -> Requirements {
        let (own, mut required) = (self.goal.requirements, self.merged);
        // T6: a forced record beside a later view would let another process finish the force.
        if own.is_forced && !self.has_later_view {
            let Requirements { epoch, wait, .. } = required;
            required = Requirements { epoch, wait, ..own };
        }
        let served = self.servers.iter().map(|server| server.served_epoch);
        let foreign = self.goal.foreign_views.iter().map(|view| view.id().epoch);
        let served = served.chain(foreign).max().unwrap_or_default();
        // T3: without the view of that epoch, its other members are unknown.
        let has_peers = served > required.epoch || required.members > 1;
        required.epoch = required.epoch.max(served);
        // A6: a cache may have evicted the view's document, and kept its ID.
        if own.epoch == 0 && required.epoch > 0 && has_peers && !self.has_lossy_server {
            let topology = &self.goal.topology;
            required.wait = (required.wait).max(topology.max_ttl() + topology.view_lease());
        }
        required
    }

    /// Returns a server whose quarantine has no record, but shows that its cluster has existed.
    fn unknown_cluster(&self) -> Option<usize> {
        self.servers.iter().position(Server::has_unknown_cluster)
    }

    /// Returns the step of a process that must not create this cluster.
    fn refusal(&self, required: Requirements) -> Option<Step> {
        if self.has_later_view {
            return None;
        }
        // T5: the nodes that the goal leaves out may be serving the same keys.
        if let Some(server) = self.unknown_cluster()
            && !self.goal.names_all_nodes
        {
            return Some(Step::Stop(StopReason::LargerCluster(server)));
        }
        let is_waived = required.epoch == 0 && self.goal.is_unused;
        // A file may describe a smaller cluster than an abandoned first start did.
        let may_shrink =
            !required.is_forced && (is_waived || required.epoch == 0 && self.goal.names_all_nodes);
        if required.members > self.goal.topology.nodes.len() && !may_shrink {
            // Another process may be about to finish the first start of the larger cluster.
            let wait = self.wait_for_leader().filter(|_| required.epoch == 0);
            let has_record = |server: &Server| server.record().is_some();
            let server = self.servers.iter().position(has_record).unwrap_or(0);
            return wait.or(Some(Step::Stop(StopReason::LargerCluster(server))));
        }
        // T4: only the clock keeps fences above those of a cluster that left no record.
        let wrong_clocks = self.disagreeing_clocks();
        if self.knows_no_epoch() && !is_waived && !wrong_clocks.is_empty() {
            if self.needs_history() {
                return Some(Step::Observe);
            }
            return Some(Step::Stop(StopReason::ClocksDisagree(
                wrong_clocks.to_vec(),
            )));
        }
        None
    }

    /// T6: asks each surviving member what it has accepted, before a quarantine erases that.
    fn check_votes(&self) -> Option<Step> {
        let own = self.goal.requirements;
        let mut servers = self.servers.iter().enumerate();
        servers.find_map(|(index, server)| {
            let view = server.status.served()?;
            let is_unchecked = view.epoch == own.epoch && !own.is_forced && !server.is_vote_checked;
            let ballot = self.ballot;
            is_unchecked.then_some(Step::Send(index, Request::Prepare { view, ballot }))
        })
    }

    /// Returns the new view's epoch and fences, or `None` if it is too early for them (T4).
    fn numbering(&self, required: Requirements) -> Option<Numbering> {
        // T4, F2: the margins cover views that nobody saw.
        let margin = match required {
            Requirements { epoch: 0, .. } => 1,
            Requirements {
                is_forced: true, ..
            } => FORCE_EPOCH_GAP,
            _ => BOOTSTRAP_EPOCH_GAP,
        };
        let known = self.goal.known_view.iter().chain(&self.goal.foreign_views);
        let ends = known.map(|view| view.fences().end());
        Numbering::bootstrapped(
            required.epoch.saturating_add(margin),
            ends.fold(self.other_end, u64::max),
            self.wall_clock.time,
            self.observed_at.saturating_since(self.began_at),
        )
    }

    fn view(&self, numbering: Numbering, fresh: &str) -> Result<View, TopologyError> {
        let name = renewed(self.goal.known_view.as_ref().map(View::cluster), fresh);
        let topology = self.goal.topology.clone().named(&name);
        let is_member = |server: &&Server| self.goal.includes(&server.name);
        let nonces: Nonces = (self.servers.iter().filter(is_member))
            .filter_map(|server| Some((server.name.clone(), server.status.nonce.clone()?)))
            .collect();
        View::numbered(numbering, topology, &nonces)
    }
}

#[cfg(test)]
mod tests;
