//! The interface shared by all operations: a state machine that turns events into effects, such as
//! requests to a key's replicas.

use ringlock_ring::NodeIndex;

use crate::node::message::{Answer, CurrentHolder, NodeError, Reply, Request, ViewId};
use crate::quorum::{Placement, Voter, VoterSet};
use crate::time::Instant;

/// Which request of an operation an answer belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Step {
    /// The operation's own request.
    Main,
    /// The fence write-back.
    WriteBack,
    /// A STATUS, sent only to learn whether the view is still served.
    Probe,
    /// An EXTEND that recreates a missing entry.
    Heal,
}

/// An input to a state machine.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// Starts the operation.
    Start {
        /// The nodes outside the placement that are sent a STATUS to confirm the view (G3).
        probes: Vec<NodeIndex>,
    },
    /// A node replied, or its request failed.
    Answered {
        /// The node.
        from: NodeIndex,
        /// The step that the request belongs to.
        step: Step,
        /// The reply or error.
        answer: Answer,
    },
    /// No caller waits for the outcome.
    Abandoned,
}

/// The actions that a state machine asks its driver to perform, in field order.
#[must_use = "requests are lost unless the effects are executed"]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Effects<Outcome> {
    /// Send [`Machine::request`] of a step to these voters.
    pub send: Option<(Step, VoterSet)>,
    /// Send a STATUS to these nodes.
    pub probe: Vec<NodeIndex>,
    /// Send a RELEASE to these voters, after any request from [`Machine::undo`]. The state machine
    /// does not receive the replies.
    pub release: VoterSet,
    /// These voters are known to hold the entry.
    pub acknowledged: VoterSet,
    /// These voters vouch for the lease from now on.
    pub vouching: VoterSet,
    /// These voters are known not to hold the entry.
    pub missing: VoterSet,
    /// The operation's outcome; reported once.
    pub outcome: Option<Outcome>,
}

impl<Outcome> Default for Effects<Outcome> {
    fn default() -> Self {
        Self {
            send: None,
            probe: Vec::new(),
            release: VoterSet::NONE,
            acknowledged: VoterSet::NONE,
            vouching: VoterSet::NONE,
            missing: VoterSet::NONE,
            outcome: None,
        }
    }
}

impl<Outcome> Effects<Outcome> {
    /// Converts the outcome and keeps the other effects.
    #[inline]
    pub fn map<T>(self, outcome: impl FnOnce(Outcome) -> T) -> Effects<T> {
        Effects {
            send: self.send,
            probe: self.probe,
            release: self.release,
            acknowledged: self.acknowledged,
            vouching: self.vouching,
            missing: self.missing,
            outcome: self.outcome.map(outcome),
        }
    }
}

/// The state machine of one operation. It consumes events and returns effects, without reading a
/// clock or doing I/O.
pub trait Machine {
    /// The outcome of the operation.
    type Outcome;

    /// Processes one event at `now`.
    ///
    /// `confirmed_at` is the latest time since which at least half of the members are known to have
    /// served the operation's view (G6), taking this event's reply into account.
    fn on(&mut self, now: Instant, confirmed_at: Instant, event: Event) -> Effects<Self::Outcome>;

    /// Returns the request to send to a voter for `step`, which must not be a probe.
    fn request(&self, step: Step, to: Voter) -> Request;

    /// Returns a request to send to the voter before a RELEASE. If that request succeeds, the
    /// RELEASE is unnecessary.
    fn undo(&self, _to: Voter) -> Option<Request> {
        None
    }

    /// Returns the nodes that the operation is sent to.
    fn placement(&self) -> &Placement;

    /// Returns the operation's start time. Its replies confirm the view as of this time.
    fn started_at(&self) -> Instant;
}

/// Why a node's answer did not count for an operation.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Refusal {
    /// Another client holds the key on this node.
    Busy(Option<CurrentHolder>),
    /// The node no longer has an entry of the lease.
    Gone,
    /// The node serves another view, or none.
    Stale(Option<ViewId>),
    /// The node has granted the lock, but its fence counter is outside the view's range (B16).
    OutOfFences,
    /// The request failed, or the reply was unusable.
    Failed(NodeError),
}

impl Refusal {
    /// Returns true if the node serves another view, or none.
    pub fn is_stale(&self) -> bool {
        matches!(self, Self::Stale(_))
    }

    /// Returns true if the connection broke after the request was sent. A new one may work.
    pub fn is_disconnect(&self) -> bool {
        matches!(self, Self::Failed(error) if error.is_disconnect())
    }

    /// Converts an unsuccessful or unexpected reply to a refusal.
    pub fn from_answer(answer: Answer) -> Self {
        use crate::node::message::NodeErrorKind::Protocol;
        match answer {
            Ok(Reply::Busy(holder)) => Self::Busy(Some(holder)),
            Ok(Reply::Lost(Some(holder))) => Self::Busy(Some(holder)),
            Ok(Reply::Lost(None)) => Self::Gone,
            Ok(Reply::Foreign) => Self::Busy(None),
            Ok(Reply::Stale(serving)) => Self::Stale(serving),
            Ok(Reply::Granted { .. }) => Self::OutOfFences,
            Ok(_) => Self::Failed(NodeError::new(
                Protocol,
                "the reply does not match the request",
            )),
            Err(error) => Self::Failed(error),
        }
    }
}

/// Returns true if `answer` proves that the node served exactly `view` when it replied.
pub fn confirms_view(answer: &Answer, view: ViewId) -> bool {
    match answer {
        Ok(
            Reply::Granted { .. }
            | Reply::Busy(_)
            | Reply::Permits { .. }
            | Reply::Full(_)
            | Reply::Kept { .. }
            | Reply::Made { .. }
            | Reply::Lost(_),
        ) => true,
        Ok(Reply::Status(status)) => {
            status.standing() == crate::node::message::NodeState::Serving(view)
        }
        _ => false,
    }
}

/// Returns true if an operation that has this `answer` from one node should stop waiting for its silent nodes (X14).
///
/// A new operation can use a new connection or a newer view. A contended attempt also must not keep its entries
/// from a rival. Any other answer would be the same again, so the silent nodes are the only hope.
pub fn ends_patience(answer: &Answer, is_extend: bool) -> bool {
    match answer {
        Ok(Reply::Busy(_) | Reply::Full { .. }) => !is_extend,
        Ok(Reply::Stale(serving)) => serving.is_some(),
        Ok(_) => false,
        Err(error) => error.is_disconnect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::message::{NodeErrorKind, NodeStatus};

    const VIEW: ViewId = ViewId {
        epoch: 1,
        digest: 11,
    };

    fn status(serving: Option<ViewId>, stamped: &str) -> Answer {
        Ok(Reply::Status(Box::new(NodeStatus {
            serving,
            nonce: Some("n".into()),
            stamped: Some(stamped.into()),
            incarnation: "run-1".into(),
        })))
    }

    #[test]
    fn only_news_ends_the_wait_for_silent_nodes() {
        let busy = Ok(Reply::Busy(CurrentHolder {
            holder: None,
            remaining: None,
        }));
        let failed = |kind| Err(NodeError::new(kind, "no answer"));
        for (answer, ends_attempt, ends_extend) in [
            (busy, true, false),
            (Ok(Reply::Stale(Some(VIEW))), true, true),
            (failed(NodeErrorKind::Unreachable), true, true),
            (Ok(Reply::Stale(None)), false, false),
            (Ok(Reply::Granted { counter: 1 }), false, false),
            (Ok(Reply::Lost(None)), false, false),
            (failed(NodeErrorKind::Timeout), false, false),
        ] {
            let ends = [false, true].map(|is_extend| ends_patience(&answer, is_extend));
            assert_eq!(ends, [ends_attempt, ends_extend], "{answer:?}");
        }
    }

    #[test]
    fn only_an_answer_that_passed_the_view_check_vouches() {
        let holder = CurrentHolder {
            holder: None,
            remaining: None,
        };
        for reply in [
            Reply::Granted { counter: 1 },
            Reply::Busy(holder.clone()),
            Reply::Kept { counter: 1 },
            Reply::Made { counter: 1 },
            Reply::Lost(Some(holder)),
            Reply::Lost(None),
        ] {
            assert!(confirms_view(&Ok(reply.clone()), VIEW), "{reply:?}");
        }
        // RELEASE has no view check.
        for reply in [
            Reply::Released,
            Reply::Missing,
            Reply::Foreign,
            Reply::Stale(None),
            Reply::Stale(Some(VIEW)),
            Reply::Document(None),
            Reply::Done,
        ] {
            assert!(!confirms_view(&Ok(reply.clone()), VIEW), "{reply:?}");
        }
        let timeout = NodeError::new(NodeErrorKind::Timeout, "no answer");
        assert!(!confirms_view(&Err(timeout), VIEW));
    }

    #[test]
    fn a_status_vouches_for_the_view_that_is_really_served() {
        let other = ViewId {
            epoch: 1,
            digest: 12,
        };
        assert!(confirms_view(&status(Some(VIEW), "run-1"), VIEW));
        assert!(!confirms_view(&status(Some(other), "run-1"), VIEW));
        assert!(!confirms_view(&status(None, "run-1"), VIEW));
        // Stamped by another incarnation: it may have lost its entries.
        assert!(!confirms_view(&status(Some(VIEW), "run-0"), VIEW));
    }

    #[test]
    fn an_answer_to_another_question_is_a_failure_of_the_node() {
        let refusal = Refusal::from_answer(Ok(Reply::Released));
        assert!(
            matches!(&refusal, Refusal::Failed(error) if error.kind() == NodeErrorKind::Protocol)
        );
        assert_eq!(Refusal::from_answer(Ok(Reply::Lost(None))), Refusal::Gone);
    }
}
