//! The decision of a connected router at each check of its cluster.

use std::sync::Arc;

use super::knowledge::Knowledge;
use super::outcome::{Blocker, Decision, Group, Refusal, follow};
use super::poll::Poll;
use super::restart;
use super::survey::Survey;
use super::views::unless_refused;
use crate::membership::configuration::cluster_name::origin;
use crate::membership::configuration::view::View;
use crate::membership::recovery::missed_change::prefers_stored;
use crate::membership::recovery::{VoteOutlook, vote_outlook};

pub(super) fn decide(
    survey: &Survey,
    known: &Knowledge,
    view: &Arc<View>,
    was_confirmed: bool,
    is_bootstrapping: bool,
) -> Result<Decision, Decision> {
    let members = survey.poll(Group::Members)?;
    let successor = members.successor(view)?;
    // V5: a later bootstrap has lower fences if this view was raised above the clock.
    let is_lower = |it: &&Arc<View>| {
        it.cluster() != view.cluster() && !it.numbering().is_above(view.numbering())
    };
    if let Some(recreated) = successor.as_ref().filter(is_lower) {
        return Ok(Decision::Raise(Arc::clone(recreated)));
    }
    follow(successor)?;
    survey.verify_aliases(Group::Members)?;
    if !is_bootstrapping {
        follow(members.later_stored_view(view, members)?)?;
    }
    members.check_format(view.id().epoch)?;
    // V5: following this view would make fencing tokens decrease, and ignoring it would leave this
    // router unable to lock.
    if let Some(recreated) = members.recreated_view(view)? {
        return Ok(Decision::Raise(recreated));
    }
    if members.can_vote(view) {
        return Ok(Decision::Join(Arc::clone(view)));
    }
    // D12, C11: every member may have been retired or moved since. Without this search, a bootstrap
    // could create a second cluster on their servers.
    follow(later_view_elsewhere(
        known,
        view,
        members,
        survey.poll(Group::OtherAddresses)?,
    )?)?;
    // T10: the source of a view that was never confirmed may have missed a change.
    let serves = |node| {
        members
            .status(&view.member(node).name)
            .is_some_and(|it| it.served() == Some(view.id()))
    };
    let is_confirmed = was_confirmed || view.is_confirmed_by(serves);
    let others = (!is_confirmed && members.may_be_outdated(view))
        .then(|| survey.poll(Group::NonMembers))
        .transpose()?;
    let foreign = members.foreign_views(view, others)?;
    match vote_outlook(view, |name| members.status(name)) {
        VoteOutlook::Votes => return Ok(Decision::Wait(Blocker::TooFewVoters)),
        // T6: an unreachable member may still grant locks or know a newer view.
        VoteOutlook::Awaits(_) => return Ok(members.wait_for(members.failures())),
        VoteOutlook::NeedsForce(obstacle) => return Err(Refusal::ForeignMember(obstacle).into()),
        VoteOutlook::NeedsBootstrap => {}
    }
    let mut goal = restart::goal(known, view, false);
    if !is_confirmed {
        goal.cover_missed_change(&known.configured);
    }
    goal.cover(&foreign, &[])?;
    if !known.may_bootstrap {
        return Err(Refusal::MajorityLost.into());
    }
    if is_bootstrapping {
        return Ok(Decision::Wait(Blocker::Changed));
    }
    restart::start(survey, view, goal, others)
}

/// Returns a later view of this cluster that one of the `others` serves or has stored.
fn later_view_elsewhere(
    known: &Knowledge,
    view: &View,
    members: &Poll,
    others: &Poll,
) -> Result<Option<Arc<View>>, Decision> {
    let (later, is_served) = match others.successor(view)? {
        None => (unless_refused(others.stored_view(|_| true))?, false),
        served => (served, true),
    };
    // If the configuration names no member of the view, it decides which cluster is this router's.
    let names_no_member = known
        .configured
        .nodes
        .iter()
        .all(|it| view.index_of(&it.name).is_none());
    let is_renamed = |later: &View| {
        origin(later.cluster()) == origin(view.cluster())
            && (is_served && members.may_be_outdated(view)
                || prefers_stored(view, later, |name| members.status(name)))
    };
    Ok(later.filter(|it| {
        it.id().epoch > view.id().epoch
            && (it.cluster() == view.cluster() || is_renamed(it) || names_no_member)
    }))
}
