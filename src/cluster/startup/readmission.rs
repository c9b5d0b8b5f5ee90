//! The steps of a readmission that are due when a router connects. A process that exits soon would
//! otherwise never take them (M13).

use std::sync::Arc;

use crate::clock;
use crate::cluster::membership::Membership;
use crate::cluster::nodes::ViewNodes;
use crate::proto::membership::decision::Poll;
use crate::proto::membership::view::View;
use crate::proto::time::Instant;
use crate::runtime::executor::Executor;
use crate::runtime::exit::Flush;

/// Keeps the reconciler running, even if the router is dropped.
struct DueSteps {
    _membership: Arc<Membership>,
}

impl Flush for DueSteps {
    fn is_flushed(&self) -> bool {
        // The task drops this value when it is done.
        false
    }

    fn has_own_timeout(&self) -> bool {
        true
    }
}

/// Returns true if a member answers but is out of service, and the others can vote.
pub(crate) fn may_be_due(view: &View, seeds: &Poll) -> bool {
    let is_out = |name| seeds.status(name).is_some_and(|it| it.served().is_none());
    seeds.can_vote(view) && view.members().any(|it| is_out(&it.name))
}

/// Has the reconciler take the steps that need no wait, beside the router's calls.
pub(crate) fn start(membership: Arc<Membership>, executor: &Executor) {
    let (nodes, steps) = (
        membership.current(),
        Arc::new(DueSteps {
            _membership: membership,
        }),
    );
    let (running, deadline) = (nodes.refresh.begin_first_steps(), deadline(&nodes));
    executor.exit_work.add(Arc::downgrade(&steps) as _);
    executor.spawn(async move {
        while nodes
            .refresh
            .poll(Some(deadline))
            .await
            .is_some_and(|it| it.has_more)
        {}
        drop((nodes, steps, running));
    });
}

/// Waits for those steps, before the process exits.
pub(crate) async fn finish(nodes: &ViewNodes) {
    nodes.refresh.await_first_steps(deadline(nodes)).await;
}

fn deadline(nodes: &ViewNodes) -> Instant {
    clock::now() + 2 * nodes.refresh_timeout()
}
