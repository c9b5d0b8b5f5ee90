//! A connection uses identity checks that other clients have made (C17), while its server changes at
//! any time, with or without a push. Replies arrive at once, which leaves a check the most time to vouch.

use std::time::Duration;

use ringlock_proto::node::verification::{MAX_AGE, MAX_SHARED_AGE, SHARED_TTL, Verification};
use ringlock_proto::time::{Instant, with_slew_margin};
use stateright::{Checker, Model, Property};

const TICK: Duration = Duration::from_millis(4);
const TICKS: u32 = 45;

const DETECTED: &str = "a change is detected at its push, or within the maximum age";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mutant {
    /// A shared result counts as read at its request.
    AgeIgnored,
    /// A shared result removes the doubt after a push.
    DoubtRemoved,
}

pub(crate) struct Scenario(Option<Mutant>);

pub(crate) const SHARED_CHECK: Scenario = Scenario(None);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct State {
    now: Instant,
    /// When the server changed, and whether it pushed.
    change: Option<(Instant, bool)>,
    /// When the shared result was read, if it still shows the old identity.
    shared_at: Option<Instant>,
    verification: Verification,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Tick,
    Change { pushes: bool },
    OtherClientChecks,
    SharedCheck,
}

impl Model for Scenario {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let now = Instant::default();
        vec![State {
            now,
            change: None,
            shared_at: None,
            verification: Verification::new(now),
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.push(Action::SharedCheck);
        if state.now < Instant::default() + TICKS * TICK {
            actions.push(Action::Tick);
        }
        if state.change.is_none() {
            actions.push(Action::OtherClientChecks);
            actions.extend([true, false].map(|pushes| Action::Change { pushes }));
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        let now = state.now;
        match action {
            Action::Tick => {
                next.now = now + TICK;
                next.shared_at
                    .take_if(|at| next.now > *at + with_slew_margin(SHARED_TTL));
            }
            Action::Change { pushes } => {
                next.change = Some((now, pushes));
                if pushes {
                    next.verification.doubt();
                }
            }
            Action::OtherClientChecks => next.shared_at = state.shared_at.or(Some(now)),
            Action::SharedCheck if state.shared_at.is_none() && state.change.is_some() => {
                next.verification.doubt()
            }
            Action::SharedCheck => match self.0 {
                None => next.verification.shared_check_passed(now),
                Some(Mutant::AgeIgnored) => {
                    next.verification.shared_check_passed(now + MAX_SHARED_AGE)
                }
                Some(Mutant::DoubtRemoved) => {
                    next.verification.own_check_passed(now - MAX_SHARED_AGE)
                }
            },
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(DETECTED, |_, state: &State| {
                let is_due = |(at, pushes)| pushes || state.now > at + MAX_AGE;
                !(state.change.is_some_and(is_due) && state.verification.vouches_at(state.now))
            }),
            Property::sometimes("a shared check vouches for a reply", |_, state: &State| {
                state.now > Instant::default() + MAX_AGE && state.verification.vouches_at(state.now)
            }),
        ]
    }
}

pub(crate) fn is_caught(mutant: Mutant, _: Scenario) {
    Scenario(Some(mutant))
        .checker()
        .spawn_bfs()
        .join()
        .assert_any_discovery(DETECTED);
}

#[test]
fn a_shared_check_detects_a_change_as_soon_as_an_own_check_must() {
    SHARED_CHECK
        .checker()
        .spawn_bfs()
        .join()
        .assert_properties();
}
