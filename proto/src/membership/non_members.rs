//! Decides which configured nodes outside a view must reply before a process relies on that view.
//!
//! Such a node has usually been drained. But it may also be a member of a later view (PROTOCOL
//! T10), or a member's new address (C11), and a bootstrap would then leave it granting locks.

use crate::membership::missed_change::may_be_outdated;
use crate::membership::view::View;
use crate::node::message::{NodeErrorKind, NodeStatus};

/// What a process needs from the configured non-members of a view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyPolicy {
    /// Nothing. The view is current, and the process will not replace it without a vote.
    Skip,
    /// Each gets the full timeout to reply, and a busy one is asked again. A dead or unusable one is
    /// ignored, so that a drained server can be shut down while files still list it.
    BestEffort,
    /// Each must report its status, or be abandoned.
    Required,
}

impl ReplyPolicy {
    /// Returns the policy for `view`. `will_bootstrap` includes a `force`, and `status` returns a
    /// member's status by name.
    pub fn new<'s>(
        view: &View,
        will_bootstrap: bool,
        status: impl Fn(&str) -> Option<&'s NodeStatus>,
    ) -> Self {
        if may_be_outdated(view, status) {
            Self::Required
        } else if will_bootstrap {
            Self::BestEffort
        } else {
            Self::Skip
        }
    }

    /// Returns true if the process must not continue while a non-member fails with `error`.
    pub fn is_blocked_by(self, error: NodeErrorKind) -> bool {
        match self {
            Self::Skip => false,
            Self::BestEffort => error.is_refusal() && error.is_transient(),
            Self::Required => true,
        }
    }
}
