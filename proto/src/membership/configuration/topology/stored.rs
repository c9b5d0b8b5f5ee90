//! A topology as views and plans store it.

use ringlock_ring::Format;
use serde::{Deserialize, Serialize};

use super::{Node, OnDataLoss, Override, PermitLimit, Topology};

/// Precedes the cluster's name if it has `on_data_loss = "continue"`.
const CONTINUE_MARK: &str = "continue!";

/// Separates the cluster's name from the prefix of its keys.
const PREFIX_SEPARATOR: char = '/';

/// The stored form of [`Topology`]. A view's ID is the digest of these bytes, so they must not change:
/// later fields are omitted at their defaults.
#[derive(Serialize, Deserialize)]
#[serde(rename = "Topology", deny_unknown_fields)]
pub(super) struct StoredTopology {
    /// `[continue!]NAME[/PREFIX]`.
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
    fn from(it: Topology) -> Self {
        let mut cluster = it.cluster;
        if it.on_data_loss == OnDataLoss::Continue {
            cluster.insert_str(0, CONTINUE_MARK);
        }
        if let Some(prefix) = it.key_prefix {
            cluster = format!("{cluster}{PREFIX_SEPARATOR}{prefix}");
        }
        Self {
            cluster,
            nodes: it.nodes,
            format: it.format,
            vnodes: it.vnodes,
            replicas: it.replicas,
            overrides: it.overrides,
            permits: it.permits,
            shared_leases: it.shared_leases,
            max_ttl_ms: it.max_ttl_ms,
            view_lease_ms: it.view_lease_ms,
            failover: it.failover,
        }
    }
}

impl From<StoredTopology> for Topology {
    fn from(it: StoredTopology) -> Self {
        let (on_data_loss, rest) = match it.cluster.strip_prefix(CONTINUE_MARK) {
            Some(rest) => (OnDataLoss::Continue, rest),
            None => (OnDataLoss::Wait, &*it.cluster),
        };
        let (name, prefix) = rest.split_once(PREFIX_SEPARATOR).unzip();
        Self {
            cluster: name.unwrap_or(rest).into(),
            key_prefix: prefix.map(Into::into),
            on_data_loss,
            failover: it.failover,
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
