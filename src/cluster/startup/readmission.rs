//! The steps of a readmission or a failover that a new router finds due. A process that exits soon would
//! otherwise never take them (M13).

use std::sync::Arc;

use futures_util::future::join;
use tokio::sync::{oneshot, watch};

use crate::clock;
use crate::cluster::control::fan_out::await_usual_handshakes;
use crate::cluster::control::snapshot::ClusterSnapshot;
use crate::cluster::control::{driver, round};
use crate::cluster::membership::Membership;
use crate::cluster::nodes::ViewNodes;
use crate::cluster::registry::NodeRegistry;
use crate::proto::membership::failover::{Round, failure_timeout, poll_interval};
use crate::proto::membership::transition::Action;
use crate::proto::membership::view::View;
use crate::proto::time::Instant;
use crate::runtime::executor::Executor;
use crate::runtime::exit::Flush;
use crate::runtime::random::fresh_nonce;

/// Keeps the reconciler running, even if the router is dropped.
struct DueSteps {
    membership: Arc<Membership>,
    running: watch::Receiver<()>,
}

impl DueSteps {
    /// Makes an exit wait until the result is dropped.
    fn new(membership: Arc<Membership>, executor: &Executor) -> Arc<Self> {
        let steps = Arc::new(Self {
            running: membership.current().refresh.begin_exit_steps(),
            membership,
        });
        let exit_work = &executor.application.exit_work;
        exit_work.add(Arc::downgrade(&steps) as _);
        steps
    }

    /// Has the reconciler take a step. Returns true if another one may be due at once.
    async fn take_next(&self) -> bool {
        let nodes = self.membership.current();
        // A poll would give up on a distant member that is still reconnecting.
        await_usual_handshakes(nodes.handles()).await;
        let has_more = nodes.refresh.poll(None).await.is_some_and(|it| it.has_more);
        // An exclusion by an earlier check replaces that connection again (C10), so the poll may have missed it.
        let view = &self.membership.current().view;
        has_more || view.id() != nodes.view.id() && driver::begins_wait(view)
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
    /// Sends the step's requests, if the members can vote, and one is out of service or its keys may move.
    ///
    /// Call this before [`ViewNodes::new`], or they wait for that member's new connection (C10).
    pub(crate) async fn send(
        view: &Arc<View>,
        members: ClusterSnapshot,
        registry: &Arc<NodeRegistry>,
        executor: &Executor,
    ) -> Option<Self> {
        // Without a vote, a quarantine needs the reconciler's precautions (T11).
        let is_out_of_service = members.answers().any(|(_, it)| it.served().is_none());
        if !members.can_vote(view) || !is_out_of_service && !may_move_keys(view, &members) {
            return None;
        }
        let step = take_step(
            Arc::clone(view),
            members.for_members(view)?,
            Arc::clone(registry),
        );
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
        let steps = DueSteps::new(membership, executor);
        let (running, deadline) = (nodes.refresh.begin_first_steps(), deadline(&nodes));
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

/// Returns true if keys are moving, or a member that is out answers again.
fn may_move_keys(view: &View, members: &ClusterSnapshot) -> bool {
    view.is_automatic_change()
        || members
            .answers()
            .any(|(it, _)| view.out().contains(&*it.name))
}

/// Returns true if another step is due at once.
async fn take_step(view: Arc<View>, members: ClusterSnapshot, registry: Arc<NodeRegistry>) -> bool {
    let mut round = Round::new(Arc::clone(&view));
    driver::record(&mut round.transition, &members.handles, &members);
    let log = |it: &Action| driver::log(&view, it);
    let stepped = driver::step(&mut round.transition, &members.handles, log).await;
    if stepped.is_ok_and(|it| it.has_more()) {
        return true;
    }
    let outcome = round::run(&mut round, &members, &registry, |_| Instant::default()).await;
    let next = round.transition.next(clock::now(), fresh_nonce);
    outcome.has_more || matches!(next, Ok(Action::Propose(_)))
}

/// Makes a short job stay until the failover has begun, if its call fails on a member that cannot grant (K3).
pub(crate) fn stay_for_failover(membership: &Arc<Membership>, executor: &Executor) {
    let nodes = membership.current();
    if !nodes.view.topology().failover() {
        return;
    }
    // A router that has outlived one failover is no short job, and need not delay its exit.
    let until = clock::now() + nodes.view.max_ttl() + nodes.view.view_lease();
    let (membership, executor) = (Arc::downgrade(membership), executor.clone());
    nodes.refresh.set_outage_hook(move || {
        if let Some(membership) = membership.upgrade().filter(|_| clock::now() < until) {
            let limit = exit_deadline(&membership.current());
            let steps = DueSteps::new(membership, &executor);
            let mut canceled = steps.running.clone();
            executor.spawn(async move {
                tokio::select! {
                    _ = canceled.changed() => {}
                    _ = clock::within(Some(limit), begin_failover(&steps)) => {}
                }
            });
        }
    });
}

async fn begin_failover(steps: &DueSteps) {
    loop {
        while steps.take_next().await {}
        let nodes = steps.membership.current();
        let moves = nodes
            .moves
            .lock()
            .clone()
            .filter(|_| nodes.view.next().is_none());
        let starts = moves.into_iter().flatten().map(|it| it.starts_at);
        let soon = clock::now() + failure_timeout(&nodes.view);
        let Some(start) = starts.min().filter(|&it| it <= soon) else {
            return;
        };
        // The member may recover meanwhile.
        clock::sleep_until(start.min(clock::now() + poll_interval(&nodes.view))).await;
    }
}

/// Waits for the due steps, before the process exits.
pub(crate) async fn finish(nodes: &ViewNodes) {
    nodes.refresh.await_exit_steps(exit_deadline(nodes)).await;
}

fn deadline(nodes: &ViewNodes) -> Instant {
    clock::now() + 2 * nodes.refresh_timeout()
}

fn exit_deadline(nodes: &ViewNodes) -> Instant {
    deadline(nodes) + failure_timeout(&nodes.view)
}
