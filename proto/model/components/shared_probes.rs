//! Operations that share a STATUS probe (G3), while the probed node moves on to another view.

use ringlock_proto::confirmation::{Confirmations, Probe};
use ringlock_proto::time::Instant;
use ringlock_ring::NodeIndex;
use stateright::{Checker, Model, Property};

use crate::engine::scenario::{at, span};

const NODE: NodeIndex = NodeIndex::new(0);
const VIEW_LEASE: u8 = 4;
const HORIZON: u8 = 7;
const TRUTHFUL: &str = "a node confirms a view only for a time at which it served the view";
const USEFUL: &str = "a shared probe is recent enough to confirm the view for every operation";
const PUNCTUAL: &str = "no operation waits for a probe beyond its own time limit";

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Mutant {
    /// An operation joins the probe of one that may wait longer for a busy node.
    LongerProbeJoined,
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
    /// The time limits of that probe and that operation.
    limits: (u8, u8),
    has_reply: bool,
    confirmations: Confirmations,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Step {
    Tick,
    LeaveView,
    StartOperation { wait: u8 },
    Reply,
    Receive,
}

pub(crate) struct Scenario(Option<Mutant>);

pub(crate) const SHARED_PROBES: Scenario = Scenario(None);

fn probe(tick: u8, limit: u8) -> Probe {
    Probe {
        sent_at: at(tick),
        deadline: at(tick + 1),
        latest: at(limit),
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
            limits: (0, 0),
            has_reply: false,
            confirmations: Confirmations::new(1),
        }]
    }

    fn actions(&self, _: &State, actions: &mut Vec<Step>) {
        actions.extend([
            Step::Tick,
            Step::LeaveView,
            Step::StartOperation { wait: 1 },
            Step::StartOperation { wait: 3 },
            Step::Reply,
            Step::Receive,
        ]);
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let (mut next, now) = (state.clone(), state.tick);
        let joins = |sent, limit| {
            let shared = if self.0 == Some(Mutant::LongerProbeJoined) {
                limit
            } else {
                state.limits.0
            };
            self.0 == Some(Mutant::OldProbeJoined)
                || probe(sent, shared).can_replace(probe(now, limit), span(VIEW_LEASE))
        };
        match (step, state.probe) {
            (Step::Tick, _) if now < HORIZON => next.tick += 1,
            (Step::LeaveView, _) => next.left_at = state.left_at.or(Some(now)),
            (Step::StartOperation { wait }, Some((sent, _))) if joins(sent, now + wait) => {
                (next.probe, next.limits.1) = (Some((sent, now)), now + wait);
            }
            (Step::StartOperation { wait }, _) => {
                (next.probe, next.has_reply) = (Some((now, now)), false);
                next.limits = (now + wait, now + wait);
            }
            (Step::Reply, Some(_)) if state.left_at.is_none() => next.has_reply = true,
            (Step::Receive, Some((sent, joined))) if state.has_reply => {
                let counted = if self.0 == Some(Mutant::JoinerTimeCounts) {
                    joined
                } else {
                    sent
                };
                next.confirmations
                    .record(NODE, at(counted), || Instant::MAX);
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
            Property::<Self>::always(PUNCTUAL, |_, state| state.limits.0 <= state.limits.1),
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
        Mutant::LongerProbeJoined => PUNCTUAL,
    });
}
