//! Checks that no single host or zone can cost the cluster its majority.

use std::collections::BTreeMap;

use ringlock::proto::membership::topology::Topology;

use crate::checklist::Report;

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
                "{kind} {label:?} has {count} of {all} nodes: if they fail over or lose their data together, all locking pauses and held locks are lost"
            );
            let remedy = format!("give each {kind} fewer than half of the nodes");
            report.warn("spread", None, detail, remedy);
        }
    }
}
