//! The steps of a readmission that are due when a router connects. A process that exits soon would
//! otherwise never take them (M13).

use std::sync::Arc;

use tokio::sync::oneshot;

use crate::clock;
use crate::cluster::membership::Membership;
use crate::proto::membership::decision::Poll;
use crate::proto::membership::view::View;
use crate::runtime::executor::Executor;
use crate::runtime::exit::Flush;

/// Keeps the reconciler running, even if the router is dropped.
struct DueSteps(Arc<Membership>);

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

/// Has the reconciler take the steps that need no wait. The result completes afterward.
pub(crate) fn start(membership: Arc<Membership>, executor: &Executor) -> oneshot::Receiver<()> {
    let (steps, (sender, done)) = (Arc::new(DueSteps(membership)), oneshot::channel());
    executor.exit_work.add(Arc::downgrade(&steps) as _);
    executor.spawn(async move {
        let nodes = steps.0.current();
        let deadline = clock::now() + 2 * nodes.refresh_timeout();
        while nodes
            .refresh
            .poll(Some(deadline))
            .await
            .is_some_and(|it| it.has_more)
        {}
        drop((nodes, steps));
        let _ = sender.send(());
    });
    done
}
