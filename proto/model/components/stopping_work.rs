//! The work of one holder, whose lease ends under it (R6, R7).
//!
//! A tick is a fortieth of the TTL. Any step can be late: the timer, the work, an extend on its way to
//! the node, and its reply. That covers a paused process, a frozen server and a partition. Another
//! client can get the key whenever the node has no entry, and after the wait for a node that has lost it.

use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use ringlock_proto::driver::{Action, Driver, EventContext};
use ringlock_proto::lease::{Loss, Token, Ttl};
use ringlock_proto::lease_record::reserve::Reserve;
use ringlock_proto::lease_record::state::{
    Cleanup, Ending, KeepAlive, LeaseState, Terms, TimerAction,
};
use ringlock_proto::membership::proof::confirmation;
use ringlock_proto::membership::view::View;
use ringlock_proto::node::message::{Reply, Request};
use ringlock_proto::operation::acquire::Attempt;
use ringlock_proto::operation::extend::Extend;
use ringlock_proto::operation::machine::{Event, Machine, Step};
use ringlock_proto::operation::running::Running;
use ringlock_proto::time::{Instant, stop_margin, valid_until, with_drift_margin};
use ringlock_ring::NodeIndex;
use stateright::{Checker, Model, Property};

use crate::engine::cluster::{ONE_NODE, Plan, key};
use crate::engine::scenario::{at, ttl};

const TICK: Duration = Duration::from_millis(25);
const ALONE: &str = "no work runs while its key is free";
const FREED: &str = "the key is free once its work has stopped";
const WHOLE: &str = "a stop time does not shorten the lease";

/// The ticks at which the holder may start its one extend.
const EXTEND_TICKS: [u32; 2] = [13, 36];
const HORIZON: u32 = 96;

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Mutant {
    /// A lost lease is released at once.
    ReleasedAtLoss,
    /// A late reply to an extend makes the client release the entry.
    ReleasedByLateReply,
    /// The time to stop counts from when the work notices the loss, as a timer's would.
    StopCountsFromNotice,
    /// Work gets three times as long to stop.
    StopsTooLate,
    /// The time to stop counts from the lease's end, whatever the last extend has asked for.
    NoStopLimit,
    /// Nothing releases the entry when the work has stopped.
    StopUnnoticed,
    /// Work gets its whole stop time, however old the primary's proof is.
    StopIgnoresProof,
    /// The lease makes room for the stop time before the limit of the proof, as for a grace period.
    StopTimeShortensLease,
}

#[derive(Clone, Copy)]
pub(crate) struct Scenario {
    max_hold: Duration,
    /// As for `exec`. More than one TTL exceeds the view's `max_ttl`.
    stop_time: Duration,
    /// The TTL of the extend, in ticks. The lease's is 40.
    extend_by: u32,
    /// The view's `max_ttl`, in TTLs.
    max_ttl: u8,
    /// The age of the primary's proof when a request is sent, if it needs one (Y2).
    proof_age: Option<Duration>,
    mutant: Option<Mutant>,
}

pub(crate) const STOPPING: Scenario = Scenario {
    max_hold: Duration::MAX,
    stop_time: Duration::ZERO,
    extend_by: 40,
    max_ttl: 2,
    proof_age: None,
    mutant: None,
};

pub(crate) const STOPPING_AFTER_SHORT_EXTEND: Scenario = Scenario {
    extend_by: 10,
    ..STOPPING
};

pub(crate) const STOPPING_AT_MAX_TTL: Scenario = Scenario {
    max_ttl: 1,
    ..STOPPING
};

pub(crate) const STOPPING_AT_MAX_HOLD: Scenario = Scenario {
    max_hold: Duration::from_millis(500),
    stop_time: Duration::from_secs(2),
    ..STOPPING
};

pub(crate) const STOPPING_WITH_OLD_PROOF: Scenario = Scenario {
    stop_time: Duration::from_secs(2),
    proof_age: Some(Duration::from_millis(300)),
    ..STOPPING
};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Exchange {
    Idle,
    Sent(Step, Request),
    Answered(Step, Reply),
    Over,
}

#[derive(Clone, Debug)]
pub(crate) struct State {
    tick: u32,
    lease: LeaseState<Arc<View>>,
    driver: Driver,
    exchange: Exchange,
    /// When the node's entry expires.
    entry_until: Option<Instant>,
    /// When the work first saw the loss. Only a mutant records it.
    noticed_at: Option<Instant>,
    is_working: bool,
    has_overlapped: bool,
}

impl State {
    fn now(&self) -> Instant {
        at(0) + self.tick * TICK
    }

    /// The node may lose the entry at once, and then grants nothing for `max_ttl` (T3, P4). A promoted
    /// replica may have begun that wait right after the last proof.
    fn write_entry(&mut self, ttl: Ttl, proven_at: Option<Instant>) {
        let wait = with_drift_margin(self.lease.base().at.max_ttl());
        let expiry = self.now() + Duration::from_millis(ttl.kept_millis());
        let until = expiry.min(proven_at.unwrap_or(self.now()) + wait);
        self.entry_until = self.entry_until.max(Some(until));
    }

    fn is_locked(&self) -> bool {
        self.entry_until.is_some_and(|until| self.now() < until)
    }

    fn comparison_key(&self) -> impl Eq + Hash {
        let lease = &self.lease;
        (
            (
                (lease.valid_until(), lease.stop_by()),
                lease.ended(),
                lease.kept_until(),
                lease.awaits_holder(),
            ),
            (self.tick, &self.driver, &self.exchange, self.entry_until),
            (self.noticed_at, self.is_working, self.has_overlapped),
        )
    }
}

impl PartialEq for State {
    fn eq(&self, other: &Self) -> bool {
        self.comparison_key() == other.comparison_key()
    }
}

impl Hash for State {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.comparison_key().hash(state);
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Move {
    Tick,
    Timer,
    StartExtend,
    /// The node executes the request, or its reply arrives.
    Deliver,
    Shutdown,
    /// The scope is polled: it drops its work, or lets it take a step.
    Poll,
}

impl Scenario {
    fn is(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    fn proven_at(&self, state: &State) -> Option<Instant> {
        Some(state.driver.machine().started_at() - self.proof_age?)
    }

    fn feed(&self, state: &mut State, event: Event) {
        let (view, now) = (Arc::clone(&state.lease.base().at), state.now());
        let context = EventContext {
            at: &view,
            now,
            confirmed_at: confirmation(&view, self.proven_at(state).unwrap_or(now)),
            is_shared: false,
            random: 0.0,
        };
        state.driver.on(&mut state.lease, &context, event);
        while let Some(action) = state.driver.poll() {
            match action {
                Action::Ask(_, step, request) => state.exchange = Exchange::Sent(step, request),
                Action::Release(..) => state.entry_until = None,
                Action::End(ending) => self.clean_up(state, Some(ending)),
                Action::Wake(_) | Action::Confirm(_) => {}
            }
        }
    }

    fn deliver(&self, state: &mut State) {
        let counter = 1;
        match std::mem::replace(&mut state.exchange, Exchange::Over) {
            Exchange::Sent(step, Request::Acquire { ttl, .. }) => {
                state.write_entry(ttl, self.proven_at(state));
                state.exchange = Exchange::Answered(step, Reply::Granted { counter });
            }
            Exchange::Sent(step, Request::Extend { ttl, .. }) if state.is_locked() => {
                state.write_entry(ttl, self.proven_at(state));
                state.exchange = Exchange::Answered(step, Reply::Kept { counter });
            }
            Exchange::Sent(step, _) => state.exchange = Exchange::Answered(step, Reply::Lost(None)),
            Exchange::Answered(step, reply) => {
                let (from, answer) = (NodeIndex::new(0), Ok(reply));
                self.feed(state, Event::Answered { from, step, answer });
                if self.is(Mutant::ReleasedByLateReply) && state.lease.ended().is_some() {
                    state.entry_until = None;
                }
            }
            Exchange::Idle | Exchange::Over => {}
        }
    }

    fn end(&self, state: &mut State, why: Option<Loss>) {
        let ending = state.lease.end(why, state.now());
        self.clean_up(state, ending);
    }

    fn clean_up(&self, state: &mut State, ending: Option<Ending>) {
        if ending
            .is_some_and(|it| it.cleanup == Cleanup::Released || self.is(Mutant::ReleasedAtLoss))
        {
            state.entry_until = None;
        }
    }

    fn timer(&self, state: &mut State) {
        self.end(state, None);
        if state.lease.ended().is_some()
            && state.lease.take_due(state.now(), TICK) == Some(TimerAction::Release)
        {
            state.entry_until = None;
        }
    }

    fn poll(&self, state: &mut State) {
        self.end(state, None);
        let (now, mut stop_by) = (state.now(), state.lease.stop_by());
        let time_to_stop = stop_by.saturating_since(state.lease.valid_until());
        if self.is(Mutant::NoStopLimit) {
            stop_by = state.lease.valid_until() + stop_margin(40 * TICK);
        } else if self.is(Mutant::StopIgnoresProof) {
            stop_by = state.driver.machine().started_at() + state.lease.base().at.max_ttl();
        } else if self.is(Mutant::StopsTooLate) {
            stop_by = stop_by + 2 * time_to_stop;
        } else if self.is(Mutant::StopCountsFromNotice) && state.lease.ended().is_some() {
            stop_by = *state.noticed_at.get_or_insert(now) + time_to_stop;
        }
        if now < stop_by {
            state.has_overlapped |= !state.is_locked();
            return;
        }
        state.is_working = false;
        if !self.is(Mutant::StopUnnoticed) && state.lease.holder_stopped() {
            self.timer(state);
        }
    }
}

impl Model for Scenario {
    type State = State;
    type Action = Move;

    fn init_states(&self) -> Vec<State> {
        let plan = Plan {
            max_ttl: self.max_ttl,
            ..ONE_NODE
        };
        let nonces = plan.nonces(&plan, |_| "nonce".into());
        let view = Arc::new(View::stable(1, plan.topology(), &nonces).unwrap());
        let mut reserve = Reserve::default().with_stop_time(self.stop_time);
        if self.is(Mutant::StopTimeShortensLease) {
            reserve = Reserve::new(Duration::ZERO, view.max_ttl() - 40 * TICK);
        }
        let terms = Terms {
            ttl: ttl(1, view.max_ttl()),
            keep_alive: Some(KeepAlive::new(13 * TICK, at(0) + self.max_hold)),
            reserve: (!self.stop_time.is_zero()).then(|| Box::new(reserve)),
        };
        let lease = LeaseState::new(Arc::clone(&view), view.place(&key()), at(0), terms);
        let attempt = Attempt::new(lease.attempt(key(), Token::new(1, None)));
        let mut state = State {
            tick: 0,
            lease,
            driver: Driver::new(Running::Attempt(attempt)),
            exchange: Exchange::Idle,
            entry_until: None,
            noticed_at: None,
            is_working: true,
            has_overlapped: false,
        };
        self.feed(&mut state, Event::Start { probes: Vec::new() });
        self.deliver(&mut state);
        self.deliver(&mut state);
        assert!(state.lease.is_held());
        state.exchange = Exchange::Idle;
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Move>) {
        if state.is_working && state.tick < HORIZON {
            actions.extend([Move::Tick, Move::Timer, Move::Shutdown, Move::Poll]);
            actions.extend(match state.exchange {
                Exchange::Idle => EXTEND_TICKS
                    .contains(&state.tick)
                    .then_some(Move::StartExtend),
                Exchange::Sent(..) | Exchange::Answered(..) => Some(Move::Deliver),
                Exchange::Over => None,
            });
        }
    }

    fn next_state(&self, state: &State, action: Move) -> Option<State> {
        let mut next = state.clone();
        match action {
            Move::Tick => next.tick += 1,
            Move::Timer => self.timer(&mut next),
            Move::Deliver => self.deliver(&mut next),
            Move::Shutdown => self.end(&mut next, Some(Loss::Shutdown)),
            Move::Poll => self.poll(&mut next),
            Move::StartExtend => {
                self.end(&mut next, None);
                let ttl = Ttl::new(self.extend_by * TICK, Duration::MAX).unwrap();
                let token = Token::new(1, None);
                let params = next.lease.extend(None, (&key(), &token), ttl, state.now());
                let extend = Extend::new(params.filter(|_| next.lease.is_held())?);
                next.driver = Driver::new(Running::Extend(extend));
                self.feed(&mut next, Event::Start { probes: Vec::new() });
            }
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(ALONE, |_, state| !state.has_overlapped),
            Property::<Self>::always(FREED, |_, state| state.is_working || !state.is_locked()),
            Property::<Self>::always(WHOLE, |scenario, state| {
                let is_extended = state.lease.is_held() && state.exchange == Exchange::Over;
                let began = state.driver.machine().started_at();
                let end = valid_until(if is_extended { began } else { at(0) }, 40 * TICK);
                scenario.stop_time.is_zero() || state.lease.record().valid_until() >= end
            }),
            Property::<Self>::sometimes("work has time to stop", |_, state| {
                state.lease.ended().is_some() && state.now() < state.lease.stop_by()
            }),
            Property::<Self>::sometimes("an extend succeeds", |_, state| {
                state.lease.record().valid_until() > at(1)
            }),
            Property::<Self>::sometimes("the work is dropped", |_, state| !state.is_working),
        ]
    }
}

#[test]
fn work_stops_before_its_key_is_free() {
    for scenario in [
        STOPPING,
        STOPPING_AFTER_SHORT_EXTEND,
        STOPPING_AT_MAX_TTL,
        STOPPING_AT_MAX_HOLD,
        STOPPING_WITH_OLD_PROOF,
    ] {
        scenario.checker().spawn_bfs().join().assert_properties();
    }
}

pub(crate) fn is_caught(mutant: Mutant, mut scenario: Scenario) {
    scenario.mutant = Some(mutant);
    let claim = match mutant {
        Mutant::StopUnnoticed => FREED,
        Mutant::StopTimeShortensLease => WHOLE,
        _ => ALONE,
    };
    let checker = scenario
        .checker()
        .finish_when(stateright::HasDiscoveries::AnyFailures);
    checker.spawn_dfs().join().assert_any_discovery(claim);
}
