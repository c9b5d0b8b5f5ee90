//! A topology as views and plans store it.

use ringlock_ring::Format;
use serde::{Deserialize, Serialize};

use super::{Node, Override, PermitLimit, Topology};

/// The fields of [`Topology`], and the `failover` setting. Later fields are omitted at their defaults, so
/// that older formats keep their bytes.
#[derive(Serialize, Deserialize)]
#[serde(rename = "Topology", deny_unknown_fields)]
pub(super) struct StoredTopology {
    #[serde(default, skip_serializing_if = "String::is_empty")]
    cluster: String,
    nodes: Vec<Node>,
    #[serde(with = "format_word")]
    format: Format,
    vnodes: u32,
    replicas: usize,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    overrides: Vec<Override>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    permits: Vec<PermitLimit>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    shared_leases: bool,
    max_ttl_ms: u64,
    view_lease_ms: u64,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    failover: bool,
}

impl From<Topology> for StoredTopology {
    fn from(topology: Topology) -> Self {
        let (failover, it) = (topology.failover(), topology.with_failover(false));
        Self {
            cluster: it.cluster,
            nodes: it.nodes,
            format: it.format,
            vnodes: it.vnodes,
            replicas: it.replicas,
            overrides: it.overrides,
            permits: it.permits,
            shared_leases: it.shared_leases,
            max_ttl_ms: it.max_ttl_ms,
            view_lease_ms: it.view_lease_ms,
            failover,
        }
    }
}

impl From<StoredTopology> for Topology {
    fn from(it: StoredTopology) -> Self {
        Self {
            cluster: it.cluster,
            nodes: it.nodes,
            format: it.format,
            vnodes: it.vnodes,
            replicas: it.replicas,
            overrides: it.overrides,
            permits: it.permits,
            shared_leases: it.shared_leases,
            max_ttl_ms: it.max_ttl_ms,
            view_lease_ms: it.view_lease_ms,
        }
        .with_failover(it.failover)
    }
}

/// Serializes the ring format by name.
mod format_word {
    use ringlock_ring::Format;
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    #[expect(
        clippy::trivially_copy_pass_by_ref,
        reason = "serde requires this signature"
    )]
    pub(crate) fn serialize<S: Serializer>(format: &Format, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(format)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<Format, D::Error> {
        String::deserialize(input)?
            .parse()
            .map_err(D::Error::custom)
    }
}
