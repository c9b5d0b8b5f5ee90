//! A router checks the address of its only node at the default settings (C16), for every sequence of
//! results and every time at which a new process begins to use the successor.

use std::time::Duration;

use ringlock_proto::membership::address_check::{
    AddressAction, AddressHistory, Reached, check_interval, is_former_primary,
};
use ringlock_proto::membership::quarantine_record::{QuarantineRecord, Requirements};
use ringlock_proto::membership::view::View;
use ringlock_proto::node::message::NodeStatus;

use crate::engine::cluster::ONE_NODE;
use crate::engine::cluster::earlier_view_of;
use crate::engine::cluster::{Plan, name};
use crate::engine::scenario::span;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mutant {
    /// A successor that is in use needs the same confirmations as an unused one.
    UseIgnored,
    /// One check that finds an unused successor is enough.
    NoConfirmation,
    /// A failed check counts as a failover.
    FailureLeaves,
    /// A former primary that serves again is ignored.
    FailbackUnchecked,
    /// Every server with an earlier view is taken for the former primary.
    AnyEarlierViewStopped,
}

pub(crate) const DEFAULTS: Plan = Plan {
    max_ttl: 30,
    view_lease: 10,
    ..ONE_NODE
};
const TTL: Duration = Duration::from_secs(10);

/// How long checks may fail, or lead to the old primary, after the successor's wait has begun.
const LOOKUP_DELAY: Duration = Duration::from_secs(15);

/// The number of checks whose results vary.
const CHECKS: u32 = 7;

/// Returns true if the router stays while the address flaps and the successor is unused, and its last
/// lease ends within the successor's wait.
fn holds(mutant: Option<Mutant>, plan: Plan) -> bool {
    let view = earlier_view_of(plan);
    let promoted = NodeStatus {
        serving: Some(view.id()),
        nonce: Some("old".into()),
        stamped: Some("run-1".into()),
        incarnation: "run-2".into(),
    };
    let record = QuarantineRecord::new(name(0), Requirements::from_view(&view));
    let used = NodeStatus {
        serving: None,
        nonce: Some(record.to_nonce("new")),
        stamped: Some("run-2".into()),
        ..promoted.clone()
    };
    let leaves_at = |results: u32, used_at: Duration| {
        let mut history = AddressHistory::default();
        let mut times = (0..2 * CHECKS).map(|index| (index, check_interval(&view) * index));
        times.find_map(|(index, now)| {
            let reached = match results / 3_u32.pow(index) % 3 {
                0 if now <= used_at + LOOKUP_DELAY => Reached::Same,
                1 if now <= used_at + LOOKUP_DELAY => Reached::Nothing,
                _ if now < used_at || mutant == Some(Mutant::UseIgnored) => {
                    Reached::Other(promoted.clone())
                }
                _ => Reached::Other(used.clone()),
            };
            let leaves = match history.record(&view, reached.clone()) {
                AddressAction::Leave => true,
                AddressAction::Confirm => mutant == Some(Mutant::NoConfirmation),
                AddressAction::Stay | AddressAction::StopOther => {
                    mutant == Some(Mutant::FailureLeaves) && matches!(reached, Reached::Nothing)
                }
            };
            leaves.then_some(now)
        })
    };
    let is_timely = |results, used_at| {
        leaves_at(results, used_at)
            .is_some_and(|at| used_at <= at && at + TTL <= used_at + view.max_ttl())
    };
    (0..3_u32.pow(CHECKS)).all(|results| (0..20).all(|second| is_timely(results, span(second))))
}

/// The first of three nodes has a new server. Returns true if the router stops that node's former
/// primary and nothing else, whichever address leads to whichever server of the earlier view.
fn stops_only_the_former_primary(mutant: Option<Mutant>, plan: Plan) -> bool {
    let topology = Plan {
        nodes: (0, 3),
        ..plan
    }
    .topology();
    let mut nonces = (0..3)
        .map(|it| (name(it).into(), name(it).into()))
        .collect();
    let earlier = View::stable(1, topology, &nonces).unwrap();
    nonces.insert(name(0).into(), "successor".into());
    let view = View::stable(earlier.id().epoch + 2, earlier.topology().clone(), &nonces).unwrap();
    let mut pairs = view
        .indices()
        .flat_map(|node| earlier.indices().map(move |server| (node, server)));
    pairs.all(|(node, server)| {
        let status = NodeStatus {
            serving: Some(earlier.id()),
            nonce: Some(earlier.nonce(server).clone()),
            stamped: Some("run".into()),
            incarnation: "run".into(),
        };
        let action = AddressHistory::default().record(&view, Reached::Other(status.clone()));
        let is_stopped = action == AddressAction::StopOther
            && mutant != Some(Mutant::FailbackUnchecked)
            && (is_former_primary(&view, node, &earlier, &status)
                || mutant == Some(Mutant::AnyEarlierViewStopped));
        is_stopped == (node == server && node.get() == 0)
    })
}

pub(crate) fn is_caught(mutant: Mutant, plan: Plan) {
    assert!(!(holds(Some(mutant), plan) && stops_only_the_former_primary(Some(mutant), plan)));
}

#[test]
fn a_router_stops_a_former_primary_that_serves_again() {
    assert!(stops_only_the_former_primary(None, DEFAULTS));
}

#[test]
fn a_router_leaves_the_old_primary_in_time_and_not_for_a_flapping_name() {
    assert!(holds(None, DEFAULTS));
}
