//! The check of what protects a cluster from a primary that keeps running after a promotion.

use ringlock::Config;
use ringlock_proto::membership::loss_waits::waits_after_loss;

use super::data_loss;
use crate::checklist::{PROMOTION as CHECK, Report};
use crate::cluster::ClusterSnapshot;

pub(super) fn check(config: &Config, snapshot: &ClusterSnapshot<'_>, report: &mut Report) {
    let members = (snapshot.server_reports.iter()).filter(|it| snapshot.is_member(&it.name));
    let (mut has_replicas, mut has_doubt) = (false, false);
    for (name, seen) in members.filter_map(|it| Some((&it.name, it.seen.as_ref().ok()?))) {
        has_replicas |= seen
            .facts
            .info("connected_slaves")
            .is_some_and(|it| it != "0");
        if let Some(doubt) = &seen.doubt {
            has_doubt = true;
            let detail = "the server cannot prove that it is still the primary";
            report.warn(CHECK, Some(name), detail, doubt.describe(name));
        }
    }
    let waits = snapshot.view.as_ref().is_none_or(waits_after_loss);
    let detail = match (has_replicas, waits) {
        _ if has_doubt => return,
        (false, _) => "no node is known to have replicas",
        (true, false) => {
            let detail = "with on_data_loss = \"continue\", any promotion of a replica can give a key two holders and decreasing fencing tokens";
            return report.warn(CHECK, None, detail, data_loss::CONTINUE_REMEDY);
        }
        _ if config.router.manual_promotion => {
            "with manual_promotion, a primary must be stopped before its replica is promoted"
        }
        _ => "a primary that is cut off from its replica stops granting locks",
    };
    report.ok(CHECK, None, detail);
}
