//! The shape of a run's cluster, which follows from the preset and the seed.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use ringlock_test_support::name;
use serde::{Deserialize, Serialize};

use crate::settings::{DURABLE, MEMBERS, Preset, SERVERS};

/// The servers of a run, and the cluster's settings that vary between runs.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Layout {
    /// Members of the new cluster.
    pub(crate) members: usize,
    /// Servers, including those that may join.
    pub(crate) servers: usize,
    pub(crate) replicas: usize,
    /// How many of the first servers are durable.
    durable: usize,
    /// How many of the first nodes are behind a Sentinel.
    pub(crate) sentinels: usize,
    /// Whether the cluster has a `key_prefix` other than the default.
    pub(crate) has_key_prefix: bool,
    /// Whether the cluster has `on_data_loss = "continue"`. It then loses data only while no lease is valid.
    pub(crate) continues: bool,
    pub(crate) is_deployment: bool,
}

impl Layout {
    pub(crate) fn new(preset: Preset, seed: u64) -> Self {
        if !preset.is_deployment() {
            return Self {
                members: MEMBERS,
                servers: SERVERS,
                replicas: preset.replicas(seed),
                durable: DURABLE,
                sentinels: 0,
                has_key_prefix: false,
                continues: false,
                is_deployment: false,
            };
        }
        // Consecutive seeds cover every size, with and without a key prefix.
        let members = match preset {
            Preset::Sentinel => [3, 1, 2][(seed % 3) as usize],
            Preset::Failover => [3, 1, 2, 5][(seed % 4) as usize],
            _ => [3, 3, 5][(seed % 3) as usize],
        };
        // A quorum masks the fault of a single node, so most runs have one replica.
        let has_quorum = match preset {
            // Four consecutive seeds cover both modes, with and without `continue`.
            Preset::Blackout => !seed.is_multiple_of(2),
            _ => members >= 3 && StdRng::seed_from_u64(!seed).random_bool(0.25),
        };
        Self {
            members,
            servers: members,
            replicas: if has_quorum { 3 } else { 1 },
            // `durable = true` is the promise that no replica or snapshot replaces the server.
            durable: 0,
            sentinels: if preset == Preset::Sentinel {
                members.min(2)
            } else {
                0
            },
            has_key_prefix: preset == Preset::Stale && !seed.is_multiple_of(2),
            continues: preset == Preset::Blackout && seed % 4 >= 2,
            is_deployment: true,
        }
    }

    /// Returns the names of all servers.
    pub(crate) fn names(&self) -> Vec<String> {
        (0..self.servers).map(name).collect()
    }

    /// Whether the node's server keeps every write.
    pub(crate) fn is_durable(&self, node: &str) -> bool {
        (0..self.durable).any(|index| name(index) == node)
    }

    pub(crate) fn has_sentinel(&self, node: &str) -> bool {
        (0..self.sentinels).any(|index| name(index) == node)
    }

    pub(crate) fn key_prefix(&self) -> &'static str {
        if self.has_key_prefix {
            "lock/"
        } else {
            "ringlock:"
        }
    }
}
