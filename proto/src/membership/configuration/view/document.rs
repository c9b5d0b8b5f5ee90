//! The JSON document in which nodes store a view.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

use super::Nonces;
use crate::membership::configuration::topology::Topology;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Document<'a> {
    pub(super) ringlock: u32,
    pub(super) epoch: u32,
    pub(super) stable: Cow<'a, Topology>,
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
}

impl Document<'_> {
    /// Returns the oldest format version that can represent the document's topologies.
    pub(super) fn form(&self) -> u32 {
        let next = self.joint.as_ref().map_or(0, |change| change.to.form());
        self.stable.form().max(next)
    }
}
