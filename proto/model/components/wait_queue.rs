//! The wait queue between processes (U1 to U5), with waiters that cancel, pause and disconnect.
//!
//! The queue only chooses when a client starts an attempt. The other scenarios let clients start
//! at any time, so they cover safety. This one checks order and progress.

use ringlock_proto::node::wait_queue::{WaitQueue, WaiterId};
use stateright::{Checker, Model, Property};

const WAITERS: usize = 4;
const IN_ORDER: &str = "without a pause, waiters are served in their order of arrival";
const NEVER_STUCK: &str = "while a running waiter waits, some running client can act";

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Mutant {
    /// The next waiter is not told that it is the head.
    NoPromotion,
    /// A head that does not take the free key stays in the queue.
    NoEviction,
    /// Every waiter tries when the key is free.
    PositionIgnored,
    /// A process rejoins at the tail when one of its callers gives up.
    PlaceLost,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Phase {
    #[default]
    New,
    Behind(WaiterId),
    Head,
    Holding,
    /// Released, canceled or disconnected.
    Gone,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct State {
    queue: WaitQueue,
    phases: [Phase; WAITERS],
    tickets: [Option<u64>; WAITERS],
    is_paused: [bool; WAITERS],
    has_paused: bool,
    has_overtaken: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Step {
    Arrive,
    Attempt,
    Release,
    Evict(WaiterId),
    /// A call gives up, and the next caller of its process takes over.
    NextCaller,
    /// A call near its deadline takes the free key, and removes the head that it knows.
    Overtake(WaiterId),
    Cancel,
    Disconnect,
    PauseOrResume,
}

impl State {
    fn waits(&self, waiter: usize) -> bool {
        matches!(self.phases[waiter], Phase::Head | Phase::Behind(_))
    }

    fn is_free(&self) -> bool {
        !self.phases.contains(&Phase::Holding)
    }
}

pub(crate) struct Scenario(Option<Mutant>);

pub(crate) const WAIT_QUEUE: Scenario = Scenario(None);

impl Scenario {
    /// Returns the step by which a running client makes progress without the periodic attempt.
    fn next_step(&self, state: &State, waiter: usize) -> Option<Step> {
        // The grace period is assumed to be long enough for a head that runs.
        let is_stalled = |head: usize| !state.waits(head) || state.is_paused[head];
        match state.phases[waiter] {
            _ if state.is_paused[waiter] => None,
            Phase::Head => Some(Step::Attempt),
            Phase::Holding => Some(Step::Release),
            Phase::Behind(head) if self.0 != Some(Mutant::NoEviction) && state.is_free() => {
                let mut waiters = 0..WAITERS;
                let can_head_act =
                    waiters.any(|other| state.phases[other] == Phase::Head && !is_stalled(other));
                // Without faults, promotions alone must keep the queue moving.
                let has_fault = state.has_paused || self.has_dead_head(state);
                (has_fault && !can_head_act).then_some(Step::Evict(head))
            }
            _ => None,
        }
    }

    fn has_dead_head(&self, state: &State) -> bool {
        let head = state.queue.clone().join(WAITERS as WaiterId, None).head;
        state.phases.get(head as usize) == Some(&Phase::Gone)
    }

    fn join(&self, state: &mut State, waiter: usize) {
        let position = state.queue.join(waiter as WaiterId, state.tickets[waiter]);
        state.tickets[waiter] = Some(position.ticket);
        state.phases[waiter] = if position.ahead == 0 || self.0 == Some(Mutant::PositionIgnored) {
            Phase::Head
        } else {
            Phase::Behind(position.head)
        };
    }

    fn remove(&self, state: &mut State, waiter: WaiterId) {
        state.queue.remove(waiter, |next| {
            let phase = &mut state.phases[next as usize];
            if *phase != Phase::Gone && self.0 != Some(Mutant::NoPromotion) {
                *phase = Phase::Head;
            }
            *phase != Phase::Gone
        });
    }
}

impl Model for Scenario {
    type State = State;
    type Action = (usize, Step);

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Self::Action>) {
        let joining_node = state.phases.iter().position(|&phase| phase == Phase::New);
        actions.extend(joining_node.map(|waiter| (waiter, Step::Arrive)));
        for waiter in 0..WAITERS {
            actions.extend(self.next_step(state, waiter).map(|step| (waiter, step)));
            if let Phase::Behind(head) = state.phases[waiter]
                && state.is_free()
                && !state.is_paused[waiter]
            {
                actions.push((waiter, Step::Overtake(head)));
            }
            if state.waits(waiter) {
                let faults = [
                    Step::NextCaller,
                    Step::Cancel,
                    Step::Disconnect,
                    Step::PauseOrResume,
                ];
                actions.extend(faults.map(|step| (waiter, step)));
            }
        }
    }

    fn next_state(&self, state: &State, (waiter, step): Self::Action) -> Option<State> {
        let mut next = state.clone();
        match step {
            Step::Attempt if state.is_free() => {
                next.has_overtaken |= (0..waiter).any(|earlier| state.waits(earlier));
                next.phases[waiter] = Phase::Holding;
                self.remove(&mut next, waiter as WaiterId);
            }
            Step::Arrive | Step::Attempt => self.join(&mut next, waiter),
            Step::Evict(head) => {
                self.remove(&mut next, head);
                self.join(&mut next, waiter);
            }
            Step::NextCaller => {
                if self.0 == Some(Mutant::PlaceLost) {
                    self.remove(&mut next, waiter as WaiterId);
                    next.tickets[waiter] = None;
                }
                self.join(&mut next, waiter);
            }
            Step::Overtake(head) => {
                // The head was too slow, which counts as a pause.
                next.has_paused = true;
                self.remove(&mut next, head);
                next.phases[waiter] = Phase::Holding;
                self.remove(&mut next, waiter as WaiterId);
            }
            Step::Cancel => {
                next.phases[waiter] = Phase::Gone;
                self.remove(&mut next, waiter as WaiterId);
            }
            Step::Release | Step::Disconnect => next.phases[waiter] = Phase::Gone,
            Step::PauseOrResume => {
                next.is_paused[waiter] ^= true;
                next.has_paused = true;
            }
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(IN_ORDER, |_, state| {
                state.has_paused || !state.has_overtaken
            }),
            Property::<Self>::always(NEVER_STUCK, |scenario, state| {
                let waits = |waiter| state.waits(waiter) && !state.is_paused[waiter];
                let acts = |waiter| {
                    let step = scenario.next_step(state, waiter);
                    let next = step.and_then(|step| scenario.next_state(state, (waiter, step)));
                    next.is_some_and(|next| next != *state)
                };
                !(0..WAITERS).any(waits) || (0..WAITERS).any(acts)
            }),
            Property::<Self>::sometimes("a paused waiter is overtaken", |_, state| {
                state.has_overtaken
            }),
        ]
    }
}

#[test]
fn waiters_are_served_in_order_and_never_stuck() {
    let checker = WAIT_QUEUE.checker().spawn_bfs().join();
    println!("WAIT_QUEUE: {} states", checker.unique_state_count());
    checker.assert_properties();
}

/// Asserts that `mutant` violates the claim that its safeguard exists for.
pub(crate) fn is_caught(mutant: Mutant, mut scenario: Scenario) {
    scenario.0 = Some(mutant);
    let checker = scenario.checker().spawn_bfs().join();
    checker.assert_any_discovery(match mutant {
        Mutant::NoPromotion | Mutant::NoEviction => NEVER_STUCK,
        Mutant::PositionIgnored | Mutant::PlaceLost => IN_ORDER,
    });
}
