//! Sealing a node before a planned restart, and taking that back.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Progress, RebalanceError, Rebalancer, Report};
use crate::clock;
use crate::cluster::nodes::ViewNodes;
use crate::cluster::snapshot::STEP_TIMEOUT;
use crate::error::{Cause, Error, NodeCause};
use crate::node;
use crate::proto::membership::seal::{is_sealed, unsealed};
use crate::proto::membership::transition::{Goal, Obstacle, quarantine, seal};
use crate::proto::node::message::{NodeState, Reply, Request};
use crate::proto::quorum::majority;
use crate::rebalancer::executor::Executor;
use crate::runtime::random::fresh_nonce;

impl Rebalancer {
    /// Seals nodes, so that their servers can restart or fail over without a wait and without
    /// a lost lease. It waits until every member serves: one restarts after the other.
    ///
    /// A sealed node grants, extends and hands over nothing more. Once its server is back with
    /// all that it had, or a replica has taken its place, the first router that sees it
    /// readmits it. The leases of its keys live on, if they last until then. If the server
    /// comes back without its data, the node waits for `max_ttl + view_lease`, as after any
    /// other restart.
    ///
    /// Routers take a seal back after `max_ttl`.
    ///
    /// # Errors
    /// [`RebalanceError::UnknownNode`]. [`Blocked`](RebalanceError::Blocked): members do not
    /// serve. [`TooFewVotes`](RebalanceError::TooFewVotes): there are too few others to
    /// readmit the nodes. [`Cluster`](RebalanceError::Cluster): a node did not answer; those
    /// ahead of it are sealed.
    ///
    /// # Cancel safety
    /// A dropped call may or may not have sealed a node.
    pub async fn seal(
        &self,
        nodes: impl IntoIterator<Item = String>,
        progress: impl FnMut(&Progress),
    ) -> Result<(), RebalanceError> {
        let nodes: BTreeSet<String> = nodes.into_iter().collect();
        let view_nodes = self.with_members(&nodes).await?;
        let deciders = view_nodes.view.deciders();
        let needed = majority(deciders.len());
        let stays = |name: &String| !nodes.contains(name);
        let left = deciders.filter(|&node| stays(&view_nodes.view.member(node).name));
        let voted = left.count();
        if voted < needed {
            let causes = Vec::new();
            return Err(RebalanceError::TooFewVotes {
                voted,
                needed,
                causes,
            });
        }
        let members = view_nodes.view.members().map(|node| node.name.clone());
        Executor::new(self, &view_nodes, Goal::Keep, BTreeSet::new(), Vec::new())
            .awaiting(members.collect())
            .run(progress)
            .await?;
        let view_nodes = self.with_members(&nodes).await?;
        for node in &nodes {
            let blocked = || RebalanceError::Blocked {
                nodes: vec![(node.clone(), Obstacle::Behind)],
            };
            let Reply::Status(status) = self.ask(&view_nodes, node, Request::Status).await? else {
                return Err(blocked());
            };
            let request = seal(&status, &fresh_nonce()).ok_or_else(blocked)?;
            if self.ask(&view_nodes, node, request).await? != Reply::Done {
                return Err(blocked());
            }
        }
        Ok(())
    }

    /// Takes back the seals of nodes whose servers were not restarted, and waits until the
    /// nodes serve.
    ///
    /// # Errors
    /// [`RebalanceError::UnknownNode`]. [`Blocked`](RebalanceError::Blocked): a node does not
    /// answer. [`TooFewVotes`](RebalanceError::TooFewVotes).
    /// [`Cluster`](RebalanceError::Cluster).
    ///
    /// # Cancel safety
    /// May be dropped at any point, and repeated.
    pub async fn unseal(
        &self,
        nodes: impl IntoIterator<Item = String>,
        progress: impl FnMut(&Progress),
    ) -> Result<Report, RebalanceError> {
        let nodes: BTreeSet<String> = nodes.into_iter().collect();
        let view_nodes = self.with_members(&nodes).await?;
        let mut executor = Executor::new(self, &view_nodes, Goal::Keep, BTreeSet::new(), vec![]);
        for node in &nodes {
            let status = self.ask(&view_nodes, node, Request::Status).await?;
            if let Reply::Status(status) = status
                && status.standing() == NodeState::Quarantined
                && let Some(own) = status.nonce.as_ref().filter(|own| is_sealed(own))
            {
                let nonce = unsealed(own, &fresh_nonce());
                let request = quarantine(&status, Arc::clone(&nonce));
                if self.ask(&view_nodes, node, request).await? == Reply::Done {
                    // Its server has run on: it is as good as one that serves.
                    executor = executor.trusting(nonce);
                }
            }
        }
        executor.awaiting(nodes).run(progress).await
    }

    /// The nodes of the view, which must include these.
    async fn with_members(
        &self,
        names: &BTreeSet<String>,
    ) -> Result<Arc<ViewNodes>, RebalanceError> {
        let view_nodes = self.refreshed().await?;
        let is_unknown = |name: &&String| view_nodes.view.index_of(name).is_none();
        match names.iter().find(is_unknown) {
            Some(name) => Err(RebalanceError::UnknownNode { name: name.clone() }),
            None => Ok(view_nodes),
        }
    }

    async fn ask(
        &self,
        view_nodes: &ViewNodes,
        name: &str,
        request: Request,
    ) -> Result<Reply, RebalanceError> {
        let Some(node) = view_nodes.view.index_of(name) else {
            return Err(RebalanceError::UnknownNode { name: name.into() });
        };
        let handle = view_nodes.handle(node);
        let deadline = clock::now() + STEP_TIMEOUT;
        let answer = node::call(&*handle.node, request, deadline).await;
        answer.map_err(|error| {
            let node = Arc::clone(&handle.name);
            let cause = Cause::Failed(error);
            Error::Node(NodeCause { node, cause }).into()
        })
    }
}
