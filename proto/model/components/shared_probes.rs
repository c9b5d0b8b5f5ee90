//! Operations that share a STATUS probe (G3), while the probed node moves on to another view.

use ringlock_proto::confirmation::{Confirmations, Probe};
use ringlock_ring::NodeIndex;
use stateright::{Checker, Model, Property};

use crate::engine::scenario::{at, span};

const NODE: NodeIndex = NodeIndex::new(0);
const VIEW_LEASE: u8 = 4;
const HORIZON: u8 = 7;
const TRUTHFUL: &str = "a node confirms a view only for a time at which it served the view";
const USEFUL: &str = "a shared probe is recent enough to confirm the view for every operation";

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Mutant {
    /// The reply confirms the view as of the start of the operation that has joined the probe.
    JoinerTimeCounts,
    /// An operation joins a probe of any age.
    OldProbeJoined,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct State {
    tick: u8,
    /// When the node stopped serving the view.
    left_at: Option<u8>,
    /// When the probe in flight was sent, and when the last operation joined it.
    probe: Option<(u8, u8)>,
    has_reply: bool,
    confirmations: Confirmations,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Step {
    Tick,
    LeaveView,
    StartOperation,
    Reply,
    Receive,
}

pub(crate) struct Scenario(Option<Mutant>);

pub(crate) const SHARED_PROBES: Scenario = Scenario(None);

fn probe(tick: u8) -> Probe {
    Probe {
        sent_at: at(tick),
        deadline: at(tick + 1),
    }
}

impl Model for Scenario {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State {
            tick: 0,
            left_at: None,
            probe: None,
            has_reply: false,
            confirmations: Confirmations::new(1),
        }]
    }

    fn actions(&self, _: &State, actions: &mut Vec<Step>) {
        actions.extend([
            Step::Tick,
            Step::LeaveView,
            Step::StartOperation,
            Step::Reply,
            Step::Receive,
        ]);
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let (mut next, now) = (state.clone(), state.tick);
        let joins = |sent| {
            self.0 == Some(Mutant::OldProbeJoined)
                || probe(sent).can_replace(probe(now), span(VIEW_LEASE))
        };
        match (step, state.probe) {
            (Step::Tick, _) if now < HORIZON => next.tick += 1,
            (Step::LeaveView, _) => next.left_at = state.left_at.or(Some(now)),
            (Step::StartOperation, Some((sent, _))) if joins(sent) => {
                next.probe = Some((sent, now))
            }
            (Step::StartOperation, _) => (next.probe, next.has_reply) = (Some((now, now)), false),
            (Step::Reply, Some(_)) if state.left_at.is_none() => next.has_reply = true,
            (Step::Receive, Some((sent, joined))) if state.has_reply => {
                let counted = if self.0 == Some(Mutant::JoinerTimeCounts) {
                    joined
                } else {
                    sent
                };
                next.confirmations.record(NODE, at(counted));
                (next.probe, next.has_reply) = (None, false);
            }
            _ => return None,
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(TRUTHFUL, |_, state| {
                state
                    .left_at
                    .is_none_or(|left| state.confirmations.seen_at(NODE) <= at(left))
            }),
            Property::<Self>::always(USEFUL, |_, state| {
                state
                    .probe
                    .is_none_or(|(sent, joined)| joined < sent + VIEW_LEASE)
            }),
            Property::<Self>::sometimes("a later operation joins", |_, state| {
                state.probe.is_some_and(|(sent, joined)| sent < joined)
            }),
        ]
    }
}

#[test]
fn a_shared_probe_confirms_no_more_than_it_has_seen() {
    SHARED_PROBES
        .checker()
        .spawn_bfs()
        .join()
        .assert_properties();
}

pub(crate) fn is_caught(mutant: Mutant, mut scenario: Scenario) {
    scenario.0 = Some(mutant);
    let checker = scenario.checker().spawn_bfs().join();
    checker.assert_any_discovery(match mutant {
        Mutant::JoinerTimeCounts => TRUTHFUL,
        Mutant::OldProbeJoined => USEFUL,
    });
}
