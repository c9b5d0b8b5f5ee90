//! Two successive holders write to a resource whose fence key can expire or be evicted (O15).
//!
//! The model assumes that a fence key outlasts a request that is under way.

use stateright::{Checker, Model, Property};

const ORDERED: &str = "no write follows that of a later holder";

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Mutant {
    /// A missing fence key accepts every write.
    MissingFenceAccepts,
    /// A write carries what its guard knew when the write was prepared.
    LossReadEarly,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct State {
    /// The first holder has the fence 1. The second has 2, and exists once the first lease has ended.
    has_ended: bool,
    /// Whether the first holder knew of its loss when it prepared its write, and when it sent it.
    prepared: Option<bool>,
    sent: Option<bool>,
    fence_key: Option<u8>,
    writes: Vec<u8>,
    is_done: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Step {
    Prepare,
    Send,
    Arrive,
    Expire,
    SecondWrites,
    LoseFenceKey,
}

pub(crate) struct Scenario(Option<Mutant>);

pub(crate) const MISSING_FENCES: Scenario = Scenario(None);

impl Model for Scenario {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let with_key = |fence_key| State {
            fence_key,
            ..State::default()
        };
        [None, Some(1)].map(with_key).into()
    }

    fn actions(&self, state: &State, actions: &mut Vec<Step>) {
        let possible = [
            (Step::Prepare, state.prepared.is_none()),
            (Step::Send, state.prepared.is_some() && state.sent.is_none()),
            (Step::Arrive, state.sent.is_some() && !state.is_done),
            (Step::Expire, !state.has_ended),
            (
                Step::SecondWrites,
                state.has_ended && !state.writes.contains(&2),
            ),
            (Step::LoseFenceKey, state.sent.is_none()),
        ];
        actions.extend(possible.iter().filter(|it| it.1).map(|it| it.0));
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let mut next = state.clone();
        match step {
            Step::Prepare => next.prepared = Some(state.has_ended),
            Step::Send if self.0 == Some(Mutant::LossReadEarly) => next.sent = state.prepared,
            Step::Send => next.sent = Some(state.has_ended),
            Step::Arrive => {
                let may_create =
                    state.sent == Some(false) || self.0 == Some(Mutant::MissingFenceAccepts);
                if state.fence_key.map_or(may_create, |highest| highest <= 1) {
                    next.fence_key = Some(1);
                    next.writes.push(1);
                }
                next.is_done = true;
            }
            Step::Expire => next.has_ended = true,
            Step::SecondWrites => {
                next.fence_key = Some(2);
                next.writes.push(2);
            }
            Step::LoseFenceKey => next.fence_key = None,
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(ORDERED, |_, state| state.writes.is_sorted()),
            Property::<Self>::sometimes("a lost lease still writes", |_, state| {
                state.sent == Some(true) && state.writes.contains(&1)
            }),
        ]
    }
}

#[test]
fn a_stale_write_is_rejected_without_the_fence_key() {
    MISSING_FENCES
        .checker()
        .spawn_bfs()
        .join()
        .assert_properties();
}

pub(crate) fn is_caught(mutant: Mutant, mut scenario: Scenario) {
    scenario.0 = Some(mutant);
    let checker = scenario.checker().spawn_bfs().join();
    checker.assert_any_discovery(ORDERED);
}
