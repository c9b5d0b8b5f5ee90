//! The views that a vote can make of the current one. They keep the nodes that are out, because only a
//! joint phase may move keys (K2).

use std::borrow::Cow;

use super::document::{ChangeRecord, Document};
use super::{Names, Nonces, View};
use crate::membership::configuration::topology::{Topology, TopologyError};

#[doc(hidden)]
impl View {
    /// Returns this view with other `nonces` (P1).
    pub(crate) fn with_nonces(&self, nonces: &Nonces) -> Result<Self, TopologyError> {
        let joint = self.next().map(|to| ChangeRecord {
            to: Cow::Borrowed(to),
            since: self.since(),
            out: self.target_out().clone(),
        });
        Self::write(Document {
            joint,
            nonces: Cow::Borrowed(nonces),
            ..self.draft(self.topology(), self.out(), true)
        })
    }

    /// Returns the first joint view that leads to `to` with the nodes `out` (P2).
    pub(crate) fn with_change(
        &self,
        to: &Topology,
        out: Names,
        nonces: &Nonces,
    ) -> Result<Self, TopologyError> {
        let draft = self.draft(self.topology(), self.out(), to == self.topology());
        let joint = Some(ChangeRecord {
            to: Cow::Owned(to.clone().canonical()),
            since: draft.epoch,
            out,
        });
        Self::write(Document {
            joint,
            nonces: Cow::Borrowed(nonces),
            ..draft
        })
    }

    /// Returns the stable view with `to`, which must only add to this view's topology (P11).
    pub(crate) fn with_additions(&self, to: &Topology) -> Result<Self, TopologyError> {
        Self::write(self.draft(&to.clone().canonical(), self.out(), false))
    }

    /// Returns the stable view that completes the change (P3).
    pub(crate) fn completed(&self) -> Result<Self, TopologyError> {
        Self::write(self.draft(self.target(), self.target_out(), self.is_automatic_change()))
    }

    /// Returns the stable view that rolls back an automatic change (P5).
    pub(crate) fn vetoed(&self) -> Result<Self, TopologyError> {
        Self::write(self.draft(self.topology(), self.out(), true))
    }

    /// Returns a stable view of the current topology in `epoch`. It rolls back any change (P5), and
    /// invalidates all plans (P6).
    ///
    /// # Errors
    /// [`TopologyError::Document`]: the epoch is out of range.
    pub fn repeated_in(&self, epoch: u32) -> Result<Self, TopologyError> {
        Self::write(Document {
            epoch,
            ..self.draft(self.topology(), self.out(), false)
        })
    }

    fn draft<'a>(&self, topology: &'a Topology, out: &Names, keeps_plans: bool) -> Document<'a> {
        let mut nonces = self.nonces();
        nonces.retain(|name, _| topology.has_node(name));
        Document {
            out: out.clone(),
            plans_since: (keeps_plans && topology.failover()).then_some(self.plans_since),
            ..Document::new(
                self.id.epoch + 1,
                Cow::Borrowed(topology),
                Cow::Owned(nonces),
            )
        }
    }
}
