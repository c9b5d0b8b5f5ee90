//! Scenarios in which a process retains a lease between callers.

use crate::engine::check::each_holds;
use crate::engine::properties::{Claim, Seen};
use crate::engine::scenario::{Change, Scenario};
use crate::scenarios::locking::BASE;

/// One owner: whatever callers of either process do, and recalls that arrive at any
/// time, any number of times, or never.
pub(crate) const RETAINED: Scenario = Scenario {
    name: "leases retained",
    horizon: 4,
    late: 1,
    coverage: &[
        Seen::Granted,
        Seen::Again,
        Seen::Contended,
        Seen::Reused,
        Seen::Recalled,
        Seen::RecalledInUse,
        Seen::Lapsed,
    ],
    ..KEPT
};

/// A process that sleeps past the end of its idle lease.
pub(crate) const RETAINED_ASLEEP: Scenario = Scenario {
    name: "leases retained by a sleeping process",
    attempts: [1, 1],
    horizon: 4,
    sleeps: true,
    claims: Claim::ALL,
    coverage: &[Seen::Granted, Seen::Again, Seen::Contended, Seen::Reused],
    ..KEPT
};

/// With extends.
pub(crate) const RETAINED_EXTENDS: Scenario = Scenario {
    name: "leases retained and extended",
    attempts: [1, 1],
    extends: [1, 0],
    extend_ttls: &[3],
    horizon: 5,
    coverage: &[Seen::Granted, Seen::Again, Seen::Reused, Seen::Extended],
    ..KEPT
};

/// The owner of the lease dies, with or without a caller that holds it.
pub(crate) const RETAINED_DIES: Scenario = Scenario {
    name: "leases retained, their process dies",
    attempts: [1, 2],
    horizon: 4,
    drops: 1,
    late: 1,
    dies: true,
    coverage: &[Seen::Granted, Seen::Again, Seen::Reused, Seen::Died],
    ..KEPT
};

/// A quorum of three, whose counters differ.
pub(crate) const RETAINED_OF_THREE: Scenario = Scenario {
    name: "leases retained, quorum of three",
    nodes: 3,
    replicas: 3,
    attempts: [1, 1],
    fences: 2,
    horizon: 1,
    counts: [0, 1, 0],
    coverage: &[
        Seen::Granted,
        Seen::Again,
        Seen::Contended,
        Seen::WroteBack,
        Seen::Reused,
    ],
    ..KEPT
};

/// Callers of one process write and then read, while the other process reads.
pub(crate) const RETAINED_READ: Scenario = Scenario {
    name: "leases retained and read",
    reads: [false, true],
    attempts: [1, 2],
    extends: [2, 0],
    horizon: 4,
    late: 1,
    downgrades: true,
    coverage: &[
        Seen::Granted,
        Seen::Again,
        Seen::Contended,
        Seen::Reused,
        Seen::Recalled,
        Seen::Downgraded,
        Seen::ReadTogether,
    ],
    ..KEPT
};

/// A newer view spreads.
pub(crate) const RETAINED_VIEWS: Scenario = Scenario {
    name: "leases retained, two views at once",
    attempts: [1, 2],
    horizon: 2,
    change: Change::Adopt,
    coverage: &[
        Seen::Granted,
        Seen::Again,
        Seen::Stale,
        Seen::Moved,
        Seen::Reused,
    ],
    ..KEPT
};

const KEPT: Scenario = Scenario {
    max_ttl: 3,
    ttl: 1,
    retain: 2,
    fences: 3,
    claims: Claim::RETAINED,
    ..BASE
};

each_holds! {
    retained_leases_break_no_claim: RETAINED,
    a_process_asleep_with_its_leases_breaks_no_claim: RETAINED_ASLEEP,
    retained_leases_that_are_extended_break_no_claim: RETAINED_EXTENDS,
    a_process_that_dies_with_its_leases_breaks_no_claim: RETAINED_DIES,
    #[ignore = "long: scripts/model.sh; the mutants of this scenario are not ignored"]
    retained_leases_that_are_read_break_no_claim: RETAINED_READ,
    retained_leases_of_three_break_no_claim: RETAINED_OF_THREE,
    retained_leases_under_two_views_break_no_claim: RETAINED_VIEWS,
}
