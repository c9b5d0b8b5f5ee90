//! What a coordinator has observed of one node.

use std::sync::Arc;
use std::time::Duration;

use crate::membership::planned_restart::seal::is_sealed;
use crate::node::message::{Incarnation, NodeState, NodeStatus, Nonce};
use crate::time::Instant;

/// What was observed of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct NodeObservation {
    /// The latest STATUS reply, or `None` if the node did not reply.
    pub(crate) status: Option<NodeStatus>,
    /// The node's quarantine nonce, and when that nonce was first observed.
    pub(crate) quarantined: Option<(Nonce, Instant)>,
    /// When the server reported the age of that quarantine, and that age by its clock.
    pub(crate) quarantined_for: Option<(Instant, Duration)>,
    /// The highest epoch that the node was seen to serve as a member.
    pub(crate) reached: u32,
    /// The placeholder that the view lists for the node, and when a majority was first seen to
    /// serve a view with that placeholder.
    pub(crate) excluded: Option<(Nonce, Instant)>,
    /// The time since which the node's clock is known not to have jumped forward.
    pub(crate) watched_since: Option<Instant>,
    /// Whether `watched_since` is the time of a step, instead of the first reading.
    pub(crate) was_stepped: bool,
    /// The latest time at which the node is known to have served.
    pub(crate) served_at: Option<Instant>,
    /// The incarnation that was last seen sealed.
    pub(crate) sealed_incarnation: Option<Incarnation>,
    /// Whether the node has refused a request since its latest STATUS reply.
    pub(crate) has_refused: bool,
}

impl NodeObservation {
    /// Records a STATUS reply, or its absence, at `now`. `listed` is the node's nonce in the view.
    pub(crate) fn on_status(
        &mut self,
        now: Instant,
        listed: Option<&Nonce>,
        status: Option<NodeStatus>,
    ) {
        if status != self.status {
            self.quarantined_for = None;
        }
        if let Some(status) = &status {
            let has_seal = status.nonce.as_deref().is_some_and(is_sealed);
            if has_seal && status.standing() == NodeState::Quarantined {
                self.sealed_incarnation = Some(Arc::clone(&status.incarnation));
            }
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

    /// Returns true if the restart of a sealed node has hidden no step of its clock:
    /// its server has not restarted, or this process has watched the clock since before the seal
    /// and has never seen a step (M9).
    pub(crate) fn rules_out_clock_step(&self) -> bool {
        let incarnation = self.status.as_ref().map(|status| &status.incarnation);
        let has_run_on = incarnation.is_some() && incarnation == self.sealed_incarnation.as_ref();
        let watch = self.watched_since.zip(self.served_at);
        let is_watched = watch.is_some_and(|(watched_since, served_at)| watched_since <= served_at);
        !self.was_stepped && (has_run_on || is_watched)
    }
}
