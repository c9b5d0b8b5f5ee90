//! The membership and Paxos acceptor state that a node stores.

use std::sync::Arc;

use crate::node::message::{Accepted, Ballot, Incarnation, Nonce, ViewId};
use crate::node::timer_table::TimerTable;
use crate::time::Instant;

/// A node's membership state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Member {
    pub(super) nonce: Nonce,
    pub(super) stamped: Incarnation,
    /// Start of the current quarantine, across all its nonces.
    pub(super) since: Option<Instant>,
    pub(super) timers: TimerTable,
    /// The highest epoch served or accepted before the quarantine. A bootstrap chooses a higher one.
    /// ADOPT does not check it, so a server from another cluster can join a cluster with lower epochs.
    pub(super) past: u32,
    pub(super) view: Option<(ViewId, Arc<str>)>,
    /// The epoch and document of the latest view that is stored during a quarantine.
    pub(super) past_document: Option<(u32, Arc<str>)>,
    /// The highest ballot promised in the Paxos instance for the next view.
    pub(super) promised: Option<Ballot>,
    pub(super) accepted: Option<Accepted>,
}

impl Member {
    /// Returns the epoch and document of the view that the node serves, or has stored.
    pub(super) fn last_document(&self) -> Option<(u32, Arc<str>)> {
        let adopted = self
            .view
            .as_ref()
            .map(|(view, document)| (view.epoch, Arc::clone(document)));
        adopted.or_else(|| self.past_document.clone())
    }

    /// Returns true if the node has adopted a view that does not list it.
    pub(super) fn is_retired(&self) -> bool {
        let quoted = format!("\"{}\"", self.nonce);
        self.view
            .as_ref()
            .is_some_and(|(_, document)| !document.contains(&quoted))
    }

    /// Stores a view's document, unless one of the same or a later epoch is already stored.
    pub(super) fn store(&mut self, epoch: u32, document: &Arc<str>) {
        let stored = self.past_document.as_ref();
        if stored.is_none_or(|(stored, _)| *stored < epoch) {
            self.past_document = Some((epoch, Arc::clone(document)));
        }
    }

    /// Returns the higher of the served epoch and [`past`](Self::past).
    pub(super) fn epoch(&self) -> u32 {
        let served = self.view.as_ref().map_or(0, |(view, _)| view.epoch);
        served.max(self.past)
    }

    /// Returns the epoch that a quarantine remembers. Other members may have served the accepted view.
    pub(super) fn epoch_with_vote(&self) -> u32 {
        let accepted = self.accepted.as_ref().map_or(0, |it| it.view.epoch);
        accepted.max(self.epoch())
    }
}
