//! The JSON document in which nodes store a view.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

use super::{Names, Nonces};
use crate::lease::FenceRange;
use crate::membership::configuration::numbering::{EPOCH_LIMIT, Numbering, stores_range};
use crate::membership::configuration::topology::Topology;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Document<'a> {
    pub(super) ringlock: u32,
    pub(super) epoch: u32,
    /// Formats 1 to 4 derive it from the epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) fences: Option<FenceRange>,
    pub(super) stable: Cow<'a, Topology>,
    #[serde(default, skip_serializing_if = "Names::is_empty")]
    pub(super) out: Names,
    /// The default is `epoch`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) plans_since: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) joint: Option<ChangeRecord<'a>>,
    pub(super) nonces: Cow<'a, Nonces>,
}

/// The part that the documents of all versions share.
#[derive(Deserialize)]
pub(super) struct VersionHeader {
    pub(super) ringlock: u32,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ChangeRecord<'a> {
    pub(super) to: Cow<'a, Topology>,
    pub(super) since: u32,
    #[serde(default, skip_serializing_if = "Names::is_empty")]
    pub(super) out: Names,
}

impl<'a> Document<'a> {
    /// Creates a stable document in which no node is out. Its version is set when it is written.
    pub(super) fn new(
        Numbering { epoch, fences }: Numbering,
        stable: Cow<'a, Topology>,
        nonces: Cow<'a, Nonces>,
    ) -> Self {
        Self {
            ringlock: 0,
            epoch,
            fences: stores_range(epoch).then_some(fences),
            stable,
            out: Names::new(),
            plans_since: None,
            joint: None,
            nonces,
        }
    }

    /// Returns the view's range of fences, or `None` if that or the epoch is invalid.
    pub(super) fn valid_fences(&self) -> Option<FenceRange> {
        let has_valid_epoch = (1..EPOCH_LIMIT).contains(&self.epoch)
            && stores_range(self.epoch) == self.fences.is_some();
        let fences = (self.fences).unwrap_or(Numbering::of_epoch(self.epoch).fences);
        (has_valid_epoch && fences.is_valid()).then_some(fences)
    }

    /// Returns true if the document's format has the field `plans_since`.
    pub(super) fn can_keep_plans(&self) -> bool {
        self.stable.failover() || self.fences.is_some()
    }

    /// Returns true if the fields of automatic failover fit the topologies.
    pub(super) fn has_valid_failover(&self) -> bool {
        let fits = |topology: &Topology, out: &Names| {
            out.len() <= topology.max_out() && out.iter().all(|name| topology.has_node(name))
        };
        fits(&self.stable, &self.out)
            && self.joint.as_ref().is_none_or(|it| fits(&it.to, &it.out))
            && self
                .plans_since
                .is_none_or(|it| self.can_keep_plans() && it < self.epoch)
    }

    /// Returns the oldest format version that can represent the document.
    pub(super) fn form(&self) -> u32 {
        if self.fences.is_some() {
            return 5;
        }
        let next = self.joint.as_ref().map_or(0, |change| change.to.form());
        self.stable.form().max(next)
    }
}
