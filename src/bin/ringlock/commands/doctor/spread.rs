//! Checks what the loss of one node, host or zone would cost.

use std::collections::BTreeMap;

use ringlock_proto::membership::topology::Topology;
use ringlock_proto::membership::view::View;

use crate::checklist::Report;
use crate::cluster::FailoverOutlook;

/// Warns of each host or zone that half or more of the nodes share. Replica placement does not help
/// there, because a bootstrap pauses every key.
pub(crate) fn check(topology: &Topology, report: &mut Report) {
    let mut counts: BTreeMap<(&str, &str), usize> = BTreeMap::new();
    for node in &topology.nodes {
        for (kind, label) in [("host", &node.host), ("zone", &node.zone)] {
            if let Some(label) = label {
                *counts.entry((kind, label)).or_default() += 1;
            }
        }
    }
    let all = topology.nodes.len();
    for ((kind, label), count) in counts {
        // Nobody expects a cluster to survive the loss of its only host.
        if count > 1 && count < all && 2 * count >= all {
            let detail = format!(
                "{kind} {label:?} has {count} of {all} nodes: if they lose their data or are replaced by replicas together, all locking pauses and held locks are lost"
            );
            let remedy = format!("give each {kind} fewer than half of the nodes");
            report.warn("spread", None, detail, remedy);
        }
    }
}

/// Reports the nodes that are out, and recommends automatic failover if a dead node would block keys.
pub(crate) fn check_failover(view: &View, outlook: &FailoverOutlook<'_>, report: &mut Report) {
    const CHECK: &str = "ring failover";
    let topology = view.target();
    let is_sharded = topology.replicas == 1 || topology.overrides.iter().any(|it| it.replicas == 1);
    if topology.failover() {
        if view.members().all(|it| outlook.note(&it.name).is_none()) {
            report.ok(CHECK, None, "on");
        }
    } else if is_sharded
        && topology
            .clone()
            .with_failover(true)
            .check_failover()
            .is_ok()
    {
        // Not a warning: scripts that require a clean report must keep working.
        report.ok(CHECK, None, "off, so a dead node's sharded keys wait for an operator; recommended once every process is upgraded: `ringlock plan failover on`");
    }
    for node in view.members() {
        if let Some(note) = outlook.note(&node.name) {
            report.warn(CHECK, Some(&*node.name), note, "see `ringlock status`");
        }
    }
}
