//! Scenarios in which nodes execute an ACQUIRE as separate commands (*parts*).

use crate::engine::check::each_holds;
use crate::engine::properties::Seen;
use crate::engine::scenario::{Change, Scenario};
use crate::scenarios::changes::{HANDOVER, OWNER_WIPED};
use crate::scenarios::locking::BASE;

/// Two clients at one node, and requests that are lost between two parts.
pub(crate) const PARTS: Scenario = Scenario {
    name: "acquires in parts",
    attempts: [2, 1],
    drops: 1,
    late: 1,
    abandons: true,
    is_pipelined: true,
    ..BASE
};

/// A quorum of three.
pub(crate) const PARTS_OF_THREE: Scenario = Scenario {
    name: "acquires in parts at three nodes",
    nodes: 3,
    replicas: 3,
    attempts: [1, 1],
    horizon: 1,
    coverage: &[Seen::Granted, Seen::Contended],
    ..PARTS_ALONE
};

/// The owner adopts a newer view between any two parts, and its counters start
/// again.
pub(crate) const PARTS_VIEWS: Scenario = Scenario {
    name: "acquires in parts, two views at once",
    nodes: 3,
    attempts: [1, 1],
    horizon: 1,
    counts: [2, 0, 0],
    change: Change::Adopt,
    coverage: &[Seen::Granted, Seen::Contended, Seen::Stale, Seen::Moved],
    ..PARTS_ALONE
};

/// The owner is wiped between any two parts, and readmitted.
pub(crate) const PARTS_WIPED: Scenario = Scenario {
    name: "acquires in parts, owner wiped",
    is_pipelined: true,
    ..OWNER_WIPED
};

/// The owner changes between any two parts.
pub(crate) const PARTS_HANDOVER: Scenario = Scenario {
    name: "acquires in parts, owner change",
    attempts: [1, 1],
    is_pipelined: true,
    ..HANDOVER
};

const PARTS_ALONE: Scenario = Scenario {
    is_pipelined: true,
    ..BASE
};

each_holds! {
    acquires_in_parts_break_no_claim: PARTS,
    #[ignore = "long: scripts/model.sh"]
    acquires_in_parts_of_three_break_no_claim: PARTS_OF_THREE,
    #[ignore = "long: scripts/model.sh; the mutants of this scenario are not ignored"]
    acquires_in_parts_under_two_views_break_no_claim: PARTS_VIEWS,
    #[ignore = "minutes: scripts/model.sh"]
    acquires_in_parts_of_a_wiped_owner_break_no_claim: PARTS_WIPED,
    #[ignore = "long: scripts/model.sh"]
    acquires_in_parts_during_an_owner_change_break_no_claim: PARTS_HANDOVER,
}
