//! Polls the status of a cluster's nodes, and determines which view they serve.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use ringlock_ring::NodeIndex;
use tokio::sync::OnceCell;

use crate::clock;
use crate::cluster::documents;
use crate::cluster::fan_out::{STEP_TIMEOUT, await_handshake, gather};
use crate::cluster::nodes::NodeHandle;
use crate::error::{Cause, Error, NodeCause};
use crate::node;
use crate::proto::membership::foreign_views::{ForeignViews, ServerView};
use crate::proto::membership::identity::{current_views, identify, is_listed};
use crate::proto::membership::missed_change::{
    continues_under_new_name, counts_toward_replacement, may_be_outdated, may_continue_on,
    may_have_joined, prefers_stored,
};
use crate::proto::membership::topology::{Node, TopologyError};
use crate::proto::membership::view::View;
use crate::proto::node::message::{
    Answer, NodeError, NodeErrorKind, NodeStatus, Reply, Request, ViewId,
};
use crate::proto::quorum::majority;
use crate::proto::time::Instant;
use crate::telemetry::events;

/// How much later than usual the remaining nodes may reply once a majority has. This keeps a hung
/// node from delaying the check of a working cluster.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(250);

/// Returns the served view from a STATUS reply.
fn served(answer: &Answer) -> Option<ViewId> {
    match answer {
        Ok(Reply::Status(status)) => status.served(),
        _ => None,
    }
}

/// The results of one STATUS poll of a set of nodes.
pub(crate) struct ClusterSnapshot<'p> {
    handles: &'p [NodeHandle],
    /// When the poll started.
    pub(crate) asked_at: Instant,
    pub(crate) statuses: Vec<Option<NodeStatus>>,
    silent: Vec<NodeCause>,
    /// A view in a format of another version of ringlock.
    unreadable: Mutex<Option<(ViewId, TopologyError)>>,
    /// The views of the servers that serve none, once they have been read.
    stored: OnceCell<Vec<ServerView>>,
}

impl<'p> ClusterSnapshot<'p> {
    /// Polls all nodes, and waits the full timeout for each, not counting its handshake.
    pub(crate) async fn poll_all(handles: &'p [NodeHandle]) -> Self {
        join_all(handles.iter().map(|it| await_handshake(&*it.node))).await;
        Self::within(handles, |_| STEP_TIMEOUT).await
    }

    /// Polls all nodes, but waits only briefly once a majority has replied.
    pub(crate) async fn poll_majority(handles: &'p [NodeHandle]) -> Self {
        Self::within(handles, |_| STRAGGLER_TIMEOUT).await
    }

    /// Polls all nodes. If any serves a view, a majority of replies suffices, because only a
    /// bootstrap needs every node.
    pub(crate) async fn poll_seeds(handles: &'p [NodeHandle]) -> Self {
        Self::within(handles, |answer| match served(answer) {
            Some(_) => STRAGGLER_TIMEOUT,
            None => STEP_TIMEOUT,
        })
        .await
    }

    /// Polls all nodes for a [successor](Self::successor) of `known`. Returns as soon as a majority
    /// has replied and a member serves a newer view, because leases that must be extended in that
    /// view may be about to expire.
    pub(crate) async fn poll_for_successor(handles: &'p [NodeHandle], known: &View) -> Self {
        let epoch = known.id().epoch;
        Self::within(handles, |answer| match (answer, served(answer)) {
            // Any other server may have been reused by an unrelated cluster.
            (Ok(Reply::Status(status)), Some(view))
                if view.epoch > epoch && identify(known, status).is_some() =>
            {
                Duration::ZERO
            }
            _ => STRAGGLER_TIMEOUT,
        })
        .await
    }

    async fn within(handles: &'p [NodeHandle], grace: impl Fn(&Answer) -> Duration) -> Self {
        let asked_at = clock::now();
        let requests = handles
            .iter()
            .map(|handle| (handle.clone(), Request::Status));
        let answers = gather(requests.collect(), grace).await;
        let mut snapshot = Self {
            handles,
            asked_at,
            statuses: Vec::new(),
            silent: Vec::new(),
            unreadable: Mutex::default(),
            stored: OnceCell::new(),
        };
        for (handle, answer) in handles.iter().zip(answers) {
            let status = match answer {
                Ok(Reply::Status(status)) => Some(status),
                other => {
                    let protocol_error = || NodeError::new(NodeErrorKind::Protocol, "no status");
                    snapshot.silent.push(NodeCause::failed(
                        &handle.name,
                        other.err().unwrap_or_else(protocol_error),
                    ));
                    None
                }
            };
            snapshot.statuses.push(status.map(|status| *status));
        }
        snapshot
    }

    /// Fails if a server is unsuitable or denies access, or if two nodes are the same server, which
    /// would vote twice.
    pub(crate) fn check(&self) -> Result<&Self, Error> {
        self.check_except(|_| false)
    }

    /// Like [`check`](Self::check), for the members of `view`. A primary that a failover has demoted
    /// counts as unreachable while the other members can serve without it.
    pub(crate) fn check_members(&self, view: &View) -> Result<&Self, Error> {
        let is_confirmed = !may_be_outdated(view, |name| self.status(name));
        self.check_except(|error| is_confirmed && error.is_replica())
    }

    /// Like [`check`](Self::check), but unusable servers count as unreachable, because a `force` may
    /// be about to abandon them.
    pub(crate) fn check_for_force(&self) -> Result<&Self, Error> {
        self.check_except(|_| true)
    }

    fn check_except(&self, is_tolerated: impl Fn(&NodeError) -> bool) -> Result<&Self, Error> {
        let is_unfit = |cause: &NodeCause| {
            let Cause::Failed(error) = &cause.cause else {
                return false;
            };
            let kind = error.kind();
            matches!(kind, NodeErrorKind::Denied | NodeErrorKind::Unsuitable)
                && !is_tolerated(error)
        };
        if let Some(cause) = self.silent.iter().find(|cause| is_unfit(cause)) {
            return Err(Error::Node(cause.clone()));
        }
        let mut known: Vec<(&NodeHandle, &NodeStatus)> = Vec::new();
        for (handle, status) in self.answers() {
            let is_twin = |(_, other): &&(_, &NodeStatus)| other.incarnation == status.incarnation;
            if let Some((first, _)) = known.iter().find(is_twin) {
                return Err(Error::SameServer {
                    first: Arc::clone(&first.name),
                    second: Arc::clone(&handle.name),
                });
            }
            known.push((handle, status));
        }
        Ok(self)
    }

    /// Fails if a server serves `view` as a different member than expected. It could grant a key
    /// that the expected member has already granted (C10).
    pub(crate) fn check_identities(&self, view: &View) -> Result<&Self, Error> {
        let is_other = |(handle, status): &(&NodeHandle, &NodeStatus)| {
            let listed = view.index_of(&handle.name).map(|node| view.nonce(node));
            status.served() == Some(view.id()) && status.nonce.as_ref() != listed
        };
        match self.answers().find(is_other) {
            Some((handle, _)) => Err(Error::Node(NodeCause::failed(
                &handle.name,
                NodeError::another_member(),
            ))),
            None => Ok(self),
        }
    }

    /// Returns the nodes that replied, with their statuses.
    pub(crate) fn answers(&self) -> impl Iterator<Item = (&'p NodeHandle, &NodeStatus)> {
        let pairs = self.handles.iter().zip(&self.statuses);
        pairs.filter_map(|(handle, status)| Some((handle, status.as_ref()?)))
    }

    /// Returns true if the snapshot polled exactly `nodes`.
    pub(crate) fn covers_exactly(&self, nodes: &[NodeHandle]) -> bool {
        let was_asked = |node: &NodeHandle| {
            let mut asked = self.handles.iter();
            asked.any(|asked| Arc::ptr_eq(&asked.node, &node.node))
        };
        nodes.len() == self.handles.len() && nodes.iter().all(was_asked)
    }

    /// Returns the ID of the newest view that any node serves.
    pub(crate) fn newest(&self) -> Option<ViewId> {
        let served = self.answers().filter_map(|(_, status)| status.served());
        served.max()
    }

    /// Returns the status of every node, or `None` if any did not reply.
    pub(crate) fn complete(&self) -> Option<Vec<NodeStatus>> {
        self.statuses.iter().cloned().collect()
    }

    /// Returns true if enough acceptors replied to decide the successor of `view`.
    pub(crate) fn can_vote(&self, view: &View) -> bool {
        self.voters(view) >= majority(view.acceptors().len())
    }

    /// Returns the number of acceptors that can vote on the successor of `view`: those that replied
    /// and still have their Paxos state, even if they serve an older view.
    pub(crate) fn voters(&self, view: &View) -> usize {
        let can_vote = |&node: &NodeIndex| {
            let status = self.status(&view.member(node).name);
            status.is_some_and(|status| is_listed(view, node, status))
        };
        view.acceptors().filter(can_vote).count()
    }

    /// Returns the nodes that reported no status, with their errors.
    pub(crate) fn silent(&self) -> &[NodeCause] {
        &self.silent
    }

    /// Returns the nodes that replied with an error. A server that is busy or at its client limit
    /// may still serve the clients that it has.
    pub(crate) fn refusals(&self) -> impl Iterator<Item = &NodeCause> {
        let silent = self.silent.iter();
        silent.filter(|it| matches!(&it.cause, Cause::Failed(error) if error.kind().is_refusal()))
    }

    /// Returns the status of the node `name`, if it replied.
    pub(crate) fn status(&self, name: &str) -> Option<&NodeStatus> {
        let mut answers = self.answers();
        answers.find_map(|(handle, status)| (&*handle.name == name).then_some(status))
    }

    /// Returns the IDs of all served views, newest first.
    fn served(&self) -> Vec<ViewId> {
        let mut views: Vec<ViewId> = self
            .answers()
            .filter_map(|(_, status)| status.served())
            .collect();
        views.sort_unstable_by(|a, b| b.cmp(a));
        views.dedup();
        views
    }

    /// Returns the newest served view after `known`, if any.
    ///
    /// A view of another cluster is ignored, because its server may have been reused, unless that
    /// cluster has replaced the known one (B6).
    pub(crate) async fn successor(&self, known: &View) -> Option<View> {
        for id in self.served() {
            if id.epoch <= known.id().epoch {
                return None;
            }
            let Some(view) = self.fetch(id).await else {
                continue;
            };
            if view.cluster() == known.cluster()
                || self.majority_belongs_to(&view, known)
                || continues_under_new_name(known, &view, |name| self.status(name))
            {
                return Some(view);
            }
            events::foreign(id);
        }
        None
    }

    /// Returns the newest view that a server has kept from before it stopped serving.
    ///
    /// # Errors
    /// [`TopologyError::Form`]: a document has a newer format version.
    pub(crate) async fn stored_view(&self) -> Result<Option<View>, Error> {
        let views = self.stored_views().await?.iter().map(|it| &it.view);
        Ok(views.max_by_key(|view| view.id()).cloned())
    }

    async fn stored_views(&self) -> Result<&Vec<ServerView>, Error> {
        let stopped = self.answers().filter(|(_, it)| it.served().is_none());
        let read = documents::read(stopped.collect());
        self.stored.get_or_try_init(|| read).await
    }

    /// Returns the views with another cluster name that the members of `known`, or `others`, serve
    /// or have stored (T11). There are none to consider while `known` can vote. `self` must be the
    /// poll of its members.
    pub(crate) async fn foreign_views(
        &self,
        known: &View,
        others: Option<&ClusterSnapshot<'_>>,
    ) -> Result<ForeignViews, Error> {
        if self.can_vote(known) {
            return Ok(ForeignViews::default());
        }
        let mut found = Vec::new();
        for servers in [self].into_iter().chain(others) {
            let mut serving: Vec<_> = servers.answers().collect();
            serving.retain(|(_, it)| it.served().is_some_and(|view| view != known.id()));
            found.extend(documents::read(serving).await?);
            found.extend_from_slice(servers.stored_views().await?);
        }
        Ok(ForeignViews::new(known, found))
    }

    /// Refuses servers of which some serve `served`, while others have stored the view of a
    /// [rival](ServerView::rivals), or of a cluster that shares no server with it.
    pub(crate) async fn check_one_cluster(&self, served: &View) -> Result<(), Error> {
        let Ok(stored) = self.stored_views().await else {
            return Ok(());
        };
        let is_separate = |view: &&View| {
            let is_shared = |own: &Node| served.members().any(|other| own.address == other.address);
            view.cluster() != served.cluster() && !view.members().any(is_shared)
        };
        let member_of = |view: &View| {
            let is_member = |status: &NodeStatus| identify(view, status).is_some();
            let member = self.answers().find(|(_, status)| is_member(status));
            member.map(|(handle, _)| Arc::clone(&handle.name))
        };
        let newest = stored
            .iter()
            .map(|it| &it.view)
            .max_by_key(|view| view.id());
        let other = match stored.iter().find(|it| it.rivals(served)) {
            Some(rival) => Some(Arc::from(&*rival.node)),
            None => newest.filter(is_separate).and_then(member_of),
        };
        match other.zip(member_of(served)) {
            Some((first, second)) if first != second => Err(Error::TwoClusters { first, second }),
            _ => Ok(()),
        }
    }

    /// Returns the [successor](Self::successor) of `known`, or else a
    /// [later stored view](Self::later_stored_view).
    pub(crate) async fn later_view(&self, known: &View) -> Result<Option<View>, Error> {
        if let Some(served) = self.successor(known).await {
            return Ok(Some(served));
        }
        self.later_stored_view(known).await
    }

    /// Returns a later view that a server has only stored, if `known` could be restarted without
    /// a vote: that view may have more members or a longer `max_ttl` (T10).
    pub(crate) async fn later_stored_view(&self, known: &View) -> Result<Option<View>, Error> {
        self.later_view_stored_on(self, known).await
    }

    /// Like [`later_stored_view`](Self::later_stored_view), but reads the views from `servers`.
    /// `self` must be the poll of the members of `known`.
    pub(crate) async fn later_view_stored_on(
        &self,
        servers: &ClusterSnapshot<'_>,
        known: &View,
    ) -> Result<Option<View>, Error> {
        let status = |name: &str| self.status(name);
        if self.can_vote(known) {
            return Ok(None);
        }
        let stored = servers.stored_views().await?.iter().map(|it| &it.view);
        let preferred = stored.filter(|stored| prefers_stored(known, stored, status));
        Ok(preferred.max_by_key(|view| view.id()).cloned())
    }

    /// Returns true if the configured `node` may have joined the cluster after `known` (T10). `self`
    /// must be the poll of its members.
    pub(crate) fn is_possible_member(&self, known: &View, node: &NodeHandle) -> bool {
        may_have_joined(known, (&node.name, &node.node.address()), |name| {
            self.status(name)
        })
    }

    /// Returns the view of a cluster that was recreated on a majority of the nodes by a process
    /// unaware of `known`. Its epoch, and so its fencing tokens, are not above those of `known`
    /// (V5).
    pub(crate) async fn recreated_view(&self, known: &View) -> Option<View> {
        for id in self.served() {
            if id == known.id() {
                return None;
            }
            if id.epoch <= known.id().epoch
                && let Some(view) = self.fetch(id).await
                && view.cluster() != known.cluster()
            {
                if self.majority_belongs_to(&view, known) {
                    return Some(view);
                }
                events::foreign(id);
            }
        }
        None
    }

    /// Returns true if a majority of the nodes serve `view` or are about to, and the cluster of
    /// `known` has not continued on the others.
    fn majority_belongs_to(&self, view: &View, known: &View) -> bool {
        let belongs = |(handle, status): &(&NodeHandle, &NodeStatus)| {
            let node = view.index_of(&handle.name);
            node.is_some_and(|node| is_listed(view, node, status))
        };
        let has_member = self
            .handles
            .iter()
            .any(|it| known.index_of(&it.name).is_some());
        let is_counted =
            |it: &NodeHandle| counts_toward_replacement(known, &it.name, view, has_member);
        let counted = self.handles.iter().filter(|it| is_counted(it)).count();
        let members = self
            .answers()
            .filter(belongs)
            .filter(|(it, _)| is_counted(it));
        let may_continue = |handle: &NodeHandle| {
            let member = known.index_of(&handle.name).map(|node| known.member(node));
            member.is_some_and(|it| may_continue_on(known, it, self.status(&it.name), view))
        };
        members.count() >= majority(counted)
            && !self
                .handles
                .iter()
                .filter(|it| is_counted(it))
                .any(may_continue)
    }

    /// Fetches the newest view that any node serves.
    ///
    /// # Errors
    /// [`Error::TwoClusters`]; [`TopologyError::Form`] if the newest view cannot be
    /// read.
    pub(crate) async fn newest_view(&self) -> Result<Option<View>, Error> {
        let mut views = Vec::new();
        for id in self.served() {
            views.extend(self.fetch(id).await);
        }
        let serving = |id| (self.answers()).filter(move |(_, it)| it.served() == Some(id));
        let statuses: Vec<_> = self.statuses.iter().flatten().collect();
        let mut current = current_views(&views, &statuses).into_iter();
        let newest = current.next();
        if let Some(newest) = newest
            && let Some(other) = current.find(|other| other.cluster() != newest.cluster())
        {
            let [first, second] = [newest, other].map(|view| {
                let node = serving(view.id()).next();
                node.map_or_else(|| "?".into(), |(handle, _)| Arc::clone(&handle.name))
            });
            return Err(Error::TwoClusters { first, second });
        }
        self.check_format_version(newest.map(View::id))?;
        Ok(newest.cloned())
    }

    /// Refuses to continue with `known`, or without a view, if a newer view was
    /// found that this version of ringlock cannot read.
    pub(crate) fn check_format_version(&self, known: Option<ViewId>) -> Result<(), Error> {
        match &*self.unreadable.lock() {
            Some((view, error)) if known.is_none_or(|known| view.epoch > known.epoch) => {
                Err(error.clone().into())
            }
            _ => Ok(()),
        }
    }

    /// Fetches the document of `view` from a node that serves it. Returns `None` if no node
    /// supplied a readable one, in which case the caller should poll again.
    async fn fetch(&self, view: ViewId) -> Option<View> {
        let deadline = clock::now() + STEP_TIMEOUT;
        for (handle, status) in self.answers() {
            if status.served() != Some(view) {
                continue;
            }
            let answer = node::call(&*handle.node, Request::Document, deadline).await;
            let Ok(Reply::Document(Some(document))) = answer else {
                continue;
            };
            match View::read(view, &document) {
                Ok(read) => return Some(read),
                Err(error) => {
                    events::unreadable(&handle.name, &error);
                    if matches!(error, TopologyError::Form { .. }) {
                        *self.unreadable.lock() = Some((view, error));
                    }
                }
            }
        }
        None
    }
}
