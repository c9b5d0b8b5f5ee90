//! What a coordinator has observed of one node.

use std::sync::Arc;

use crate::node::message::{NodeState, NodeStatus, Nonce};
use crate::time::Instant;

/// What was observed of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct NodeObservation {
    /// Its last answer; `None` where it gave none.
    pub(super) status: Option<NodeStatus>,
    /// The nonce of its quarantine, and since when this was observed.
    pub(super) quarantined: Option<(Nonce, Instant)>,
    /// The highest epoch that it was observed to serve as a member.
    pub(super) reached: u32,
    /// The placeholder that the view lists for the node, and when a majority was first seen to
    /// serve a view with that placeholder.
    pub(super) excluded: Option<(Nonce, Instant)>,
    /// Since when its clock is known not to have been stepped ahead.
    pub(super) watched_since: Option<Instant>,
    /// Since that answer it has not carried out a request.
    pub(super) has_refused: bool,
}

impl NodeObservation {
    /// It answered STATUS, or gave no answer; received at `now`. The view lists it with
    /// the nonce `listed`.
    pub(super) fn saw(&mut self, now: Instant, listed: Option<&Nonce>, status: Option<NodeStatus>) {
        if let Some(status) = &status {
            match (status.standing(), &status.nonce) {
                (NodeState::Quarantined, Some(nonce)) => match &self.quarantined {
                    Some((known, _)) if known == nonce => {}
                    _ => self.quarantined = Some((Arc::clone(nonce), now)),
                },
                (NodeState::Serving(view), nonce) if nonce.as_ref() == listed => {
                    self.quarantined = None;
                    self.reached = self.reached.max(view.epoch);
                }
                _ => self.quarantined = None,
            }
        }
        self.status = status;
        self.has_refused = false;
    }
}
