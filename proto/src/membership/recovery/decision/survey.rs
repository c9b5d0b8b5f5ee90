//! What a process has asked the servers for one decision.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::outcome::{Decision, Group, Query};
use super::poll::Poll;
use crate::membership::configuration::view::View;
use crate::membership::recovery::foreign_views::ForeignViews;
use crate::node::message::ViewId;

/// The answers to the [queries](Query) of one decision.
#[derive(Debug, Default)]
pub struct Survey {
    polls: BTreeMap<Group, Arc<Poll>>,
    /// The polls whose addresses have been verified.
    verified: BTreeSet<Group>,
    /// The members whose configured address leads to the same server as the view's.
    pub(super) has_two_routes: BTreeSet<Arc<str>>,
    /// The view that was chosen from the seeds, before any member was asked.
    pub(super) first_view: Option<ViewId>,
    /// The answer to [`Query::Uptimes`].
    pub durable_uptimes: Option<Vec<Duration>>,
}

impl Survey {
    /// Answers a [`Query::Status`].
    pub fn add(&mut self, group: Group, poll: Arc<Poll>) {
        self.polls.insert(group, poll);
    }

    /// Returns the poll of `group`, if the decision has asked for it.
    pub fn get(&self, group: Group) -> Option<&Poll> {
        self.polls.get(&group).map(|it| &**it)
    }

    /// Answers a [`Query::Aliases`] if no address has changed. Both addresses of the members
    /// `with_two_routes` lead to one server.
    pub fn set_verified(
        &mut self,
        group: Group,
        with_two_routes: impl IntoIterator<Item = Arc<str>>,
    ) {
        self.verified.insert(group);
        self.has_two_routes = with_two_routes.into_iter().collect();
    }

    /// Discards the poll of `group`, and the answers that build on it.
    pub fn discard(&mut self, group: Group) {
        self.polls.retain(|&it, _| it < group);
        self.verified.clear();
        self.first_view.take_if(|_| group == Group::Seeds);
    }

    /// Returns the poll of `group`, or asks for it.
    pub fn poll(&self, group: Group) -> Result<&Poll, Decision> {
        self.polls
            .get(&group)
            .map(|it| &**it)
            .ok_or(Decision::Ask(Query::Status(group)))
    }

    /// Returns the views with another cluster name than `view` that a connected router must cover (T11).
    pub fn foreign_views(&self, view: &View) -> Result<ForeignViews, Decision> {
        self.poll(Group::Members)?
            .foreign_views(view, self.poll(Group::NonMembers).ok())
    }

    pub(super) fn verify_aliases(&self, group: Group) -> Result<(), Decision> {
        self.verified
            .contains(&group)
            .then_some(())
            .ok_or(Decision::Ask(Query::Aliases(group)))
    }
}
