//! The target topology and requirements of a bootstrap, derived from what the process knows.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::membership::configuration::data_loss::OnDataLoss;
use crate::membership::configuration::permit_limits::SortedLimits;
use crate::membership::configuration::shortfall::{Shortfall, keeps_permit_limits};
use crate::membership::configuration::topology::{Node, PermitLimit, Topology};
use crate::membership::configuration::view::{View, topologies};
use crate::membership::recovery::foreign_views::{Conflict, ForeignViews};
use crate::membership::recovery::loss_waits::{restart_wait, view_lease_among};
use crate::membership::recovery::missed_change::is_same_node;
use crate::membership::recovery::quarantine_record::{QuarantineRecord, Requirements};
use crate::membership::servers::identity::has_left;
use crate::node::message::NodeStatus;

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
    /// The latest view that the process knows. Each quarantined server stores it.
    pub known_view: Option<View>,
    /// The views with other cluster names that the goal covers (T11).
    pub foreign_views: Vec<View>,
    /// The nodes that keep their foreign view in quarantine, so that a process which continues the
    /// bootstrap covers it too (T11).
    pub keep_view_on: BTreeSet<String>,
    /// The configured nodes, if they may be newer than the known view (T10).
    pub configured_nodes: Vec<Node>,
}

impl Goal {
    /// Creates the goal for a first start by a process that knows no view.
    pub fn first(topology: Topology, names_all_nodes: bool, is_unused: bool) -> Self {
        let requirements = Requirements {
            wait: match topology.on_data_loss() {
                OnDataLoss::Wait => Self::wait_for(&topology),
                OnDataLoss::Continue => Duration::ZERO,
            },
            members: topology.nodes.len(),
            ..Requirements::default()
        };
        Self {
            topology,
            requirements,
            names_all_nodes,
            is_unused,
            known_view: None,
            foreign_views: Vec::new(),
            keep_view_on: BTreeSet::new(),
            configured_nodes: Vec::new(),
        }
    }

    /// Returns the wait that covers every lease of a cluster with `topology` (T3).
    pub fn wait_for(topology: &Topology) -> Duration {
        topology.max_ttl() + view_lease_among(topology.nodes.len(), topology.view_lease())
    }

    /// Returns the wait that the `configured` times require of the cluster of `view`. A
    /// configuration with one node may list only part of that cluster (T3).
    pub fn wait_after(view: &View, configured: &Topology) -> Duration {
        let nodes = view.len().max(configured.nodes.len());
        configured.max_ttl() + view_lease_among(nodes, configured.view_lease())
    }

    /// Creates the goal for bootstrapping the cluster of `view` after half or more of the members
    /// lost their data. `min_wait` is the [wait](Self::wait_after) for the configuration, which
    /// may be newer than the view.
    pub fn restart(view: &View, min_wait: Duration) -> Self {
        let mut requirements = Requirements::from_view(view);
        requirements.wait = restart_wait(view, min_wait);
        // If the cluster still runs elsewhere, a new name keeps its clients apart.
        Self::after(view, view.topology().clone().unnamed(), requirements)
    }

    /// Applies the `configured` value of `on_data_loss` if it is stricter (A3). A view with
    /// `"continue"` may come from a snapshot that predates a change to `"wait"`.
    pub(crate) fn keep_waiting(&mut self, configured: &Topology) {
        if !configured
            .on_data_loss()
            .accepts(self.topology.on_data_loss())
        {
            self.topology = self.topology.clone().with_on_data_loss(OnDataLoss::Wait);
            let waits = [&self.topology, configured].map(Self::wait_for);
            self.requirements.wait = waits
                .into_iter()
                .fold(self.requirements.wait, Duration::max);
        }
    }

    /// Applies the times and permit limits of `foreign` views where they are stricter (T11).
    /// `abandoned` lists the nodes outside the known view that a `force` may treat as stopped.
    ///
    /// # Errors
    /// [`Conflict`]: this bootstrap would not stop the cluster of one of the views.
    pub(crate) fn cover(
        &mut self,
        foreign: &ForeignViews,
        abandoned: &[Node],
    ) -> Result<(), Conflict> {
        let known = self.known_view.iter().flat_map(View::members);
        let stopped = known.chain(&self.topology.nodes).chain(abandoned);
        foreign.check(stopped)?;
        if let Some(known) = &self.known_view {
            self.keep_view_on.extend(foreign.must_keep(known));
        }
        foreign.views().for_each(|view| self.cover_view(view));
        Ok(())
    }

    /// Applies the epochs, times and permit limits of foreign `views` that the process has read
    /// earlier, and that the servers may have lost since (T11).
    pub(crate) fn cover_remembered<'v>(&mut self, views: impl IntoIterator<Item = &'v View>) {
        for view in views {
            if self.known_view.as_ref().map(View::cluster) != Some(view.cluster()) {
                self.cover_view(view);
            }
        }
    }

    fn cover_view(&mut self, view: &View) {
        for topology in topologies(view) {
            self.keep_waiting(topology);
            self.limit_permits(topology);
        }
        self.requirements.wait = self
            .requirements
            .wait
            .max(restart_wait(view, Duration::ZERO));
        self.foreign_views.push(view.clone());
    }

    /// Makes a restart safe even if its view has missed a change to the `configured` nodes or permit
    /// limits (T10).
    pub(crate) fn cover_missed_change(&mut self, configured: &Topology) {
        self.limit_permits(configured);
        self.configured_nodes.clone_from(&configured.nodes);
        if let Some(view) = &self.known_view {
            // T3: a view with one node may have been followed by a view with several.
            let view_lease = view_lease_among(configured.nodes.len(), view.longest_view_lease());
            let wait = restart_wait(view, view.longest_ttl() + view_lease);
            self.requirements.wait = self.requirements.wait.max(wait);
        }
    }

    /// Lowers each number of permits to the `configured` one. Where the goal's view may be
    /// outdated, either may be the current number, and the lower one is safe.
    pub fn limit_permits(&mut self, configured: &Topology) {
        let stored = self.topology.permits.clone();
        let [stored, own] = [&stored, &configured.permits].map(|it| SortedLimits::new(it));
        let is_new = |it: &&PermitLimit| stored.entry(&it.prefix).is_none();
        let limits = &mut self.topology.permits;
        limits.extend(configured.permits.iter().filter(is_new).cloned());
        for limit in limits {
            let counts = [&stored, &own].map(|it| it.permits_of(&limit.prefix));
            limit.permits = counts.into_iter().flatten().min().unwrap_or(limit.permits);
        }
        self.topology = self.topology.clone().canonical();
    }

    /// Creates the goal for a restart with the `configured` topology, when the servers have stored
    /// `view` but do not serve it. The view may come from a snapshot that predates the
    /// configuration (T5).
    ///
    /// Returns `None` if the configuration may be the outdated one and could do harm: it leaves
    /// out a member, has fewer replicas or more permits, locks other keys, or has another
    /// `on_data_loss`.
    pub fn configured(view: &View, configured: Topology) -> Option<Self> {
        let is_named = |name: &str| configured.nodes.iter().any(|node| node.name == name);
        let stored = view.target();
        let is_harmless = view.members().all(|member| is_named(&member.name))
            && Shortfall::between(&configured, stored).is_none()
            && keeps_permit_limits(stored, &configured)
            && stored.shares_key_prefix(&configured)
            && stored.on_data_loss() == configured.on_data_loss()
            && configured.check_new().is_ok();
        let configured = with_lease_settings_of(view.topology(), configured);
        let view_lease = view.longest_view_lease().max(configured.view_lease());
        let wait = view.longest_ttl().max(configured.max_ttl())
            + view_lease_among(configured.nodes.len(), view_lease);
        let requirements = Requirements {
            wait: restart_wait(view, wait),
            ..Requirements::from_view(view)
        };
        is_harmless.then(|| Self::after(view, configured, requirements))
    }

    /// Creates the goal for an operator's `force`, which continues the cluster of `view` with
    /// `topology`.
    pub fn force(view: &View, topology: Topology) -> Self {
        let requirements = Requirements {
            epoch: view.id().epoch,
            wait: view.longest_ttl().max(topology.max_ttl()) + view.longest_view_lease(),
            members: topology.nodes.len(),
            is_forced: true,
        };
        Self::after(view, topology, requirements)
    }

    /// Creates the goal for a `force` whose remaining nodes, those of `topology`, know no view.
    pub fn force_without_view(topology: Topology, names_all_nodes: bool) -> Self {
        let wait = topology.max_ttl() + topology.view_lease();
        let mut goal = Self::first(topology, names_all_nodes, false);
        (goal.requirements.wait, goal.requirements.is_forced) = (wait, true);
        goal
    }

    /// Applies the `configured` times, permit limits and `on_data_loss` to a `force` where they are
    /// stricter. The remaining nodes are a minority, and may have missed a change (F1).
    ///
    /// The limits of the `chosen` prefixes stay as they are: the operator has set them with the force.
    pub(crate) fn cover_configuration(&mut self, configured: &Topology, chosen: &[String]) {
        let wait = configured.max_ttl() + configured.view_lease();
        self.requirements.wait = self.requirements.wait.max(wait);
        self.keep_waiting(configured);
        let is_chosen = |limit: &PermitLimit| chosen.contains(&limit.prefix);
        let mut kept = self.topology.permits.clone();
        kept.retain(is_chosen);
        self.limit_permits(configured);
        self.topology.permits.retain(|limit| !is_chosen(limit));
        self.topology.permits.extend(kept);
        self.topology = self.topology.clone().canonical();
    }

    /// Creates the goal for finishing an interrupted `force` of the cluster of `view`. The
    /// `configured` nodes must be the remaining ones. The wait is the longer of the configured one and
    /// that in the servers' quarantine records.
    pub fn finish_force(view: &View, configured: Topology) -> Self {
        let stored = view.topology();
        let topology = Topology {
            // Running routers follow a minority of their nodes only under the cluster's name.
            cluster: stored.cluster.clone(),
            key_prefix: stored.key_prefix.clone(),
            on_data_loss: stored.on_data_loss,
            failover: stored.failover,
            permits: stored.permits.clone(),
            ..with_lease_settings_of(stored, configured.clone())
        }
        .without_unusable_failover();
        let requirements = Requirements {
            epoch: view.id().epoch,
            wait: configured.max_ttl() + configured.view_lease(),
            members: topology.nodes.len(),
            is_forced: false,
        };
        let mut goal = Self::after(view, with_replicas_of(stored, topology), requirements);
        // The force may have been completing a change.
        for stricter in view.next().into_iter().chain([&configured]) {
            goal.limit_permits(stricter);
            goal.keep_waiting(stricter);
        }
        goal
    }

    /// Makes `view`, which has a higher epoch, the view to store on the `servers` (T6). If each of them
    /// must keep a foreign view, the first stores it all the same, so that the next bootstrap finds both (T11).
    pub(super) fn replace_known_view(&mut self, view: View, servers: &[String]) {
        if servers.iter().all(|it| self.keep_view_on.contains(it)) {
            self.keep_view_on = servers[1..].iter().cloned().collect();
        }
        self.known_view = Some(view);
    }

    /// Returns the requirements that a record may state without pointing to a later view. They count
    /// the members that a `force` abandons.
    pub(super) fn known_requirements(&self) -> Requirements {
        let known = self
            .known_view
            .as_ref()
            .map(Requirements::from_view)
            .unwrap_or_default();
        Requirements {
            epoch: self.requirements.epoch.max(known.epoch),
            members: self.requirements.members.max(known.members),
            ..self.requirements
        }
    }

    /// Returns true if the node `name` is a member of the new view.
    pub(super) fn includes(&self, name: &str) -> bool {
        self.topology.nodes.iter().any(|node| node.name == name)
    }

    /// Returns the record for the server of the node `name`. Any process may finish a `force` whose
    /// records all state its number of nodes (F2), so only this goal's nodes may match. The record of
    /// a retired node keeps showing that it has left (T5).
    pub(super) fn record(
        &self,
        name: &str,
        status: &NodeStatus,
        mut required: Requirements,
    ) -> QuarantineRecord {
        let is_retired = self.known_view.iter().any(|it| has_left(it, name, status));
        if !self.includes(name) && (required.is_forced || is_retired) {
            return QuarantineRecord::abandoned(name, required);
        }
        if required.is_forced {
            required.members = self.topology.nodes.len();
        }
        QuarantineRecord::new(name, required)
    }

    fn after(view: &View, topology: Topology, requirements: Requirements) -> Self {
        Self {
            topology,
            requirements,
            names_all_nodes: true,
            is_unused: false,
            known_view: Some(view.clone()),
            foreign_views: Vec::new(),
            keep_view_on: BTreeSet::new(),
            configured_nodes: Vec::new(),
        }
    }
}

/// Returns true if `view` and the `configured` nodes, pairs of name and address, each have a node
/// that the other lacks. Either may be the outdated one, and neither's bootstrap would stop the
/// other's nodes, so a view that no process or member vouches for must not be restarted (T5).
pub fn diverges(view: &View, configured: &[(&str, &str)]) -> bool {
    let is_unlisted = |member| !configured.iter().any(|&node| is_same_node(member, node));
    let is_stranger = |&node| !view.members().any(|member| is_same_node(member, node));
    view.members().any(is_unlisted) && configured.iter().any(is_stranger)
}

/// Raises the `configured` times to the `stored` ones, and keeps shared leases enabled. The file may
/// be outdated, and running processes may depend on these settings.
fn with_lease_settings_of(stored: &Topology, configured: Topology) -> Topology {
    Topology {
        max_ttl_ms: configured.max_ttl_ms.max(stored.max_ttl_ms),
        view_lease_ms: configured.view_lease_ms.max(stored.view_lease_ms),
        shared_leases: configured.shared_leases || stored.shared_leases,
        ..configured
    }
}

/// Raises the replica counts of `topology` toward the `stored` ones, as far as its nodes allow. It
/// comes from a file that may be outdated.
fn with_replicas_of(stored: &Topology, topology: Topology) -> Topology {
    // Zones and hosts may allow fewer replicas than the number of nodes does.
    let odd_limits = (1..=topology.nodes.len()).rev().filter(|it| it % 2 == 1);
    odd_limits
        .map(|limit| with_replicas_up_to(limit, stored, &topology))
        .find(|raised| raised.check_new().is_ok())
        .map_or(topology, Topology::canonical)
}

fn with_replicas_up_to(limit: usize, stored: &Topology, topology: &Topology) -> Topology {
    let count = |prefix: &str| {
        stored
            .replicas_of(prefix)
            .min(limit)
            .max(topology.replicas_of(prefix))
    };
    let mut raised = topology.clone();
    raised.replicas = count("");
    let missing = stored
        .overrides
        .iter()
        .filter(|it| topology.overrides.iter().all(|own| own.prefix != it.prefix));
    raised.overrides.extend(missing.cloned());
    for other in &mut raised.overrides {
        other.replicas = count(&other.prefix);
    }
    raised
}
