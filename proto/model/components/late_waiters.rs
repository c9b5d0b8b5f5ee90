//! Waiters that are always near their deadlines, and race the head of the queue (U5).

use std::time::Duration;

use ringlock_proto::node::wait_queue::{Position, WaitQueue, WaiterId, WaiterProfile};
use ringlock_proto::operation::waiting::behind::{CallTimes, WaitPolicy, WaitStep};
use ringlock_proto::time::Instant;
use stateright::{Checker, Model, Property};

const WAITERS: usize = 4;
const MAX_GRANTS: u8 = 8;
const KEEPS_MOVING: &str = "a head loses at most one race";

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Mutant {
    /// A waiter races although the queue has not advanced.
    AlwaysRaces,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct State {
    queue: WaitQueue,
    may_race: [bool; WAITERS],
    lost_races: u8,
    grants: u8,
}

pub(crate) struct Scenario(Option<Mutant>);

pub(crate) const LATE_WAITERS: Scenario = Scenario(None);

/// Returns true if a waiter near its deadline races after it has seen these positions.
fn races(positions: [Position; 2]) -> bool {
    let at = |millis| Instant::default() + Duration::from_millis(millis);
    let call = CallTimes {
        deadline: Some(at(1_000)),
        ..CallTimes::default()
    };
    let mut policy = WaitPolicy::new(WaiterProfile::default(), call);
    policy.start_waiting(at(0), Duration::from_secs(5));
    for position in positions {
        policy.on_position(Some(position).filter(|it| it.ahead > 0));
    }
    matches!(policy.step(at(900)), WaitStep::RaceUntil(_))
}

impl Model for Scenario {
    type State = State;
    /// The waiter that gets the key. It releases the key and joins the queue again.
    type Action = usize;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<usize>) {
        actions.extend((0..WAITERS).filter(|_| state.grants < MAX_GRANTS));
    }

    fn next_state(&self, state: &State, winner: usize) -> Option<State> {
        let mut next = state.clone();
        let before: [_; WAITERS] =
            std::array::from_fn(|waiter| next.queue.join(waiter as WaiterId, None));
        next.lost_races = match before[winner].ahead {
            0 => 0,
            _ if state.may_race[winner] || self.0 == Some(Mutant::AlwaysRaces) => {
                state.lost_races + 1
            }
            _ => return None,
        };
        next.queue.remove(winner as WaiterId, |_| true);
        next.may_race = std::array::from_fn(|waiter| {
            races([before[waiter], next.queue.join(waiter as WaiterId, None)])
        });
        next.grants += 1;
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(KEEPS_MOVING, |_, state| state.lost_races <= 1),
            Property::<Self>::sometimes("a late waiter wins", |_, state| state.lost_races == 1),
        ]
    }
}

#[test]
fn late_waiters_do_not_starve_the_head() {
    LATE_WAITERS
        .checker()
        .spawn_bfs()
        .join()
        .assert_properties();
}

pub(crate) fn is_caught(mutant: Mutant, mut scenario: Scenario) {
    scenario.0 = Some(mutant);
    scenario
        .checker()
        .spawn_bfs()
        .join()
        .assert_any_discovery(KEEPS_MOVING);
}
