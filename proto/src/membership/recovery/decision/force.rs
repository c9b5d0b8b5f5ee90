//! The decision of a `force`, which continues a cluster without its abandoned nodes (F1).

use std::collections::BTreeSet;
use std::sync::Arc;

use super::knowledge::Knowledge;
use super::outcome::{Decision, Group, Query, Start, follow};
use super::restart::{blocking_non_members, refuse_moved_members};
use super::survey::Survey;
use crate::membership::configuration::topology::Topology;
use crate::membership::configuration::view::View;
use crate::membership::recovery::bootstrap::Goal;

/// What an operator asks of a force.
#[derive(Clone, Debug, Default)]
pub struct ForceRequest {
    /// The nodes that never return.
    pub abandoned: BTreeSet<String>,
    /// The prefixes whose permit limits the operator sets with the force.
    pub permit_prefixes: Vec<String>,
    /// The answer to [`Query::Remaining`].
    pub remaining: Option<Topology>,
}

pub(super) fn decide(
    survey: &Survey,
    known: &Knowledge,
    view: &View,
    request: &ForceRequest,
) -> Result<Decision, Decision> {
    let members = survey.poll(Group::Members)?;
    survey.verify_aliases(Group::Members)?;
    let outside = survey.poll(Group::NonMembers)?;
    // T10: the remaining nodes may know a later view than this router.
    follow(members.later_view(view, members)?)?;
    follow(members.later_view(view, outside)?)?;
    refuse_moved_members(view, members, outside)?;
    let remaining = request
        .remaining
        .clone()
        .ok_or(Decision::Ask(Query::Remaining))?;

    let is_left = |name: &str| !request.abandoned.contains(name);
    // Any other router has already waited for possible members, when it connected.
    let blocking = blocking_non_members(
        view,
        outside,
        known.is_for_force && members.may_be_outdated(view),
    );
    let mut silent = members
        .failures()
        .chain(blocking)
        .filter(|(name, _)| is_left(name))
        .peekable();
    if silent.peek().is_some() {
        return Ok(members.wait_for(silent));
    }

    let mut goal = Goal::force(view, remaining);
    goal.cover_configuration(&known.configured, &request.permit_prefixes);
    let mut abandoned = known.configured.nodes.clone();
    abandoned.retain(|node| !is_left(&node.name));
    goal.cover(&survey.foreign_views(view)?, &abandoned)?;
    // These statuses were read before the stored views, so that the bootstrap notices a later view (T5).
    let left = members.answers().filter(|(it, _)| is_left(&it.name));
    let mut servers: Vec<_> = left
        .map(|(it, status)| (Arc::clone(&it.name), status.clone()))
        .collect();
    // Every process quarantines the servers in the same order.
    servers.sort_by(|a, b| a.0.cmp(&b.0));
    Ok(Decision::Bootstrap(Box::new(Start {
        goal,
        servers,
        overrides_view: false,
    })))
}
