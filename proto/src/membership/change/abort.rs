//! Detects that a membership change was rolled back, so that its coordinator stops (P7).

use crate::membership::configuration::topology::Topology;
use crate::membership::configuration::view::View;
use crate::node::message::ViewId;

/// Why a transition is not continued.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum TransitionStop {
    /// This view shows that the change was rolled back or its plan was invalidated.
    RolledBack(ViewId),
    /// The change may have been rolled back by a view that the coordinator missed.
    Unseen,
}

impl TransitionStop {
    /// Returns a reason to stop if the change between `from` and `to` was, or may have been, rolled
    /// back between the views `known` and `newer`.
    ///
    /// A change that starts and is rolled back between two observations leaves no trace except a
    /// gap of two epochs. A step of one epoch is either a readmission, which changes a nonce, or an
    /// invalidation of plans. Neither an invalidation nor a rollback changes any nonce.
    pub(crate) fn detect(
        from: &Topology,
        to: &Topology,
        known: &View,
        newer: &View,
    ) -> Option<Self> {
        if known.topology() != from || newer.topology() != from || from == to {
            return None;
        }
        // K10: only automatic changes and readmissions lie between the views.
        if newer.plans_since() <= known.id().epoch {
            return None;
        }
        let taken_back = Some(Self::RolledBack(newer.id()));
        match (known.planned_next(), newer.planned_next()) {
            (Some(next), None) if next == to => taken_back,
            (Some(next), Some(other)) if next == to && other == to => {
                taken_back.filter(|_| newer.since() != known.since())
            }
            (None, None) if newer.nonces() == known.nonces() => taken_back,
            (None, None) if newer.id().epoch - known.id().epoch > 1 => Some(Self::Unseen),
            _ => None,
        }
    }

    /// Returns the view that proves the rollback, if there is one.
    pub(crate) fn rolled_back_by(self) -> Option<ViewId> {
        match self {
            Self::RolledBack(view) => Some(view),
            Self::Unseen => None,
        }
    }
}
