//! The Paxos proposer that decides the next view (single-decree Paxos; Leslie Lamport, “Paxos Made
//! Simple”, 2001).
//!
//! Each view has one Paxos instance, which decides its successor. The acceptors are the view's
//! members, or the old members in a joint view (V1). `LockTable` specifies their side (N11).
//! Competing proposers learn the same decision, and if a proposer stops halfway, the next one
//! completes its proposal (V2).
//!
//! # States
//!
//! A [`Proposer`] runs one ballot, without I/O or locks. The caller sends the requests, retries
//! with a higher ballot, and distributes the decided view with ADOPT (V3).
//!
//! - `Preparing` (phase 1) collects promises. A majority leads to `Accepting`.
//! - `Accepting` (phase 2) collects acceptances. A majority decides the view.
//! - `Over` ignores all replies. Either phase also ends here once a majority is impossible.
//!
//! # Invariants
//!
//! At most one view is decided per epoch (S3), because:
//!
//! - Each acceptor's vote counts at most once per phase, and no other node's vote counts.
//! - Phase 2 proposes the accepted view with the highest ballot among the promises, if there is
//!   one. The proposal never changes after that.
//! - An acceptor votes only while it serves exactly the current view. A Redis server that lost its
//!   data, and with it its promises, serves no view and cannot vote again in this instance.

use std::collections::BTreeSet;
use std::sync::Arc;

use ringlock_ring::NodeIndex;

use crate::node::message::{Accepted, Answer, Ballot, NodeState, Reply, Request, ViewId};
use crate::operation::machine::Refusal;
use crate::quorum::majority;

/// A proposed view.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Proposal {
    /// The ID of the view.
    pub view: ViewId,
    /// The view's canonical document.
    pub document: Arc<str>,
}

/// The outcome of a ballot.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum BallotOutcome {
    /// The next view is decided. It may differ from the caller's proposal.
    Decided(Proposal),
    /// An acceptor has promised this higher ballot. Retry with a higher round.
    Preempted(Ballot),
    /// An acceptor serves this later view, so the next view has already been decided.
    Overtaken(ViewId),
    /// Too few nodes voted.
    TooFew {
        /// The number of nodes that voted.
        voted: usize,
        /// The other nodes' answers.
        refusals: Vec<(NodeIndex, Refusal)>,
    },
}

/// The output of one step of the proposer.
#[must_use = "the vote is lost unless the request is sent"]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outgoing {
    /// The request to send to every acceptor.
    pub ask: Option<Request>,
    /// The outcome; reported once.
    pub outcome: Option<BallotOutcome>,
}

/// The proposer's state machine for one ballot.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Proposer {
    view: ViewId,
    acceptors: BTreeSet<NodeIndex>,
    ballot: Ballot,
    proposal: Proposal,
    stage: Stage,
    yes: BTreeSet<NodeIndex>,
    no: BTreeSet<NodeIndex>,
    /// The view with the highest accepted ballot among the promises.
    highest_accepted: Option<Accepted>,
    preempted_by: Option<Ballot>,
    overtaken: Option<ViewId>,
    refusals: Vec<(NodeIndex, Refusal)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Stage {
    Preparing,
    Accepting,
    Over,
}

impl Proposer {
    /// Creates a ballot that proposes `proposal` as the successor of `view`. Call
    /// [`start`](Self::start) next.
    pub fn new(
        view: ViewId,
        acceptors: impl IntoIterator<Item = NodeIndex>,
        ballot: Ballot,
        proposal: Proposal,
    ) -> Self {
        Self {
            view,
            acceptors: acceptors.into_iter().collect(),
            ballot,
            proposal,
            stage: Stage::Preparing,
            yes: BTreeSet::new(),
            no: BTreeSet::new(),
            highest_accepted: None,
            preempted_by: None,
            overtaken: None,
            refusals: Vec::new(),
        }
    }

    /// Returns the acceptors.
    pub fn acceptors(&self) -> impl Iterator<Item = NodeIndex> + '_ {
        self.acceptors.iter().copied()
    }

    /// Returns the PREPARE request that starts phase 1.
    pub fn start(&self) -> Outgoing {
        Outgoing {
            ask: Some(Request::Prepare {
                view: self.view,
                ballot: self.ballot,
            }),
            outcome: None,
        }
    }

    /// Processes an acceptor's reply.
    pub fn on(&mut self, from: NodeIndex, answer: Answer) -> Outgoing {
        if self.stage == Stage::Over || !self.acceptors.contains(&from) {
            return Outgoing::default();
        }
        match (self.stage, answer) {
            (Stage::Preparing, Ok(Reply::Promised(accepted))) => {
                // V2: keep the view with the highest accepted ballot. A view with a lower ballot
                // may have lost to it. `None` orders below every ballot.
                if accepted.as_ref().map(|accepted| accepted.ballot)
                    > self.highest_accepted.as_ref().map(|forced| forced.ballot)
                {
                    self.highest_accepted = accepted.map(|accepted| *accepted);
                }
                self.yes.insert(from);
            }
            (Stage::Accepting, Ok(Reply::Done)) => {
                self.yes.insert(from);
            }
            // A late reply to PREPARE is neither an acceptance nor a refusal. Counting it as a vote
            // could decide a view that only a minority has accepted.
            (Stage::Accepting, Ok(Reply::Promised(_))) => return Outgoing::default(),
            (_, refusal) => self.refuse(from, refusal),
        }
        self.decide()
    }

    fn refuse(&mut self, from: NodeIndex, answer: Answer) {
        self.no.insert(from);
        match &answer {
            Ok(Reply::Preempted(ballot)) => {
                self.preempted_by = self.preempted_by.max(Some(*ballot))
            }
            Ok(Reply::Refused(status)) => {
                // Nodes adopt only decided views (N12), so a later epoch means that this instance
                // is finished. An acceptor that is behind proves nothing.
                if let NodeState::Serving(view) = status.standing()
                    && view.epoch > self.view.epoch
                {
                    self.overtaken = self.overtaken.max(Some(view));
                }
            }
            _ => {}
        }
        let refusal = match answer {
            Ok(Reply::Refused(status)) => Refusal::Stale(match status.standing() {
                NodeState::Serving(view) => Some(view),
                NodeState::Absent | NodeState::Quarantined => None,
            }),
            other => Refusal::from_answer(other),
        };
        self.refusals.push((from, refusal));
    }

    fn decide(&mut self) -> Outgoing {
        debug_assert!(
            self.yes
                .union(&self.no)
                .all(|node| self.acceptors.contains(node)),
            "only acceptors vote"
        );
        let needed = majority(self.acceptors.len());
        if self.yes.len() >= needed {
            return match self.stage {
                Stage::Preparing => self.propose(),
                Stage::Accepting | Stage::Over => {
                    self.close(BallotOutcome::Decided(self.proposal.clone()))
                }
            };
        }
        // A refusal does not end the ballot while the other acceptors can still form a majority.
        if self.acceptors.len() - self.no.len() >= needed {
            return Outgoing::default();
        }
        // A later view takes precedence: retrying a finished instance with a higher ballot is
        // futile.
        let ballot_outcome = match (self.overtaken, self.preempted_by) {
            (Some(view), _) => BallotOutcome::Overtaken(view),
            (None, Some(ballot)) => BallotOutcome::Preempted(ballot),
            (None, None) => BallotOutcome::TooFew {
                voted: self.yes.len(),
                refusals: std::mem::take(&mut self.refusals),
            },
        };
        self.close(ballot_outcome)
    }

    /// Starts phase 2 after a majority has promised.
    ///
    /// If a promise reported an accepted view, the one with the highest ballot replaces the
    /// caller's proposal (V2). That view may already be decided, so proposing any other could
    /// decide two views for one epoch.
    fn propose(&mut self) -> Outgoing {
        debug_assert!(matches!(self.stage, Stage::Preparing));
        debug_assert!(self.yes.len() >= majority(self.acceptors.len()), "V1");
        self.stage = Stage::Accepting;
        // Count from zero: an acceptor that did not promise may still accept.
        self.yes.clear();
        self.no.clear();
        self.refusals.clear();
        if let Some(Accepted { view, document, .. }) = self.highest_accepted.take() {
            self.proposal = Proposal { view, document };
        }
        Outgoing {
            ask: Some(Request::Accept {
                view: self.view,
                ballot: self.ballot,
                next: self.proposal.view,
                document: Arc::clone(&self.proposal.document),
            }),
            outcome: None,
        }
    }

    fn close(&mut self, ballot_outcome: BallotOutcome) -> Outgoing {
        self.stage = Stage::Over;
        Outgoing {
            ask: None,
            outcome: Some(ballot_outcome),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::message::{NodeError, NodeErrorKind, NodeStatus};

    const VIEW: ViewId = ViewId {
        epoch: 5,
        digest: 55,
    };
    const BALLOT: Ballot = Ballot {
        round: 4,
        proposer: 7,
    };

    fn proposal(digest: u128) -> Proposal {
        Proposal {
            view: ViewId { epoch: 6, digest },
            document: format!("document {digest}").into(),
        }
    }

    fn ballot(round: u32) -> Ballot {
        Ballot { round, proposer: 9 }
    }

    /// Returns a promise that reports the proposal `digest` as accepted in `round`.
    fn accepted(round: u32, digest: u128) -> Reply {
        let Proposal { view, document } = proposal(digest);
        Reply::Promised(Some(Box::new(Accepted {
            ballot: ballot(round),
            view,
            document,
        })))
    }

    fn serves(serving: Option<ViewId>) -> Reply {
        Reply::Refused(Box::new(NodeStatus {
            serving,
            nonce: Some("n".into()),
            stamped: Some("run-1".into()),
            incarnation: "run-1".into(),
        }))
    }

    fn silence() -> Answer {
        Err(NodeError::new(NodeErrorKind::Timeout, "no answer"))
    }

    struct Script {
        decision: Proposer,
    }

    impl Script {
        /// Creates a ballot on proposal 1 with the given number of acceptors.
        fn new(acceptors: u16) -> Self {
            let acceptors: Vec<_> = (0..acceptors).map(NodeIndex::new).collect();
            let decision = Proposer::new(VIEW, acceptors.clone(), BALLOT, proposal(1));
            assert_eq!(decision.acceptors().collect::<Vec<_>>(), acceptors);
            let (view, ballot) = (VIEW, BALLOT);
            let ask = Some(Request::Prepare { view, ballot });
            assert_eq!(decision.start(), Outgoing { ask, outcome: None });
            Self { decision }
        }

        /// Creates a ballot on proposal 1 that the first `promises` acceptors have promised.
        fn promised_by(acceptors: u16, promises: u16) -> Self {
            let mut script = Self::new(acceptors);
            for node in 1..promises {
                script.waits_on(node, Reply::Promised(None));
            }
            script.proposes(1, 0, Reply::Promised(None));
            script
        }

        fn hears(&mut self, from: u16, answer: Answer) -> Outgoing {
            self.decision.on(NodeIndex::new(from), answer)
        }

        /// Asserts that the reply decides nothing yet.
        #[track_caller]
        fn waits_on(&mut self, from: u16, reply: Reply) {
            assert_eq!(self.hears(from, Ok(reply)), Outgoing::default());
        }

        /// Asserts that the reply starts phase 2 with the proposal `digest`.
        #[track_caller]
        fn proposes(&mut self, digest: u128, from: u16, reply: Reply) {
            let Proposal { view, document } = proposal(digest);
            let ask = Some(Request::Accept {
                view: VIEW,
                ballot: BALLOT,
                next: view,
                document,
            });
            let call = self.hears(from, Ok(reply));
            assert_eq!(call, Outgoing { ask, outcome: None });
        }

        /// Asserts that the reply ends the ballot, and returns the outcome.
        #[track_caller]
        fn rules(&mut self, from: u16, answer: Answer) -> BallotOutcome {
            let call = self.hears(from, answer);
            assert_eq!(call.ask, None);
            call.outcome.expect("a ruling")
        }
    }

    #[test]
    fn a_majority_promises_and_then_accepts() {
        let mut script = Script::new(5);
        script.waits_on(4, Reply::Promised(None));
        script.waits_on(1, Reply::Promised(None));
        script.proposes(1, 0, Reply::Promised(None));
        // A node that accepts need not have promised.
        script.waits_on(2, Reply::Done);
        script.waits_on(3, Reply::Done);
        let ballot_outcome = script.rules(0, Ok(Reply::Done));
        assert_eq!(ballot_outcome, BallotOutcome::Decided(proposal(1)));
    }

    #[test]
    fn a_single_node_decides_alone() {
        let mut script = Script::new(1);
        script.proposes(1, 0, Reply::Promised(None));
        let ballot_outcome = script.rules(0, Ok(Reply::Done));
        assert_eq!(ballot_outcome, BallotOutcome::Decided(proposal(1)));
    }

    #[test]
    fn half_of_an_even_number_is_no_majority() {
        let mut script = Script::new(4);
        script.waits_on(0, Reply::Promised(None));
        script.waits_on(1, Reply::Promised(None));
        script.proposes(1, 2, Reply::Promised(None));
        script.waits_on(0, Reply::Done);
        script.waits_on(1, Reply::Done);
        let ballot_outcome = script.rules(3, Ok(Reply::Done));
        assert_eq!(ballot_outcome, BallotOutcome::Decided(proposal(1)));
    }

    #[test]
    fn each_node_votes_once() {
        let mut script = Script::new(3);
        script.waits_on(1, Reply::Promised(None));
        script.waits_on(1, Reply::Promised(None));
        script.proposes(1, 2, Reply::Promised(None));
        script.waits_on(1, Reply::Done);
        script.waits_on(1, Reply::Done);
    }

    #[test]
    fn the_last_accepted_view_is_proposed_instead() {
        for (first, second) in [((2, 20), (3, 30)), ((3, 30), (2, 20))] {
            let mut script = Script::new(5);
            script.waits_on(0, accepted(first.0, first.1));
            script.waits_on(1, Reply::Promised(None));
            script.proposes(30, 2, accepted(second.0, second.1));
            script.waits_on(0, Reply::Done);
            script.waits_on(1, Reply::Done);
            let ballot_outcome = script.rules(2, Ok(Reply::Done));
            assert_eq!(ballot_outcome, BallotOutcome::Decided(proposal(30)));
        }
    }

    #[test]
    fn the_higher_proposer_of_a_round_wins() {
        let of_proposer = |proposer, digest| match accepted(3, digest) {
            Reply::Promised(Some(accepted)) => Reply::Promised(Some(Box::new(Accepted {
                ballot: Ballot { round: 3, proposer },
                ..*accepted
            }))),
            other => other,
        };
        let mut script = Script::new(3);
        script.waits_on(0, of_proposer(8, 80));
        script.proposes(80, 1, of_proposer(1, 10));
    }

    #[test]
    fn a_promise_that_comes_late_changes_nothing() {
        let mut script = Script::promised_by(5, 3);
        script.waits_on(3, accepted(3, 30));
        script.waits_on(4, Reply::Promised(None));
        script.waits_on(0, Reply::Done);
        script.waits_on(1, Reply::Done);
        let ballot_outcome = script.rules(2, Ok(Reply::Done));
        assert_eq!(ballot_outcome, BallotOutcome::Decided(proposal(1)));
    }

    #[test]
    fn a_node_that_does_not_promise_may_still_accept() {
        let mut script = Script::new(3);
        assert_eq!(script.hears(2, silence()), Outgoing::default());
        script.waits_on(1, Reply::Promised(None));
        script.proposes(1, 0, Reply::Promised(None));
        assert_eq!(script.hears(1, silence()), Outgoing::default());
        script.waits_on(2, Reply::Done);
        let ballot_outcome = script.rules(0, Ok(Reply::Done));
        assert_eq!(ballot_outcome, BallotOutcome::Decided(proposal(1)));
    }

    #[test]
    fn a_minority_that_is_against_stops_nothing() {
        let later = ViewId {
            epoch: 6,
            digest: 66,
        };
        let mut script = Script::new(5);
        script.waits_on(0, Reply::Preempted(ballot(8)));
        script.waits_on(1, serves(Some(later)));
        script.waits_on(2, Reply::Promised(None));
        script.waits_on(3, Reply::Promised(None));
        script.proposes(1, 4, Reply::Promised(None));
        script.waits_on(0, Reply::Preempted(ballot(8)));
        script.waits_on(1, serves(Some(later)));
        script.waits_on(2, Reply::Done);
        script.waits_on(3, Reply::Done);
        let ballot_outcome = script.rules(4, Ok(Reply::Done));
        assert_eq!(ballot_outcome, BallotOutcome::Decided(proposal(1)));
    }

    #[test]
    fn a_preempted_proposer_learns_the_highest_ballot() {
        let mut script = Script::new(5);
        script.waits_on(0, Reply::Preempted(ballot(7)));
        script.waits_on(1, Reply::Preempted(ballot(9)));
        let ballot_outcome = script.rules(2, Ok(Reply::Preempted(ballot(8))));
        assert_eq!(ballot_outcome, BallotOutcome::Preempted(ballot(9)));

        let mut script = Script::promised_by(3, 2);
        script.waits_on(0, Reply::Preempted(ballot(7)));
        let ballot_outcome = script.rules(1, silence());
        assert_eq!(ballot_outcome, BallotOutcome::Preempted(ballot(7)));
    }

    #[test]
    fn a_later_view_takes_precedence_over_any_ballot() {
        let view = |epoch| ViewId { epoch, digest: 66 };
        let mut script = Script::new(5);
        script.waits_on(0, serves(Some(view(7))));
        script.waits_on(1, serves(Some(view(6))));
        let ballot_outcome = script.rules(2, Ok(Reply::Preempted(ballot(9))));
        assert_eq!(ballot_outcome, BallotOutcome::Overtaken(view(7)));

        let mut script = Script::promised_by(3, 2);
        script.waits_on(0, serves(Some(view(6))));
        let ballot_outcome = script.rules(1, Ok(Reply::Preempted(ballot(9))));
        assert_eq!(ballot_outcome, BallotOutcome::Overtaken(view(6)));
    }

    #[test]
    fn too_few_votes_are_reported_with_each_answer() {
        let earlier = ViewId {
            epoch: 4,
            digest: 44,
        };
        let twin = ViewId {
            epoch: 5,
            digest: 56,
        };
        let mut script = Script::new(7);
        script.waits_on(0, Reply::Promised(None));
        // None of these nodes serves a later view.
        script.waits_on(1, serves(Some(earlier)));
        script.waits_on(2, serves(Some(twin)));
        script.waits_on(3, serves(None));
        let timeout = silence().unwrap_err();
        let ballot_outcome = script.rules(4, Err(timeout.clone()));
        let refusals = [
            (1, Refusal::Stale(Some(earlier))),
            (2, Refusal::Stale(Some(twin))),
            (3, Refusal::Stale(None)),
            (4, Refusal::Failed(timeout)),
        ];
        let refusals = refusals.map(|(node, refusal)| (NodeIndex::new(node), refusal));
        let expected = BallotOutcome::TooFew {
            voted: 1,
            refusals: refusals.into(),
        };
        assert_eq!(ballot_outcome, expected);
    }

    #[test]
    fn only_refusals_of_the_second_phase_are_reported_for_it() {
        let mut script = Script::new(3);
        assert_eq!(script.hears(2, silence()), Outgoing::default());
        script.waits_on(1, Reply::Promised(None));
        script.proposes(1, 0, Reply::Promised(None));
        script.waits_on(2, Reply::Done);
        script.waits_on(1, serves(None));
        let ballot_outcome = script.rules(0, Ok(serves(None)));
        let refusals = [1, 0].map(|node| (NodeIndex::new(node), Refusal::Stale(None)));
        let expected = BallotOutcome::TooFew {
            voted: 1,
            refusals: refusals.into(),
        };
        assert_eq!(ballot_outcome, expected);
    }

    #[test]
    fn a_node_that_lost_its_data_is_not_ahead() {
        let mut status = NodeStatus {
            serving: Some(ViewId {
                epoch: 9,
                digest: 9,
            }),
            nonce: Some("n".into()),
            stamped: Some("run-0".into()),
            incarnation: "run-1".into(),
        };
        let mut script = Script::new(1);
        let ballot_outcome = script.rules(0, Ok(Reply::Refused(Box::new(status.clone()))));
        assert!(matches!(
            ballot_outcome,
            BallotOutcome::TooFew { voted: 0, .. }
        ));
        status.stamped = Some("run-1".into());
        let ballot_outcome = Script::new(1).rules(0, Ok(Reply::Refused(Box::new(status))));
        assert!(matches!(ballot_outcome, BallotOutcome::Overtaken(_)));
    }

    #[test]
    fn an_answer_to_another_question_is_no_vote() {
        let mut script = Script::new(3);
        for node in [0, 1] {
            let call = script.hears(node, Ok(Reply::Done));
            assert_eq!(call.ask, None);
            assert_eq!(call.outcome.is_some(), node == 1);
        }
        let mut script = Script::promised_by(3, 2);
        script.waits_on(0, Reply::Released);
        let ballot_outcome = script.rules(1, Ok(Reply::Stale(None)));
        assert!(matches!(
            ballot_outcome,
            BallotOutcome::TooFew { voted: 0, .. }
        ));
    }

    #[test]
    fn non_members_have_no_vote() {
        let mut script = Script::new(3);
        script.waits_on(0, Reply::Promised(None));
        script.waits_on(3, accepted(9, 90));
        script.waits_on(4, Reply::Preempted(ballot(9)));
        script.waits_on(5, Reply::Preempted(ballot(9)));
        script.proposes(1, 1, Reply::Promised(None));
        script.waits_on(0, Reply::Done);
        script.waits_on(3, Reply::Done);
        let ballot_outcome = script.rules(1, Ok(Reply::Done));
        assert_eq!(ballot_outcome, BallotOutcome::Decided(proposal(1)));
    }

    #[test]
    fn the_outcome_is_reported_once() {
        let mut script = Script::promised_by(3, 2);
        script.waits_on(0, Reply::Done);
        let _ = script.rules(1, Ok(Reply::Done));
        script.waits_on(2, Reply::Done);
        script.waits_on(2, Reply::Preempted(ballot(9)));

        let mut script = Script::new(3);
        script.waits_on(0, Reply::Preempted(ballot(9)));
        let _ = script.rules(1, silence());
        for node in [0, 1, 2] {
            script.waits_on(node, Reply::Promised(None));
        }
    }
}
