//! What a bootstrap is to achieve, by what the process knows.

use std::time::Duration;

use crate::membership::quarantine_record::{Requirements, names_hash, prefix_hash};
use crate::membership::shortfall::Shortfall;
use crate::membership::topology::Topology;
use crate::membership::view::View;

/// What a process wants to start, and what it knows about earlier locks.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Goal {
    /// The topology of the new view.
    pub topology: Topology,
    /// What the process knows without asking the servers.
    pub requirements: Requirements,
    /// Whether the topology is known to name all nodes of the cluster. A list of URLs may name
    /// only some.
    pub names_all_nodes: bool,
    /// Whether the operator promises that nothing was locked on servers that have never served.
    pub is_unused: bool,
    /// A member of the stored view, if the topology is a file's instead of that view's.
    pub stored_member: Option<String>,
}

impl Goal {
    /// A first start by a process that knows no view.
    pub fn first(topology: Topology, names_all_nodes: bool, is_unused: bool) -> Self {
        let requirements = Requirements {
            wait: topology.max_ttl(),
            members: topology.nodes.len(),
            // URLs do not tell the names of the nodes.
            names: if names_all_nodes {
                names_hash(&topology)
            } else {
                0
            },
            prefix: prefix_hash(&topology),
            ..Requirements::default()
        };
        Self {
            topology,
            requirements,
            names_all_nodes,
            is_unused,
            stored_member: None,
        }
    }

    /// A restart of the cluster of `view`, most of whose members lost their data. `max_ttl` is
    /// the configured one, which may be newer than the view.
    pub fn restart(view: &View, max_ttl: Duration) -> Self {
        let mut requirements = Requirements::from_view(view);
        requirements.wait += max_ttl.saturating_sub(view.longest_ttl());
        Self {
            // If the cluster still runs elsewhere, a new name keeps its clients apart.
            topology: view.topology().clone().unnamed(),
            requirements,
            names_all_nodes: true,
            is_unused: false,
            stored_member: None,
        }
    }

    /// A restart with the `configured` topology, where servers have only stored `view`. A
    /// stored view may come from a snapshot that is older than the configuration (T5).
    ///
    /// Returns `None` if the configuration may be the outdated one and could do harm: it leaves
    /// out a member, has fewer replicas or more permits, or locks other keys.
    pub fn configured(view: &View, configured: Topology) -> Option<Self> {
        let is_named = |name: &str| configured.nodes.iter().any(|node| node.name == name);
        let stored = view.next().unwrap_or(view.topology());
        let is_harmless = view.members().all(|member| is_named(&member.name))
            && Shortfall::of(&configured, stored).is_none()
            && keeps_permit_limits(stored, &configured)
            && stored.shares_key_prefix(&configured)
            && configured.check_new().is_ok();
        let mut requirements = Requirements::from_view(view);
        requirements.wait = view.longest_ttl().max(configured.max_ttl());
        if configured.nodes.len() > 1 {
            requirements.wait += view.longest_view_lease().max(configured.view_lease());
        }
        is_harmless.then_some(Self {
            topology: configured,
            requirements,
            names_all_nodes: true,
            is_unused: false,
            stored_member: view.members().next().map(|member| member.name.clone()),
        })
    }

    /// An operator's decision to continue the cluster of `view` with `topology`.
    pub fn force(view: &View, topology: Topology) -> Self {
        let requirements = Requirements {
            epoch: view.id().epoch,
            wait: view.longest_ttl().max(topology.max_ttl()) + view.longest_view_lease(),
            max_ttl: topology.max_ttl(),
            members: topology.nodes.len(),
            names: names_hash(&topology),
            prefix: prefix_hash(&topology),
            is_forced: true,
        };
        Self {
            topology,
            requirements,
            names_all_nodes: true,
            is_unused: false,
            stored_member: None,
        }
    }
}

/// Returns true if no semaphore of `stored` has more permits in `configured`, or none at all.
fn keeps_permit_limits(stored: &Topology, configured: &Topology) -> bool {
    let mut limits = stored.permits.iter().chain(&configured.permits);
    limits.all(|limit| {
        let own = configured.permits_of(&limit.prefix);
        let stored = stored.permits_of(&limit.prefix);
        stored.is_none_or(|stored| own.is_some_and(|own| own <= stored))
    })
}
