//! Which key prefix a process uses, and whether an empty one shares keys with other lock libraries.

use crate::config::{Config, RouterConfig};
use crate::proto::membership::identity::names_redis_cluster;
use crate::proto::membership::topology::Topology;

#[doc(hidden)]
impl Config {
    /// The advice for a configured prefix that is not the cluster's.
    pub const KEY_PREFIX_REMEDY: &str = "if the cluster's prefix is the wrong one, for example because other lock clients share your keys, follow \"Changing the key prefix\" in the guide's chapter on migration; otherwise configure the cluster's prefix";

    /// Returns true if the cluster's key prefix replaces the configured one (C12). Earlier releases
    /// ignored a prefix in a URL, so applying it could move an upgraded service to other keys.
    pub fn adopts_key_prefix(&self) -> bool {
        self.router.key_prefix == RouterConfig::default().key_prefix
            || self.has_key_prefix_from_url()
    }

    /// Returns true if a URL parameter has set the key prefix.
    pub fn has_key_prefix_from_url(&self) -> bool {
        self.url_settings
            .as_ref()
            .and_then(|it| it.text("key_prefix"))
            == Some(&self.router.key_prefix)
    }

    /// Returns why an empty key prefix does not exclude other lock clients in `topology`, and the
    /// remedy.
    pub fn key_sharing_problem(topology: &Topology) -> Option<(String, String)> {
        const PROBLEM: &str =
            "key_prefix is empty, but ringlock and other lock clients do not exclude each other";
        if topology
            .nodes
            .iter()
            .any(|it| names_redis_cluster(&it.address))
        {
            return Some((
                format!(
                    "{PROBLEM}, because ringlock adds a hash tag to each key in a Redis Cluster"
                ),
                "while such clients run, take their lock too: see the guide's chapter on migration"
                    .into(),
            ));
        }
        let nodes = topology.nodes.len();
        let overrides = topology.overrides.iter().map(|it| it.replicas);
        let fewest = overrides.fold(topology.replicas, usize::min);
        (fewest < nodes).then(|| (
            format!("{PROBLEM}, because a key is locked on only {fewest} of the {nodes} nodes"),
            "while such clients run, use only their servers, and set replicas to the number of nodes (in a running cluster, with `ringlock plan`); if none is left, nothing is needed".into(),
        ))
    }
}
