//! The check of what protects a cluster from a primary that keeps running after a promotion.

use ringlock::Config;
use ringlock_proto::membership::loss_waits::waits_after_loss;

use super::data_loss;
use crate::checklist::{PROMOTION as CHECK, Report};
use crate::cluster::ClusterSnapshot;

pub(super) async fn check(
    config: &Config,
    snapshot: &mut ClusterSnapshot<'_>,
    report: &mut Report,
) {
    let (mut has_replicas, mut has_doubt) = (false, false);
    for index in 0..snapshot.server_reports.len() {
        let is_member = snapshot.is_member(&snapshot.server_reports[index].name);
        let server = &mut snapshot.server_reports[index];
        let (name, Ok(seen), true) = (&server.name, &mut server.seen, is_member) else {
            continue;
        };
        has_replicas |= (seen.facts.info("connected_slaves")).is_some_and(|it| it != "0");
        let detail = "the server cannot prove that it is still the primary";
        let doubt = seen
            .doubt
            .as_ref()
            .map(|it| (detail.into(), it.describe(name)));
        // The other checks report a server that fails.
        let risks = seen.inspector.proof_risks(name, &seen.facts).await;
        for (detail, remedy) in doubt.into_iter().chain(risks.unwrap_or_default()) {
            has_doubt = true;
            report.warn(CHECK, Some(name), detail, remedy);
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
