//! The replies of a group of servers, and the checks that need only their statuses.

use std::sync::{Arc, OnceLock};

use super::outcome::{Blocker, Decision, Failure, Group, Refusal};
use crate::membership::configuration::topology::TopologyError;
use crate::membership::configuration::view::View;
use crate::membership::recovery::missed_change::{is_non_member, may_be_outdated};
use crate::membership::recovery::{VoteOutlook, vote_outlook};
use crate::membership::servers::identity::{
    AliasEvidence, has_left, identify, is_listed, rejects_alias, stored_view,
};
use crate::node::message::{NodeError, NodeErrorKind, NodeStatus, ViewId};
use crate::quorum::majority;

/// What one server has replied.
#[derive(Clone, Debug)]
pub struct Observation {
    /// The node's name.
    pub name: Arc<str>,
    /// The address at which the server was asked.
    pub address: String,
    /// The reply to STATUS.
    pub status: Result<NodeStatus, NodeError>,
    /// The reply to DOCUMENT, once it has been asked for.
    pub document: OnceLock<Document>,
}

/// The view that a server serves or has stored.
#[derive(Clone, Debug)]
pub enum Document {
    /// It has none.
    Missing,
    /// It has this one.
    View(Arc<View>),
    /// Its document is invalid, or has a newer format.
    Unreadable(TopologyError),
    /// It did not say.
    Failed(NodeError),
}

impl Document {
    /// Parses a reply to DOCUMENT.
    pub fn parse(text: Option<&str>) -> Self {
        text.map_or(Self::Missing, |text| {
            stored_view(text).map_or_else(Self::Unreadable, |view| Self::View(view.into()))
        })
    }
}

impl Observation {
    pub(super) fn is_outside(&self, view: &View) -> bool {
        is_non_member(view, (&self.name, &self.address))
    }

    /// Returns the ID of the view that the server serves.
    pub fn served(&self) -> Option<ViewId> {
        self.status.as_ref().ok()?.served()
    }
}

/// The replies of the servers that were asked together.
#[derive(Clone, Debug)]
pub struct Poll {
    /// The group that they were asked as.
    pub group: Group,
    /// One entry for each server.
    pub servers: Vec<Observation>,
}

impl Poll {
    /// Selects `group` from the arguments of [`conclude`](super::conclude).
    pub(super) fn from_complete(
        group: Group,
        configured: &[Observation],
        others: &[Observation],
        view: Option<&View>,
    ) -> Self {
        let member = |view: &View, node| {
            let member = view.member(node);
            let direct = others
                .iter()
                .find(|it| *it.name == member.name)
                .cloned()
                .unwrap_or_else(|| Observation {
                    name: member.name.as_str().into(),
                    address: member.address.clone(),
                    status: Err(NodeError::new(
                        NodeErrorKind::Unreachable,
                        "it was not reached",
                    )),
                    document: OnceLock::new(),
                });
            let is_used = |it: &&Observation| {
                it.address == direct.address
                    || !rejects_alias(
                        view,
                        node,
                        it.status.as_ref().ok(),
                        direct.status.as_ref().map_err(NodeError::kind),
                        AliasEvidence::None,
                    )
            };
            configured
                .iter()
                .find(|it| it.name == direct.name)
                .filter(is_used)
                .cloned()
                .unwrap_or(direct)
        };
        let servers = match (group, view) {
            (Group::Seeds, _) | (_, None) => configured.to_vec(),
            (Group::SeedsAgain, Some(view)) => configured
                .iter()
                .map(|it| {
                    view.index_of(&it.name)
                        .map_or_else(|| it.clone(), |node| member(view, node))
                })
                .collect(),
            (Group::Members | Group::MembersAgain, Some(view)) => {
                view.indices().map(|node| member(view, node)).collect()
            }
            (Group::NonMembers | Group::OtherAddresses, Some(view)) => configured
                .iter()
                .filter(|it| it.is_outside(view))
                .cloned()
                .collect(),
        };
        Self { group, servers }
    }

    /// Returns the servers that have reported a status.
    pub(super) fn answers(&self) -> impl Iterator<Item = (&Observation, &NodeStatus)> {
        self.servers
            .iter()
            .filter_map(|it| Some((it, it.status.as_ref().ok()?)))
    }

    /// Returns the servers that have not.
    pub fn failures(&self) -> impl Iterator<Item = Failure> {
        self.servers
            .iter()
            .filter_map(|it| Some((Arc::clone(&it.name), it.status.as_ref().err()?.clone())))
    }

    /// Returns the status of the node `name`, if it has replied.
    pub fn status(&self, name: &str) -> Option<&NodeStatus> {
        self.answers()
            .find_map(|(it, status)| (*it.name == *name).then_some(status))
    }

    /// Returns the ID of the newest view that any server serves.
    pub fn newest(&self) -> Option<ViewId> {
        self.servers.iter().filter_map(Observation::served).max()
    }

    /// Returns the number of acceptors of `view` that have replied and still have their Paxos state,
    /// even if they serve an older view.
    pub fn voters(&self, view: &View) -> usize {
        let can_vote = |&node: &_| {
            self.status(&view.member(node).name)
                .is_some_and(|it| is_listed(view, node, it))
        };
        view.acceptors().filter(can_vote).count()
    }

    /// Returns true if the voters can decide the successor of `view`.
    pub fn can_vote(&self, view: &View) -> bool {
        self.voters(view) >= majority(view.acceptors().len())
    }

    /// Returns true if half or more of the members of `view` have lost their data, and all reply.
    pub fn has_lost_majority(&self, view: &View) -> bool {
        vote_outlook(view, |name| self.status(name)) == VoteOutlook::NeedsBootstrap
    }

    /// Returns true if a majority may have left `view` unnoticed (T10).
    pub fn may_be_outdated(&self, view: &View) -> bool {
        may_be_outdated(view, |name| self.status(name))
    }

    /// Returns how many of the servers have left the cluster of `view`.
    pub fn retired(&self, view: &View) -> usize {
        self.answers()
            .filter(|(it, status)| has_left(view, &it.name, status))
            .count()
    }

    /// Returns the first server whose state shows that it is or was a member of `view`.
    pub(super) fn member_of(&self, view: &View) -> Option<&Arc<str>> {
        self.answers()
            .find_map(|(it, status)| identify(view, status).map(|_| &it.name))
    }

    pub(super) fn wait_for(&self, failures: impl Iterator<Item = Failure>) -> Decision {
        Decision::Wait(Blocker::Silent {
            answered: self.answers().count(),
            failures: failures.collect(),
        })
    }

    /// Returns every server's status, or waits for those that have reported none.
    pub(super) fn all(&self) -> Result<Vec<(Arc<str>, NodeStatus)>, Decision> {
        let all = self
            .servers
            .iter()
            .map(|it| Some((Arc::clone(&it.name), it.status.clone().ok()?)));
        all.collect::<Option<_>>()
            .ok_or_else(|| self.wait_for(self.failures()))
    }

    /// Refuses two nodes that are one server, and a server that is unsuitable or denies access,
    /// unless its error `is_tolerated`.
    pub(super) fn check(&self, is_tolerated: impl Fn(&NodeError) -> bool) -> Result<(), Refusal> {
        let is_unusable = |(_, error): &Failure| {
            matches!(
                error.kind(),
                NodeErrorKind::Denied | NodeErrorKind::Unsuitable
            ) && !is_tolerated(error)
        };
        if let Some(failure) = self.failures().find(is_unusable) {
            return Err(Refusal::Unusable(failure));
        }
        for (index, (second, status)) in self.answers().enumerate() {
            if let Some((first, _)) = self
                .answers()
                .take(index)
                .find(|(_, it)| it.is_from_same_server(status))
            {
                return Err(Refusal::SameServer(
                    Arc::clone(&first.name),
                    Arc::clone(&second.name),
                ));
            }
        }
        Ok(())
    }

    /// Refuses a server that serves `view` as a different member than expected. It could grant a key
    /// that the expected member has already granted (C10).
    pub(super) fn check_identities(&self, view: &View) -> Result<(), Refusal> {
        for (server, status) in self.answers() {
            let listed = view.index_of(&server.name).map(|node| view.nonce(node));
            if status.served() == Some(view.id()) && status.nonce.as_ref() != listed {
                return Err(Refusal::Unusable((
                    Arc::clone(&server.name),
                    NodeError::another_member(),
                )));
            }
        }
        Ok(())
    }

    /// Applies to these seeds the check of identities that a connect makes before it passes over outdated addresses.
    /// [`conclude`](super::conclude) passes over them at once.
    pub fn check_before_aliases(&self, view: &View) -> Result<(), Refusal> {
        let mut members = self.clone();
        members
            .servers
            .retain(|it| view.index_of(&it.name).is_some());
        match members.check(|_| false) {
            Ok(()) => members.check_identities(view),
            Err(_) => Ok(()),
        }
    }
}
