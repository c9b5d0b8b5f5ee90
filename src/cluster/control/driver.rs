//! Drives a [`Transition`]: passes it the nodes' statuses, executes its next move, and distributes
//! the resulting view.
//!
//! The reconciler adds a random delay before proposals. The rebalancer adds progress reports and
//! timeouts. `handles` are the members of the transition's view, in its order, followed by any
//! joining nodes.

use std::sync::Arc;

use futures_util::future::join;
use ringlock_ring::NodeIndex;

use crate::clock;
use crate::cluster::control::fan_out::{ask_all, send_all};
use crate::cluster::control::snapshot::ClusterSnapshot;
use crate::cluster::control::timers;
use crate::cluster::nodes::NodeHandle;
use crate::node::ReplyTo;
use crate::proto::membership::placeholder::is_exclusion;
use crate::proto::membership::seal::same_lineage;
use crate::proto::membership::timers::Timers;
use crate::proto::membership::topology::TopologyError;
use crate::proto::membership::transition::{Action, Transition, adopt, adopt_under};
use crate::proto::membership::view::View;
use crate::proto::node::message::{NodeError, NodeState, NodeStatus, Nonce, Reply, Request};
use crate::runtime::random::fresh_nonce;
use crate::telemetry::events;

/// The result of one [`step`].
#[derive(Default)]
pub(crate) struct Stepped {
    /// The move that is left to the caller. `None` if a node has changed, so that all must be
    /// observed again.
    pub(crate) next: Option<Action>,
    /// The step made a node adopt the view.
    pub(crate) is_adopted: bool,
    /// The nodes whose requests failed, by their index in `handles`.
    pub(crate) failed: Vec<(NodeIndex, NodeError)>,
}

impl Stepped {
    /// Returns true if the next step needs no wait.
    pub(crate) fn has_more(&self) -> bool {
        matches!(self.next, None | Some(Action::Propose(_)))
    }
}

/// A member of an earlier view, with its nonce there.
pub(crate) type Former = (NodeHandle, Nonce);

/// Records the statuses of `handles`.
pub(crate) fn record(
    transition: &mut Transition,
    handles: &[NodeHandle],
    snapshot: &ClusterSnapshot,
) {
    let now = clock::now();
    for (handle, status) in handles.iter().zip(snapshot.statuses()) {
        // C10: a server that two addresses lead to must not be admitted as both nodes.
        let is_ambiguous = |own: &NodeStatus| {
            let same = snapshot
                .answers()
                .filter(|(_, it)| it.is_from_same_server(own));
            own.standing() == NodeState::Quarantined && same.count() > 1
        };
        transition.on_status(now, &handle.name, status.filter(|it| !is_ambiguous(it)));
        transition.set_clock_monitored_since(&handle.name, handle.node.clock_watched_since());
        if handle.node.was_clock_stepped() {
            transition.on_clock_step(&handle.name);
        }
    }
}

/// Like [`record`], and starts or reads the timers of the running waits (M13), as a router's round does.
pub(crate) async fn observe(
    transition: &mut Transition,
    handles: &[NodeHandle],
    snapshot: &ClusterSnapshot,
) {
    record(transition, handles, snapshot);
    let view = Arc::clone(transition.view());
    let reports = timers::ask(&view, snapshot, transition.timer_update(clock::now()));
    let (reports, ()) = join(reports, read_quarantine_ages(transition, handles)).await;
    let has_steady_clock = |node: NodeIndex| !handles[node.get()].node.was_clock_stepped();
    if let Some(timers) = Timers::from_reports(&view, &reports, has_steady_clock) {
        transition.on_timers(clock::now(), timers);
    }
}

/// Asks the members that await readmission for how long they have waited (M13).
pub(crate) async fn read_quarantine_ages(transition: &mut Transition, handles: &[NodeHandle]) {
    let unknown = transition.unknown_quarantine_ages(clock::now());
    let waiting: Vec<_> = handles
        .iter()
        .filter(|it| unknown.iter().any(|name| **name == *it.name))
        .cloned()
        .collect();
    let answers = ask_all(&waiting, |_| Request::PriorState).await;
    for (handle, answer) in waiting.iter().zip(answers) {
        if let Ok(reply) = answer {
            transition.on_quarantine_age(clock::now(), &handle.name, &reply);
        }
    }
}

/// Takes the next move, shows it to `announce`, and sends its requests if it has any.
pub(crate) async fn step(
    transition: &mut Transition,
    handles: &[NodeHandle],
    announce: impl FnOnce(&Action),
) -> Result<Stepped, TopologyError> {
    let mut stepped = Stepped::default();
    let next = transition.next(clock::now(), fresh_nonce)?;
    announce(&next);
    let Action::Send(requests) = next else {
        stepped.next = Some(next);
        return Ok(stepped);
    };
    let (mut sent, mut addressed) = (Vec::new(), Vec::new());
    for (name, request) in requests {
        if let Some(place) = handles.iter().position(|handle| *handle.name == name) {
            sent.push((place, matches!(request, Request::Adopt { .. })));
            addressed.push((handles[place].clone(), request));
        }
    }
    let answers = send_all(addressed).await;
    let is_taken = answers.contains(&Ok(Reply::Done));
    for (answer, (place, is_adoption)) in answers.into_iter().zip(sent) {
        stepped.is_adopted |= is_adoption && answer == Ok(Reply::Done);
        if let Err(error) = answer {
            transition.on_refusal(&handles[place].name);
            stepped.failed.push((NodeIndex::new(place as u16), error));
        }
    }
    if !is_taken {
        // Plan again without the failed nodes, so that they do not block the others.
        stepped.next = Some(transition.next(clock::now(), fresh_nonce)?);
    }
    Ok(stepped)
}

/// Logs the requests that members of `view` are about to receive.
pub(crate) fn log(view: &View, next: &Action) {
    let Action::Send(requests) = next else { return };
    for (name, request) in requests {
        let is_whole = |nonce| {
            view.index_of(name)
                .is_some_and(|node| same_lineage(nonce, view.nonce(node)))
        };
        match request {
            Request::Quarantine { nonce, .. } if is_whole(nonce) => events::whole(name),
            Request::Quarantine { .. } | Request::QuarantineWithView { .. } => {
                events::quarantined(name)
            }
            _ => events::behind(name, view.id()),
        }
    }
}

/// Logs a vote that has kept the members of `before`.
pub(crate) fn log_decided(before: &View, view: &View) {
    if view.is_automatic_change() != before.is_automatic_change()
        || view.topology() != before.topology()
    {
        // Every router logs a failover or an addition when it switches views.
    } else if view.nonces() == before.nonces() {
        events::epoch_renewed(view.id());
    } else if is_exclusion(view) {
        events::excluded(view.id());
    } else {
        events::readmitted(view.id());
    }
}

/// Returns true if a wait begins once a poll has found `view` on a majority (M2, P3).
pub(crate) fn begins_wait(view: &View) -> bool {
    is_exclusion(view) || view.is_automatic_change()
}

/// Returns the members of `before` that are not in `view`.
pub(crate) fn removed_members(before: &View, handles: &[NodeHandle], view: &View) -> Vec<Former> {
    let former = |handle: &NodeHandle| {
        let nonce = before.nonce(before.index_of(&handle.name)?);
        Some((handle.clone(), Arc::clone(nonce)))
    };
    let is_out = |handle: &&NodeHandle| view.index_of(&handle.name).is_none();
    handles.iter().filter(is_out).filter_map(former).collect()
}

/// Returns the requests that make former members redirect outdated clients to `view`.
pub(crate) fn referrals(view: &View, former: &[Former]) -> Vec<(NodeHandle, Request)> {
    let referral = |(handle, nonce): &Former| (handle.clone(), adopt_under(view, nonce));
    former.iter().map(referral).collect()
}

/// Gives a decided view to its members and to former ones. Nodes that it does not reach get it
/// from the next client that contacts them.
pub(crate) fn broadcast_view(view: &View, members: &[NodeHandle], former: &[Former]) {
    let members = members.iter().cloned().zip(0..);
    let adoptions = members.map(|(handle, index)| (handle, adopt(view, NodeIndex::new(index))));

    for (handle, request) in adoptions.chain(referrals(view, former)) {
        handle.node.submit(
            request,
            clock::now() + handle.node.step_timeout(),
            ReplyTo::nobody(),
        );
    }
}

/// Sends a decided view to its members, except those that serve it according to `snapshot`. They
/// would ignore it (N12), and the document grows with the cluster.
pub(crate) fn catch_up(view: &View, members: &[NodeHandle], snapshot: &ClusterSnapshot) {
    for (handle, index) in members.iter().zip(0..) {
        let status = snapshot.status(&handle.name);
        if status.is_none_or(|status| status.served() != Some(view.id())) {
            let request = adopt(view, NodeIndex::new(index));
            handle.node.submit(
                request,
                clock::now() + handle.node.step_timeout(),
                ReplyTo::nobody(),
            );
        }
    }
}
