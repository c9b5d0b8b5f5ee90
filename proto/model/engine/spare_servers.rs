//! Servers that an unfinished change or first start has quarantined.

use std::time::Duration;

use ringlock_proto::membership::quarantine_record::{
    QuarantineRecord, is_for_new_cluster, is_joining, joining_nonce,
};
use ringlock_proto::node::lock_table::LockTable;
use ringlock_proto::node::message::{NodeStatus, Reply, Request};

use crate::engine::cluster::{ONE_NODE, Plan, earlier_view_of, home};
use crate::engine::cow::Shared;
use crate::engine::faults;
use crate::engine::scenario::{Loss, Mutant, at};
use crate::engine::world::{Explored, World};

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
