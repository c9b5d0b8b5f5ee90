//! What one poll shows about a member.

use xxhash_rust::xxh3::xxh3_64;

use crate::membership::configuration::view::View;
use crate::membership::planned_restart::seal::has_all_entries;
use crate::node::message::{NodeError, NodeErrorKind, NodeState, NodeStatus};
use crate::time::Instant;

/// Whether a member can grant locks, and if not, why.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Contact {
    /// It serves as that member.
    Serving,
    /// It serves as that member, but accepts no writes.
    Refusing,
    /// It does not answer.
    Silent,
    /// It is out of service for a planned restart, and has its data.
    Sealed,
    /// It has lost its data.
    Empty,
    /// It answers with an error, or another server answers.
    Unusable,
}

impl Contact {
    /// Returns true if the member cannot grant, and no readmission will change that (K3).
    pub fn fails(self) -> bool {
        matches!(self, Self::Refusing | Self::Silent | Self::Unusable)
    }

    pub(super) fn votes(self) -> bool {
        matches!(self, Self::Serving | Self::Refusing)
    }
}

/// The result of one poll of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberPoll {
    /// Whether it can grant.
    pub contact: Contact,
    /// Changes with each restart and each loss of data.
    pub incarnation: Option<u64>,
    /// When the last request that it has answered was sent. Its silence counts from then at the earliest.
    pub replied_at: Instant,
    /// It has recently refused a request.
    pub is_suspected: bool,
    /// Its timers do not count (M13).
    pub was_clock_stepped: bool,
    /// It does not accept writes at its address in the view, but was polled at another.
    pub has_moved: bool,
}

impl MemberPoll {
    /// Classifies the answer to STATUS of the member that has the nonce `listed`.
    pub fn new(answer: Result<&NodeStatus, &NodeError>, listed: &str) -> Self {
        let contact = match answer.map(|it| (it.served(), it.nonce.as_deref())) {
            Ok((Some(_), nonce)) if nonce == Some(listed) => Contact::Serving,
            Ok((None, Some(nonce))) if nonce != listed && has_all_entries(nonce, listed) => {
                Contact::Sealed
            }
            Ok((None, _)) => Contact::Empty,
            Err(error) if is_silence(error) => Contact::Silent,
            _ => Contact::Unusable,
        };
        let status = answer.ok().filter(|it| it.standing() != NodeState::Absent);
        let incarnation = status.and_then(|it| {
            let text = format!("{} {}", it.nonce.as_ref()?, it.incarnation);
            Some(xxh3_64(text.as_bytes()))
        });
        Self {
            contact,
            incarnation,
            replied_at: Instant::default(),
            is_suspected: false,
            was_clock_stepped: false,
            has_moved: false,
        }
    }

    /// Records that the server accepts no writes.
    pub(super) fn refuse_writes(&mut self) {
        self.contact = match self.contact {
            Contact::Serving => Contact::Refusing,
            Contact::Empty => Contact::Unusable,
            other => other,
        };
    }

    /// Returns true if the rules need the members' timers to decide about this member, which is `name`.
    pub(super) fn needs_timers(self, view: &View, name: &str) -> bool {
        if view.out().contains(name) {
            view.is_moving(name) || !self.contact.fails()
        } else {
            view.is_moving(name) || self.contact != Contact::Serving || self.is_suspected
        }
    }
}

/// Returns true if `error` shows no sign of life. Requests to a frozen server fill their queue.
pub fn is_silence(error: &NodeError) -> bool {
    match error.kind() {
        NodeErrorKind::Unreachable | NodeErrorKind::Timeout => true,
        NodeErrorKind::Overloaded => error.is_unsent(),
        _ => false,
    }
}

/// Returns true if `error` suggests that a node can grant no key at all.
pub fn may_fail_over(error: &NodeError) -> bool {
    use NodeErrorKind::{Evicting, NotReady, Overloaded, Timeout, Unreachable, Unsuitable};
    matches!(
        error.kind(),
        Unreachable | Timeout | Overloaded | NotReady | Unsuitable | Evicting
    )
}
