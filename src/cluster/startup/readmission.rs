//! The steps of a readmission that are due when a router connects. A process that exits soon would
//! otherwise never take them (M13).

use std::sync::Arc;

use futures_util::future::join;
use tokio::sync::oneshot;

use crate::clock;
use crate::cluster::control::driver;
use crate::cluster::control::fan_out::await_usual_handshakes;
use crate::cluster::control::snapshot::ClusterSnapshot;
use crate::cluster::membership::Membership;
use crate::cluster::nodes::ViewNodes;
use crate::proto::membership::placeholder::is_exclusion;
use crate::proto::membership::transition::{Goal, Transition};
use crate::proto::membership::view::View;
use crate::proto::time::Instant;
use crate::runtime::executor::Executor;
use crate::runtime::exit::Flush;

/// Keeps the reconciler running, even if the router is dropped.
struct DueSteps {
    membership: Arc<Membership>,
}

impl DueSteps {
    /// Has the reconciler take a step. Returns true if another one may be due at once.
    async fn take_next(&self) -> bool {
        let nodes = self.membership.current();
        // A poll would give up on a distant member that is still reconnecting.
        await_usual_handshakes(nodes.handles()).await;
        let has_more = nodes.refresh.poll(None).await.is_some_and(|it| it.has_more);
        // An exclusion by an earlier check replaces that connection again (C10), so the poll may have missed it.
        let view = &self.membership.current().view;
        has_more || view.id() != nodes.view.id() && is_exclusion(view)
    }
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

/// The step that follows from the connect's own poll. Unless another one is due, the process may exit
/// after this single round trip, which runs beside its first call.
pub(crate) struct FirstStep {
    has_more: oneshot::Receiver<bool>,
}

impl FirstStep {
    /// Sends the step's requests, if a member answers but is out of service, and the others can vote.
    ///
    /// Call this before [`ViewNodes::new`], or they wait for that member's new connection (C10).
    pub(crate) async fn send(
        view: &Arc<View>,
        members: ClusterSnapshot,
        executor: &Executor,
    ) -> Option<Self> {
        // Without a vote, a quarantine needs the reconciler's precautions (T9, T11).
        if !members.can_vote(view) || members.answers().all(|(_, it)| it.served().is_some()) {
            return None;
        }
        let step = take_step(Arc::clone(view), members);
        let (on_sent, sent) = oneshot::channel();
        let (on_end, has_more) = oneshot::channel();
        executor.spawn(async move {
            // The first poll of `step` submits its requests.
            let (has_more, _) = join(step, async { on_sent.send(()) }).await;
            _ = on_end.send(has_more);
        });
        sent.await.ok().map(|()| Self { has_more })
    }

    /// Has the reconciler take the further steps that need no wait, beside the router's calls.
    pub(crate) fn follow_up(self, membership: Arc<Membership>, executor: &Executor) {
        let nodes = membership.current();
        let steps = Arc::new(DueSteps { membership });
        let (running, deadline) = (nodes.refresh.begin_first_steps(), deadline(&nodes));
        executor
            .application
            .exit_work
            .add(Arc::downgrade(&steps) as _);
        executor.spawn(async move {
            let work = async {
                let mut has_more = self.has_more.await.unwrap_or(false);
                while has_more {
                    has_more = steps.take_next().await;
                }
            };
            clock::within(Some(deadline), work).await;
            drop((steps, running));
        });
    }
}

/// Returns true if another step is due at once.
async fn take_step(view: Arc<View>, members: ClusterSnapshot) -> bool {
    let mut transition = Transition::new(Goal::Keep, Arc::clone(&view));
    driver::observe(&mut transition, &members.handles, &members).await;
    let stepped = driver::step(&mut transition, &members.handles, |it| {
        driver::log(&view, it)
    });
    stepped.await.is_ok_and(|it| it.has_more())
}

/// Waits for the due steps, before the process exits.
pub(crate) async fn finish(nodes: &ViewNodes) {
    nodes.refresh.await_first_steps(deadline(nodes)).await;
}

fn deadline(nodes: &ViewNodes) -> Instant {
    clock::now() + 2 * nodes.refresh_timeout()
}
