//! The Paxos proposer, which runs the vote on a cluster's next view.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use ringlock_ring::NodeIndex;

use crate::clock;
use crate::cluster::control::fan_out;
use crate::cluster::nodes::NodeHandle;
use crate::error::Error;
use crate::proto::backoff::Backoff;
use crate::proto::membership::numbering::MIN_VIEW_AGE;
use crate::proto::membership::paxos::{BallotOutcome, Proposal, Proposer};
use crate::proto::membership::view::View;
use crate::proto::node::message::Ballot;
use crate::proto::operation::machine::Refusal;
use crate::proto::time::Instant;
use crate::runtime::random;

/// The maximum number of ballots per vote. A proposer that is preempted this often leaves the
/// decision to its competitors.
const MAX_BALLOTS: u32 = 32;

/// The backoff after a preempted ballot, which lets one of the competing proposers finish.
const PREEMPTED_DELAY: Backoff = Backoff {
    base: Duration::from_millis(10),
    cap: Duration::from_millis(500),
};

/// The result of a vote.
pub(crate) enum Vote {
    /// This view was decided. It may differ from the proposal.
    Decided(Box<View>),
    /// A later view is served already, or another proposer is about to decide.
    Overtaken,
    /// Too few nodes voted.
    TooFew {
        voted: usize,
        refusals: Vec<(NodeIndex, Refusal)>,
    },
}

/// Proposes `proposal` as the successor of `view`, retrying with higher ballots if preempted.
///
/// This process has known `view` since the time `known_at`, which sets the size of the new range of
/// fences (O14).
///
/// Cancel safe: any process can finish an interrupted vote.
pub(crate) async fn decide(
    view: &View,
    known_at: Instant,
    handles: &[NodeHandle],
    proposal: &View,
) -> Result<Vote, Error> {
    let proposal = loop {
        match proposal.paid(view, clock::now().saturating_since(known_at))? {
            Some(paid) => break paid,
            None => clock::sleep_until(known_at + MIN_VIEW_AGE).await,
        }
    };
    let proposal = Proposal {
        view: proposal.id(),
        document: Arc::clone(proposal.document()),
    };
    let mut round = 1;
    for ballots in 1..=MAX_BALLOTS {
        let ballot = Ballot {
            round,
            proposer: random::unique_id(),
        };
        let decision = Proposer::new(view.id(), view.acceptors(), ballot, proposal.clone());
        match run_ballot(decision, handles).await {
            BallotOutcome::Decided(proposal) => {
                let decided = View::read(proposal.view, &proposal.document)?;
                return Ok(Vote::Decided(Box::new(decided)));
            }
            BallotOutcome::Overtaken(_) => return Ok(Vote::Overtaken),
            BallotOutcome::TooFew { voted, refusals } => {
                return Ok(Vote::TooFew { voted, refusals });
            }
            BallotOutcome::Preempted(higher) => {
                round = higher.round.saturating_add(1);
                let wait = PREEMPTED_DELAY.wait(ballots, fastrand::u32(..));
                clock::sleep_until(clock::now() + wait).await;
            }
        }
    }
    Ok(Vote::Overtaken)
}

/// Runs the prepare and accept phases of one ballot.
async fn run_ballot(mut decision: Proposer, handles: &[NodeHandle]) -> BallotOutcome {
    let mut call = decision.start();
    while let Some(request) = call.ask.take() {
        let acceptors: Vec<NodeIndex> = decision.acceptors().collect();
        let ask = |from: NodeIndex| {
            let (node, request) = (Arc::clone(&handles[from.get()].node), request.clone());
            async move { (from, fan_out::ask(&*node, request).await) }
        };
        let mut answers: FuturesUnordered<_> = acceptors.into_iter().map(ask).collect();
        while let Some((from, answer)) = answers.next().await {
            call = decision.on(from, answer);
            if let Some(ballot_outcome) = call.outcome.take() {
                return ballot_outcome;
            }
            if call.ask.is_some() {
                break;
            }
        }
    }
    // Only a fallback: a ballot has an outcome by its last reply at the latest.
    BallotOutcome::TooFew {
        voted: 0,
        refusals: Vec::new(),
    }
}
