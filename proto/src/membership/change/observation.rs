//! What a coordinator has observed of one node.

use std::sync::Arc;
use std::time::Duration;

use crate::membership::change::exclusion_mark::is_mark_of;
use crate::membership::planned_restart::seal::is_sealed;
use crate::membership::servers::placeholder::excluded_at;
use crate::node::message::{Incarnation, NodeState, NodeStatus, Nonce};
use crate::time::{Instant, certainly_passed, with_drift_margin};

/// What was observed of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct NodeObservation {
    /// The latest STATUS reply, or `None` if the node did not reply.
    pub(crate) status: Option<NodeStatus>,
    /// The node's quarantine nonce, and when that nonce was first observed.
    pub(crate) quarantined: Option<(Nonce, Instant)>,
    /// When the age of the quarantine was received, and that age by the server's clock. It was read
    /// under the current nonce, and after `excluded` was set.
    pub(crate) age: Option<(Instant, Duration)>,
    /// Whether the node was observed before its exclusion.
    pub(crate) was_listed: bool,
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
        self.was_listed |= listed.is_some_and(|it| excluded_at(it).is_none());
        if status != self.status {
            self.age = None;
        }
        if let Some(status) = &status {
            let is_same_server = self
                .status
                .as_ref()
                .is_some_and(|it| it.incarnation == status.incarnation);
            let has_seal = status.nonce.as_deref().is_some_and(is_sealed);
            if has_seal && status.standing() == NodeState::Quarantined {
                self.sealed_incarnation = Some(Arc::clone(&status.incarnation));
            }
            match (status.standing(), &status.nonce) {
                (NodeState::Quarantined, Some(nonce)) => match &mut self.quarantined {
                    Some((known, _)) if known == nonce => {}
                    Some((known, _)) if is_same_server && is_mark_of(nonce, known) => {
                        *known = Arc::clone(nonce)
                    }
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

    /// Returns when `wait` has passed since the quarantine had the age `start`, if the server's clock
    /// shows that (M13). Otherwise returns [`Instant::MAX`].
    pub(crate) fn credited_end(&self, start: Option<Duration>, wait: Duration) -> Instant {
        let known = self.age.zip(start).filter(|_| !self.was_stepped);
        known.map_or(Instant::MAX, |((read_at, age), start)| {
            read_at
                + with_drift_margin(wait)
                    .saturating_sub(certainly_passed(age.saturating_sub(start)))
        })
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
