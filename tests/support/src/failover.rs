//! The failover records on a cluster's servers, read and changed without taking part in the cluster.

use std::sync::Arc;

use ringlock::unstable::node::redis::{RedisNode, RedisOptions};
use ringlock_proto::membership::failover::{MemberPoll, Move, Round};
use ringlock_proto::membership::view::View;
use ringlock_proto::node::message::{Reply, Request};
use ringlock_proto::node::timer_table::{TimerReport, TimerUpdate};

use crate::RedisServer;
use crate::node::{DEADLINE_MARGIN, ask, status};

/// Later than any timer is old.
const NOW: ringlock::Instant = ringlock::Instant::from_nanos(1 << 60);

/// Returns the moves that a new router would expect. The servers must answer, and be in the order of the view.
pub async fn pending_moves(view: &View, servers: &[RedisServer]) -> Vec<Move> {
    let (mut polls, mut reports) = (Vec::new(), Vec::new());
    for (index, server) in view.indices().zip(servers) {
        let status = status(&connect(server)).await;
        polls.push(MemberPoll::new(Ok(&status), view.nonce(index)));
        let report = update_timers(view, server, TimerUpdate::default()).await;
        reports.push((index, report));
    }
    let mut round = Round::new(Arc::new(view.clone()));
    round.begin(NOW, NOW, polls);
    round.finish(NOW, &reports).moves
}

/// Sends TIMERS, which changes nothing unless the server serves `view`.
pub async fn update_timers(view: &View, server: &RedisServer, update: TimerUpdate) -> TimerReport {
    let (view, update) = (view.id(), Box::new(update));
    match ask(
        &connect(server),
        Request::Timers { view, update },
        DEADLINE_MARGIN,
    )
    .await
    {
        Ok(Reply::Timers(report)) => *report,
        other => panic!("{other:?}"),
    }
}

fn connect(server: &RedisServer) -> RedisNode {
    RedisNode::new(&server.url(), RedisOptions::default()).expect("a valid URL")
}
