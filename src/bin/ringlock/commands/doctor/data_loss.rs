//! The checks of evictions, and of what the cluster does after a data loss.

use ringlock::unstable::node::redis::inspect::{EVICTION_CHOICES, Facts};
use ringlock::{Config, Init, OnDataLoss};
use ringlock_proto::membership::identity::names_redis_cluster;

use crate::checklist::Report;
use crate::cluster::{ClusterSnapshot, DATA_LOSS_WARNING};

pub(super) const CONTINUE_REMEDY: &str =
    "nothing, if two holders do no harm; otherwise run `ringlock plan on-data-loss wait`";

/// Shows the cluster's setting, or that of a cluster which `config` would create. `configured` is
/// the process's own setting: `config` may have the cluster's.
pub(super) fn check(
    configured: OnDataLoss,
    config: &Config,
    snapshot: &ClusterSnapshot<'_>,
    report: &mut Report,
) {
    const CHECK: &str = "data loss";
    let served = snapshot
        .view
        .as_ref()
        .map_or(configured, |view| view.on_data_loss());
    let mut servers = snapshot.server_reports.iter().flat_map(|it| &it.seen);
    let can_wait = servers.all(|it| it.facts.lossy().is_none());
    match (served, configured) {
        (OnDataLoss::Continue, OnDataLoss::Continue) if can_wait => {
            report.warn(CHECK, None, DATA_LOSS_WARNING, CONTINUE_REMEDY);
        }
        (OnDataLoss::Continue, OnDataLoss::Continue) => {
            let remedy = "nothing, if two holders do no harm; otherwise use servers that show their identity and have maxmemory-policy noeviction";
            report.warn(CHECK, None, DATA_LOSS_WARNING, remedy);
        }
        (OnDataLoss::Continue, OnDataLoss::Wait) => {
            let detail = format!(
                "a process with this configuration refuses the cluster, which has {DATA_LOSS_WARNING}"
            );
            let mut remedy = String::from("set that here too (in a URL, ?on_data_loss=continue)");
            if can_wait {
                remedy += ", or run `ringlock plan on-data-loss wait`";
            }
            report.fail(CHECK, None, detail, remedy);
        }
        (OnDataLoss::Wait, OnDataLoss::Continue) if config.router.init != Init::Never => {
            let detail = "a process with this configuration is refused: the cluster waits after a data loss, but on empty servers this process would recreate it at once";
            let remedy = "remove on_data_loss here; or set init to never, and run `ringlock plan on-data-loss continue`";
            report.fail(CHECK, None, detail, remedy);
        }
        (OnDataLoss::Wait, _) if config.router.init == Init::Now && snapshot.view.is_some() => {
            let detail = "init = \"now\" is still set: if the servers lose their data, this process recreates the cluster at once, and a key can have two holders";
            report.warn(CHECK, None, detail, "remove that setting");
        }
        (OnDataLoss::Wait, _) => {
            let mut detail = String::from(
                "on_data_loss = \"wait\": a server that may have lost locks waits until they have expired",
            );
            if snapshot
                .server_reports
                .iter()
                .any(|it| names_redis_cluster(&it.node.server.address()))
            {
                detail += "; an unfinished slot migration can lose locks unnoticed, so drain a node before its slot moves";
            }

            report.ok(CHECK, None, detail);
        }
    }
    for server in &snapshot.server_reports {
        match (&server.seen, served) {
            (Ok(seen), OnDataLoss::Wait) => check_evictions(&server.name, &seen.facts, report),
            (Ok(seen), OnDataLoss::Continue) => check_policy(&server.name, &seen.facts, report),
            (Err(_), _) => {}
        }
    }
}

/// Warns of a cache that does not keep what was used last. A new lock has the fewest uses and often the
/// shortest TTL, and routers only read their metadata.
fn check_policy(name: &str, facts: &Facts, report: &mut Report) {
    let policy = facts.info("maxmemory_policy").unwrap_or_default();
    if facts.can_evict()
        && ["-lfu", "-lrm", "-ttl", "-random"]
            .iter()
            .any(|it| policy.ends_with(it))
    {
        let detail = format!(
            "when the server is full, {policy} evicts locks or metadata that are in use, and a key then has two holders"
        );
        let remedy = "set maxmemory-policy to allkeys-lru or noeviction";
        warn_of_policy(name, detail, remedy, report);
    }
}

/// Warns of a server that can evict locks and has evicted keys before.
pub(crate) fn check_evictions(name: &str, facts: &Facts, report: &mut Report) {
    const CHECK: &str = "evictions";
    if !facts.can_evict() || facts.check().is_err() {
        return;
    }
    match facts.info("evicted_keys") {
        None | Some("0") => {
            let detail = "none so far; one would stop this node for max_ttl, and could remove fence keys that have an expiry";
            report.ok(CHECK, Some(name), detail);
        }
        Some(count) => {
            let detail = format!(
                "the server has evicted {count} keys, and each eviction stops this node for max_ttl"
            );
            warn_of_policy(name, detail, EVICTION_CHOICES, report);
        }
    }
}

fn warn_of_policy(name: &str, detail: String, remedy: &str, report: &mut Report) {
    report.withdraw_ok("maxmemory-policy", name);
    report.warn("evictions", Some(name), detail, remedy);
}
