//! Starters: processes that drive a [`Bootstrap`].
//!
//! Each step is atomic: an observation of all servers, or one request with the observation that
//! it calls for. A starter may pause between any two steps. Each member may adopt the view that a
//! starter has written at any time.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use ringlock_proto::membership::bootstrap::{Bootstrap, History, Report, Step, StopReason};
use ringlock_proto::membership::former_primary::was_stopped;
use ringlock_proto::membership::identity::stored_view;
use ringlock_proto::membership::quarantine_record::QuarantineRecord;
use ringlock_proto::membership::token_clock;
use ringlock_proto::membership::view::View;
use ringlock_proto::node::lock_table::LockTable;
use ringlock_proto::node::message::{NodeStatus, Reply, Request};
use ringlock_proto::time::Instant;

use crate::engine::cluster::{home, home_of, member, name, nth_epoch};
use crate::engine::cow::Shared;
use crate::engine::faults::{self, ask};
use crate::engine::properties::{Claim, Seen};
use crate::engine::scenario::{Loss, Mutant, Source, at, span, starter_clock};
use crate::engine::world::{Explored, World};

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
    pub(crate) fn source(&self, who: usize) -> Source {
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

    /// The starter's next step.
    pub(crate) fn start(&self, world: &mut World, who: usize) {
        let mut starter = (*world.starters[who]).clone();
        starter.stage = match std::mem::replace(&mut starter.stage, Stage::Idle) {
            Stage::Idle => {
                starter.tries += 1;
                self.stop_replaced_server(world);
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
        let today = self.wall_clock(world);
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
        if self.scenario.is(Mutant::FailbackIgnored) && was_stopped(&status) {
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
            view = View::stable(nth_epoch(1), view.topology().clone(), &view.nonces()).unwrap();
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

impl Explored {
    /// Whether the scenario's mutant keeps coordinators from acting on a server with `status`.
    pub(crate) fn keeps_forced_record(&self, status: &NodeStatus) -> bool {
        self.scenario.is(Mutant::ForcedRecordKept) && has_forced_record(status)
    }
}

fn has_forced_record(status: &NodeStatus) -> bool {
    QuarantineRecord::from_status(status).is_some_and(|it| it.requirements.is_forced)
}

impl Explored {
    /// Returns the Unix time, whose epoch and fences exceed all earlier ones (D13) except raised ones.
    fn wall_clock(&self, world: &World) -> Duration {
        let passed = world.decided.last().filter(|_| !self.scenario.raises);
        let seconds = passed
            .unwrap_or(&self.first)
            .id()
            .epoch
            .saturating_sub(nth_epoch(0))
            + 2;
        token_clock::time_of(token_clock::ORIGIN) + Duration::from_secs(seconds.into())
    }

    /// Whether fences decrease if a bootstrap installs `view`. The model's clients never use a lower
    /// epoch, but new processes would.
    pub(crate) fn lowers_epoch(&self, world: &World, view: &View) -> bool {
        let epoch = view.id().epoch;
        let mut earlier = world
            .decided
            .iter()
            .filter(|it| it.cluster() != view.cluster());
        !world.fences.are_none() && epoch <= self.first.id().epoch
            || self.scenario.raises && earlier.any(|it| it.id().epoch >= epoch)
    }
}
