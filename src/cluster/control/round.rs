//! Sends the requests of a [`Round`], for a running router and for one that connects.

use std::sync::Arc;

use futures_util::future::join;
use ringlock_ring::NodeIndex;

use crate::clock;
use crate::cluster::control::snapshot::ClusterSnapshot;
use crate::cluster::control::{driver, timers};
use crate::cluster::registry::NodeRegistry;
use crate::proto::membership::failover::{Contact, MemberPoll, Outcome, Round};
use crate::proto::membership::topology::Node;
use crate::proto::time::Instant;

/// Runs a round on a poll of the members, whose statuses the transition has. `replied_at` returns when
/// the last request that a member has answered was sent.
pub(crate) async fn run(
    round: &mut Round,
    snapshot: &ClusterSnapshot,
    registry: &NodeRegistry,
    replied_at: impl Fn(NodeIndex) -> Instant,
) -> Outcome {
    let (view, mut polls) = (Arc::clone(round.transition.view()), Vec::new());
    for ((node, server), handle) in view.indices().zip(&snapshot.servers).zip(&snapshot.handles) {
        let (poll, member) = (
            MemberPoll::new(server.status.as_ref(), view.nonce(node)),
            view.member(node),
        );
        let may_return = poll.contact == Contact::Serving && view.out().contains(&member.name);
        polls.push(MemberPoll {
            replied_at: replied_at(node),
            is_suspected: handle.reply_time.is_missed(),
            was_clock_stepped: handle.node.was_clock_stepped(),
            has_moved: may_return
                && server.address != member.address
                && !accepts_writes_at_its_address(member, registry).await,
            ..poll
        });
    }
    let update = round.begin(snapshot.asked_at, clock::now(), polls);
    let ages = driver::read_quarantine_ages(&mut round.transition, &snapshot.handles);
    let (reports, ()) = join(timers::ask(&view, snapshot, update), ages).await;
    round.finish(clock::now(), &reports)
}

async fn accepts_writes_at_its_address(member: &Node, registry: &NodeRegistry) -> bool {
    match registry.at_new_address(&member.name, &member.address) {
        Ok(Some(recorded)) => recorded.node.accepts_writes().await == Ok(true),
        other => other.is_ok(),
    }
}
