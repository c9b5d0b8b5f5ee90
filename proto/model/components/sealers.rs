//! Callers that seal nodes concurrently.
//!
//! This separate model has no locks, and checks how many nodes are sealed at the same time. A
//! caller may pause between any two requests, and a sealed node may restart and be readmitted at
//! any time.

use ringlock_proto::membership::data_loss::OnDataLoss;
use std::sync::Arc;
use std::time::Duration;

use ringlock_proto::membership::seal::{is_sealed, sealed, unsealed};
use ringlock_proto::membership::seal_gate::{MemberReport, SealRound, SealStep, next_seal_step};
use ringlock_proto::membership::view::View;
use ringlock_proto::node::lock_table::LockTable;
use ringlock_proto::node::message::{Ballot, Reply, Request};
use ringlock_ring::NodeIndex;
use stateright::{Checker, HasDiscoveries, Model, Property};

use crate::engine::cluster::{FIRST_NONCE, Plan, name};
use crate::engine::faults::{adopt, quarantine, status};
use crate::engine::scenario::at;

const PLAN: Plan = Plan {
    nodes: (0, 3),
    replicas: 1,
    max_ttl: 1,
    view_lease: 1,
    on_data_loss: OnDataLoss::Wait,
};

const ONE_AT_A_TIME: &str = "one node is sealed";

/// A bounded scenario.
#[derive(Clone, Debug)]
pub(crate) struct Sealers {
    /// The node that each caller seals.
    targets: &'static [usize],
    /// The maximum number of rounds per caller.
    rounds: u32,
    mutant: Option<SealMutant>,
}

/// A removed safeguard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SealMutant {
    /// A caller asks only its own node for a promise.
    OwnPromiseOnly,
    /// A node takes a seal although it has promised a higher ballot.
    SealIgnoresPromise,
}

/// The hooks of three servers run at once.
pub(crate) const PARALLEL_SEALS: Sealers = Sealers {
    targets: &[0, 1, 2],
    rounds: 1,
    mutant: None,
};

/// Two callers that try again.
pub(crate) const REPEATED_SEALS: Sealers = Sealers {
    targets: &[0, 1],
    rounds: 3,
    mutant: None,
};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct State {
    view: Arc<View>,
    nodes: Vec<LockTable>,
    /// For each caller, the rounds begun and the present one.
    callers: Vec<(u32, Option<SealRound>)>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Act {
    Observe(usize),
    Send { who: usize, to: NodeIndex },
    Readmit(usize),
}

impl State {
    fn sealed(&self) -> impl Iterator<Item = usize> {
        let nonces = self.nodes.iter().map(|table| status(table).nonce.unwrap());
        (nonces.enumerate()).filter_map(|(node, nonce)| is_sealed(&nonce).then_some(node))
    }
}

impl Sealers {
    fn observe(&self, state: &mut State, who: usize) -> Option<()> {
        let report = |table| {
            let status = status(table);
            let (age, watch_left) = (None, Duration::ZERO);
            Some(MemberReport {
                status,
                age,
                accepts_writes: true,
                watch_left,
            })
        };
        let reports: Vec<_> = state.nodes.iter().map(report).collect();
        let ballot = Ballot {
            round: state.callers[who].0 + 1,
            proposer: who as u64,
        };
        let target = NodeIndex::new(self.targets[who] as u16);
        let SealStep::Seal(round) = next_seal_step(&state.view, &[target], &reports, ballot) else {
            return None;
        };
        state.callers[who] = (ballot.round, Some(round));
        Some(())
    }

    fn send(&self, state: &mut State, who: usize, to: NodeIndex) -> Option<()> {
        let mut round = state.callers[who].1.take()?;
        let (_, mut request) = round.requests().into_iter().find(|(node, _)| *node == to)?;
        if let (
            Some(SealMutant::SealIgnoresPromise),
            Request::Seal {
                expected, nonce, ..
            },
        ) = (self.mutant, &mut request)
        {
            *nonce = sealed(expected, "no ballot");
        }
        let is_skipped =
            self.mutant == Some(SealMutant::OwnPromiseOnly) && to.get() != self.targets[who];
        let reply = if is_skipped {
            Reply::Promised(None)
        } else {
            state.nodes[to.get()].apply(at(0), &request)
        };
        if round.on_reply(to, &reply) && !round.requests().is_empty() {
            state.callers[who].1 = Some(round);
        }
        Some(())
    }
}

fn readmit(state: &mut State, node: usize) {
    let epoch = state.view.id().epoch + 1;
    let table = &mut state.nodes[node];
    table.restart(format!("run-{epoch}"));
    let nonce = unsealed(&status(table).nonce.unwrap(), &epoch.to_string());
    quarantine(table, at(0), &nonce);
    let mut nonces = state.view.nonces();
    nonces.insert(name(node).into(), nonce);
    state.view = Arc::new(View::stable(epoch, PLAN.topology(), &nonces).unwrap());
    for (home, table) in state.nodes.iter_mut().enumerate() {
        adopt(table, &state.view, home);
    }
}

impl Model for Sealers {
    type State = State;
    type Action = Act;

    fn init_states(&self) -> Vec<State> {
        let nonces = PLAN.nonces(&PLAN, |_| FIRST_NONCE.into());
        let view = Arc::new(View::stable(1, PLAN.topology(), &nonces).unwrap());
        let member = |home| {
            let mut table = LockTable::new("run-1");
            quarantine(&mut table, at(0), FIRST_NONCE);
            adopt(&mut table, &view, home);
            table
        };
        vec![State {
            nodes: PLAN.homes().map(member).collect(),
            callers: vec![(0, None); self.targets.len()],
            view,
        }]
    }

    fn actions(&self, state: &State, acts: &mut Vec<Act>) {
        for (who, (begun, round)) in state.callers.iter().enumerate() {
            match round {
                Some(round) => {
                    let requests = round.requests().into_iter();
                    acts.extend(requests.map(|(to, _)| Act::Send { who, to }));
                }
                None if *begun < self.rounds => acts.push(Act::Observe(who)),
                None => {}
            }
        }
        // A second sealed node has broken the claim, and could not be outvoted.
        if state.sealed().count() == 1 {
            acts.extend(state.sealed().map(Act::Readmit));
        }
    }

    fn next_state(&self, state: &State, act: Act) -> Option<State> {
        let mut state = state.clone();
        match act {
            Act::Observe(who) => self.observe(&mut state, who)?,
            Act::Send { who, to } => self.send(&mut state, who, to)?,
            Act::Readmit(node) => readmit(&mut state, node),
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONE_AT_A_TIME, |_, state: &State| {
                state.sealed().count() <= 1
            }),
            Property::sometimes("every node restarts", |model: &Self, state: &State| {
                let has_restarted =
                    |&node: &usize| *status(&state.nodes[node]).incarnation != *"run-1";
                model.targets.iter().all(has_restarted)
            }),
        ]
    }
}

fn explore(sealers: Sealers) -> impl Checker<Sealers> {
    let checker = sealers.checker().finish_when(HasDiscoveries::AnyFailures);
    checker.spawn_bfs().join()
}

/// Asserts that two nodes are sealed at once without a safeguard.
pub(crate) fn is_caught(mutant: SealMutant, sealers: Sealers) {
    let checker = explore(Sealers {
        mutant: Some(mutant),
        ..sealers
    });
    assert!(
        checker.discovery(ONE_AT_A_TIME).is_some(),
        "{mutant:?} survives"
    );
}

#[test]
fn parallel_callers_seal_one_node_at_a_time() {
    for sealers in [PARALLEL_SEALS, REPEATED_SEALS] {
        let row = format!("{sealers:?}");
        let checker = explore(sealers);
        checker.assert_properties();
        println!("{row:166} {:>8} states", checker.unique_state_count());
    }
}
