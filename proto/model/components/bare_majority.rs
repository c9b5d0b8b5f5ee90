//! A lease that was granted by two of three nodes, while a rival's entry blocked the third (X12).
//!
//! The other scenarios let a client extend at any time, so they cover safety. This one checks that
//! the confirmations alone make the third node vouch, whenever the rival's entry goes.

use std::sync::Arc;

use ringlock_proto::driver::{Action, Driver, EventContext};
use ringlock_proto::lease::Token;
use ringlock_proto::lease_record::state::{KeepAlive, LeaseState, Terms};
use ringlock_proto::node::message::{CurrentHolder, Reply};
use ringlock_proto::operation::acquire::Attempt;
use ringlock_proto::operation::extend::Extend;
use ringlock_proto::operation::machine::{Event, Step};
use ringlock_proto::operation::running::Running;
use ringlock_ring::NodeIndex;
use stateright::{Checker, Model, Property};

use crate::engine::cluster::{given, key};
use crate::engine::lease::Hashed;
use crate::engine::scenario::{at, span, ttl};
use crate::scenarios::locking::QUORUM;

const THIRD: NodeIndex = NodeIndex::new(2);
const PERSISTENT: &str = "the lease keeps working until every node vouches";

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Mutant {
    /// A confirmation that finds the node blocked is not repeated.
    BlockedNodeForgotten,
    /// No confirmation follows the one that creates the entry.
    HealUnconfirmed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum ThirdEntry {
    Rival,
    Missing,
    Own,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct State {
    lease: Hashed,
    driver: Driver,
    unanswered: Vec<(NodeIndex, Step)>,
    third: ThirdEntry,
    is_scheduled: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Move {
    Answer(usize),
    RivalReleases,
    Confirm,
}

pub(crate) struct Scenario(Option<Mutant>);

pub(crate) const BARE_MAJORITY: Scenario = Scenario(None);

impl State {
    fn reply(&mut self, node: NodeIndex, step: Step) -> Reply {
        let (counter, rival) = (1, CurrentHolder::UNKNOWN);
        match (
            self.driver.is_extend(),
            (node == THIRD).then_some(self.third),
        ) {
            (false, None) => Reply::Granted { counter },
            (false, Some(_)) => Reply::Busy(rival),
            (true, None | Some(ThirdEntry::Own)) => Reply::Kept { counter },
            (true, Some(ThirdEntry::Rival)) => Reply::Lost(Some(rival)),
            (true, Some(ThirdEntry::Missing)) if step == Step::Main => Reply::Lost(None),
            (true, Some(ThirdEntry::Missing)) => {
                self.third = ThirdEntry::Own;
                Reply::Made { counter }
            }
        }
    }
}

impl Scenario {
    fn feed(&self, state: &mut State, event: Event) {
        let view = Arc::clone(&state.lease.0.base().at);
        let context = EventContext {
            at: &view,
            now: at(0),
            confirmed_at: at(0),
            is_shared: false,
            random: 0.0,
        };
        state.driver.on(&mut state.lease.0, &context, event);
        let is_dropped = state.driver.is_extend()
            && matches!(
                (self.0, state.third),
                (Some(Mutant::BlockedNodeForgotten), ThirdEntry::Rival)
                    | (Some(Mutant::HealUnconfirmed), ThirdEntry::Own)
            );
        while let Some(action) = state.driver.poll() {
            match action {
                Action::Ask(node, step, _) => state.unanswered.push((node, step)),
                Action::Confirm(_) => state.is_scheduled = !is_dropped,
                other => panic!("{other:?}"),
            }
        }
    }
}

impl Model for Scenario {
    type State = State;
    type Action = Move;

    fn init_states(&self) -> Vec<State> {
        let view = given(&QUORUM).remove(0);
        let terms = Terms {
            ttl: ttl(2, view.max_ttl()),
            keep_alive: Some(KeepAlive::new(span(1), at(9))),
            reserve: None,
        };
        let lease = LeaseState::new(Arc::clone(&view), view.place(&key()), at(0), terms);
        let attempt = Attempt::new(lease.attempt(key(), Token::new(1, None)));
        let mut state = State {
            lease: Hashed(lease),
            driver: Driver::new(Running::Attempt(attempt)),
            unanswered: Vec::new(),
            third: ThirdEntry::Rival,
            is_scheduled: false,
        };
        self.feed(&mut state, Event::Start { probes: Vec::new() });
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Move>) {
        actions.extend((0..state.unanswered.len()).map(Move::Answer));
        actions.extend((state.third == ThirdEntry::Rival).then_some(Move::RivalReleases));
        actions
            .extend((state.is_scheduled && state.unanswered.is_empty()).then_some(Move::Confirm));
    }

    fn next_state(&self, state: &State, action: Move) -> Option<State> {
        let mut next = state.clone();
        match action {
            Move::RivalReleases => next.third = ThirdEntry::Missing,
            Move::Answer(index) => {
                let (from, step) = next.unanswered.remove(index);
                let answer = Ok(next.reply(from, step));
                self.feed(&mut next, Event::Answered { from, step, answer });
            }
            Move::Confirm => {
                next.is_scheduled = false;
                if let Some(ttl) = next.lease.0.take_confirmation(at(0)) {
                    let params =
                        next.lease
                            .0
                            .extend(None, (&key(), &Token::new(1, None)), ttl, at(0));
                    next.driver = Driver::new(Running::Extend(Extend::new(params.unwrap())));
                    self.feed(&mut next, Event::Start { probes: Vec::new() });
                }
            }
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(PERSISTENT, |_, state| {
                state.is_scheduled
                    || !state.unanswered.is_empty()
                    || state.lease.0.record().is_vouched_by_all()
            }),
            Property::<Self>::sometimes("every node vouches", |_, state| {
                state.lease.0.record().is_vouched_by_all()
            }),
        ]
    }
}

#[test]
fn a_bare_majority_grows_to_all_nodes() {
    BARE_MAJORITY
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
        .assert_any_discovery(PERSISTENT);
}
