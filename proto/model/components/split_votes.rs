//! Three simultaneous try-locks of a free key on three replicas, of which one may be down (G12).
//!
//! The other scenarios let a client retry at any time, so they cover safety. This one checks that a
//! client gives up only for a winner. All clients have the same label.

use ringlock_proto::lease::Token;
use ringlock_proto::node::message::{CurrentHolder, FenceCounterId};
use ringlock_proto::operation::acquire::Denied;
use ringlock_proto::operation::machine::Refusal;
use ringlock_proto::operation::split_vote::may_be_split;
use ringlock_proto::quorum::Placement;
use ringlock_ring::NodeIndex;
use stateright::{Checker, Model, Property};

const MAX_ATTEMPTS: u8 = 2;
const TRUTHFUL: &str = "a key is reported as held only if some client has won it";

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Mutant {
    /// Any refusal counts as a held key.
    SplitReportedAsHeld,
    /// Entries with the same label count as one holder.
    LabelsCompared,
}

/// A client and the number of its attempt.
type Entry = (usize, u8);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct State {
    live_nodes: usize,
    entries: [Option<Entry>; 3],
    attempts: [u8; 3],
    /// The entry that each client's attempt has found or created on each node.
    replies: [[Option<Entry>; 3]; 3],
    is_reported_held: bool,
}

impl State {
    fn has_won(&self, client: usize) -> bool {
        self.replies[client]
            .iter()
            .flatten()
            .filter(|entry| entry.0 == client)
            .count()
            >= 2
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Step {
    Ask(usize),
    Fail,
}

pub(crate) struct Scenario(Option<Mutant>);

pub(crate) const SPLIT_VOTES: Scenario = Scenario(None);

impl Scenario {
    fn denied(&self, state: &State, client: usize) -> Denied {
        let refusal = |(reply, node): (&Option<Entry>, u16)| {
            let (rival, attempt) = reply.filter(|entry| entry.0 != client)?;
            let random = match self.0 {
                Some(Mutant::LabelsCompared) => 0,
                _ => 10 * rival as u128 + u128::from(attempt),
            };
            let holder = CurrentHolder::new(Token::new(random, None).holder(), None);
            Some((NodeIndex::new(node), Refusal::Busy(Some(holder))))
        };
        let replies = state.replies[client].iter().zip(0..);
        Denied {
            refusals: replies.filter_map(refusal).collect(),
            ..Denied::UNANSWERED
        }
    }
}

impl Model for Scenario {
    type State = State;
    type Action = (usize, Step);

    fn init_states(&self) -> Vec<State> {
        [2, 3]
            .map(|live_nodes| State {
                live_nodes,
                ..State::default()
            })
            .into()
    }

    fn actions(&self, state: &State, actions: &mut Vec<Self::Action>) {
        for client in (0..3).filter(|&client| state.attempts[client] < MAX_ATTEMPTS) {
            let unasked =
                (0..state.live_nodes).filter(|&node| state.replies[client][node].is_none());
            actions.extend(unasked.map(|node| (client, Step::Ask(node))));
            if state.live_nodes - self.denied(state, client).refusals.len() < 2 {
                actions.push((client, Step::Fail));
            }
        }
    }

    fn next_state(&self, state: &State, (client, step): Self::Action) -> Option<State> {
        let (mut next, own) = (state.clone(), (client, state.attempts[client]));
        match step {
            Step::Ask(node) => {
                next.replies[client][node] = Some(*next.entries[node].get_or_insert(own))
            }
            Step::Fail => {
                let placement =
                    Placement::stable(FenceCounterId::SINGLE, &[0, 1, 2].map(NodeIndex::new));
                next.is_reported_held |= self.0 == Some(Mutant::SplitReportedAsHeld)
                    || !may_be_split(&placement, &self.denied(state, client));
                next.entries = state.entries.map(|entry| entry.filter(|&it| it != own));
                next.replies[client] = [None; 3];
                next.attempts[client] += 1;
            }
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(TRUTHFUL, |_, state| {
                !state.is_reported_held || (0..3).any(|client| state.has_won(client))
            }),
            Property::<Self>::sometimes("a held key is reported", |_, state| {
                state.is_reported_held
            }),
        ]
    }
}

#[test]
fn a_split_vote_is_not_reported_as_a_held_key() {
    SPLIT_VOTES.checker().spawn_bfs().join().assert_properties();
}

pub(crate) fn is_caught(mutant: Mutant, mut scenario: Scenario) {
    scenario.0 = Some(mutant);
    scenario
        .checker()
        .spawn_bfs()
        .join()
        .assert_any_discovery(TRUTHFUL);
}
