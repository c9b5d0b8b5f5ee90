//! The order in which configuration files and the cluster must change.
//!
//! Files cannot change at the same instant as the cluster. So every process gets an *interim* file
//! before the plan is applied, which suits both topologies and therefore also an abort:
//!
//! * It asks for no safety that either topology lacks, or the process would not connect (see
//!   [`Shortfall`]): it has the lower number of replicas, no label that conflicts, and
//!   `on_data_loss = "continue"` if either topology has it. If only one has, it also has `init = "never"`.
//! * It is safe if the process has to bootstrap the cluster from its file (D12): it has the longer
//!   `max_ttl` and `view_lease`, the lower number of permits, and the joining nodes.
//!
//! Everything else changes after the plan has been applied.

mod edits;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use crate::membership::configuration::data_loss::OnDataLoss;
use crate::membership::configuration::permit_limits::SortedLimits;
use crate::membership::configuration::shortfall::Shortfall;
use crate::membership::configuration::topology::{Layout, Node, Override, PermitLimit, Topology};
use crate::membership::servers::identity::{names_redis_cluster, names_sentinels};

/// What the order depends on besides the topologies.
#[derive(Clone, Debug, Default)]
pub struct Deployment {
    /// Whether files have `on_mismatch = "refuse"`.
    pub refuses_mismatch: bool,
    /// The joining nodes that refuse the login of the other nodes.
    pub other_logins: Vec<String>,
}

/// The steps around applying a plan, for files that describe the cluster before it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeOrder {
    /// The edits that every file needs before the plan is applied.
    pub before: Vec<String>,
    /// Whether running processes must restart with those edits: they would refuse the new view.
    pub needs_restart: bool,
    /// The nodes that move to a Sentinel address. A running process may lack credentials for it.
    pub moving_to_sentinels: Vec<String>,
    /// The topology that the files describe when the plan is applied.
    pub interim: Topology,
    /// Whether the only edits are new nodes, which the cluster's checks accept before they join.
    pub only_adds_nodes: bool,
    /// Whether any edit has a URL.
    pub has_new_urls: bool,
    /// The edits after the plan has been applied.
    pub after: Vec<String>,
    /// What to do once no file needs the old servers and addresses.
    pub last: Vec<String>,
}

impl ChangeOrder {
    /// Returns the order for a plan that leads from `from` to `to`.
    pub fn new(from: &Topology, to: &Topology, deployment: &Deployment) -> Self {
        let logins = &deployment.other_logins;
        let interim = interim(from, to);
        let mut before = edits::between(from, &interim, logins);
        let mut after = edits::between(&interim, to, &[]);
        if to.max_ttl() < from.max_ttl() {
            before.push(edits::limit_ttl(to.max_ttl_ms));
        }
        if deployment.refuses_mismatch && !from.agrees_with(to) {
            before.insert(0, edits::on_mismatch("follow"));
            after.push(edits::on_mismatch("refuse"));
        }
        // C18: `continue` in a file must not reach a cluster that waits, unless the file forbids a bootstrap.
        if from.on_data_loss() != to.on_data_loss() {
            before.push(edits::FORBID_INIT.into());
            after.push(edits::RESTORE_INIT.into());
        }
        let last = from.nodes.iter().filter_map(|old| {
            let Node { name, address, .. } = old;
            match find_node(to, name) {
                // The server of a hash tag owns other slots too.
                _ if names_redis_cluster(address) => None,
                // The node keeps its address, or another node takes it over.
                Some(_) if to.nodes.iter().any(|it| it.address == *address) => None,
                None => Some(format!("shut down the server of node {name}, {address}, unless it has other data")),
                Some(_) => Some(format!("close the old address of node {name}, {address}, unless the new one leads there (as sentinels or a proxy may); first restart any process that was started with the old address after the apply")),
            }
        });
        let moving_to_sentinels = to.nodes.iter().filter(|new| {
            names_sentinels(&new.address)
                && find_node(from, &new.name).is_some_and(|old| old.address != new.address)
        });
        let mut kept = interim.clone();
        kept.nodes.retain(|it| find_node(from, &it.name).is_some());
        Self {
            only_adds_nodes: after.is_empty()
                && kept.agrees_with(from)
                && interim.nodes.len() > from.nodes.len(),
            has_new_urls: to
                .nodes
                .iter()
                .any(|new| find_node(from, &new.name).is_none_or(|old| old.address != new.address)),
            before,
            needs_restart: !from.on_data_loss().accepts(to.on_data_loss()),
            moving_to_sentinels: moving_to_sentinels.map(|it| it.name.clone()).collect(),
            interim,
            after,
            last: last.collect(),
        }
    }
}

fn find_node<'t>(topology: &'t Topology, name: &str) -> Option<&'t Node> {
    topology.nodes.iter().find(|node| node.name == name)
}

fn interim(from: &Topology, to: &Topology) -> Topology {
    let mut file = Topology {
        replicas: from.replicas.min(to.replicas),
        overrides: Vec::new(),
        permits: Vec::new(),
        shared_leases: from.shared_leases && to.shared_leases,
        max_ttl_ms: from.max_ttl_ms.max(to.max_ttl_ms),
        view_lease_ms: from.view_lease_ms.max(to.view_lease_ms),
        ..from.clone()
    };
    if to.on_data_loss() == OnDataLoss::Continue {
        file = file.with_on_data_loss(OnDataLoss::Continue);
    }
    add_lower_overrides(&mut file, from, to);
    add_lower_permits(&mut file, from, to);
    for node in &to.nodes {
        if find_node(from, &node.name).is_none() {
            add_joining_node(&mut file, node);
        }
    }
    with_compatible_labels(file.canonical(), from, to)
}

/// Adds overrides with the lower replica count of both topologies.
///
/// Sorted order handles each prefix before the longer ones that inherit from it. A redundant entry
/// is listed only if the old file has it too, which saves an edit.
fn add_lower_overrides(file: &mut Topology, from: &Topology, to: &Topology) {
    let both = from.overrides.iter().chain(&to.overrides);
    for prefix in both.map(|it| &it.prefix).collect::<BTreeSet<_>>() {
        let replicas = from.replicas_of(prefix).min(to.replicas_of(prefix));
        let entry = Override {
            prefix: prefix.clone(),
            replicas,
        };
        let is_listed = from.overrides.contains(&entry) || to.overrides.contains(&entry);
        let was_listed = from.overrides.iter().any(|it| it.prefix == *prefix);
        if replicas != file.replicas_of(prefix) || is_listed && was_listed {
            file.overrides.push(entry);
        }
    }
}

/// Like [`add_lower_overrides`]. No semaphore at all counts as the lowest number.
fn add_lower_permits(file: &mut Topology, from: &Topology, to: &Topology) {
    let both = from.permits.iter().chain(&to.permits);
    let [from, to] = [from, to].map(|it| SortedLimits::new(&it.permits));
    for prefix in both.map(|it| &it.prefix).collect::<BTreeSet<_>>() {
        let Some(permits) = from.permits_of(prefix).min(to.permits_of(prefix)) else {
            continue;
        };
        let is_listed = [&from, &to]
            .iter()
            .any(|it| it.entry(prefix) == Some(permits));
        let was_listed = from.entry(prefix).is_some();
        let inherited = SortedLimits::presorted(&file.permits).permits_of(prefix);
        if Some(permits) != inherited || is_listed && was_listed {
            let prefix = prefix.clone();
            file.permits.push(PermitLimit { prefix, permits });
        }
    }
}

/// Adds `node` at a free place on the ring: the node that it replaces is still in the file.
fn add_joining_node(file: &mut Topology, node: &Node) {
    let place = |node: &Node| node.anchor.clone().unwrap_or_else(|| node.name.clone());
    let taken: BTreeSet<String> = file.nodes.iter().map(place).collect();
    let mut node = node.clone();
    if taken.contains(&place(&node)) {
        node.anchor = None;
    }
    while taken.contains(&place(&node)) {
        node.anchor = Some(place(&node) + "-joining");
    }
    file.nodes.push(node);
}

/// Chooses the label of the interim file, given the old and the new one.
type LabelChoice = fn(Option<String>, Option<String>) -> Option<String>;

/// Returns `file` with the first labels that suit both topologies: the old ones, the new ones,
/// those that do not change, or none.
fn with_compatible_labels(mut file: Topology, from: &Topology, to: &Topology) -> Topology {
    let choices: [LabelChoice; 3] = [
        |old, _| old,
        |_, new| new,
        |old, new| old.filter(|old| Some(old) == new.as_ref()),
    ];
    for choose in choices {
        let mut candidate = file.clone();
        for node in &mut candidate.nodes {
            if let Some(new) = find_node(to, &node.name) {
                node.zone = choose(node.zone.take(), new.zone.clone());
                node.host = choose(node.host.take(), new.host.clone());
            }
        }
        let connects = |served| Shortfall::between(served, &candidate).is_none();
        if connects(from) && connects(to) && Layout::new(candidate.clone(), BTreeSet::new()).is_ok()
        {
            return candidate;
        }
    }
    for node in &mut file.nodes {
        (node.zone, node.host) = (None, None);
    }
    file
}
