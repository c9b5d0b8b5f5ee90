//! Chooses among the views that the servers of a poll serve or have stored.
//!
//! Each function asks for the documents that it needs, and refuses one with a newer format.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::membership::configuration::topology::{Node, TopologyError};
use crate::membership::configuration::view::View;
use crate::membership::recovery::decision::outcome::{Decision, Query, Refusal};
use crate::membership::recovery::decision::poll::{Document, Observation, Poll};
use crate::membership::recovery::foreign_views::{ForeignViews, ServerView};
use crate::membership::recovery::missed_change::{
    continues_under_new_name, counts_toward_replacement, may_continue_on, prefers_stored,
};
use crate::membership::servers::identity::{current_views, identify, is_listed, member_at};
use crate::node::message::{NodeStatus, ViewId};
use crate::quorum::majority;

type Found = Result<Option<Arc<View>>, Decision>;

impl Poll {
    /// Returns the IDs of the served views, newest first.
    fn served(&self) -> impl Iterator<Item = ViewId> {
        BTreeSet::from_iter(self.servers.iter().filter_map(Observation::served))
            .into_iter()
            .rev()
    }

    /// Returns the view `id`, from the first of its servers that supplies it.
    fn fetch(&self, id: ViewId) -> Found {
        self.fetch_or(id, |_| false)
    }

    /// Like [`Self::fetch`], but also accepts another document of such a server that `is_usable`.
    fn fetch_or(&self, id: ViewId, is_usable: impl Fn(&View) -> bool) -> Found {
        for (index, server) in self
            .servers
            .iter()
            .enumerate()
            .filter(|(_, it)| it.served() == Some(id))
        {
            match server.document.get() {
                None => return Err(Decision::Ask(Query::Documents(self.group, vec![index]))),
                Some(Document::View(view)) if view.id() == id || is_usable(view) => {
                    return Ok(Some(Arc::clone(view)));
                }
                Some(_) => {}
            }
        }
        Ok(None)
    }

    /// Returns the view of each server that `is_wanted`, given its name and status.
    pub fn views(
        &self,
        is_wanted: impl Fn(&str, &NodeStatus) -> bool,
    ) -> Result<Vec<ServerView>, Decision> {
        let (mut found, mut unread) = (Vec::new(), Vec::new());
        for (index, server) in self.servers.iter().enumerate() {
            let status = server.status.as_ref().ok();
            let Some(status) =
                status.filter(|it| it.nonce.is_some() && is_wanted(&server.name, it))
            else {
                continue;
            };
            match server.document.get() {
                None => unread.push(index),
                Some(Document::View(view)) => found.push(ServerView {
                    node: server.name.to_string(),
                    status: status.clone(),
                    view: Arc::clone(view),
                }),
                Some(Document::Unreadable(error @ TopologyError::Form { .. })) => {
                    return Err(Refusal::Topology(error.clone()).into());
                }
                Some(Document::Failed(error)) => {
                    return Err(Refusal::Unread((Arc::clone(&server.name), error.clone())).into());
                }
                Some(Document::Missing | Document::Unreadable(_)) => {}
            }
        }
        if unread.is_empty() {
            Ok(found)
        } else {
            Err(Decision::Ask(Query::Documents(self.group, unread)))
        }
    }

    /// Returns the newest acceptable view that a server has kept from before it stopped serving.
    pub(super) fn stored_view(&self, is_acceptable: impl Fn(&View) -> bool) -> Found {
        let views = self
            .views(|_, it| it.served().is_none())?
            .into_iter()
            .map(|it| it.view);
        Ok(views
            .filter(|it| is_acceptable(it))
            .max_by_key(|it| it.id()))
    }

    /// Returns the served views that have not been left behind, newest first.
    pub fn current_views(&self) -> Result<Vec<Arc<View>>, Decision> {
        let views: Vec<_> = self
            .served()
            .filter_map(|id| self.fetch(id).transpose())
            .collect::<Result<_, _>>()?;
        Ok(current_views(
            &views,
            &self.answers().map(|(_, it)| it).collect::<Vec<_>>(),
        ))
    }

    /// Returns the newest served view. Refuses servers that serve two clusters.
    pub(super) fn newest_view(&self) -> Found {
        let views = self.current_views()?;
        let server_of = |view: &View| {
            Some(Arc::clone(
                &self
                    .servers
                    .iter()
                    .find(|it| it.served() == Some(view.id()))?
                    .name,
            ))
        };
        if let Some(other) = views.iter().find(|it| it.cluster() != views[0].cluster())
            && let Some((first, second)) = server_of(&views[0]).zip(server_of(other))
        {
            return Err(Refusal::TwoClusters(first, second).into());
        }
        self.check_format(views.first().map_or(0, |it| it.id().epoch))?;
        Ok(views.into_iter().next())
    }

    /// Refuses to go on if a view after `epoch` is served in a format that this version cannot read (O3).
    pub(super) fn check_format(&self, epoch: u32) -> Result<(), Refusal> {
        for server in self
            .servers
            .iter()
            .filter(|it| it.served().is_some_and(|id| id.epoch > epoch))
        {
            if let Some(Document::Unreadable(error @ TopologyError::Form { .. })) =
                server.document.get()
            {
                return Err(Refusal::Topology(error.clone()));
            }
        }
        Ok(())
    }

    /// Refuses servers of which some serve `served`, while others have stored the view of a
    /// [rival](ServerView::rivals), or of a cluster that shares no server with it.
    pub(super) fn check_one_cluster(&self, served: &View) -> Result<(), Decision> {
        let stored = unless_refused(self.views(|_, it| it.served().is_none()))?;
        let is_shared = |own: &Node| served.members().any(|other| own.address == other.address);
        let is_separate = |it: &&ServerView| {
            it.view.cluster() != served.cluster() && !it.view.members().any(is_shared)
        };
        let other = match stored.iter().find(|it| it.rivals(served)) {
            Some(rival) => Some(Arc::from(&*rival.node)),
            None => stored
                .iter()
                .max_by_key(|it| it.view.id())
                .filter(is_separate)
                .and_then(|it| self.member_of(&it.view).cloned()),
        };
        match other.zip(self.member_of(served).cloned()) {
            Some((first, second)) if first != second => {
                Err(Refusal::TwoClusters(first, second).into())
            }
            _ => Ok(()),
        }
    }

    /// Returns the newest served view after `known`.
    ///
    /// A view of another cluster is ignored, because its server may have been reused, unless that
    /// cluster has replaced the known one (B6).
    pub fn successor(&self, known: &View) -> Found {
        for id in self.served().take_while(|id| id.epoch > known.id().epoch) {
            // G10: a server may adopt yet another view between its status and its document.
            let is_later = |it: &View| it.id().epoch > id.epoch && it.cluster() == known.cluster();
            if let Some(view) = self.fetch_or(id, is_later)?
                && (view.cluster() == known.cluster()
                    || self.majority_belongs_to(&view, known)
                    || continues_under_new_name(known, &view, |name| self.status(name)))
            {
                return Ok(Some(view));
            }
        }
        Ok(None)
    }

    /// Returns a later view that one of `servers` has only stored, if `known` could be restarted without
    /// a vote: that view may have more members or a longer `max_ttl` (T10). `self` must be the poll of
    /// the members of `known`.
    pub fn later_stored_view(&self, known: &View, servers: &Self) -> Found {
        if self.can_vote(known) {
            return Ok(None);
        }
        servers.stored_view(|stored| prefers_stored(known, stored, |name| self.status(name)))
    }

    /// Returns the successor of `known` on `servers`, or else a [later stored view](Self::later_stored_view).
    pub(super) fn later_view(&self, known: &View, servers: &Self) -> Found {
        match servers.successor(known)? {
            None => self.later_stored_view(known, servers),
            served => Ok(served),
        }
    }

    /// Returns the view of a cluster that was recreated on a majority of the nodes by a process unaware
    /// of `known`. Its epoch, and so its fencing tokens, are not above those of `known` (V5).
    ///
    /// So is another view in the same epoch, which follows if an opaque server loses a vote (A5).
    pub(super) fn recreated_view(&self, known: &View) -> Found {
        for id in self
            .served()
            .take_while(|id| *id != known.id())
            .filter(|id| id.epoch <= known.id().epoch)
        {
            if let Some(view) = self.fetch(id)?
                && (view.cluster() != known.cluster() || id.epoch == known.id().epoch)
                && self.majority_belongs_to(&view, known)
            {
                return Ok(Some(view));
            }
        }
        Ok(None)
    }

    /// Returns the views with another cluster name on the members of `known` or on `others` (T11). None
    /// counts while `known` can vote. `self` must be the poll of its members.
    pub fn foreign_views(
        &self,
        known: &View,
        others: Option<&Self>,
    ) -> Result<ForeignViews, Decision> {
        let mut found = Vec::new();
        for servers in [self]
            .into_iter()
            .chain(others)
            .filter(|_| !self.can_vote(known))
        {
            found.extend(servers.views(|_, it| it.served() != Some(known.id()))?);
        }
        Ok(ForeignViews::new(known, found))
    }

    /// Returns true if a majority of the nodes serve `view` or are about to, and the cluster of `known`
    /// has not continued on the others.
    fn majority_belongs_to(&self, view: &View, known: &View) -> bool {
        let has_member = self
            .servers
            .iter()
            .any(|it| known.index_of(&it.name).is_some());
        let names = self.servers.iter().map(|it| &*it.name);
        let counted: Vec<_> = names
            .filter(|name| counts_toward_replacement(known, name, view, has_member))
            .collect();
        let belongs = |name: &str| {
            view.index_of(name)
                .zip(self.status(name))
                .is_some_and(|(node, status)| is_listed(view, node, status))
        };
        let may_continue = |name: &&str| {
            known.index_of(name).is_some_and(|node| {
                may_continue_on(known, known.member(node), self.status(name), view)
            })
        };
        counted.iter().filter(|name| belongs(name)).count() >= majority(counted.len())
            && !counted.iter().any(may_continue)
    }

    /// Returns the nodes that `view` lists under another name, as pairs of the configured name and the
    /// member's. A server that cannot identify itself is matched by its address.
    ///
    /// Two addresses may lead to one server, or to a server and its copy. The one that C11 would use is
    /// matched, so that the other is detected as a moved member.
    pub fn renamed_members(&self, view: &View) -> Vec<(Arc<str>, String)> {
        let mut candidates = Vec::new();
        for node in self
            .servers
            .iter()
            .filter(|it| !is_named_as_member(it, view))
        {
            let status = node.status.as_ref().ok();
            if let Some(member) = status
                .and_then(|it| identify(view, it))
                .or_else(|| member_at(view, &node.address))
                && self
                    .servers
                    .iter()
                    .all(|it| *it.name != view.member(member).name)
            {
                let is_intact = status.is_some_and(|it| is_listed(view, member, it));
                candidates.push((
                    member,
                    !is_intact,
                    node.address != view.member(member).address,
                    &node.name,
                ));
            }
        }
        candidates.sort_unstable();
        candidates.dedup_by_key(|&mut (member, ..)| member);
        candidates
            .into_iter()
            .map(|(member, .., own)| (Arc::clone(own), view.member(member).name.clone()))
            .collect()
    }
}

/// Treats documents that cannot be read as missing, for a check that is only best effort.
pub(super) fn unless_refused<T: Default>(read: Result<T, Decision>) -> Result<T, Decision> {
    match read {
        Err(Decision::Refuse(_)) => Ok(T::default()),
        read => read,
    }
}

/// Returns true if the node's name says which member it is. A name that only repeats the address does
/// not, once the member of that name has moved and another has taken the address.
fn is_named_as_member(node: &Observation, view: &View) -> bool {
    let host = node.address.split_once("://").map(|(_, host)| host);
    let occupant = member_at(view, &node.address).filter(|_| host == Some(&node.name));
    view.index_of(&node.name)
        .is_some_and(|member| occupant.is_none_or(|it| it == member))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::configuration::topology::Topology;
    use crate::membership::recovery::decision::outcome::Group;

    fn view(cluster: &str, epoch: u32) -> Arc<View> {
        let mut topology = Topology::sample(&["a"], 1);
        topology.cluster = cluster.into();
        let nonces = [("a".into(), "nonce".into())].into();
        View::stable(epoch, topology, &nonces).unwrap().into()
    }

    #[test]
    fn a_document_that_differs_from_the_status_counts_only_as_a_later_view_of_the_known_cluster() {
        let (known, reported) = (view("own", 1), view("own", 3));
        for (document, is_followed) in [
            (view("own", 4), true),
            (view("own", 2), false),
            (view("other", 4), false),
        ] {
            let server = Observation {
                name: "a".into(),
                address: "memory://a".into(),
                status: Ok(NodeStatus {
                    serving: Some(reported.id()),
                    nonce: Some("nonce".into()),
                    stamped: Some("run".into()),
                    incarnation: "run".into(),
                }),
                document: Document::View(Arc::clone(&document)).into(),
            };
            let (group, servers) = (Group::Members, vec![server]);
            let found = Poll { group, servers }.successor(&known).unwrap();
            assert_eq!(found.map(|it| it.id()), is_followed.then(|| document.id()));
        }
    }
}
