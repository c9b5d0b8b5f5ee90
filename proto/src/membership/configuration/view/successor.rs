//! The views that a vote can make of the current one. They keep the nodes that are out, because only a
//! joint phase may move keys (K2).

use std::borrow::Cow;
use std::time::Duration;

use super::document::{ChangeRecord, Document};
use super::{Names, Nonces, View};
use crate::membership::configuration::numbering::Numbering;
use crate::membership::configuration::topology::{Topology, TopologyError};

#[doc(hidden)]
impl View {
    /// Returns this view with other `nonces` (P1).
    pub(crate) fn with_nonces(&self, nonces: &Nonces) -> Result<Self, TopologyError> {
        Self::write(Document {
            nonces: Cow::Borrowed(nonces),
            plans_since: self.topology().failover().then_some(self.plans_since),
            ..self.copy(self.numbering().next())
        })
    }

    /// Returns this view with a new range of fences (B16). A change continues, and plans stay valid.
    pub(crate) fn renewed(&self) -> Result<Self, TopologyError> {
        let mut document = self.copy(self.numbering().next());
        document.plans_since = document.can_keep_plans().then_some(self.plans_since);
        Self::write(document)
    }

    /// Returns this proposal with the range that it has earned, if the proposer has known the `previous`
    /// view for `age`. Returns `None` until that is [long enough](Numbering::paid).
    ///
    /// # Errors
    /// [`TopologyError::Document`]: the fences are out of range.
    pub fn paid(&self, previous: &Self, age: Duration) -> Result<Option<Self>, TopologyError> {
        let paid = self.numbering().paid(previous.numbering(), age);
        paid.map(|it| Self::write(self.copy(it))).transpose()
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

    /// Returns a stable view of the current topology. It rolls back any change (P5), and invalidates all
    /// plans (P6).
    pub(crate) fn repeated(&self) -> Result<Self, TopologyError> {
        self.raised(0, 0)
    }

    /// Returns a stable view of the current topology, with at least this `epoch` and with fences above
    /// `floor` (P6).
    ///
    /// # Errors
    /// [`TopologyError::Document`]: the epoch or the fences are out of range.
    pub fn raised(&self, epoch: u32, floor: u64) -> Result<Self, TopologyError> {
        let numbering = self.numbering().raised(epoch, floor);
        Self::write(self.stable_document(numbering, self.topology(), self.out()))
    }

    fn draft<'a>(&self, topology: &'a Topology, out: &Names, keeps_plans: bool) -> Document<'a> {
        Document {
            plans_since: (keeps_plans && topology.failover()).then_some(self.plans_since),
            ..self.stable_document(self.numbering().next(), topology, out)
        }
    }

    fn stable_document<'a>(
        &self,
        numbering: Numbering,
        topology: &'a Topology,
        out: &Names,
    ) -> Document<'a> {
        let mut nonces = self.nonces();
        nonces.retain(|name, _| topology.has_node(name));
        Document {
            out: out.clone(),
            ..Document::new(numbering, Cow::Borrowed(topology), Cow::Owned(nonces))
        }
    }

    /// Returns the document of this view with another `numbering`.
    fn copy(&self, numbering: Numbering) -> Document<'_> {
        let joint = self.next().map(|to| ChangeRecord {
            to: Cow::Borrowed(to),
            since: self.since(),
            out: self.target_out().clone(),
        });
        Document {
            joint,
            nonces: Cow::Owned(self.nonces()),
            plans_since: Some(self.plans_since).filter(|it| *it < self.id.epoch),
            ..self.stable_document(numbering, self.topology(), self.out())
        }
    }
}
