//! The steps toward a bootstrap of a known view that several callers share.

use std::sync::Arc;

use super::knowledge::Knowledge;
use super::outcome::{Blocker, Decision, Failure, Group, Refusal, Start};
use super::poll::Poll;
use super::survey::Survey;
use crate::membership::configuration::view::View;
use crate::membership::recovery::bootstrap::Goal;
use crate::membership::recovery::missed_change::may_have_lost_locks;
use crate::membership::servers::identity::moved_member;
use crate::node::message::{NodeError, NodeErrorKind};

/// Returns the goal of restarting `view`. A list of URLs says little about the cluster, so its times
/// count only if the view `may_be_snapshot`.
pub(super) fn goal(known: &Knowledge, view: &View, may_be_snapshot: bool) -> Goal {
    let min_wait =
        (known.is_file() || may_be_snapshot).then(|| Goal::wait_after(view, &known.configured));
    let mut goal = Goal::restart(view, min_wait.unwrap_or_default());
    goal.keep_waiting(&known.configured);
    goal
}

/// Bootstraps the members of `view` if a second poll still shows a lost majority (B8). Of the `others`,
/// those that may have joined later are stopped too (T10).
pub(super) fn start(
    survey: &Survey,
    view: &View,
    mut goal: Goal,
    others: Option<&Poll>,
) -> Result<Decision, Decision> {
    let members = survey.poll(Group::MembersAgain)?;
    let is_lost = members.has_lost_majority(view)
        && members
            .newest()
            .is_none_or(|it| it.epoch <= view.id().epoch)
        && members.later_view(view, members)?.is_none()
        && members.recreated_view(view)?.is_none();
    members.check(|_| false)?;
    if !is_lost {
        return Ok(Decision::Wait(Blocker::Changed));
    }
    goal.cover(&members.foreign_views(view, None)?, &[])?;
    // T6: of a joint view the old topology is restarted, and the joining nodes are stopped too.
    let mut servers = members.all()?;
    let may_be_outdated = survey.poll(Group::Members)?.may_be_outdated(view);
    for (other, status) in others.into_iter().flat_map(Poll::answers) {
        if may_be_outdated
            && other.is_outside(view)
            && may_have_lost_locks(status, servers.iter().map(|(_, it)| it))
        {
            servers.push((Arc::clone(&other.name), status.clone()));
        }
    }
    Ok(Decision::Bootstrap(Box::new(Start {
        goal,
        servers,
        overrides_view: false,
    })))
}

/// Returns the `configured` nodes outside `view` that must reply before the process goes on.
///
/// Such a node has usually been drained, so a dead or unusable one is ignored. But a busy one may be a
/// member's new address (C11). And if the view `may_be_outdated`, any may be in a later view (T10).
pub(super) fn blocking_non_members(
    view: &View,
    configured: &Poll,
    may_be_outdated: bool,
) -> Vec<Failure> {
    let outside = configured.servers.iter().filter(|it| it.is_outside(view));
    let failures = outside.filter_map(|it| Some((&it.name, it.status.as_ref().err()?)));
    let blocking = failures
        .filter(|(_, it)| may_be_outdated || it.kind().is_refusal() && it.kind().is_transient());
    let explained = blocking.map(|(name, error)| {
        let message = format!("{error} (it is not in the known view, but the cluster may be using it; remove it from the configuration only if you know that it has left)");
        (Arc::clone(name), NodeError::new(error.kind(), message))
    });
    explained.collect()
}

/// Refuses one of the `others` that has the state of a member which `members` did not reach there.
pub(super) fn refuse_moved_members(
    view: &View,
    members: &Poll,
    others: &Poll,
) -> Result<(), Refusal> {
    for (other, status) in others.answers() {
        if let Some(node) = moved_member(view, (&other.name, &other.address), status, |name| {
            members.status(name)
        }) {
            let message = format!(
                "it has the state of node {}, which the view or the configuration has at another address: list only the server that the other processes use; if the node has moved, keep its old address closed until `ringlock plan move` has been applied",
                view.member(node).name
            );
            return Err(Refusal::Unusable((
                Arc::clone(&other.name),
                NodeError::new(NodeErrorKind::Unsuitable, message),
            )));
        }
    }
    Ok(())
}
