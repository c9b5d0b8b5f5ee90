//! Releases a lease by sending RELEASE to every node that may have its entry.
//!
//! [`ReleaseVotes`] derives the outcome from the replies (R2). Independently, [`ReleaseRetry`]
//! retries each failed request until the node replies or the entry has expired (R1). A retry cannot
//! affect a later lease, because RELEASE compares the token (N7).

use ringlock_ring::NodeIndex;

use crate::backoff::Backoff;
use crate::lease::{Key, Token};
use crate::membership::configuration::view::View;
use crate::node::message::{Answer, NodeErrorKind, Reply, Request};
use crate::operation::machine::Refusal;
use crate::quorum::{Placement, VoterSet};
use crate::time::{Instant, with_slew_margin};

/// The outcome of a release.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ReleaseOutcome {
    /// A quorum still had the entry and deleted it.
    Released,
    /// So many nodes had no entry of the lease that others may have held the key
    /// before the release.
    TooLate {
        /// Another holder was seen.
        is_taken: bool,
    },
    /// Too few nodes answered to decide.
    Unknown {
        /// The errors of the nodes that failed.
        refusals: Vec<(NodeIndex, Refusal)>,
    },
}

impl ReleaseOutcome {
    /// The outcome when no node has replied or will reply.
    pub const UNANSWERED: Self = Self::Unknown {
        refusals: Vec::new(),
    };
}

/// The answers to one release.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ReleaseVotes {
    released: VoterSet,
    gone: VoterSet,
    failed: VoterSet,
    /// The subset of `failed` that is connected and has not yet replied to a retry.
    late: VoterSet,
    is_taken: bool,
    /// Not a vector, because every lease has room for this.
    refusals: Box<[(NodeIndex, Refusal)]>,
}

impl ReleaseVotes {
    /// Records a reply to a RELEASE or its retry. Ignores nodes outside `placement`.
    #[inline]
    pub fn count(&mut self, placement: &Placement, from: NodeIndex, answer: Answer) {
        let Some(voter) = placement.voter(from) else {
            return;
        };
        match &answer {
            Ok(_) => self.late = self.late.without(voter),
            Err(error) if error.kind() == NodeErrorKind::Unreachable => {}
            Err(_) => self.late = self.late.with(voter),
        }
        match answer {
            Ok(Reply::Released | Reply::Unreplicated { was_held: true }) => {
                self.released = self.released.with(voter);
            }
            Ok(reply @ (Reply::Missing | Reply::Foreign | Reply::Unreplicated { .. })) => {
                self.gone = self.gone.with(voter);
                self.is_taken |= reply == Reply::Foreign;
            }
            other => {
                self.failed = self.failed.with(voter);
                let refusal = [(from, Refusal::from_answer(other))];
                self.refusals = [&self.refusals[..], &refusal].concat().into();
            }
        }
    }

    /// Returns true if every node has replied or failed.
    #[inline]
    fn are_complete(&self, placement: &Placement) -> bool {
        self.released.union(self.gone).union(self.failed) == placement.voters()
    }

    /// Returns true if the process may exit: no RELEASE would be interrupted, and the lease no
    /// longer blocks the key even if unreachable nodes keep their entries.
    #[inline]
    pub fn is_safe_to_exit(&self, placement: &Placement) -> bool {
        let is_free = || placement.has_quorum(self.released) || placement.is_blocked_by(self.gone);
        self.late.is_empty() && self.are_complete(placement) && is_free()
    }

    /// Returns the outcome (R2), or `None` if more replies are needed to decide it.
    #[inline]
    pub fn outcome(&self, placement: &Placement) -> Option<ReleaseOutcome> {
        // A request that failed may have deleted the entry that its retry did not find.
        if placement.is_blocked_by(self.gone.minus(self.failed)) {
            let is_taken = self.is_taken;
            Some(ReleaseOutcome::TooLate { is_taken })
        } else if placement.has_quorum(self.released) {
            Some(ReleaseOutcome::Released)
        } else {
            let unknown = || ReleaseOutcome::Unknown {
                refusals: self.refusals.to_vec(),
            };
            self.are_complete(placement).then(unknown)
        }
    }
}

/// A pending RELEASE for one node, retried until the node replies or the entry expires (R1).
#[derive(Clone, Debug)]
pub struct ReleaseRetry {
    /// The request to send before the RELEASE (H5). Boxed because it is rare.
    undo: Option<Box<Request>>,
    failures: u32,
    /// When the entry expires without a release.
    until: Instant,
}

/// The next step of an [`ReleaseRetry`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReleaseStep {
    /// The node has no entry of the lease.
    Nothing,
    /// Send the next request immediately.
    Now,
    /// Retry at this time, when the node may have recovered.
    At(Instant),
    /// The entry has expired, so no RELEASE is needed.
    TooLate,
}

impl ReleaseRetry {
    /// Creates a pending release for an entry that was created under `view`, no later than `now`.
    /// `undo` is sent first, and may make the RELEASE unnecessary.
    pub fn new(view: &View, undo: Option<Request>, now: Instant) -> Self {
        Self {
            undo: undo.map(Box::new),
            failures: 0,
            until: now + with_slew_margin(view.longest_ttl()),
        }
    }

    /// Returns the time by which the entry has expired and retries stop.
    pub fn until(&self) -> Instant {
        self.until
    }

    /// Returns the next request to send.
    pub fn request(&self, key: Key, token: Token) -> Request {
        let undo = self.undo.as_deref().cloned();
        undo.unwrap_or(Request::Release { key, token })
    }

    /// Processes the result of the last request. `random` is as in [`Backoff::wait`].
    pub fn on(&mut self, answer: &Answer, now: Instant, random: u32) -> ReleaseStep {
        match answer {
            // H5: the SWAP restored the previous token, so nothing is left to release.
            Ok(Reply::Granted { .. }) => ReleaseStep::Nothing,
            Ok(Reply::Unreplicated { .. }) | Err(_) => {
                self.failures = self.failures.saturating_add(1);
                if now >= self.until {
                    return ReleaseStep::TooLate;
                }
                ReleaseStep::At(now + Backoff::RECONNECT.wait(self.failures, random))
            }
            // If the previous token could not be restored, release the entry instead.
            Ok(_) => self
                .undo
                .take()
                .filter(|undo| !matches!(**undo, Request::Release { .. }))
                .map_or(ReleaseStep::Nothing, |_| ReleaseStep::Now),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease_record::samples::{T0, asked, key, terms};
    use crate::node::message::{FenceCounterId, NodeError};

    type Release = (ReleaseVotes, Placement);

    fn started(n: u16) -> Release {
        let group: Vec<NodeIndex> = (0..n).map(NodeIndex::new).collect();
        (
            ReleaseVotes::default(),
            Placement::stable(FenceCounterId::SINGLE, &group),
        )
    }

    fn silence() -> NodeError {
        NodeError::new(NodeErrorKind::Timeout, "no answer")
    }

    fn hears(release: &mut Release, from: u16, reply: Option<Reply>) -> Option<ReleaseOutcome> {
        let (votes, placement) = release;
        votes.count(placement, NodeIndex::new(from), reply.ok_or_else(silence));
        votes.outcome(placement)
    }

    #[test]
    fn a_process_waits_for_a_late_node_and_not_for_a_dead_one() {
        for (kind, is_settled) in [
            (NodeErrorKind::Timeout, false),
            (NodeErrorKind::Unreachable, true),
        ] {
            let (mut votes, placement) = started(3);
            let mut settles = |from, answer| {
                votes.count(&placement, NodeIndex::new(from), answer);
                votes.is_safe_to_exit(&placement)
            };
            assert!(!settles(0, Ok(Reply::Released)));
            assert!(!settles(1, Ok(Reply::Released)));
            assert_eq!(
                settles(2, Err(NodeError::new(kind, "no answer"))),
                is_settled
            );
            assert!(settles(2, Ok(Reply::Released)));
        }
    }

    #[test]
    fn a_pending_release_is_retried_while_the_entry_may_last() {
        let undo = Request::Status;
        let mut owed = ReleaseRetry::new(&asked(terms()).base().at, Some(undo.clone()), T0);
        let request = |owed: &ReleaseRetry| owed.request(key(0), Token::new(7, None));
        assert!(matches!(owed.on(&Err(silence()), T0, 1 << 31), ReleaseStep::At(at) if at > T0));
        assert_eq!(request(&owed), undo);
        let given_back = Ok(Reply::Granted { counter: 1 });
        assert_eq!(
            owed.clone().on(&given_back, T0, 1 << 31),
            ReleaseStep::Nothing
        );
        assert_eq!(
            owed.on(&Ok(Reply::Stale(None)), T0, 1 << 31),
            ReleaseStep::Now
        );
        assert!(matches!(request(&owed), Request::Release { .. }));
        assert_eq!(
            owed.on(&Err(silence()), owed.until(), 1 << 31),
            ReleaseStep::TooLate
        );
        assert_eq!(
            owed.on(&Ok(Reply::Missing), T0, 1 << 31),
            ReleaseStep::Nothing
        );
    }

    #[test]
    fn a_single_owner_answers_three_ways() {
        for (reply, outcome) in [
            (Reply::Released, ReleaseOutcome::Released),
            (Reply::Missing, ReleaseOutcome::TooLate { is_taken: false }),
            (Reply::Foreign, ReleaseOutcome::TooLate { is_taken: true }),
        ] {
            assert_eq!(hears(&mut started(1), 0, Some(reply)), Some(outcome));
        }
        let outcome = hears(&mut started(1), 0, None);
        assert!(
            matches!(outcome, Some(ReleaseOutcome::Unknown { refusals }) if refusals.len() == 1)
        );
    }

    #[test]
    fn a_majority_decides() {
        let mut release = started(3);
        assert_eq!(hears(&mut release, 2, Some(Reply::Missing)), None);
        assert_eq!(hears(&mut release, 0, Some(Reply::Released)), None);
        let outcome = hears(&mut release, 1, Some(Reply::Released));
        assert_eq!(outcome, Some(ReleaseOutcome::Released));

        let mut release = started(3);
        assert_eq!(hears(&mut release, 0, Some(Reply::Released)), None);
        assert_eq!(hears(&mut release, 1, Some(Reply::Missing)), None);
        let outcome = hears(&mut release, 2, Some(Reply::Foreign));
        assert_eq!(outcome, Some(ReleaseOutcome::TooLate { is_taken: true }));
    }

    #[test]
    fn a_later_answer_changes_no_outcome() {
        let mut release = started(3);
        assert_eq!(hears(&mut release, 0, Some(Reply::Released)), None);
        assert!(hears(&mut release, 1, Some(Reply::Released)).is_some());
        let outcome = hears(&mut release, 2, Some(Reply::Missing));
        assert_eq!(outcome, Some(ReleaseOutcome::Released));
    }

    #[test]
    fn silence_everywhere_is_not_taken_for_a_release() {
        let mut release = started(3);
        assert_eq!(hears(&mut release, 0, None), None);
        assert_eq!(hears(&mut release, 1, None), None);
        let outcome = hears(&mut release, 2, Some(Reply::Missing));
        assert!(
            matches!(outcome, Some(ReleaseOutcome::Unknown { refusals }) if refusals.len() == 2)
        );
    }

    #[test]
    fn a_non_member_has_no_vote() {
        assert_eq!(hears(&mut started(1), 9, Some(Reply::Missing)), None);
    }
}
