//! Starters: the driver around [`NewStart`].
//!
//! Each step is atomic: an observation that most members lost their data; the
//! quarantine of one member, with the last of which all report what they remember;
//! the final status check, after which the view is written. Each member may adopt
//! the written view at any time.
//!
//! Newcomers are processes that remember no cluster. They begin where no member serves,
//! and ask the members what they show of their past.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use ringlock_proto::membership::new_start::{NewStart, START_LEAP, VoteOutlook, vote_outlook};
use ringlock_proto::membership::view::{Nonces, View};
use ringlock_proto::node::message::{NodeStatus, PriorState, Reply, Request};
use ringlock_proto::time::Instant;

use crate::cluster::{Plan, home, member, name};
use crate::cow::Shared;
use crate::faults;
use crate::properties::Seen;
use crate::scenario::{Change, Mutant, at};
use crate::world::{Explored, World};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Starter {
    /// Attempts started.
    tries: u8,
    /// What the members showed before they were quarantined, where a mutant believes it.
    shown: Vec<Option<Duration>>,
    stage: Stage,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Stage {
    Idle,
    /// The number of members quarantined so far, and the states they were seen in.
    Stopping(NewStart, Vec<NodeStatus>, usize),
    Waiting(NewStart),
    Over(Arc<View>),
}

/// The reading of a starter's clock. It runs ahead of the nodes' by the margin of a
/// wait, even where the nodes measured a part of the wait.
fn starter_clock(tick: u8) -> Instant {
    at(tick) + Duration::from_millis(90) * u32::from(tick)
}

impl Starter {
    pub(crate) fn new() -> Self {
        Self {
            tries: 0,
            shown: Vec::new(),
            stage: Stage::Idle,
        }
    }

    /// The view that it has written.
    pub(crate) fn written(&self) -> Option<&Arc<View>> {
        match &self.stage {
            Stage::Over(view) => Some(view),
            _ => None,
        }
    }
}

/// The newest view that a node serves, or the first where none serves one.
fn newest(model: &Explored, world: &World) -> Arc<View> {
    let served = world.nodes.iter().filter_map(|table| faults::served(table));
    let newest = served.max();
    newest.map_or_else(|| Arc::clone(&model.first), |id| model.library.find(id))
}

impl Explored {
    /// Whether a starter may take a step.
    pub(crate) fn may_start(&self, world: &World, who: usize) -> bool {
        let starter = &world.starters[who];
        match &starter.stage {
            Stage::Idle => starter.tries < self.scenario.starters[who] && self.is_lost(world),
            Stage::Stopping(..) => true,
            Stage::Waiting(start) => {
                let early = self.scenario.is(Mutant::ShortNewStartWait);
                starter_clock(world.tick + u8::from(early)) >= start.due()
            }
            Stage::Over(_) => false,
        }
    }

    /// The nodes that starters know. An owner that is cut off is in no configuration.
    fn configured(&self, world: &World) -> Range<usize> {
        let is_cut_off = matches!(self.scenario.change, Change::Force { .. });
        usize::from(is_cut_off)..world.nodes.len()
    }

    fn statuses(&self, world: &World) -> Vec<NodeStatus> {
        let nodes = &world.nodes[self.configured(world)];
        nodes.iter().map(|table| faults::status(table)).collect()
    }

    fn is_lost(&self, world: &World) -> bool {
        if self.scenario.newcomers {
            let mut nodes = world.nodes[self.configured(world)].iter();
            return nodes.all(|table| faults::served(table).is_none());
        }
        let view = newest(self, world);
        let statuses: Vec<NodeStatus> = world.nodes.iter().map(|it| faults::status(it)).collect();
        let status = |name: &str| Some(&statuses[crate::cluster::home_of(name)]);
        vote_outlook(&view, status) == VoteOutlook::StartsAnew
    }

    /// The starter's next step.
    pub(crate) fn start(&self, world: &mut World, who: usize) {
        let mut starter = (*world.starters[who]).clone();
        starter.stage = match starter.stage {
            Stage::Idle => {
                starter.tries += 1;
                let statuses = self.statuses(world);
                if self.scenario.is(Mutant::ShownBefore) {
                    starter.shown = self.shown(world);
                }
                let tries = starter.tries;
                let nonce = |node: usize| format!("start-{who}-{tries}-{node}").into();
                let nonces = (0..statuses.len()).map(nonce).collect();
                let span = self.first.longest_ttl();
                // A router remembers the view that it has used, and its members.
                let known = world.decided.last().unwrap().id().epoch;
                let (lease, least) = if self.scenario.newcomers {
                    (self.first.longest_view_lease(), 1)
                } else if self.scenario.is(Mutant::NewStartBelow) {
                    (Duration::ZERO, 1)
                } else {
                    (Duration::ZERO, known + START_LEAP)
                };
                let start = NewStart::new(nonces, (span, lease), least);
                Stage::Stopping(start, statuses, 0)
            }
            Stage::Stopping(start, statuses, stopped) => {
                self.stop_one(world, start, (statuses, stopped), &starter.shown)
            }
            Stage::Waiting(start) => self.write(world, &start),
            over @ Stage::Over(_) => over,
        };
        world.starters[who] = Shared::new(starter);
    }

    fn stop_one(
        &self,
        world: &mut World,
        mut start: NewStart,
        (statuses, stopped): (Vec<NodeStatus>, usize),
        shown_before: &[Option<Duration>],
    ) -> Stage {
        let now = at(world.tick);
        // The order is the same for all starters. The owner of the key comes
        // last: it may continue to serve while the others wait.
        let member = statuses.len() - 1 - stopped;
        let request = start.quarantine(member, &statuses[member]);
        let configured = self.configured(world);
        let reply =
            world.nodes[configured.start + member].update(|table| table.apply(now, &request));
        if reply != Reply::Done {
            self.see(Seen::Disturbed);
            return Stage::Idle;
        }
        if stopped + 1 < statuses.len() {
            return Stage::Stopping(start, statuses, stopped + 1);
        }
        let mut pasts: Vec<PriorState> = (world.nodes[configured].iter())
            .map(
                |table| match (**table).clone().apply(now, &Request::PriorState) {
                    Reply::PriorState(past) => past,
                    other => panic!("{other:?}"),
                },
            )
            .collect();
        if self.scenario.is(Mutant::LongestQuarantineCounts) {
            let longest = pasts.iter().map(|past| past.quarantined_for).max();
            for past in &mut pasts {
                past.quarantined_for = longest.flatten();
            }
        }
        if pasts
            .iter()
            .any(|past| past.quarantined_for > Some(Duration::ZERO))
        {
            self.see(Seen::TakenOver);
        }
        if self.scenario.is(Mutant::NewStartBelow) {
            pasts.iter_mut().for_each(|past| past.epoch = 0);
        }
        let now = starter_clock(world.tick);
        if self.scenario.newcomers {
            let shown = match self.scenario.is(Mutant::ShownBefore) {
                true => shown_before.to_vec(),
                false => self.shown(world),
            };
            self.recall(&mut start, now, pasts, shown);
        } else {
            start.heard(now, &pasts);
        }
        Stage::Waiting(start)
    }

    /// What each configured node shows of its past.
    fn shown(&self, world: &World) -> Vec<Option<Duration>> {
        let memories = &world.memories[self.configured(world)];
        let shown = memories
            .iter()
            .map(|it| it.shown(&self.scenario, world.tick));
        shown.collect()
    }

    /// A newcomer hears what the members remember, and what they show.
    fn recall(
        &self,
        start: &mut NewStart,
        now: Instant,
        mut pasts: Vec<PriorState>,
        mut shown: Vec<Option<Duration>>,
    ) {
        if self.scenario.is(Mutant::LongestMemoryCounts) {
            let longest = shown.iter().max().copied().flatten();
            shown.fill(longest);
        }
        if self.scenario.is(Mutant::MemoryOfServed) {
            for (past, shown) in pasts.iter_mut().zip(&shown) {
                past.quarantined_for = past.quarantined_for.max(*shown);
            }
        }
        start.heard(now, &pasts);
        let due = start.due();
        start.recalled(now, &pasts, &shown);
        if start.due() < due {
            self.see(Seen::Remembered);
        }
    }

    fn write(&self, world: &World, start: &NewStart) -> Stage {
        let statuses = self.statuses(world).into_iter().map(Some);
        let statuses: Vec<_> = statuses.collect();
        if !start.is_undisturbed(&statuses) {
            self.see(Seen::Disturbed);
            return Stage::Idle;
        }
        let nonces: Nonces = (start.nonces().iter().enumerate())
            .map(|(member, nonce)| {
                let home = self.configured(world).start + member;
                (name(home).into(), Arc::clone(nonce))
            })
            .collect();
        let configured = self.configured(world);
        let plan = Plan {
            nodes: (configured.start, configured.end),
            ..self.scenario.plan()
        };
        let epoch = match self.scenario.newcomers && start.is_first() {
            // The clients of a first view remember no cluster either. Those of the model
            // do, and learn of higher epochs only.
            true => world.decided.last().unwrap().id().epoch + 1,
            false => start.epoch(),
        };
        let view = Arc::new(View::stable(epoch, plan.topology(), &nonces).unwrap());
        self.library.shelve(&view);
        Stage::Over(view)
    }

    /// Whether `to` would adopt what the starter has written.
    pub(crate) fn would_follow(&self, world: &World, who: usize, to: usize) -> bool {
        let written = world.starters[who].written();
        written.is_some_and(|view| {
            faults::would_adopt(&self.scenario, &faults::status(&world.nodes[to]), view, to)
        })
    }

    /// A member adopts the view that the starter has written. Two views of one epoch
    /// must not be served, so it counts as decided from now on.
    pub(crate) fn follow(&self, world: &mut World, who: usize, to: usize) {
        let Some(view) = world.starters[who].written().cloned() else {
            return;
        };
        self.decide(world, &view);
        let node = member(&view, to).unwrap();
        world.nodes[home(&view, node)]
            .update(|table| faults::adopt_as(&self.scenario, table, &view, node));
    }
}
