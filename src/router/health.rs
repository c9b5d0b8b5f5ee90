//! The readiness check of a connected router.

use futures_util::stream::{FuturesUnordered, StreamExt};
use ringlock_ring::NodeIndex;

use crate::cluster::nodes::ViewNodes;
use crate::error::{Causes, Error};
use crate::lease::leases::Leases;
use crate::node::Node;
use crate::proto::node::message::{Answer, NodeError, NodeErrorKind, Reply, Request};
use crate::proto::operation::machine::{Refusal, confirms_view};
use crate::proto::time::Instant;
use crate::{clock, node};

/// Fails unless enough nodes confirm the router's view, without which no key can be locked (G3).
pub(super) async fn check(leases: &Leases) -> Result<(), Error> {
    let mut may_retry = true;
    loop {
        let nodes = leases.nodes();
        let deadline = nodes.deadline(leases.defaults.ttl, clock::now(), None);
        let Err(refusals) = confirm(&nodes, deadline).await else {
            return Ok(());
        };
        if !(std::mem::take(&mut may_retry)
            && nodes.prepare_retry(&refusals, Some(deadline)).await?)
        {
            return Err(Error::not_ready(&Causes(&nodes.causes(refusals))));
        }
    }
}

async fn confirm(nodes: &ViewNodes, deadline: Instant) -> Result<(), Vec<(NodeIndex, Refusal)>> {
    let ask = |index| async move { (index, status(&*nodes.handle(index).node, deadline).await) };
    let mut answers: FuturesUnordered<_> = nodes.view.indices().map(ask).collect();
    let (mut confirming, mut refusals) = (Vec::new(), Vec::new());
    while let Some((index, answer)) = answers.next().await {
        match answer {
            _ if confirms_view(&answer, nodes.view.id()) => confirming.push(index),
            Ok(Reply::Status(status)) => refusals.push((index, Refusal::Stale(status.served()))),
            _ => refusals.push((index, Refusal::from_answer(answer))),
        }
        if nodes
            .view
            .is_confirmed_by(|index| confirming.contains(&index))
        {
            return Ok(());
        }
    }
    Err(refusals)
}

/// Asks for a node's status. Fails if the server is known to reject writes.
async fn status(node: &dyn Node, deadline: Instant) -> Answer {
    let (status, accepts_writes) = tokio::join!(
        node::call(node, Request::Status, deadline),
        clock::within(Some(deadline), node.accepts_writes())
    );
    if accepts_writes == Some(Ok(false)) {
        let message = "the server rejects writes: `ringlock doctor` shows why";
        return Err(NodeError::new(NodeErrorKind::NotReady, message));
    }
    status
}
