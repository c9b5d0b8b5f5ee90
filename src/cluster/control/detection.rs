//! Gives a poll of the members, and their timers, to the rules of automatic failover.

use std::sync::Arc;

use ringlock_ring::NodeIndex;

use crate::clock;
use crate::cluster::control::snapshot::ClusterSnapshot;
use crate::cluster::control::timers;
use crate::proto::membership::failover::{Detector, MemberPoll};
use crate::proto::membership::view::View;
use crate::proto::node::timer_table::TimerUpdate;

/// Classifies each member's answer to STATUS.
pub(crate) fn member_polls(view: &View, snapshot: &ClusterSnapshot) -> Vec<MemberPoll> {
    let answers = view.indices().zip(&snapshot.servers);
    answers
        .map(|(node, it)| MemberPoll::new(it.status.as_ref(), view.nonce(node)))
        .collect()
}

/// Returns true if the rules have something to decide. A healthy cluster gets no further request.
pub(crate) fn needs_timers(view: &View, snapshot: &ClusterSnapshot, polls: &[MemberPoll]) -> bool {
    let mut members = snapshot.handles.iter().zip(polls);
    members.any(|(it, poll)| poll.needs_timers(view, &it.name, it.reply_time.is_missed()))
}

/// Records `polls`, together with the timers and the refusals of writes if the rules need them.
pub(crate) async fn observe(
    detector: &mut Detector,
    view: &Arc<View>,
    snapshot: &ClusterSnapshot,
    polls: &mut [MemberPoll],
) {
    if needs_timers(view, snapshot, polls) {
        let reports = timers::ask(view, snapshot, TimerUpdate::default(), |_| true).await;
        for (node, _) in reports.0.iter().filter(|(_, it)| !it.accepts_writes) {
            polls[node.get()].refuse_writes();
        }
        if let Some(timers) = reports.agreed(view) {
            detector.on_timers(clock::now(), timers);
        }
    }
    detector.on_poll(view, snapshot.asked_at, polls);
}

/// Stores what the rules want other processes to know.
pub(crate) async fn update_record(
    detector: &mut Detector,
    view: &View,
    snapshot: &ClusterSnapshot,
) {
    if let Some(update) = detector.timer_update(clock::now()) {
        let serves = |node: NodeIndex| snapshot.servers[node.get()].served().is_some();
        if let Some(timers) = timers::ask(view, snapshot, update, serves)
            .await
            .agreed(view)
        {
            detector.on_timers(clock::now(), timers);
        }
    }
}
