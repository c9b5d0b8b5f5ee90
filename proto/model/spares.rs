//! Scenarios with a *spare*: a server that an unfinished change or first start has quarantined, and
//! that later gets a member's address or joins the cluster.

use std::time::Duration;

use ringlock_proto::membership::quarantine_record::{
    QuarantineRecord, is_for_new_cluster, is_joining, joining_nonce,
};
use ringlock_proto::node::lock_table::LockTable;
use ringlock_proto::node::message::{NodeStatus, Reply, Request};

use crate::changes::WHOLE;
use crate::cluster::{Plan, home};
use crate::cow::Shared;
use crate::deployments::{ONE_NODE, STALE_FILE};
use crate::faults;
use crate::interrupted_forces::OUTDATED_FORCE;
use crate::missed_changes::earlier_view_of;
use crate::properties::{Claim, Seen};
use crate::scenario::{Aim, Loss, Mutant, Scenario, Source, at};
use crate::scenarios::each_holds;
use crate::world::{Explored, World};

/// A spare that has been in quarantine for a while takes over the only node's address.
pub(crate) const QUARANTINED_SPARE: Scenario = Scenario {
    name: "a quarantined spare takes over",
    loss: Some(Loss::QuarantinedSpare),
    horizon: 4,
    ..STALE_FILE
};

/// A router may quarantine that spare as the member before the bootstrap begins.
pub(crate) const SPARE_WITH_ROUTER: Scenario = Scenario {
    name: "a router finds a spare first",
    coordinators: &[&[Aim::Keep]],
    ballots: &[0],
    starters: &[1],
    sources: &[Source::Memory],
    ..QUARANTINED_SPARE
};

/// The cluster has grown from one node to three since the spare stored its view. The spare replaces
/// that node, and a file still lists no other.
pub(crate) const OUTDATED_SPARE: Scenario = Scenario {
    name: "a spare with an outdated view",
    loss: Some(Loss::OutdatedSpare),
    losable: &[0],
    hidden_from_starters: &[],
    sources: &[Source::File(ONE_NODE)],
    coverage: &[Seen::Disturbed],
    ..OUTDATED_FORCE
};

/// A change adds a server that waits for another cluster's first start and refuses a new quarantine.
pub(crate) const REFUSING_SPARE: Scenario = Scenario {
    name: "a joining spare refuses its quarantine",
    has_refusing_spares: true,
    attempts: [1, 0],
    claims: &[Claim::NoSharedServer],
    coverage: &[Seen::Granted],
    ..WHOLE
};

/// Returns a server that another cluster has quarantined for its first start.
pub(crate) fn awaiting_first_start() -> LockTable {
    quarantined_by(&Request::Quarantine {
        expected_nonce: None,
        expected_view: None,
        nonce: "nonce-spare-new".into(),
    })
}

fn quarantined_by(request: &Request) -> LockTable {
    let mut table = LockTable::new("run-spare");
    assert_eq!(table.apply(at(0), request), Reply::Done);
    table
}

/// Checks [`Claim::NoSharedServer`].
pub(crate) fn shares_no_server(_: &Explored, world: &World) -> bool {
    world.decided.iter().all(|view| {
        view.indices()
            .all(|node| !is_for_new_cluster(&faults::status(&world.nodes[home(view, node)])))
    })
}

impl Explored {
    /// Returns a spare for the node at `home`. It has been in quarantine from the start.
    pub(crate) fn spare(&self, home: usize) -> Shared<LockTable> {
        let view = match self.scenario.loss {
            Some(Loss::OutdatedSpare) => &earlier_view_of(Plan {
                nodes: (home, home + 1),
                ..ONE_NODE
            }),
            _ => &*self.first,
        };
        let request = Request::QuarantineWithView {
            expected_nonce: None,
            expected_view: None,
            nonce: joining_nonce("nonce-spare", view.id().epoch),
            epoch: view.id().epoch,
            document: view.document().clone(),
        };
        Shared::new(quarantined_by(&request))
    }

    /// Whether the scenario's mutant keeps coordinators from acting on a server with `status`.
    pub(crate) fn leaves_spare_alone(&self, status: &NodeStatus) -> bool {
        self.scenario.is(Mutant::SpareViewKept) && is_joining(status)
    }

    /// Hides from a coordinator that the server waits for a first start, if the scenario's mutant does.
    pub(crate) fn disguise_first_start(&self, status: &mut NodeStatus) {
        if self.scenario.is(Mutant::EarlierNonceJoins) && is_for_new_cluster(status) {
            status.nonce = Some("unmarked".into());
        }
    }

    /// Hides from a starter that the server was a spare, if the scenario's mutant does.
    pub(crate) fn disguise_spare(&self, status: &mut NodeStatus) {
        if self.scenario.is(Mutant::SpareQuarantineCounts) && is_joining(status) {
            status.nonce = Some("unmarked".into());
        }
        if self.scenario.is(Mutant::SpareRecordCounts)
            && let Some(mut record) = QuarantineRecord::from_status(status)
            && record.skipped.is_none()
        {
            record.skipped = Some(Duration::ZERO);
            status.nonce = Some(record.to_nonce("unmarked"));
        }
    }
}

each_holds! {
    a_quarantined_spare_breaks_no_claim: QUARANTINED_SPARE,
    a_spare_that_a_router_finds_breaks_no_claim: SPARE_WITH_ROUTER,
    an_outdated_spare_breaks_no_claim: OUTDATED_SPARE,
    a_refusing_spare_breaks_no_claim: REFUSING_SPARE,
}
