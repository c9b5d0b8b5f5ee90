//! Bootstrapping a known cluster that has lost its majority, for a connecting or a running router.

use crate::cluster::bootstrap::{self, BootstrapCaller, Outcome};
use crate::cluster::nodes::NodeHandle;
use crate::cluster::registry::NodeRegistry;
use crate::cluster::snapshot::ClusterSnapshot;
use crate::error::Error;
use crate::proto::membership::bootstrap::Goal;
use crate::proto::membership::foreign_views::ForeignViews;
use crate::proto::membership::missed_change::may_have_lost_locks;
use crate::proto::membership::recovery::{VoteOutlook, vote_outlook};
use crate::proto::membership::view::View;
use crate::proto::node::message::NodeStatus;

/// What a bootstrap of a view must respect besides that view.
pub(crate) struct RestartContext {
    /// The views with other cluster names (T11).
    pub(crate) foreign: ForeignViews,
    /// The configured nodes that may have joined later, with their replies (T10).
    pub(crate) possible_members: Vec<(NodeHandle, NodeStatus)>,
}

impl RestartContext {
    /// Reads the context of `view` from the polls of its `members` and of `configured` nodes.
    pub(crate) async fn read(
        view: &View,
        members: &ClusterSnapshot<'_>,
        configured: &ClusterSnapshot<'_>,
    ) -> Result<Self, Error> {
        let foreign = members.foreign_views(view, Some(configured)).await?;
        let possible_members = configured
            .answers()
            .filter(|(handle, _)| members.is_possible_member(view, handle))
            .map(|(handle, status)| (handle.clone(), status.clone()))
            .collect();
        Ok(Self {
            foreign,
            possible_members,
        })
    }
}

/// Bootstraps the cluster of `view` if half or more of its members, `handles`, have lost their data
/// and all answer (B8).
///
/// Cancel safe: any process may continue at any point.
pub(crate) async fn restart(
    view: &View,
    handles: &[NodeHandle],
    possible_members: Vec<(NodeHandle, NodeStatus)>,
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
    let Some(mut statuses) = snapshot.check()?.complete().filter(|_| is_lost) else {
        return Ok(Outcome::Interrupted);
    };
    goal.cover(&snapshot.foreign_views(view, None).await?, &[])?;
    // T6: of a joint view the old topology is restarted, and the joining nodes are stopped too.
    let mut servers = handles.to_vec();
    for (handle, status) in possible_members {
        if may_have_lost_locks(&status, &statuses) {
            servers.push(handle);
            statuses.push(status);
        }
    }
    bootstrap::run(goal, &servers, statuses, registry, caller, drop).await
}
