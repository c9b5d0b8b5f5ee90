//! Bootstrapping a known cluster that has lost its majority, for a connecting or a running router.

use crate::cluster::bootstrap::{self, BootstrapCaller, Outcome};
use crate::cluster::nodes::NodeHandle;
use crate::cluster::registry::NodeRegistry;
use crate::cluster::snapshot::ClusterSnapshot;
use crate::error::Error;
use crate::proto::membership::bootstrap::Goal;
use crate::proto::membership::recovery::{VoteOutlook, vote_outlook};
use crate::proto::membership::view::View;

/// Bootstraps the cluster of `view` if half or more of its members, `handles`, have lost their data
/// and all answer (B8).
///
/// Cancel safe: any process may continue at any point.
pub(crate) async fn restart(
    view: &View,
    handles: &[NodeHandle],
    mut goal: Goal,
    registry: &NodeRegistry,
    caller: BootstrapCaller<'_>,
) -> Result<Outcome, Error> {
    let snapshot = ClusterSnapshot::poll_all(handles).await;
    let is_lost = vote_outlook(view, |name| snapshot.status(name)) == VoteOutlook::NeedsBootstrap
        && snapshot
            .newest()
            .is_none_or(|newest| newest.epoch <= view.id().epoch)
        && snapshot.later_view(view).await?.is_none()
        && snapshot.recreated_view(view).await.is_none();
    let Some(statuses) = snapshot.check()?.complete().filter(|_| is_lost) else {
        return Ok(Outcome::Interrupted);
    };
    goal.cover(&snapshot.foreign_views(view, None).await?, &[])?;
    // T6: of a joint view the old topology is restarted, and the joining nodes are stopped too.
    bootstrap::run(goal, handles, statuses, registry, caller, drop).await
}
