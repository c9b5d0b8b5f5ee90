//! Runs the production recovery decision for a starter. A mutant alters its input or its result.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use ringlock_proto::membership::bootstrap::Goal;
use ringlock_proto::membership::decision::{
    self, Blocker, Caller, Decision, Document, ForceRequest, Knowledge, Observation, Start,
    conclude,
};
use ringlock_proto::membership::identity::{AliasEvidence, rejects_alias};
use ringlock_proto::membership::quarantine_record::QuarantineRecord;
use ringlock_proto::membership::view::View;
use ringlock_proto::node::lock_table::LockTable;
use ringlock_proto::node::message::{
    NodeError, NodeErrorKind, NodeState, NodeStatus, Reply, Request,
};

use crate::engine::bootstrap::latest_document;
use crate::engine::cluster::earlier_view;
use crate::engine::cluster::earlier_view_of;
use crate::engine::cluster::nodes;
use crate::engine::cluster::nth_epoch;
use crate::engine::cluster::{Plan, home_of, member, name};
use crate::engine::faults::{self, ask};
use crate::engine::properties::Seen;
use crate::engine::scenario::{Change, Mutant, SecondAddress, Source, at};
use crate::engine::world::{Explored, World};

/// The input of a decision, apart from the world's servers.
pub(crate) struct Process {
    known: Knowledge,
    caller: Caller,
    /// The servers that are not abandoned.
    reachable: Range<usize>,
    /// A configured server that is not among the world's nodes.
    pub(crate) extra_seed: Option<Observation>,
}

impl Process {
    pub(crate) fn connecting(plan: Plan, is_file: bool) -> Self {
        let source = if is_file {
            decision::Source::File
        } else {
            decision::Source::Urls
        };
        let mut known = Knowledge::new(plan.topology(), source);
        known.awaits_slow_nodes = true;
        Self {
            known,
            caller: Caller::Connecting,
            reachable: 0..usize::MAX,
            extra_seed: None,
        }
    }

    fn for_force(plan: Plan) -> Self {
        let mut process = Self::connecting(plan, true);
        (process.known.is_for_force, process.reachable) = (true, plan.homes());
        process
    }

    fn remembering(mut self, view: Option<&Arc<View>>) -> Self {
        self.known = self.known.with_view(view.cloned());
        self
    }

    fn running(view: impl Into<Arc<View>>, urls: Plan, was_confirmed: bool) -> Self {
        let caller = Caller::Running {
            was_confirmed,
            is_bootstrapping: false,
        };
        Self {
            caller,
            ..Self::connecting(urls, false).remembering(Some(&view.into()))
        }
    }

    /// A router whose URLs are those of its confirmed `view`.
    fn router(view: impl Into<Arc<View>>) -> Self {
        let view = view.into();
        let mut process = Self::running(Arc::clone(&view), nodes(0..1), true);
        process.known.configured = view.topology().clone();
        process
    }

    /// A force of `view` that continues with `plan`, and abandons the members outside `kept`.
    fn force(view: impl Into<Arc<View>>, plan: Plan, kept: Range<usize>) -> Self {
        let view = view.into();
        let abandoned = view
            .members()
            .map(|it| it.name.clone())
            .filter(|it| !kept.contains(&home_of(it)));
        let request = ForceRequest {
            abandoned: abandoned.collect(),
            permit_prefixes: Vec::new(),
            remaining: Some(plan.topology()),
        };
        Self {
            caller: Caller::Force(request.into()),
            reachable: kept,
            ..Self::for_force(plan).remembering(Some(&view))
        }
    }
}

pub(crate) fn observation(
    name: &str,
    status: Result<NodeStatus, NodeErrorKind>,
    view: Option<Arc<View>>,
) -> Observation {
    // The model's servers share their incarnations, which would make them look like one server.
    let own = |incarnation| format!("{name}/{incarnation}").into();
    let status = status.map(|it| NodeStatus {
        stamped: it.stamped.map(own),
        incarnation: own(it.incarnation),
        ..it
    });
    Observation {
        name: name.into(),
        address: name.into(),
        status: status.map_err(|kind| NodeError::new(kind, "no reply")),
        document: view.map_or(Document::Missing, Document::View).into(),
    }
}

impl Explored {
    /// Returns the decision of a router that has `view`, and reaches all of these `nodes`.
    pub(crate) fn router_decision(&self, nodes: &[LockTable], view: Arc<View>) -> Decision {
        let observe = |(home, node)| {
            let stored = latest_document(std::iter::once(node)).map(Into::into);
            observation(name(home), Ok(faults::status(node)), stored)
        };
        let servers: Vec<_> = nodes.iter().enumerate().map(observe).collect();
        let Process { known, caller, .. } = Process::router(view);
        let configured = known
            .configured
            .nodes
            .iter()
            .map(|it| servers[home_of(&it.name)].clone());
        conclude(configured.collect(), &servers, &mut known.clone(), &caller).0
    }

    /// Returns the goal and the servers of a starter's bootstrap; `None` if it decides otherwise.
    pub(crate) fn goal(&self, world: &World, who: usize) -> Option<(Goal, Range<usize>)> {
        let process = self.process(world, self.source(who))?;
        let Decision::Bootstrap(mut start) = self.decision(world, &process) else {
            return None;
        };
        self.mutate(&mut start, &process);
        let homes = start.servers.iter().map(|(name, _)| home_of(name));
        let servers = homes.clone().min()?..homes.max()? + 1;
        Some((start.goal, servers))
    }

    /// Returns the process of `source`, if the scenario lets it run now.
    fn process(&self, world: &World, source: Source) -> Option<Process> {
        let (real, newest) = (self.scenario.plan(), world.decided.last()?);
        let stored = |plan: Plan| latest_document(world.nodes[plan.homes()].iter().map(|it| &**it));
        let remembered = |view| (!self.scenario.is(Mutant::ViewForgotten)).then_some(view);
        let if_empty = |plan: Plan, process| world.are_empty(plan.homes()).then_some(process);
        match source {
            Source::Memory if self.scenario.is(Mutant::HigherEpochPreferred) => {
                Some(Process::router(stored(real)?))
            }
            Source::Memory | Source::Follower | Source::DyingLeader => {
                Some(Process::router(Arc::clone(newest)))
            }
            Source::EarlierCluster
            | Source::EarlierClusterWithoutWait
            | Source::EarlierSameCluster => Some(Process::router(earlier_view(source))),
            Source::OutdatedView(plan) => stored(real)
                .is_none()
                .then(|| Process::running(earlier_view_of(plan), real, false)),
            Source::File(plan) | Source::Urls(plan) => {
                // D12: an outdated configuration meets a server that has some state.
                let is_outdated = plan.max_ttl < real.max_ttl
                    || real.homes().any(|it| !plan.homes().contains(&it));
                (!is_outdated || !world.are_empty(plan.homes()))
                    .then(|| Process::connecting(plan, source == Source::File(plan)))
            }
            Source::UrlsOfEmptyServers(plan) => if_empty(plan, Process::connecting(plan, false)),
            Source::FileAfterReading(plan) => {
                Some(Process::connecting(plan, true).remembering(remembered(&self.first)))
            }
            Source::ReferredAfterReading(plan) => {
                let process = Process::connecting(plan, true).remembering(remembered(newest));
                if_empty(
                    plan,
                    Process {
                        extra_seed: Some(referral(plan)),
                        ..process
                    },
                )
            }
            Source::TwoAddresses(second) => self.with_second_address(world, second),
            Source::Force(plan) => {
                // F1: where the abandoned nodes return, they have been emptied.
                let is_down =
                    world.losses == self.scenario.losses && world.are_empty(0..plan.nodes.0);
                (self.scenario.loss.is_none() || is_down)
                    .then(|| Process::force(Arc::clone(newest), plan, plan.homes()))
            }
            Source::ForceByCommand(plan) => self.force_by_command(world, plan),
            Source::ForceWithoutView(plan) => if_empty(plan, Process::for_force(plan)),
            Source::OutdatedForce(plan) => {
                let view = earlier_view_of(nodes(plan.nodes.0..plan.nodes.1 + 1));
                if_empty(plan, Process::force(view, plan, plan.homes()))
            }
            Source::ForceInChange(plan) => newest
                .next()
                .map(|_| Process::force(Arc::clone(newest), plan, 0..plan.nodes.1)),
            Source::ForceWithNewerFile(plan) => Some(self.force_with_newer_file(plan)),
        }
    }

    /// Connects to the nodes of `plan`, and abandons the other members of the first view.
    fn force_by_command(&self, world: &World, plan: Plan) -> Option<Process> {
        // F3: these nodes can vote until one of them restarts.
        plan.homes()
            .find(|&it| faults::status(&world.nodes[it]).standing() == NodeState::Absent)?;
        let mut connecting = Process::for_force(plan);
        (connecting.known.may_bootstrap, connecting.known.source) = (false, decision::Source::Urls);
        let Decision::Join(view) = self.decision(world, &connecting) else {
            return None;
        };
        Some(Process::force(Arc::clone(&self.first), plan, plan.homes()).remembering(Some(&view)))
    }

    fn force_with_newer_file(&self, plan: Plan) -> Process {
        let view = earlier_view_of(nodes(self.scenario.plan().homes()));
        let mut process = Process::force(view, nodes(plan.homes()), plan.homes());
        if !self.scenario.is(Mutant::ConfiguredTimesIgnored) {
            process.known.configured = plan.topology();
        }
        process
    }

    fn decision(&self, world: &World, process: &Process) -> Decision {
        let servers: Vec<_> = (0..world.nodes.len())
            .map(|home| self.observed(world, process, home))
            .collect();
        let listed = process
            .known
            .configured
            .nodes
            .iter()
            .map(|it| servers[home_of(&it.name)].clone());
        let mut configured: Vec<_> = listed.chain(process.extra_seed.clone()).collect();
        configured
            .retain(|it| it.status.is_ok() || !self.scenario.is(Mutant::UnreachableNodesIgnored));
        let (decision, _) = conclude(
            configured,
            &servers,
            &mut process.known.clone(),
            &process.caller,
        );
        if matches!(
            decision,
            Decision::Refuse(_) | Decision::Wait(Blocker::Silent { .. })
        ) {
            self.see(Seen::Refused);
        }
        decision
    }

    fn observed(&self, world: &World, process: &Process, home: usize) -> Observation {
        let (scenario, known) = (&self.scenario, &process.known);
        if scenario.hidden_from_starters.contains(&home) || !process.reachable.contains(&home) {
            return observation(name(home), Err(NodeErrorKind::Timeout), None);
        }
        let is_configured = known
            .configured
            .nodes
            .iter()
            .any(|it| it.name == name(home));
        if scenario.is(Mutant::JoiningNodesIgnored) && !is_configured {
            return observation(
                name(home),
                Ok(faults::status(&LockTable::new("unasked"))),
                None,
            );
        }
        let mut status = faults::status(&world.nodes[home]);
        if scenario.is(Mutant::RemainingNodesUncounted)
            && let Some(mut record) = QuarantineRecord::from_status(&status)
        {
            record.requirements.members = known.configured.nodes.len();
            status.nonce = Some(record.to_nonce("uncounted"));
        }
        let Reply::Document(document) = ask(&world.nodes[home], at(0), &Request::Document) else {
            panic!("DOCUMENT has one reply")
        };
        let is_read = |view: &Arc<View>| match scenario.mutant {
            Some(Mutant::ForeignViewIgnored) => known
                .latest
                .as_ref()
                .is_none_or(|it| it.cluster() == view.cluster()),
            _ if status.served().is_some() => true,
            Some(Mutant::StoredViewIgnored | Mutant::RecordIgnored) => false,
            // The operator of these scenarios runs an earlier version, which keeps no document.
            _ => !matches!(scenario.change, Change::Force { .. }),
        };
        let view = document.map(|it| self.library.stored(&it)).filter(is_read);
        observation(name(home), Ok(status), view)
    }

    fn mutate(&self, Start { goal, servers, .. }: &mut Start, process: &Process) {
        let (wait, configured) = (&mut goal.requirements.wait, &process.known.configured);
        match (self.scenario.mutant, &goal.known_view) {
            (Some(Mutant::NoViewLeaseInFirstStart), None) => *wait = configured.max_ttl(),
            (Some(Mutant::NoViewLeaseInRestart | Mutant::ShortBootstrapWait), Some(view)) => {
                *wait = view.longest_ttl()
            }
            (Some(Mutant::OwnSettingApplies), _) => {
                *wait = Goal::first(configured.clone(), true, false)
                    .requirements
                    .wait
            }
            (Some(Mutant::ConfiguredNodesIgnored), Some(view)) => {
                *goal = Goal::restart(view, Duration::ZERO)
            }
            (Some(Mutant::StricterViewOverwritten), _) => goal.keep_view_on.clear(),
            (Some(Mutant::JoiningNodesIgnored), Some(view)) => {
                servers.truncate(view.acceptors().len())
            }
            (Some(Mutant::OnlyMembersAwaited), Some(view)) => servers.truncate(view.len()),
            (Some(Mutant::LeavingNodesIgnored), _) if goal.requirements.is_forced => {
                servers.retain(|(name, _)| goal.topology.nodes.iter().any(|it| it.name == **name))
            }
            _ => {}
        }
    }
}

/// Returns a retired node that serves a view with `plan` and an earlier cluster name.
fn referral(plan: Plan) -> Observation {
    let view = View::stable(
        nth_epoch(1),
        plan.topology().named("earlier"),
        &earlier_view_of(plan).nonces(),
    )
    .unwrap();
    let status = NodeStatus {
        serving: Some(view.id()),
        nonce: Some("unlisted".into()),
        stamped: Some("run-1".into()),
        incarnation: "run-1".into(),
    };
    observation("retired", Ok(status), Some(view.into()))
}

impl Explored {
    /// Returns a process that reaches the empty server. `None` if it uses the `second` address instead.
    pub(crate) fn with_second_address(
        &self,
        world: &World,
        second: SecondAddress,
    ) -> Option<Process> {
        let view = &self.first;
        let owner = faults::status(&world.replaced.as_ref()?.0);
        let statuses: Vec<_> = world.nodes.iter().map(|it| faults::status(it)).collect();
        let mut process = Process::connecting(self.scenario.plan(), false);
        let is_refused = match second {
            SecondAddress::InView => {
                let (node, evidence) = (member(view, 0)?, AliasEvidence::None);
                let at_alias = statuses.first();
                rejects_alias(view, node, at_alias, Ok(&owner), evidence)
                    && !self.scenario.is(Mutant::AliasTrusted)
            }
            SecondAddress::OtherPassword => {
                let error = match self.scenario.mutant {
                    Some(Mutant::RefusalTakenForSilence) => NodeErrorKind::Unreachable,
                    _ => NodeErrorKind::Denied,
                };
                let (node, evidence) = (member(view, 0)?, AliasEvidence::OfOtherNode);
                rejects_alias(view, node, statuses.first(), Err(error), evidence)
            }
            SecondAddress::Slow | SecondAddress::Busy => {
                let reply = if second == SecondAddress::Slow {
                    Ok(owner)
                } else {
                    Err(NodeErrorKind::Overloaded)
                };
                process.extra_seed = (!self.scenario.is(Mutant::NonMembersSkipped))
                    .then(|| observation("new", reply, Some(view.clone())));
                false
            }
        };
        if is_refused {
            self.see(Seen::Refused);
            return None;
        }
        Some(process)
    }
}
