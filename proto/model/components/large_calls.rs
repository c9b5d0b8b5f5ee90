//! A call for all permits, among streams of calls for one (U9, U10).
//!
//! In each tick, holders may finish and then every waiter acts. The small calls go first, and know
//! nothing of their own hold times, which is the worst case for the large one.

use std::time::Duration;

use ringlock_proto::node::wait_queue::{PermitDemand, WaitQueue, WaiterId, WaiterProfile};
use ringlock_proto::operation::waiting::{CallTimes, Claim, WaitPolicy, WaitStep};
use ringlock_proto::time::Instant;
use stateright::{Checker, Model, Property};

/// Each stream uses a permit of its own. One more permit belongs to the long holder.
const STREAMS: usize = 2;
const LONG_HOLDER: usize = STREAMS;
const PERMITS: usize = STREAMS + 1;

const TICK: Duration = Duration::from_millis(100);
const TICKS: u32 = 36;
const MAX_HOLD: u32 = 3;

const NOT_BLOCKED: &str = "a small call waits for a few holds at most";
const NOT_STARVED: &str = "the large call is served within a few holds after the long holder";

#[derive(Clone, Copy, PartialEq)]
#[allow(
    clippy::enum_variant_names,
    reason = "each names the step that is missing"
)]
pub(crate) enum Mutant {
    NeverPassed,
    NeverInsists,
    NeverWithdraws,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Stream {
    Holding { since: u32 },
    Waiting { since: u32, policy: WaitPolicy },
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct State {
    tick: u32,
    queue: WaitQueue,
    streams: [Stream; STREAMS],
    long_hold_ended: Option<u32>,
    claim: Claim,
    /// The permits that the large call has seen free, and since when it has watched.
    seen: ([bool; PERMITS], u32),
    is_served: bool,
}

pub(crate) struct Scenario {
    /// There is no long holder, but the first stream cannot finish while the second one waits.
    is_nested: bool,
    mutant: Option<Mutant>,
}

pub(crate) const LARGE_CALL: Scenario = Scenario {
    is_nested: false,
    mutant: None,
};
pub(crate) const NESTED_CALLS: Scenario = Scenario {
    is_nested: true,
    mutant: None,
};

fn profile(weight: usize, insists: bool) -> WaiterProfile {
    let permits = Some(PermitDemand {
        weight: weight as u16,
        limit: PERMITS as u16,
        insists,
    });
    WaiterProfile {
        permits,
        ..WaiterProfile::default()
    }
}

fn large_id(claim: Claim) -> WaiterId {
    profile(PERMITS, claim.insists()).id(0, 0)
}

impl State {
    fn now(&self) -> Instant {
        Instant::default() + self.tick * TICK
    }

    fn free(&self) -> [bool; PERMITS] {
        std::array::from_fn(|permit| match self.streams.get(permit) {
            Some(stream) => matches!(stream, Stream::Waiting { .. }),
            None => self.long_hold_ended.is_some(),
        })
    }
}

impl Scenario {
    fn finish_holds(&self, state: &mut State, chosen: u8) {
        if chosen >> LONG_HOLDER & 1 == 1 {
            state.long_hold_ended.get_or_insert(state.tick);
        }
        for stream in usize::from(self.is_nested && state.free()[1])..STREAMS {
            if let Stream::Holding { since } = state.streams[stream]
                && (chosen >> stream & 1 == 1 || state.tick >= since + MAX_HOLD)
            {
                let mut policy = WaitPolicy::new(profile(1, false), CallTimes::default());
                policy.start_waiting(state.now(), TICKS * TICK);
                state.streams[stream] = Stream::Waiting {
                    since: state.tick,
                    policy,
                };
            }
        }
        state.seen.0 = std::array::from_fn(|permit| state.seen.0[permit] || state.free()[permit]);
    }

    fn run_small_call(&self, state: &mut State, stream: usize) {
        let (id, now) = (profile(1, false).id(stream as u64 + 1, 0), state.now());
        let Stream::Waiting { policy, .. } = &mut state.streams[stream] else {
            return;
        };
        loop {
            let position = state.queue.join(id, None);
            if position.ahead == 0 {
                break;
            }
            policy.on_position(Some(position));
            if self.mutant != Some(Mutant::NeverPassed) {
                policy.on_idle_permits(now, Duration::ZERO);
            }
            match policy.step(now) {
                WaitStep::Evict(head) => state.queue.remove(head, |_| true),
                WaitStep::Attempt => break,
                _ => return,
            }
        }
        state.queue.remove(id, |_| true);
        state.streams[stream] = Stream::Holding { since: state.tick };
    }

    fn run_large_call(&self, state: &mut State) {
        let id = large_id(state.claim);
        if state.claim.insists() && state.queue.join(id, None).ahead > 0 {
            return;
        }
        if state.seen.0 == [true; PERMITS] {
            state.is_served = state.free() == [true; PERMITS];
            let turnover = (state.tick - state.seen.1) * TICK;
            state.seen = ([false; PERMITS], state.tick);
            if state.is_served || self.mutant == Some(Mutant::NeverInsists) {
                state.queue.join(id, None);
            } else if state.claim.on_passed(turnover, profile(PERMITS, false)) {
                state.queue.remove(id, |_| true);
                state.queue.join(large_id(state.claim), None);
            }
        } else if state.claim.insists() && self.mutant != Some(Mutant::NeverWithdraws) {
            state.claim.advance(state.now());
            if state.claim == Claim::Withdrawn {
                state.queue.remove(id, |_| true);
                state.seen.1 = state.tick;
            }
        }
    }
}

impl Model for Scenario {
    type State = State;
    /// The holders that finish early in this tick, as a bit mask.
    type Action = u8;

    fn init_states(&self) -> Vec<State> {
        let mut queue = WaitQueue::default();
        queue.join(large_id(Claim::Ordinary), None);
        vec![State {
            tick: 0,
            queue,
            streams: std::array::from_fn(|_| Stream::Holding { since: 0 }),
            long_hold_ended: self.is_nested.then_some(0),
            claim: Claim::Ordinary,
            seen: Default::default(),
            is_served: false,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<u8>) {
        actions.extend((0..1 << PERMITS).filter(|_| state.tick < TICKS && !state.is_served));
    }

    fn next_state(&self, state: &State, chosen: u8) -> Option<State> {
        let mut next = State {
            tick: state.tick + 1,
            ..state.clone()
        };
        self.finish_holds(&mut next, chosen);
        (0..STREAMS).for_each(|stream| self.run_small_call(&mut next, stream));
        self.run_large_call(&mut next);
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(NOT_BLOCKED, |scenario, state| {
                let limit = if scenario.is_nested {
                    6 * MAX_HOLD
                } else {
                    MAX_HOLD + 1
                };
                state.streams.iter().all(
                    |it| !matches!(it, Stream::Waiting { since, .. } if state.tick > since + limit),
                )
            }),
            Property::<Self>::always(NOT_STARVED, |scenario, state| {
                scenario.is_nested
                    || state
                        .long_hold_ended
                        .is_none_or(|end| state.tick <= end + 3 * MAX_HOLD)
            }),
            Property::<Self>::sometimes("it is served after it was passed", |_, state| {
                state.is_served && state.claim.insists()
            }),
        ]
    }
}

#[test]
fn neither_large_nor_small_calls_starve() {
    for scenario in [LARGE_CALL, NESTED_CALLS] {
        scenario.checker().spawn_bfs().join().assert_properties();
    }
}

pub(crate) fn is_caught(mutant: Mutant, mut scenario: Scenario) {
    scenario.mutant = Some(mutant);
    scenario
        .checker()
        .spawn_bfs()
        .join()
        .assert_any_discovery(match mutant {
            Mutant::NeverPassed | Mutant::NeverWithdraws => NOT_BLOCKED,
            Mutant::NeverInsists => NOT_STARVED,
        });
}
