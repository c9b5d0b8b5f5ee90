//! The fences of successive views, through votes, raises and total data losses (O5, O14, T4, V5).
//!
//! A tick is the minimum age of a view. Paxos and the quarantine are taken as correct: one view serves at
//! a time. It grants fences as fast as the token clock runs, which no server can exceed.

use std::time::Duration;

use ringlock_proto::lease::{FenceRange, MAX_RANGE_SIZE};
use ringlock_proto::membership::numbering::{MIN_VIEW_AGE, Numbering, stores_range};
use ringlock_proto::membership::recovery::BOOTSTRAP_EPOCH_GAP;
use ringlock_proto::membership::token_clock;
use ringlock_proto::node::message::FenceCounterId;
use stateright::{Checker, HasDiscoveries, Model, Property};

const RISING: &str = "no fence is at or below an earlier one";

/// The last epoch whose range follows from it.
const LAST_OLD_EPOCH: u32 = (1 << 18) - 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mutant {
    /// A bootstrap ignores the time.
    NoClock,
    /// The token clock starts at zero.
    NoOffset,
    /// Every range has the largest size.
    FixedSize,
    /// A range takes all that the clock has added.
    WholeAge,
    /// A range is paid for by the age of the proposer's process.
    AgeOfProcess,
    /// A vote does not wait until the view is old enough.
    NoPacing,
    /// A bootstrap above the clock does not wait.
    NoBootstrapPacing,
    /// A vote takes its floor from the clock.
    FloorFromClock,
    /// Clients accept any counter value.
    NoBound,
    /// A bootstrap ignores the range that it knows.
    KnownEndIgnored,
    /// A bootstrap that knows a view of an old format keeps that format.
    OldFormatKept,
    /// Votes keep an old format for ever.
    NoCrossing,
    /// A router follows any view with a higher epoch.
    OnlyEpochsCompared,
    /// A range that was raised to the clock also grows with the previous view's age.
    RaiseEarns,
}

/// Who knows the lost view after a data loss.
#[derive(Clone, Copy, PartialEq)]
enum Memory {
    /// Perhaps nobody. A process may also know any earlier view.
    Anyone,
    /// The process that bootstraps.
    Bootstrapper,
    /// Only the router that locks.
    Router,
}

#[derive(Clone, Copy)]
pub(crate) struct Scenario {
    ticks: u8,
    votes: u8,
    losses: u8,
    /// The ticks from a loss to the earliest bootstrap.
    quarantine: u8,
    /// By how many ticks a wall clock may be wrong.
    skews: &'static [i32],
    /// How many times too fast a proposer's timer may run.
    timer_rate: u32,
    memory: Memory,
    /// The epochs of an old format at which the cluster may start. Without any, it has format 5.
    old_epochs: &'static [u32],
    /// Whether an operator may raise the fences to the clock.
    raises: bool,
    mutant: Option<Mutant>,
}

const EXACT: Scenario = Scenario {
    ticks: 4,
    votes: 2,
    losses: 1,
    quarantine: 0,
    skews: &[0],
    timer_rate: 1,
    memory: Memory::Anyone,
    old_epochs: &[],
    raises: false,
    mutant: None,
};

/// The edge of the tolerance: between two bootstraps, the clock loses as much as the quarantine lasts.
pub(crate) const SKEWED: Scenario = Scenario {
    ticks: 7,
    losses: 2,
    quarantine: 2,
    skews: &[-1, 0, 1],
    ..EXACT
};
pub(crate) const RAPID_CHANGES: Scenario = Scenario {
    ticks: 7,
    votes: 6,
    ..EXACT
};
pub(crate) const RAPID_FLUSHES: Scenario = Scenario {
    ticks: 5,
    votes: 1,
    losses: 4,
    ..EXACT
};
pub(crate) const FAST_TIMER: Scenario = Scenario {
    ticks: 8,
    votes: 4,
    timer_rate: 2,
    ..EXACT
};
pub(crate) const NO_CLOCKS: Scenario = Scenario {
    ticks: 5,
    votes: 3,
    losses: 0,
    skews: &[-99, 0, 99],
    timer_rate: 100,
    ..EXACT
};
pub(crate) const REMEMBERED: Scenario = Scenario {
    losses: 2,
    skews: &[-99, 0, 99],
    memory: Memory::Bootstrapper,
    ..EXACT
};
/// A fast timer has put the range ahead of a clock that gives a later epoch.
pub(crate) const REMEMBERED_BY_ROUTER: Scenario = Scenario {
    timer_rate: 1_000,
    memory: Memory::Router,
    ..REMEMBERED
};
pub(crate) const UPGRADE: Scenario = Scenario {
    losses: 2,
    old_epochs: &[1, 61_000, LAST_OLD_EPOCH],
    ..EXACT
};
pub(crate) const FLAPPING_OLD: Scenario = Scenario {
    votes: 8,
    old_epochs: &[LAST_OLD_EPOCH],
    ..EXACT
};
pub(crate) const RAISED_TO_CLOCK: Scenario = Scenario {
    ticks: 8,
    raises: true,
    ..EXACT
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Served {
    numbering: Numbering,
    since: u8,
    /// The highest count that was granted.
    count: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct State {
    tick: u8,
    served: Option<Served>,
    /// The tick of the data loss, while no view is served.
    lost_at: u8,
    /// The view that a process remembers.
    known: Option<Numbering>,
    highest_fence: u64,
    votes: u8,
    losses: u8,
    has_fallen: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Move {
    Tick,
    Grant,
    Learn,
    /// A vote by a process whose timer says that it has known the view for this many ticks.
    Vote {
        age: u32,
        skew: i32,
    },
    /// An operator's raise, or that of a router which remembers a higher view.
    Raise {
        is_by_router: bool,
    },
    Lose,
    Bootstrap {
        knows: bool,
        skew: i32,
    },
}

/// Returns the Unix time that a clock shows. The token clock has run for a minute, so that it has passed
/// no range of an old format.
fn time(tick: u8, skew: i32) -> Duration {
    let ticks = (1_200 + i32::from(tick) + skew).unsigned_abs();
    token_clock::time_of(token_clock::ORIGIN) + MIN_VIEW_AGE * ticks
}

impl Scenario {
    fn is(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    /// Returns true if the router that locks must raise the view first (V5).
    fn needs_raise(&self, state: &State, served: Served) -> bool {
        let is_followed = |known: Numbering| {
            let is_later = served.numbering.epoch > known.epoch;
            known == served.numbering
                || served.numbering.is_above(known)
                || is_later && self.is(Mutant::OnlyEpochsCompared)
        };
        self.memory == Memory::Router && !state.known.is_none_or(is_followed)
    }

    /// Grants all the fences that the time allows.
    fn grant(&self, state: &mut State, mut served: Served) -> Option<()> {
        let mut counting = served.numbering.counting(FenceCounterId::SINGLE);
        if self.is(Mutant::NoBound) {
            counting.range.size = u64::MAX;
        }
        let fence = |count| Some(counting.block(counting.base + count, 1)?.last().get());
        let first = fence(served.count + 1)?;
        let age = MIN_VIEW_AGE * u32::from(state.tick - served.since);
        let count = token_clock::advance(age).min(counting.range.size - 1);
        served.count = Some(count).filter(|it| *it > served.count)?;
        state.has_fallen |= first <= state.highest_fence;
        state.highest_fence = state.highest_fence.max(fence(served.count)?);
        state.served = Some(served);
        if self.memory == Memory::Router {
            state.known = Some(served.numbering);
        }
        Some(())
    }

    fn vote(&self, state: &State, last: Numbering, age: u32, skew: i32) -> Option<Numbering> {
        if self.is(Mutant::NoCrossing) && !stores_range(last.epoch) {
            return Some(Numbering::of_epoch(last.epoch + 1));
        }
        let age = match self.mutant {
            Some(Mutant::NoPacing) => age.max(1),
            Some(Mutant::AgeOfProcess) => u32::from(state.tick) + 5,
            _ => age,
        };
        let mut next = last.next().paid(last, MIN_VIEW_AGE * age)?;
        let FenceRange { floor, size } = &mut next.fences;
        match self.mutant {
            Some(Mutant::FixedSize) => *size = MAX_RANGE_SIZE,
            Some(Mutant::WholeAge) => *size *= 2,
            Some(Mutant::FloorFromClock) => *floor = token_clock::reading(time(state.tick, skew)),
            _ => {}
        }
        Some(next)
    }

    fn raise(&self, state: &State, served: Served, is_by_router: bool) -> Option<Numbering> {
        let (last, age) = (served.numbering, u32::from(state.tick - served.since));
        let raised = match state.known.filter(|_| is_by_router) {
            Some(known) => last.raised(known.epoch + BOOTSTRAP_EPOCH_GAP, known.fences.end()),
            None => last.raised(0, token_clock::reading(time(state.tick, 0))),
        };
        let mut paid = raised.paid(last, MIN_VIEW_AGE * age)?;
        if self.is(Mutant::RaiseEarns) {
            paid.fences.size = last.next().paid(last, MIN_VIEW_AGE * age)?.fences.size;
        }
        Some(paid)
    }

    fn bootstrap(&self, state: &State, known: Option<Numbering>, skew: i32) -> Option<Numbering> {
        let epoch = known.map_or(1, |it| it.epoch + BOOTSTRAP_EPOCH_GAP);
        let mut known_end = known.map_or(0, |it| it.fences.end());
        let mut now = time(state.tick, skew);
        let mut lasted = MIN_VIEW_AGE * u32::from(state.tick - state.lost_at);
        match self.mutant {
            Some(Mutant::OldFormatKept) if known.is_some() && !stores_range(epoch) => {
                return Some(Numbering::of_epoch(epoch));
            }
            Some(Mutant::KnownEndIgnored) => known_end = 0,
            Some(Mutant::NoClock) => now = Duration::ZERO,
            Some(Mutant::NoBootstrapPacing) => lasted = MIN_VIEW_AGE,
            _ => {}
        }
        // An old cluster stays below the clock's origin, and so does the margin above it.
        let epoch = if stores_range(epoch) {
            epoch
        } else {
            epoch.min(LAST_OLD_EPOCH + 1)
        };
        let mut first = Numbering::bootstrapped(epoch, known_end, now, lasted)?;
        if self.is(Mutant::NoOffset) {
            first.fences.floor = (first.fences.floor - token_clock::ORIGIN).max(known_end);
        }
        Some(first)
    }
}

impl State {
    fn serve(&mut self, numbering: Numbering) {
        self.lost_at = 0;
        self.served = Some(Served {
            numbering,
            since: self.tick,
            count: 0,
        });
    }
}

impl Model for Scenario {
    type State = State;
    type Action = Move;

    fn init_states(&self) -> Vec<State> {
        let new = |&skew: &i32| self.bootstrap(&State::default(), None, skew).unwrap();
        let firsts: Vec<_> = match self.old_epochs {
            [] => self.skews.iter().map(new).collect(),
            old => old.iter().copied().map(Numbering::of_epoch).collect(),
        };
        let start = |first| {
            let mut state = State::default();
            state.serve(first);
            state
        };
        firsts.into_iter().map(start).collect()
    }

    fn actions(&self, state: &State, moves: &mut Vec<Move>) {
        moves.extend((state.tick < self.ticks).then_some(Move::Tick));
        let Some(served) = state.served else {
            let choices: &[bool] = match self.memory {
                _ if state.tick < state.lost_at + self.quarantine => &[],
                Memory::Anyone => &[false, true],
                Memory::Bootstrapper => &[true],
                Memory::Router => &[false],
            };
            for &skew in self.skews {
                moves.extend(choices.iter().map(|&knows| Move::Bootstrap { knows, skew }));
            }
            return;
        };
        let needs_raise = self.needs_raise(state, served);
        moves.extend((!needs_raise).then_some(Move::Grant));
        moves.extend((self.memory == Memory::Anyone).then_some(Move::Learn));
        moves.extend((state.losses < self.losses).then_some(Move::Lose));
        if state.votes == self.votes {
            return;
        }
        let known_for = u32::from(state.tick - served.since);
        for age in [0, known_for.min(1), known_for, known_for * self.timer_rate] {
            moves.extend(self.skews.iter().map(|&skew| Move::Vote { age, skew }));
        }
        let remembers_more =
            |known: Numbering| known != served.numbering && !served.numbering.is_above(known);
        let by_router = state.known.is_some_and(remembers_more).then_some(true);
        let raisers = by_router.into_iter().chain(self.raises.then_some(false));
        moves.extend(raisers.map(|is_by_router| Move::Raise { is_by_router }));
    }

    fn next_state(&self, state: &State, action: Move) -> Option<State> {
        let mut next = state.clone();
        let numbering = state.served.map(|it| it.numbering);
        match action {
            Move::Tick => next.tick += 1,
            Move::Grant => self.grant(&mut next, state.served?)?,
            Move::Learn => next.known = numbering,
            Move::Vote { age, skew } => next.serve(self.vote(state, numbering?, age, skew)?),
            Move::Raise { is_by_router } => {
                next.serve(self.raise(state, state.served?, is_by_router)?);
            }
            Move::Lose => {
                (next.served, next.lost_at) = (None, state.tick);
                next.losses += 1;
                if self.memory == Memory::Bootstrapper {
                    next.known = numbering;
                }
            }
            Move::Bootstrap { knows, skew } => {
                next.serve(self.bootstrap(state, state.known.filter(|_| knows), skew)?);
            }
        }
        next.votes += u8::from(matches!(action, Move::Vote { .. } | Move::Raise { .. }));
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(RISING, |_, state| !state.has_fallen),
            Property::<Self>::sometimes("a fence is granted after everything", |model, state| {
                let has_granted = state.served.is_some_and(|it| it.count > 0);
                has_granted && state.votes > 0 && state.losses == model.losses
            }),
        ]
    }
}

fn fences_fall(scenario: Scenario) {
    let checker = scenario.checker().finish_when(HasDiscoveries::AnyFailures);
    checker.spawn_bfs().join().assert_any_discovery(RISING);
}

pub(crate) fn is_caught(mutant: Mutant, mut scenario: Scenario) {
    scenario.mutant = Some(mutant);
    fences_fall(scenario);
}

#[test]
fn fences_rise_from_view_to_view() {
    for scenario in [
        SKEWED,
        RAPID_CHANGES,
        RAPID_FLUSHES,
        FAST_TIMER,
        NO_CLOCKS,
        REMEMBERED,
        REMEMBERED_BY_ROUTER,
        UPGRADE,
        FLAPPING_OLD,
        RAISED_TO_CLOCK,
    ] {
        scenario.checker().spawn_bfs().join().assert_properties();
    }
}

/// The limits that D13 states.
#[test]
fn fences_fall_beyond_the_tolerance() {
    fences_fall(Scenario {
        skews: &[-2, 0, 2],
        ..SKEWED
    });
    fences_fall(Scenario {
        old_epochs: &[LAST_OLD_EPOCH + 1],
        ..EXACT
    });
}
