//! A holder renews its lease on a server that is slow to execute and slow to reply (X10, X14).
//!
//! Time passes in seconds. Whatever the delays, the holder never trusts a lease longer than the server keeps it.
//! If they stay below what a plain renewal loop survives, it never loses the lease.

use std::time::Duration;

use ringlock_proto::lease_record::renewal::RenewalSchedule;
use ringlock_proto::time::Instant;
use stateright::{Checker, Model, Property};

const SAFE: &str = "the server keeps the entry while the lease is valid";
const KEPT: &str = "a lease whose replies come in time is not lost";
const TTL: u64 = 10;
const INTERVAL: Duration = Duration::from_secs(3);
const NODE_TIMEOUT: u64 = 1;
const END: u64 = 30;

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Mutant {
    /// A reply after the node timeout does not count.
    DiscardsLateSuccess,
    /// The next renewal is timed from the reply.
    RenewsFromReply,
    /// The lease counts from the reply.
    ValidFromReply,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct State {
    now: u64,
    schedule: RenewalSchedule,
    valid_until: u64,
    /// When the server's entry expires.
    expires_at: u64,
    /// The start of the renewal in flight, and whether it kept the entry, once the server has executed it.
    renewal: Option<(u64, Option<bool>)>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Action {
    Tick,
    Execute,
    Reply,
}

pub(crate) struct Scenario {
    longest_delay: Option<u64>,
    mutant: Option<Mutant>,
}

/// Two such delays in a row fit into the TTL.
pub(crate) const SLOW_SERVER: Scenario = Scenario {
    longest_delay: Some(4),
    mutant: None,
};

pub(crate) const STALLED_SERVER: Scenario = Scenario {
    longest_delay: None,
    mutant: None,
};

fn at(second: u64) -> Instant {
    Instant::from_nanos(second * 1_000_000_000)
}

impl Scenario {
    fn on_reply(&self, state: &mut State, t0: u64, is_kept: bool) {
        let from = |mutant| match self.mutant {
            Some(it) if it == mutant => state.now,
            _ => t0,
        };
        let is_discarded =
            self.mutant == Some(Mutant::DiscardsLateSuccess) && state.now - t0 > NODE_TIMEOUT;
        // X4
        if is_kept && state.now < state.valid_until && !is_discarded {
            let (counts_from, renews_from) =
                (from(Mutant::ValidFromReply), from(Mutant::RenewsFromReply));
            state.valid_until = counts_from + TTL;
            (state.schedule).extended(at(renews_from), INTERVAL, Duration::from_secs(TTL), 0.0);
        } else {
            state.schedule.failed(&[]);
        }
    }
}

impl Model for Scenario {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State {
            now: 0,
            schedule: RenewalSchedule::new(INTERVAL, at(0), 0.0),
            valid_until: TTL,
            expires_at: TTL,
            renewal: None,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let waited = state.renewal.map(|(t0, _)| state.now - t0);
        if state.now < END && waited.is_none_or(|it| Some(it) != self.longest_delay) {
            actions.push(Action::Tick);
        }
        actions.extend(state.renewal.map(|(_, executed)| match executed {
            None => Action::Execute,
            Some(_) => Action::Reply,
        }));
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        match action {
            Action::Tick => next.now += 1,
            Action::Execute => {
                let is_kept = next.now < next.expires_at;
                if is_kept {
                    next.expires_at = next.now + TTL;
                }
                next.renewal.as_mut()?.1 = Some(is_kept);
            }
            Action::Reply => {
                let (t0, is_kept) = next.renewal.take()?;
                self.on_reply(&mut next, t0, is_kept?);
            }
        }
        let now = next.now;
        if now < next.valid_until && next.schedule.take_due(at(now), at(now + 1)) {
            assert_eq!(next.renewal.replace((now, None)), None, "X10");
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(SAFE, |_, state| state.valid_until <= state.expires_at),
            Property::<Self>::always(KEPT, |model, state| {
                model.longest_delay.is_none() || state.now < state.valid_until
            }),
            Property::<Self>::sometimes("the lease lasts", |_, state| state.valid_until > END),
        ]
    }
}

#[test]
fn a_slow_reply_counts_and_gives_no_extra_time() {
    for scenario in [SLOW_SERVER, STALLED_SERVER] {
        scenario.checker().spawn_bfs().join().assert_properties();
    }
}

pub(crate) fn is_caught(mutant: Mutant, mut scenario: Scenario) {
    scenario.mutant = Some(mutant);
    let checker = scenario.checker().spawn_bfs().join();
    checker.assert_any_discovery(match mutant {
        Mutant::ValidFromReply => SAFE,
        Mutant::DiscardsLateSuccess | Mutant::RenewsFromReply => KEPT,
    });
}
