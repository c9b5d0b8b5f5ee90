//! Checks that an empty `key_prefix` excludes the other lock clients that it is meant for.

use ringlock::Config;
use ringlock_proto::membership::topology::Topology;

use crate::checklist::Report;
use crate::cluster::{ClusterSnapshot, key_prefix};

/// Checks the served topology, or else the one that `config` would create.
pub(super) fn check(config: &Config, snapshot: &ClusterSnapshot<'_>, report: &mut Report) {
    if let Some(view) = &snapshot.view {
        return check_topology(config, view.target(), report);
    }
    let mut topology = config.layout();
    for node in &mut topology.nodes {
        if let Some(server) = snapshot
            .server_reports
            .iter()
            .find(|it| it.name == node.name)
        {
            node.address = server.node.server.address();
        }
    }
    check_topology(config, &topology, report);
}

pub(crate) fn check_topology(config: &Config, topology: &Topology, report: &mut Report) {
    const CHECK: &str = "shared keys";
    if !key_prefix::adopted(config, topology)
        .router
        .key_prefix
        .is_empty()
    {
        return;
    }
    match (Config::key_sharing_problem(topology), topology.nodes.len()) {
        (Some((problem, remedy)), _) => report.warn(CHECK, None, problem, remedy),
        (None, 1) => report.ok(
            CHECK,
            None,
            "locks exclude other clients that lock in this database only",
        ),
        (None, nodes) => {
            let detail = format!(
                "locks exclude Redlock clients of all {nodes} servers, but not a client of only one"
            );
            report.ok(CHECK, None, detail);
        }
    }
}
