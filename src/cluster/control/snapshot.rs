//! Polls the status of a cluster's nodes, and reads their documents on demand.

use std::ops::Deref;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::join_all;

use crate::clock;
use crate::cluster::control::fan_out::{await_handshake, gather, send_all};
use crate::cluster::nodes::NodeHandle;
use crate::config::timeouts::MAX_STEP_TIMEOUT;
use crate::error::{Error, NodeCause};
use crate::proto::membership::decision::{Decision, Document, Group, Observation, Poll, Query};
use crate::proto::membership::identity::identify;
use crate::proto::membership::view::View;
use crate::proto::node::message::{
    Answer, NodeError, NodeErrorKind, NodeStatus, Reply, Request, ViewId,
};
use crate::proto::time::Instant;
use crate::telemetry::events;

/// How much later than usual the remaining nodes may reply once a majority has. This keeps a hung
/// node from delaying the check of a working cluster.
pub(super) const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(250);

/// Returns the served view from a STATUS reply.
fn served(answer: &Answer) -> Option<ViewId> {
    match answer {
        Ok(Reply::Status(status)) => status.served(),
        _ => None,
    }
}

/// The results of one STATUS poll of a set of nodes.
#[derive(Clone)]
pub(crate) struct ClusterSnapshot {
    pub(crate) handles: Vec<NodeHandle>,
    /// When the poll started.
    pub(crate) asked_at: Instant,
    pub(crate) poll: Arc<Poll>,
}

impl ClusterSnapshot {
    /// Polls all nodes, and waits the full timeout for each, not counting its handshake.
    pub(crate) async fn poll_all(handles: &[NodeHandle]) -> Self {
        join_all(handles.iter().map(|it| await_handshake(&*it.node))).await;
        Self::within(handles, |_| MAX_STEP_TIMEOUT).await
    }

    /// Polls all nodes, but waits only briefly once a majority has replied.
    pub(crate) async fn poll_majority(handles: &[NodeHandle]) -> Self {
        Self::within(handles, |_| STRAGGLER_TIMEOUT).await
    }

    /// Polls all nodes. If any serves a view, a majority of replies suffices, because only a
    /// bootstrap needs every node.
    pub(crate) async fn poll_seeds(handles: &[NodeHandle]) -> Self {
        Self::within(handles, |answer| match served(answer) {
            Some(_) => STRAGGLER_TIMEOUT,
            None => MAX_STEP_TIMEOUT,
        })
        .await
    }

    /// Polls all nodes for a [successor](Poll::successor) of `known`. Returns as soon as a majority
    /// has replied and a member serves a newer view, because leases that must be extended in that
    /// view may be about to expire.
    pub(crate) async fn poll_for_successor(handles: &[NodeHandle], known: &View) -> Self {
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

    async fn within(handles: &[NodeHandle], grace: impl Fn(&Answer) -> Duration) -> Self {
        let asked_at = clock::now();
        let requests = handles
            .iter()
            .map(|handle| (handle.clone(), Request::Status));
        let answers = gather(requests.collect(), grace).await;
        let servers = handles
            .iter()
            .zip(answers)
            .map(|(handle, answer)| Observation {
                name: Arc::clone(&handle.name),
                address: handle.node.address(),
                status: answer.and_then(|reply| match reply {
                    Reply::Status(status) => Ok(*status),
                    _ => Err(NodeError::new(NodeErrorKind::Protocol, "no status")),
                }),
                document: OnceLock::new(),
            });
        let poll = Poll {
            group: Group::Members,
            servers: servers.collect(),
        };
        Self {
            handles: handles.to_vec(),
            asked_at,
            poll: Arc::new(poll),
        }
    }

    /// Returns the results for the members of `view`, in its order, unless one was not polled.
    pub(crate) fn for_members(&self, view: &View) -> Option<Self> {
        let position = |name: &str| self.handles.iter().position(|it| *it.name == *name);
        let order: Vec<_> = view
            .members()
            .map(|it| position(&it.name))
            .collect::<Option<_>>()?;
        Some(Self {
            handles: order.iter().map(|&it| self.handles[it].clone()).collect(),
            asked_at: self.asked_at,
            poll: Arc::new(Poll {
                group: self.group,
                servers: order.iter().map(|&it| self.servers[it].clone()).collect(),
            }),
        })
    }

    /// Returns each node's status, in the order of the poll.
    pub(crate) fn statuses(&self) -> Vec<Option<NodeStatus>> {
        self.servers
            .iter()
            .map(|it| it.status.clone().ok())
            .collect()
    }

    /// Returns the nodes that replied, with their statuses.
    pub(crate) fn answers(&self) -> impl Iterator<Item = (&NodeHandle, &NodeStatus)> {
        self.handles
            .iter()
            .zip(&self.servers)
            .filter_map(|(handle, it)| Some((handle, it.status.as_ref().ok()?)))
    }

    /// Returns the nodes that reported no status, with their errors.
    pub(crate) fn silent(&self) -> Vec<NodeCause> {
        self.failures().map(NodeCause::from_failure).collect()
    }

    /// Answers `question`, and reads the documents that it asks for.
    pub(crate) async fn read<T>(
        &self,
        question: impl Fn(&Poll) -> Result<T, Decision>,
    ) -> Result<T, Error> {
        loop {
            match question(self) {
                Ok(answer) => return Ok(answer),
                Err(Decision::Ask(Query::Documents(_, indexes))) => {
                    self.read_documents(&indexes).await
                }
                Err(decision) => return Err(decision.into()),
            }
        }
    }

    /// Returns the indexes of the nodes that serve no view, and may store one that has not been read.
    pub(crate) fn unread_stored_views(&self) -> Vec<usize> {
        match self.views(|_, it| it.served().is_none()) {
            Err(Decision::Ask(Query::Documents(_, indexes))) => indexes,
            _ => Vec::new(),
        }
    }

    pub(crate) async fn read_documents(&self, indexes: &[usize]) {
        let requests: Vec<_> = indexes
            .iter()
            .map(|&it| (self.handles[it].clone(), Request::Document))
            .collect();
        for (&index, answer) in indexes.iter().zip(send_all(requests).await) {
            let document = self.servers[index].document.get_or_init(|| match answer {
                Ok(Reply::Document(text)) => Document::parse(text.as_deref()),
                Ok(_) => Document::Missing,
                Err(error) => Document::Failed(error),
            });
            if let Document::Unreadable(error) = document {
                events::unreadable(&self.handles[index].name, error);
            }
        }
    }
}

impl Deref for ClusterSnapshot {
    type Target = Poll;

    fn deref(&self) -> &Poll {
        &self.poll
    }
}
