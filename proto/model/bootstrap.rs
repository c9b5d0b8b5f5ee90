//! Starters: processes that drive a [`Bootstrap`].
//!
//! Each step is atomic: an observation of all servers, or one request with the observation that
//! it calls for. A starter may pause between any two steps. Each member may adopt the view that a
//! starter has written at any time.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use ringlock_proto::membership::bootstrap::{
    Bootstrap, Goal, History, Report, Step, StopReason, diverges,
};
use ringlock_proto::membership::former_primary::was_bypassed;
use ringlock_proto::membership::identity::{has_left, stored_view, vouches_for};
use ringlock_proto::membership::missed_change::latest_known;
use ringlock_proto::membership::recovery::{VoteOutlook, vote_outlook};
use ringlock_proto::membership::view::View;
use ringlock_proto::node::lock_table::LockTable;
use ringlock_proto::node::message::{NodeStatus, Reply, Request};
use ringlock_proto::time::Instant;

use crate::cluster::{Plan, home, home_of, member, name};
use crate::cow::Shared;
use crate::faults::{self, ask};
use crate::interrupted_forces::outdated_force;
use crate::lowered_epochs::earlier_view;
use crate::properties::{Claim, Seen};
use crate::scenario::{Change, Loss, Mutant, Source, at, span, starter_clock};
use crate::world::{Explored, World};

/// The time from 1970 to 2020, the origin of time-derived epochs.
const EPOCH_ORIGIN: Duration = Duration::from_secs((50 * 365 + 12) * 86_400);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Starter {
    /// Bootstraps begun.
    tries: u8,
    /// The servers' data ages at the start of the bootstrap. Only a mutant uses them.
    early_data_ages: Vec<Option<Duration>>,
    stage: Stage,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Stage {
    Idle,
    Running(Box<Run>),
    /// The starter has written `view`. Node `first` must adopt it before it is sent to others.
    Over {
        view: Arc<View>,
        first: Option<usize>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Run {
    bootstrap: Bootstrap,
    servers: Range<usize>,
    /// The number of nonces generated.
    nonces: u8,
}

impl Starter {
    pub(crate) fn new() -> Self {
        Self {
            tries: 0,
            early_data_ages: Vec::new(),
            stage: Stage::Idle,
        }
    }

    /// Returns the view that this starter has written.
    pub(crate) fn written(&self) -> Option<&Arc<View>> {
        match &self.stage {
            Stage::Over { view, .. } => Some(view),
            _ => None,
        }
    }
}

/// The order is the same for all starters. The owner of the key comes last, so it may go on
/// serving while the others wait.
fn in_order(servers: &Range<usize>) -> impl Iterator<Item = usize> + use<> {
    servers.clone().rev()
}

/// The latest view that any of the servers serves or has stored.
pub(crate) fn latest_document<'a>(tables: impl Iterator<Item = &'a LockTable>) -> Option<View> {
    let views = tables.filter_map(|table| {
        let Reply::Document(document) = ask(table, at(0), &Request::Document) else {
            return None;
        };
        Some(stored_view(&document?).unwrap())
    });
    views.max_by_key(View::id)
}

impl Explored {
    fn source(&self, who: usize) -> Source {
        let source = self.scenario.sources.get(who);
        source.copied().unwrap_or(Source::Memory)
    }

    /// Whether a starter may take a step.
    pub(crate) fn may_start(&self, world: &World, who: usize) -> bool {
        match (self.source(who), &world.starters[who].stage) {
            (Source::Follower, _) => false,
            (Source::DyingLeader, Stage::Running(run)) if run.bootstrap.is_leader() => false,
            _ => self.has_step(world, who),
        }
    }

    fn has_step(&self, world: &World, who: usize) -> bool {
        let starter = &world.starters[who];
        match &starter.stage {
            Stage::Idle => {
                starter.tries < self.scenario.starters[who] && self.goal(world, who).is_some()
            }
            Stage::Running(run) => match run.bootstrap.next(|| "unused".into()).unwrap() {
                Step::Wait(until) => self.observation_time(world) >= until,
                _ => true,
            },
            Stage::Over { .. } => false,
        }
    }

    /// The time at which a starter believes that it asks the servers.
    fn observation_time(&self, world: &World) -> Instant {
        let is_early = self.scenario.is(Mutant::ShortBootstrapWait);
        starter_clock(world.tick + u8::from(is_early))
    }

    /// Derives a starter's goal from the servers that it knows; `None` if it has nothing to do.
    fn goal(&self, world: &World, who: usize) -> Option<(Goal, Range<usize>)> {
        let (plan, names_all_nodes) = match self.source(who) {
            Source::Memory | Source::Follower | Source::DyingLeader => {
                // A router remembers the newest view, whether or not a node still serves it.
                let view = self.preferred_view(world, world.decided.last()?);
                return self.restart_goal(world, &view, span(0));
            }
            source @ (Source::EarlierCluster | Source::EarlierClusterWithoutWait) => {
                return self.restart_goal(world, &earlier_view(source), span(0));
            }
            Source::Force(plan) => {
                // F1: where the abandoned nodes return, they have been emptied.
                let is_down =
                    world.losses == self.scenario.losses && world.are_empty(0..plan.nodes.0);
                if self.scenario.loss.is_some() && !is_down {
                    return None;
                }
                let view = world.decided.last()?;
                let goal = self.mutated(Goal::force(view, plan.topology()), view);
                return Some((goal, plan.homes()));
            }
            Source::ForceByCommand(plan) => {
                return Some((self.forced_goal(world, plan)?, plan.homes()));
            }
            Source::ForceWithoutView(plan) => {
                let goal = Goal::force_without_view(plan.topology(), true);
                return world.are_empty(plan.homes()).then(|| (goal, plan.homes()));
            }
            Source::OutdatedForce(plan) => {
                return Some((outdated_force(world, plan)?, plan.homes()));
            }
            Source::ForceWithNewerFile(plan) => {
                return Some((self.force_with_newer_file(plan), plan.homes()));
            }
            Source::ReferredAfterReading(plan) => return self.referred_goal(world, plan),
            Source::MeetsFormerPrimary => {
                return self.restart_goal(
                    world,
                    &*self.stored(world, self.scenario.plan())?,
                    span(0),
                );
            }
            Source::OutdatedView(plan) => return self.outdated_goal(world, plan),
            Source::TwoAddresses(second) => return self.goal_with_second_address(world, second),
            Source::ForceInChange(plan) => return self.force_in_change(world, plan),
            Source::File(plan) | Source::FileAfterReading(plan) => (plan, true),
            Source::Urls(plan) => (plan, false),
            Source::UrlsOfEmptyServers(plan) => {
                let goal = Goal::first(plan.topology(), false, false);
                return world.are_empty(plan.homes()).then(|| (goal, plan.homes()));
            }
        };
        let has_read = matches!(self.source(who), Source::FileAfterReading(_));
        self.configured_goal(
            world,
            plan,
            names_all_nodes,
            has_read.then_some(&self.first),
        )
    }

    /// Returns the goal of a new process whose file or URLs describe `plan`, and that has `read`
    /// a view earlier.
    fn configured_goal(
        &self,
        world: &World,
        plan: Plan,
        names_all_nodes: bool,
        read: Option<&View>,
    ) -> Option<(Goal, Range<usize>)> {
        let newest = |servers: Range<usize>| {
            let reachable = servers.filter(|it| !self.scenario.hidden_from_starters.contains(it));
            let served = reachable.filter_map(|home| faults::served(&world.nodes[home]));
            served.max().map(|id| self.library.find(id))
        };
        let restart = |view: &View| {
            let configured: Vec<_> = plan.homes().map(|home| (name(home), "")).collect();
            let may_be_snapshot = !self.is_vouched_for(world, view);
            let is_refused = diverges(view, &configured) && may_be_snapshot;
            let min_wait = if names_all_nodes || may_be_snapshot {
                Goal::wait_after(view, &plan.topology())
            } else {
                Duration::ZERO
            };
            let restart = self
                .restart_goal(world, view, min_wait)
                .filter(|_| !is_refused && !self.awaits_configured_node(world, view, plan))?;
            Some(self.covering_missed_change(world, view, restart, plan))
        };
        if let Some(view) = newest(plan.homes()) {
            return restart(&view);
        }
        let stored = self.stored(world, plan).map(Arc::unwrap_or_clone);
        let remembered = read.filter(|_| !self.scenario.is(Mutant::ViewForgotten));
        if let Some(view) = latest_known(stored, [], remembered.cloned()) {
            if names_all_nodes && self.finishes_force(world, plan) {
                return Some((Goal::finish_force(&view, plan.topology()), plan.homes()));
            }
            let as_stored = restart(&view)?;
            let is_retired =
                |home| has_left(&view, name(home), &faults::status(&world.nodes[home]));
            let as_configured = Goal::configured(&view, plan.topology())
                .filter(|_| names_all_nodes && !plan.homes().any(is_retired))
                .map(|goal| (goal, plan.homes()));
            let (mut goal, servers) = as_configured.unwrap_or(as_stored);
            goal.cover_remembered(remembered);
            if self.scenario.is(Mutant::OwnSettingApplies) {
                goal.requirements.wait =
                    Goal::first(plan.topology(), true, false).requirements.wait;
            }
            return Some((goal, servers));
        }
        // D12: an outdated configuration meets a server that has some state.
        let real = self.scenario.plan();
        let omits_member = real.homes().any(|home| !plan.homes().contains(&home));
        let is_outdated = plan.max_ttl < real.max_ttl || omits_member;
        if is_outdated && read.is_none() && world.are_empty(plan.homes()) {
            return None;
        }
        let mut goal = Goal::first(plan.topology(), names_all_nodes, false);
        if self.scenario.is(Mutant::NoViewLeaseInFirstStart) {
            goal.requirements.wait = span(plan.max_ttl);
        }
        Some((goal, plan.homes()))
    }

    fn is_vouched_for(&self, world: &World, view: &View) -> bool {
        let mut homes = view.members().map(|member| home_of(&member.name));
        homes.any(|home| vouches_for(&faults::status(&world.nodes[home]), view))
    }

    pub(crate) fn stored(&self, world: &World, plan: Plan) -> Option<Arc<View>> {
        // The operator of these scenarios runs an earlier version, which keeps no document.
        let is_erased = matches!(self.scenario.change, Change::Force { .. });
        let is_ignored =
            self.scenario.is(Mutant::StoredViewIgnored) || self.scenario.is(Mutant::RecordIgnored);
        if is_erased || is_ignored {
            return None;
        }
        latest_document(world.nodes[plan.homes()].iter().map(|table| &**table)).map(Arc::new)
    }

    pub(crate) fn restart_goal(
        &self,
        world: &World,
        view: &View,
        min_wait: Duration,
    ) -> Option<(Goal, Range<usize>)> {
        let statuses: Vec<NodeStatus> = world.nodes.iter().map(|it| faults::status(it)).collect();
        let status = |name: &str| {
            let home = home_of(name);
            (!self.scenario.hidden_from_starters.contains(&home)).then(|| &statuses[home])
        };
        if vote_outlook(view, status) != VoteOutlook::NeedsBootstrap {
            return None;
        }
        let goal = self.mutated(Goal::restart(view, min_wait), view);
        let first = home(view, view.acceptors().next()?);
        let count = if self.scenario.is(Mutant::JoiningNodesIgnored) {
            view.acceptors().len()
        } else {
            view.len()
        };
        let servers = first..first + count;
        Some((
            self.covering_foreign_views(world, goal, servers.clone())?,
            servers,
        ))
    }

    /// Shortens the wait of `goal`, which follows `view`, if the scenario's mutant does.
    fn mutated(&self, mut goal: Goal, view: &View) -> Goal {
        if self.scenario.is(Mutant::NoViewLeaseInRestart)
            || self.scenario.is(Mutant::ShortBootstrapWait)
        {
            goal.requirements.wait = view.longest_ttl();
        }
        goal
    }

    /// The starter's next step.
    pub(crate) fn start(&self, world: &mut World, who: usize) {
        let mut starter = (*world.starters[who]).clone();
        starter.stage = match std::mem::replace(&mut starter.stage, Stage::Idle) {
            Stage::Idle => {
                starter.tries += 1;
                let (goal, servers) = self.goal(world, who).unwrap();
                // D15: the abandoned nodes are stopped before the force begins.
                let stopped = match self.source(who) {
                    Source::ForceWithoutView(plan) => &mut world.nodes[..plan.nodes.0],
                    Source::ForceInChange(plan) => &mut world.nodes[plan.nodes.1..],
                    Source::ForceWithNewerFile(plan) => &mut world.nodes[1..plan.nodes.0],
                    _ => &mut [],
                };
                stopped.fill(Shared::new(LockTable::new("stopped")));
                if self.scenario.is(Mutant::ShownBefore) {
                    starter.early_data_ages = self.data_ages(world);
                }
                let seen = |home| (name(home).into(), self.status_for(world, who, home));
                let statuses = in_order(&servers).map(seen);
                let now = starter_clock(world.tick);
                let run = Run {
                    bootstrap: Bootstrap::new(goal, statuses, now, span(0), 50 + who as u64),
                    servers,
                    nonces: 0,
                };
                self.advance(world, (who, &starter), run)
            }
            Stage::Running(run) => self.advance(world, (who, &starter), *run),
            over @ Stage::Over { .. } => over,
        };
        if !matches!(starter.stage, Stage::Running(_)) {
            starter.early_data_ages.clear();
        }
        world.starters[who] = Shared::new(starter);
    }

    /// Sends a request if one is due, and then observes unless another one is.
    fn advance(&self, world: &mut World, (who, starter): (usize, &Starter), mut run: Run) -> Stage {
        let (tries, nonces) = (starter.tries, run.nonces + 1);
        let fresh = || format!("start-{who}-{tries}-{nonces}").into();
        if let Step::Send(index, mut request) = run.bootstrap.next(fresh).unwrap() {
            run.nonces = nonces;
            let to = in_order(&run.servers).nth(index).unwrap();
            self.restore_expected_nonce(world, (who, to), &mut request);
            let now = at(world.tick);
            let reply = world.nodes[to].update(|table| table.apply(now, &request));
            if matches!(reply, Reply::Refused(_)) {
                self.see(Seen::Disturbed);
            }
            (run.bootstrap).on_reply(starter_clock(world.tick), index, &request, &reply);
            if run.bootstrap.next(fresh).unwrap() != Step::Observe {
                return Stage::Running(Box::new(run));
            }
        }
        let fresh = || format!("cluster-{who}-{tries}").into();
        if let Step::AskJoining(nodes) = run.bootstrap.next(fresh).unwrap() {
            let homes = nodes.iter().map(|node| home_of(&node.name));
            let is_asked = !self.scenario.is(Mutant::JoiningNodesIgnored);
            let latest = latest_document(homes.map(|home| &*world.nodes[home]));
            run.bootstrap.on_joining_nodes(latest.filter(|_| is_asked));
        }
        let is_waiting = || matches!(run.bootstrap.next(fresh), Ok(Step::Wait(_)));
        let is_polled = match (self.source(who), self.scenario.loss) {
            _ if self.scenario.is(Mutant::EmptyMemberIgnored) => false,
            (Source::OutdatedForce(_) | Source::UrlsOfEmptyServers(_), _) => is_waiting(),
            // A spare's wait begins with the first observation.
            (_, Some(Loss::OutdatedSpare)) => run.nonces == 0 || is_waiting(),
            _ => false,
        };
        if is_polled {
            self.poll_by_router(world);
        }
        if (self.source(who), tries, run.nonces) == (Source::MeetsFormerPrimary, 1, 0) {
            run.bootstrap
                .learn(earlier_view(Source::MeetsFormerPrimary));
        }
        self.stop_replaced_server(world, &mut run.bootstrap);
        self.observe(world, (who, starter), &mut run);
        match run.bootstrap.next(fresh).unwrap() {
            Step::Adopt(view) => Stage::Over {
                view: self.write(*view),
                first: (run.bootstrap.adopts_first().map(home_of))
                    .filter(|_| !self.scenario.is(Mutant::AddedNodesAdoptFirst)),
            },
            Step::Stop(reason) => {
                self.see(match reason {
                    StopReason::LargerCluster(_) | StopReason::ClocksDisagree(_) => Seen::Refused,
                    StopReason::Superseded => Seen::Disturbed,
                });
                Stage::Idle
            }
            _ => Stage::Running(Box::new(run)),
        }
    }

    /// D12: a router polls the servers during another process's wait. It is the follower or, if there
    /// is none, the first coordinator.
    fn poll_by_router(&self, world: &mut World) {
        let mut sources = self.scenario.sources.iter();
        let Some(who) = sources.position(|it| *it == Source::Follower) else {
            self.read_nodes(world, 0);
            let _ = self.act(world, 0);
            return;
        };
        while self.has_step(world, who) {
            self.start(world, who);
        }
    }

    fn observe(&self, world: &World, (who, starter): (usize, &Starter), run: &mut Run) {
        let data_ages = match self.scenario.mutant {
            Some(Mutant::ShownBefore) => starter.early_data_ages.clone(),
            _ => self.data_ages(world),
        };
        let history = |home: usize| {
            let Reply::PriorState(prior) =
                ask(&world.nodes[home], at(world.tick), &Request::PriorState)
            else {
                panic!("PAST has one reply");
            };
            let data_age = data_ages.get(home).copied().flatten();
            History { prior, data_age }
        };
        let mut histories: Vec<History> = in_order(&run.servers).map(history).collect();
        self.forge(&mut histories);
        if (histories.iter()).any(|history| history.prior.quarantined_for > Some(Duration::ZERO)) {
            self.see(Seen::TakenOver);
        }
        // A slow clock is years behind.
        let hours = self.time_based_epoch(world);
        let today = EPOCH_ORIGIN + Duration::from_secs(3600) * hours;
        let clock = |home: usize| {
            let is_slow = self.scenario.slow_clocks.contains(&home);
            if is_slow { Duration::ZERO } else { today }
        };
        let reports = in_order(&run.servers).zip(&histories);
        let reports = reports.map(|(home, history)| Report {
            history: Some(*history),
            status: self.status_for(world, who, home),
            wall_clock: (!self.scenario.is(Mutant::SlowestClock)).then(|| clock(home)),
        });
        let own_clock = match self.scenario.mutant {
            Some(Mutant::SlowestClock) => run.servers.clone().map(clock).fold(today, Duration::min),
            _ => today,
        };
        let (asked_at, now) = (self.observation_time(world), starter_clock(world.tick));
        (run.bootstrap).observe(asked_at, now, own_clock, reports.collect());
        let is_old = |history: &History| history.data_age > history.prior.quarantined_for;
        if run.bootstrap.is_first()
            && run.bootstrap.wait_deadline().is_some()
            && histories.iter().all(is_old)
        {
            self.see(Seen::Remembered);
        }
    }

    /// Returns each server's data age: how long it has provably lost no data.
    fn data_ages(&self, world: &World) -> Vec<Option<Duration>> {
        let memories = world.memories.iter();
        memories
            .map(|it| it.shown(&self.scenario, world.tick))
            .collect()
    }

    /// Alters the servers' histories as the scenario's mutant does.
    fn forge(&self, histories: &mut [History]) {
        let quarantined = histories.iter().map(|it| it.prior.quarantined_for).max();
        let oldest = histories.iter().map(|it| it.data_age).max();
        for History { prior, data_age } in histories {
            match self.scenario.mutant {
                Some(Mutant::LongestQuarantineCounts) => {
                    prior.quarantined_for = quarantined.flatten()
                }
                Some(Mutant::LongestMemoryCounts) => *data_age = oldest.flatten(),
                Some(Mutant::AcceptedEpochForgotten) => prior.epoch = self.first.id().epoch,
                Some(Mutant::MemoryOfServed) => {
                    prior.quarantined_for = prior.quarantined_for.max(*data_age);
                }
                _ => {}
            }
        }
    }

    /// Returns a server's status as a starter sees it. A mutant ignores other starters' records.
    fn status_for(&self, world: &World, who: usize, home: usize) -> NodeStatus {
        let mut status = faults::status(&world.nodes[home]);
        if self.scenario.is(Mutant::RecordIgnored)
            && self.source(who) != Source::Memory
            && let Some(nonce) = &mut status.nonce
            && nonce.contains('~')
            && !nonce.starts_with(&format!("start-{who}-"))
        {
            *nonce = format!("{}-new", nonce.replace('~', "_")).into();
        }
        if self.scenario.is(Mutant::RivalRecordFollowed)
            && self.source(who) == Source::Follower
            && let Some(rival) = status.nonce.as_ref().and_then(|it| it.strip_suffix("-new"))
        {
            let epoch = format!("~{}~", self.first.id().epoch);
            status.nonce = Some(rival.replacen("~0~", &epoch, 1).into());
        }
        if self.scenario.is(Mutant::FailbackIgnored) && was_bypassed(&status) {
            status.nonce = Some("unmarked".into());
        }
        self.disguise_spare(&mut status);
        status
    }

    /// Undoes [`status_for`](Self::status_for) in a request.
    fn restore_expected_nonce(
        &self,
        world: &World,
        (who, to): (usize, usize),
        request: &mut Request,
    ) {
        if let Request::Quarantine { expected_nonce, .. }
        | Request::QuarantineWithView { expected_nonce, .. } = request
            && *expected_nonce == self.status_for(world, who, to).nonce
        {
            *expected_nonce = faults::status(&world.nodes[to]).nonce;
        }
    }

    fn write(&self, mut view: View) -> Arc<View> {
        if self.scenario.is(Mutant::BootstrapBelow) {
            view = View::stable(1, view.topology().clone(), &view.nonces()).unwrap();
        }
        let view = Arc::new(view);
        self.library.store_document(&view);
        view
    }

    /// Whether `to` would adopt what the starter has written.
    pub(crate) fn would_follow(&self, world: &World, who: usize, to: usize) -> bool {
        let Stage::Over { view, first } = &world.starters[who].stage else {
            return false;
        };
        let has_adopted = |home: usize| faults::served(&world.nodes[home]) == Some(view.id());
        first.is_none_or(|first| first == to || has_adopted(first))
            && faults::would_adopt(&self.scenario, &faults::status(&world.nodes[to]), view, to)
    }

    /// A member adopts the view that the starter has written. Two views of one epoch
    /// must not be served, so it counts as decided from now on.
    pub(crate) fn follow(&self, world: &mut World, who: usize, to: usize) {
        let Some(view) = world.starters[who].written().cloned() else {
            return;
        };
        if self.lowers_epoch(world, &view) {
            world.record_violation(Claim::FenceOrder, &self.scenario);
        }
        self.decide(world, &view);
        let node = member(&view, to).unwrap();
        world.nodes[home(&view, node)]
            .update(|table| faults::adopt_as(&self.scenario, table, &view, node));
    }
}
