//! A call for all permits, among streams of calls for one (U9, U10).
//!
//! In each tick, holders may finish and then every waiter acts. The small calls go first, and know
//! nothing of their own hold times, which is the worst case for the large one.

use std::time::Duration;

use ringlock_proto::node::wait_queue::{PermitDemand, Position, WaiterId, WaiterProfile};
use ringlock_proto::operation::passing::{Claim, DEFAULT_WAIT, Drain, WITHDRAWN};
use ringlock_proto::operation::waiting::behind::{CallTimes, WaitPolicy};
use ringlock_proto::time::Instant;
use stateright::{Checker, Model, Property};

/// Each stream uses a permit of its own. One more permit belongs to the long holder.
const STREAMS: usize = 2;
const LONG_HOLDER: usize = STREAMS;
const PERMITS: usize = STREAMS + 1;

const TICK: Duration = Duration::from_millis(100);
/// Only long claims are withdrawn.
const LONG_TICK: Duration = Duration::from_secs(4);
const TICKS: u32 = 36;

const NOT_BLOCKED: &str = "a small call waits for a few holds at most";
const NOT_STARVED: &str = "the large call is served within a few holds after the long holder";

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Mutant {
    NeverPassed,
    NeverClaims,
    ClaimNeverGrows,
    EndlessClaim,
    NewJobsPassEarly,
    NeverWithdrawn,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Stream {
    Holding { since: u32 },
    Waiting { since: u32 },
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct State {
    tick: u32,
    tick_length: Duration,
    /// The id of the large call, which is always the head.
    head: WaiterId,
    /// When each stream's router first saw that id.
    noticed: [Option<Instant>; STREAMS],
    streams: [Stream; STREAMS],
    long_hold_ended: Option<u32>,
    claim: Claim,
    /// The permits that the large call has seen free, and since when it has watched.
    seen: ([bool; PERMITS], Instant),
    is_served: bool,
}

pub(crate) struct Scenario {
    /// There is no long holder, and the two streams are one job: it takes the second permit while it
    /// holds the first, and releases both together.
    is_nested: bool,
    /// There is no long holder, and the first stream never stands back.
    is_ignored: bool,
    /// In ticks.
    max_hold: u32,
    mutant: Option<Mutant>,
}

pub(crate) const LARGE_CALL: Scenario = Scenario {
    is_nested: false,
    is_ignored: false,
    max_hold: 3,
    mutant: None,
};
/// The holds outlast the shortest claim.
pub(crate) const LONG_JOBS: Scenario = Scenario {
    max_hold: 6,
    ..LARGE_CALL
};
pub(crate) const NESTED_CALLS: Scenario = Scenario {
    is_nested: true,
    ..LARGE_CALL
};
pub(crate) const IGNORED_CLAIMS: Scenario = Scenario {
    is_ignored: true,
    ..LONG_JOBS
};

fn profile(weight: usize, claim: Option<Duration>) -> WaiterProfile {
    let permits = Some(PermitDemand {
        weight: weight as u16,
        limit: PERMITS as u16,
        claim,
    });
    WaiterProfile {
        permits,
        ..WaiterProfile::default()
    }
}

impl State {
    fn now(&self) -> Instant {
        Instant::default() + self.tick * self.tick_length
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
        for stream in usize::from(self.is_nested)..STREAMS {
            if let Stream::Holding { since } = state.streams[stream]
                && (chosen >> stream & 1 == 1 || state.tick >= since + self.max_hold)
            {
                let first = if self.is_nested { 0 } else { stream };
                state.streams[first..=stream].fill(Stream::Waiting { since: state.tick });
            }
        }
        state.seen.0 = std::array::from_fn(|permit| state.seen.0[permit] || state.free()[permit]);
    }

    fn run_small_call(&self, state: &mut State, stream: usize) {
        let is_nested = self.is_nested && stream == 1;
        if !state.free()[stream] || is_nested && state.free()[0] {
            return;
        }
        let (mut policy, now) = (
            WaitPolicy::new(profile(1, None), CallTimes::default()),
            state.now(),
        );
        policy.on_position(Some(Position {
            ticket: 2,
            ahead: 1,
            head: state.head,
        }));
        policy.on_larger_head(Drain {
            since: *state.noticed[if self.is_nested { 0 } else { stream }].get_or_insert(now),
            hold: Duration::ZERO,
            is_holding: is_nested || self.mutant == Some(Mutant::NewJobsPassEarly),
        });
        let passes = policy.may_pass(now) || self.is_ignored && stream == 0;
        if passes && self.mutant != Some(Mutant::NeverPassed) {
            state.streams[stream] = Stream::Holding { since: state.tick };
        }
    }

    fn run_large_call(&self, state: &mut State) {
        if state.seen.0 != [true; PERMITS] {
            return;
        }
        state.is_served = state.free() == [true; PERMITS];
        let now = state.now();
        let is_blind = self.mutant == Some(Mutant::ClaimNeverGrows);
        let since = if is_blind { now } else { state.seen.1 };
        state.seen = ([false; PERMITS], now);
        if !state.is_served
            && self.mutant != Some(Mutant::NeverClaims)
            && state.claim.on_passed(since, now, profile(PERMITS, None))
            && !(self.mutant == Some(Mutant::NeverWithdrawn) && state.claim.time == WITHDRAWN)
        {
            let claim = if self.mutant == Some(Mutant::EndlessClaim) {
                TICKS * TICK
            } else {
                state.claim.time
            };
            state.head = profile(PERMITS, Some(claim)).id(0, state.tick.into());
            state.noticed = [None; STREAMS];
        }
    }
}

impl Model for Scenario {
    type State = State;
    /// The holders that finish early in this tick, as a bit mask.
    type Action = u8;

    fn init_states(&self) -> Vec<State> {
        vec![State {
            tick: 0,
            tick_length: if self.is_ignored { LONG_TICK } else { TICK },
            head: profile(PERMITS, Some(Duration::ZERO)).id(0, 0),
            noticed: [None; STREAMS],
            streams: std::array::from_fn(|stream| {
                if self.is_nested && stream == 1 {
                    Stream::Waiting { since: 0 }
                } else {
                    Stream::Holding { since: 0 }
                }
            }),
            long_hold_ended: (self.is_nested || self.is_ignored).then_some(0),
            claim: Claim::default(),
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
        // In this order, a job asks for its second permit one tick after it got the first.
        (0..STREAMS)
            .rev()
            .for_each(|stream| self.run_small_call(&mut next, stream));
        self.run_large_call(&mut next);
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(NOT_BLOCKED, |scenario, state| {
                let limit = if scenario.is_nested {
                    8 * scenario.max_hold
                } else if scenario.is_ignored {
                    4 * scenario.max_hold + DEFAULT_WAIT.div_duration_f64(LONG_TICK).ceil() as u32
                } else {
                    scenario.max_hold + 1
                };
                state.streams.iter().all(
                    |it| !matches!(it, Stream::Waiting { since } if state.tick > since + limit),
                )
            }),
            Property::<Self>::always(NOT_STARVED, |scenario, state| {
                let holds = if scenario.is_nested { 8 } else { 3 };
                let since = state.long_hold_ended.filter(|_| !scenario.is_ignored);
                since.is_none_or(|end| state.tick <= end + holds * scenario.max_hold)
            }),
            Property::<Self>::sometimes(
                "it makes a claim, which serves it unless it is ignored",
                |scenario, state| {
                    (state.is_served || scenario.is_ignored) && !state.claim.time.is_zero()
                },
            ),
        ]
    }
}

#[test]
fn neither_large_nor_small_calls_starve() {
    for scenario in [LARGE_CALL, LONG_JOBS, NESTED_CALLS, IGNORED_CLAIMS] {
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
            Mutant::NeverPassed | Mutant::EndlessClaim | Mutant::NeverWithdrawn => NOT_BLOCKED,
            Mutant::NeverClaims | Mutant::ClaimNeverGrows | Mutant::NewJobsPassEarly => NOT_STARVED,
        });
}
