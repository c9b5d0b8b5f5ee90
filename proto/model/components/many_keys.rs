//! Three callers and three keys, whose requests arrive in any order (G14, G15).
//!
//! Each key has one holder at a time, which the other scenarios prove. These check that the callers do not keep
//! each other from their work.

use stateright::{Checker, Model, Property};

const SERVED: &str = "every caller gets the keys that it needs";
const ALL: u8 = 3;

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Mutant {
    /// A search attempts every key, and gives back what it does not need.
    LocksSurplus,
    /// A call keeps the later keys while it waits for one.
    KeepsLaterKeys,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct State {
    holders: [Option<usize>; ALL as usize],
    /// The keys that each caller's round has yet to attempt, as a bit mask.
    unasked: [u8; 3],
    /// The first key that each search has not seen.
    next: [u8; 3],
    is_done: [bool; 3],
}

pub(crate) struct Scenario {
    /// Whether each caller needs every key for a moment, or any one key for good.
    needs_all: bool,
    mutant: Option<Mutant>,
}

pub(crate) const RACING_SEARCHES: Scenario = Scenario {
    needs_all: false,
    mutant: None,
};

pub(crate) const WAITING_SETS: Scenario = Scenario {
    needs_all: true,
    mutant: None,
};

impl State {
    fn held(&self, caller: usize) -> impl Iterator<Item = usize> {
        (0..ALL.into()).filter(move |&key| self.holders[key] == Some(caller))
    }

    fn release(&mut self, caller: usize, from: usize) {
        for holder in &mut self.holders[from..] {
            holder.take_if(|it| *it == caller);
        }
    }
}

impl Scenario {
    /// Ends a caller's round, and begins its next one.
    fn end_round(&self, state: &mut State, caller: usize) {
        let first_held = state.held(caller).next();
        if self.needs_all {
            let missing = state.holders.iter().position(|it| *it != Some(caller));
            state.is_done[caller] = missing.is_none();
            if missing.is_none() || self.mutant != Some(Mutant::KeepsLaterKeys) {
                state.release(caller, missing.unwrap_or(0));
            }
            if let Some(key) = missing.filter(|&key| state.holders[key].is_none()) {
                state.unasked[caller] = 0b111 >> key << key;
            }
        } else if let Some(key) = first_held {
            state.release(caller, key + 1);
            state.is_done[caller] = true;
        } else if state.next[caller] < ALL {
            let width = if self.mutant.is_some() { ALL } else { 1 };
            state.unasked[caller] = ((1 << width) - 1) << state.next[caller];
            state.next[caller] += width;
        }
    }

    fn steps(state: &State) -> impl Iterator<Item = (usize, Option<u8>)> {
        (0..3).filter(|&it| !state.is_done[it]).flat_map(|caller| {
            let unasked = state.unasked[caller];
            let attempts = (0..ALL)
                .filter(move |key| unasked >> key & 1 == 1)
                .map(Some);
            let steps = attempts.chain((unasked == 0).then_some(None));
            steps.map(move |key| (caller, key))
        })
    }
}

impl Model for Scenario {
    type State = State;
    /// A caller, and the key that it attempts. Without a key, its round ends.
    type Action = (usize, Option<u8>);

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Self::Action>) {
        actions.extend(Self::steps(state));
    }

    fn next_state(&self, state: &State, (caller, key): Self::Action) -> Option<State> {
        let mut next = state.clone();
        match key {
            Some(key) => {
                next.unasked[caller] &= !(1 << key);
                next.holders[usize::from(key)].get_or_insert(caller);
            }
            None => self.end_round(&mut next, caller),
        }
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(SERVED, |model, state| {
                let can_go_on = Self::steps(state).any(|it| model.next_state(state, it).is_some());
                can_go_on || state.is_done == [true; 3]
            }),
            Property::<Self>::sometimes("all finish", |_, state| state.is_done == [true; 3]),
        ]
    }
}

#[test]
fn racing_searches_all_get_a_key_and_waiting_sets_do_not_deadlock() {
    for scenario in [RACING_SEARCHES, WAITING_SETS] {
        scenario.checker().spawn_bfs().join().assert_properties();
    }
}

pub(crate) fn is_caught(mutant: Mutant, mut scenario: Scenario) {
    scenario.mutant = Some(mutant);
    let checker = scenario.checker().spawn_bfs().join();
    checker.assert_any_discovery(SERVED);
}
