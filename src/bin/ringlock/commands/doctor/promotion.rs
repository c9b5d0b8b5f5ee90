//! The check for promotions that can give a key two holders.
//!
//! The other nodes exclude a replaced primary by a majority vote. If half of the nodes or more have
//! an old primary that still runs and is not stopped, those servers keep confirming the old view
//! to the clients that are connected to them. Only the servers can stop that, by refusing
//! writes once they have lost a replica.

use std::cmp::Reverse;
use std::time::Duration;

use ringlock::node::redis::inspect::Server;
use ringlock::proto::membership::identity::{names_redis_cluster, names_sentinels};
use ringlock::proto::membership::loss_waits::waits_after_loss;
use ringlock::proto::membership::view::topologies;

use super::data_loss;
use crate::checklist::{PROMOTION as CHECK, Report};
use crate::cluster::{ClusterSnapshot, Inspection, ServerReport};

const MIN_REPLICAS: &str = "min-replicas-to-write";
const MAX_LAG: &str = "min-replicas-max-lag";
const DOWN_AFTER: &str = "down-after-milliseconds";
const NODE_TIMEOUT: &str = "cluster-node-timeout";

/// A primary measures the lag in whole seconds, and checks it once per second.
const LAG_MARGIN: Duration = Duration::from_secs(2);

const REMEDY: &str = "on each primary and its replicas, set min-replicas-to-write to the number of replicas, and min-replicas-max-lag (seconds, not 0) at least 2 s below the delay of a promotion (Sentinel: down-after-milliseconds; Redis Cluster: cluster-node-timeout); a node then grants nothing while a replica is missing. Or use three or more servers without replicas. Until then, a sentinel user needs SENTINEL MASTER and SENTINEL REPLICAS, or a promotion is unsafe even without a partition";

pub(super) async fn check(snapshot: &mut ClusterSnapshot<'_>, report: &mut Report) {
    let (mut replicated, mut unprotected) = (Vec::new(), Vec::new());
    for index in 0..snapshot.server_reports.len() {
        if !snapshot.is_member(&snapshot.server_reports[index].name) {
            continue;
        }
        let server_report = &mut snapshot.server_reports[index];
        let address = server_report.node.server.address();
        let has_sentinels = names_sentinels(&address);
        let is_clustered = names_redis_cluster(&address);
        let outcome = match &mut server_report.seen {
            Ok(seen) if has_sentinels || replicas(seen) > 0 => {
                check_settings(seen, &server_report.node.server).await
            }
            Err(_) if has_sentinels || is_clustered => Err("its settings cannot be read".into()),
            _ => continue,
        };
        replicated.push(server_report.name.clone());
        if let Err(problem) = outcome {
            unprotected.push((server_report.name.clone(), problem));
        }
    }
    let names = most_exposed_topology(snapshot, &replicated, &unprotected);
    let with_replicas = replicated.iter().filter(|it| names.contains(it)).count();
    let unprotected = unprotected.iter().filter(|(name, _)| names.contains(name));
    let unprotected: Vec<_> = unprotected
        .map(|(name, it)| format!("{name}: {it}"))
        .collect();
    let (members, exposed) = (names.len(), unprotected.len());
    if with_replicas == 0 {
        report.ok(CHECK, None, "no node is known to have replicas");
    } else if snapshot
        .view
        .as_ref()
        .is_some_and(|it| !waits_after_loss(it))
    {
        let detail = "with on_data_loss = \"continue\", any promotion of a replica can give a key two holders and decreasing fencing tokens";
        report.warn(CHECK, None, detail, data_loss::CONTINUE_REMEDY);
    } else if exposed == 0 {
        let detail = format!(
            "a primary that is cut off stops writing after {MAX_LAG}, which must be at least 2 s below the delay of a promotion; one that resumes after a freeze may still grant locks for a second"
        );
        report.ok(CHECK, None, detail);
    } else if 2 * with_replicas < members {
        // Protected nodes count too: a server that rejects writes still confirms the old view.
        let detail = format!(
            "{with_replicas} of {members} nodes have replicas, and after a promotion a majority excludes an old primary"
        );
        report.ok(CHECK, None, detail);
    } else {
        let limit = describe_limit(snapshot, &names);
        let detail = format!(
            "{exposed} of {members} nodes can have a replica promoted while the old primary keeps granting locks ({}): {limit}; ringlock stops such a server only on a best-effort basis",
            unprotected.join("; ")
        );
        report.warn(CHECK, None, detail, REMEDY);
    }
}

/// Says how many promotions among the nodes `names` can give a key two holders.
fn describe_limit(snapshot: &ClusterSnapshot<'_>, names: &[String]) -> String {
    // The nodes on one Redis Cluster primary are promoted together.
    let reports = snapshot
        .server_reports
        .iter()
        .filter(|it| names.contains(&it.name));
    let servers: Vec<_> = reports.filter_map(ServerReport::resolved_address).collect();
    let sharing = servers
        .iter()
        .map(|own| servers.iter().filter(|it| *it == own).count());
    match names.len().div_ceil(sharing.max().unwrap_or(1)) {
        ..=2 => "one promotion can give a key two holders if the old primary keeps running".into(),
        _ => format!(
            "one promotion is safe, but a key can get two holders if {} nodes have an old primary that still runs",
            names.len().div_ceil(2)
        ),
    }
}

/// Returns the node names of the topology that a promotion endangers most. During a membership change,
/// the old and the new nodes each need their own majority.
fn most_exposed_topology(
    snapshot: &ClusterSnapshot<'_>,
    replicated: &[String],
    unprotected: &[(String, String)],
) -> Vec<String> {
    let Some(view) = &snapshot.view else {
        return snapshot
            .server_reports
            .iter()
            .map(|it| it.name.clone())
            .collect();
    };
    let names = topologies(view).map(|it| it.nodes.iter().map(|node| node.name.clone()).collect());
    let risk = |names: &Vec<String>| {
        let count = replicated.iter().filter(|it| names.contains(it)).count();
        let is_exposed = unprotected.iter().any(|(name, _)| names.contains(name));
        (
            is_exposed && 2 * count >= names.len(),
            is_exposed,
            count > 0,
            Reverse(names.len()),
        )
    };
    names.max_by_key(risk).unwrap_or_default()
}

fn replicas(seen: &Inspection<'_>) -> u64 {
    let connected = seen.facts.info("connected_slaves");
    connected.and_then(|count| count.parse().ok()).unwrap_or(0)
}

/// Checks that the primary stops writing when it loses any replica. With a lower
/// `min-replicas-to-write`, one replica can stay with it while another is promoted.
async fn check_settings(seen: &mut Inspection<'_>, server: &Server) -> Result<(), String> {
    let version = seen.facts.version();
    if scripts_ignore_min_replicas(version) {
        return Err(format!(
            "Redis {version} ignores {MIN_REPLICAS} in scripts, so upgrade it to 6.2.7 or later"
        ));
    }
    let needed = replicas(seen).max(1);
    let min_replicas = numeric_setting(seen, MIN_REPLICAS).await?;
    if min_replicas < needed {
        return Err(format!("{MIN_REPLICAS} is {min_replicas}, not {needed}"));
    }
    let max_lag = numeric_setting(seen, MAX_LAG).await?;
    if max_lag == 0 {
        return Err(format!("{MAX_LAG} is 0, which disables {MIN_REPLICAS}"));
    }
    let (setting, delay) = if names_redis_cluster(&server.address()) {
        (
            NODE_TIMEOUT,
            Duration::from_millis(numeric_setting(seen, NODE_TIMEOUT).await?),
        )
    } else if names_sentinels(&server.address()) {
        let delay = server.sentinel_failover_delay().await;
        (
            DOWN_AFTER,
            delay.ok_or("no sentinel answers SENTINEL MASTER")?,
        )
    } else {
        // Other servers do not know their promotion delay.
        return Ok(());
    };
    if Duration::from_secs(max_lag).saturating_add(LAG_MARGIN) > delay {
        let millis = delay.as_millis();
        return Err(format!(
            "{MAX_LAG} is {max_lag} s, but {setting} is {millis} ms"
        ));
    }
    Ok(())
}

/// Returns true for the supported versions that grant and extend locks without enough replicas.
fn scripts_ignore_min_replicas(version: &str) -> bool {
    let patch = version
        .strip_prefix("6.2.")
        .and_then(|it| it.parse::<u32>().ok());
    patch.is_some_and(|it| it < 7)
}

async fn numeric_setting(seen: &mut Inspection<'_>, name: &str) -> Result<u64, String> {
    let value = seen.inspector.setting(name).await.ok().flatten();
    let number = value.and_then(|value| value.parse().ok());
    number.ok_or_else(|| format!("{name} cannot be read"))
}

#[cfg(test)]
mod tests {
    use super::scripts_ignore_min_replicas;

    #[test]
    fn scripts_respect_min_replicas_from_redis_6_2_7() {
        for version in ["6.2.0", "6.2.6"] {
            assert!(scripts_ignore_min_replicas(version), "{version}");
        }
        for version in ["6.2.7", "6.2.14", "7.0.0", "7.2.4"] {
            assert!(!scripts_ignore_min_replicas(version), "{version}");
        }
    }
}
