//! Whether a cluster can be brought to a stable state, whatever has happened to it.

use std::sync::Arc;
use std::time::Duration;

use ringlock_proto::membership::bootstrap::{Bootstrap, History, Report, Step};
use ringlock_proto::membership::decision::Decision;
use ringlock_proto::membership::paxos::{BallotOutcome, Proposal, Proposer};
use ringlock_proto::membership::transition::{Action, Goal, Transition};
use ringlock_proto::membership::view::View;
use ringlock_proto::node::lock_table::LockTable;
use ringlock_proto::node::message::Ballot;

use crate::engine::cluster::{home, home_of, key, name};
use crate::engine::cow::digest;
use crate::engine::faults;
use crate::engine::mutations;
use crate::engine::scenario::{Mutant, at};
use crate::engine::world::{Explored, World};

/// Steps within which an undisturbed coordinator must reach that state.
const MAX_RECOVERY_STEPS: usize = 40;

impl Explored {
    /// Whether an undisturbed coordinator that reaches every node fails to readmit members that
    /// lost their data, to finish or roll back the current change, and to make every member serve
    /// the result.
    pub(crate) fn is_stuck(&self, world: &World) -> bool {
        let mut nodes: Vec<LockTable> = world.nodes.iter().map(|node| (**node).clone()).collect();
        nodes.iter_mut().for_each(|node| node.delete(&key()));
        let hash = digest(&(&nodes, &world.decided));
        if let Some(&is_stuck) = self.rescued.lock().get(&hash) {
            return is_stuck;
        }
        let known = world.decided.last().unwrap().id().epoch;
        let is_stuck = [Way::On, Way::Back]
            .into_iter()
            .any(|way| !Recovery::new(self, nodes.clone(), known, way).succeeds());
        self.rescued.lock().insert(hash, is_stuck);
        is_stuck
    }
}

#[derive(Clone, Copy)]
enum Way {
    On,
    Back,
}

struct Recovery<'a> {
    model: &'a Explored,
    nodes: Vec<LockTable>,
    transition: Transition,
    way: Way,
    round: u32,
    nonces: u32,
    /// The highest epoch that was ever decided.
    known: u32,
}

impl<'a> Recovery<'a> {
    fn new(model: &'a Explored, nodes: Vec<LockTable>, known: u32, way: Way) -> Self {
        let served = nodes.iter().filter_map(faults::served).max();
        let view = served.map_or_else(|| Arc::clone(&model.first), |id| model.library.find(id));
        Self {
            model,
            nodes,
            transition: Transition::new(goal(&view, way), view),
            way,
            round: 0,
            nonces: 0,
            known,
        }
    }

    fn succeeds(mut self) -> bool {
        self.start_again();
        let mut now = mutations::coordinator_clock(0);
        for _ in 0..MAX_RECOVERY_STEPS {
            for name in self.transition.nodes_to_poll() {
                let status = faults::status(&self.nodes[home_of(&name)]);
                self.transition.on_status(now, &name, Some(status));
            }
            let nonces = &mut self.nonces;
            let next = self.transition.next(now, || {
                *nonces += 1;
                format!("nonce-rescue-{nonces}").into()
            });
            match next.unwrap() {
                Action::Send(requests) => {
                    for (name, request) in requests {
                        let _ = self.nodes[home_of(&name)].apply(at(0), &request);
                    }
                }
                Action::Propose(view) => self.vote(*view),
                Action::Wait { until, .. } => now = until,
                Action::Done => {
                    let view = Arc::clone(self.transition.view());
                    if view.next().is_none() {
                        return self.is_served(&view);
                    }
                    self.transition = Transition::new(goal(&view, self.way), view);
                }
                Action::Blocked(_) | Action::Superseded => return false,
            }
            now = now + Duration::from_millis(1);
        }
        false
    }

    /// Does what a router would decide to: joins the latest view, or bootstraps the cluster step by step.
    fn start_again(&mut self) {
        let view = Arc::clone(self.transition.view());
        let start = match self.model.router_decision(&self.nodes, view) {
            Decision::Bootstrap(start) => start,
            // T10: a later view may be stored on a server, although none serves it yet.
            Decision::Join(view) => {
                self.transition = Transition::new(goal(&view, self.way), view);
                return;
            }
            _ => return,
        };
        if self.model.scenario.is(Mutant::NoBootstrap) {
            return;
        }
        let homes: Vec<usize> = start
            .servers
            .iter()
            .map(|(name, _)| home_of(name))
            .collect();
        let mut goal = start.goal;
        goal.requirements.epoch = self.known;
        let servers = homes
            .iter()
            .map(|&home| (name(home).into(), faults::status(&self.nodes[home])));
        let bootstrap = Bootstrap::new(goal, servers, at(0), Duration::ZERO, 99);
        let Some(next) = self.bootstrap(bootstrap, &homes) else {
            return;
        };
        for home in next.members().map(|node| home_of(&node.name)) {
            faults::adopt(&mut self.nodes[home], &next, home);
        }
        let next = Arc::new(next);
        self.model.library.store_document(&next);
        self.transition = Transition::new(self::goal(&next, self.way), next);
    }

    /// Runs an undisturbed bootstrap, and returns its view.
    fn bootstrap(&mut self, mut bootstrap: Bootstrap, homes: &[usize]) -> Option<View> {
        let mut now = at(0);
        for step in 0..MAX_RECOVERY_STEPS {
            match bootstrap
                .next(|| format!("nonce-rescue-start-{step}").into())
                .unwrap()
            {
                Step::Send(index, request) => {
                    let reply = self.nodes[homes[index]].apply(at(0), &request);
                    bootstrap.on_reply(now, index, &request, &reply);
                    continue;
                }
                Step::Observe => {}
                // This starter knows the latest view already.
                Step::AskJoining(_) => bootstrap.on_joining_nodes(None),
                Step::Wait(until) => now = until,
                Step::Adopt(view) => return Some(*view),
                Step::Stop(_) => return None,
            }
            let report = |&home: &usize| Report {
                history: Some(History::default()),
                status: faults::status(&self.nodes[home]),
                wall_clock: None,
            };
            bootstrap.observe(now, now, Duration::ZERO, homes.iter().map(report).collect());
        }
        None
    }

    fn vote(&mut self, proposal: View) {
        self.round += 1;
        let ballot = Ballot {
            round: self.round,
            proposer: 99,
        };
        self.model
            .library
            .store_document(&Arc::new(proposal.clone()));
        let paper = Proposal {
            view: proposal.id(),
            document: Arc::clone(proposal.document()),
        };
        let view = Arc::clone(self.transition.view());
        let mut decision = Proposer::new(view.id(), view.acceptors(), ballot, paper);
        let mut call = decision.start();
        while let Some(request) = call.ask.take() {
            for node in view.acceptors() {
                let table = &mut self.nodes[home(&view, node)];
                let step = decision.on(node, Ok(table.apply(at(0), &request)));
                call.ask = call.ask.or(step.ask);
                call.outcome = call.outcome.or(step.outcome);
            }
        }
        match call.outcome {
            Some(BallotOutcome::Decided(proposal)) => {
                let view = self.model.library.read(proposal.view, &proposal.document);
                self.move_to(view);
            }
            Some(BallotOutcome::Preempted(ballot)) => self.round = ballot.round,
            Some(BallotOutcome::Overtaken(id)) => self.move_to(self.model.library.find(id)),
            Some(BallotOutcome::TooFew { .. }) | None => {}
        }
    }

    /// The decided view may be another coordinator's proposal, for another goal.
    fn move_to(&mut self, view: Arc<View>) {
        self.transition.on_view_decided(Arc::clone(&view));
        if matches!(self.way, Way::On) {
            self.transition = Transition::new(goal(&view, self.way), view);
        }
    }

    fn is_served(&self, view: &View) -> bool {
        let mut members = view.members();
        members.all(|node| faults::served(&self.nodes[home_of(&node.name)]) == Some(view.id()))
    }
}

/// Returns a goal that ends the current transition, or keeps the state if there is none.
fn goal(view: &View, way: Way) -> Goal {
    match (view.next(), way) {
        (None, _) => Goal::Keep,
        (Some(_), Way::Back) => Goal::Abort,
        (Some(next), Way::On) => Goal::Reach {
            from: view.topology().clone(),
            to: next.clone(),
        },
    }
}
