//! Grace period scenarios: entries outlive their lease, so the key stays locked for a while after
//! the lease lapses.

use crate::engine::check::each_holds;
use crate::engine::properties::{Claim, Seen};
use crate::engine::scenario::Scenario;
use crate::scenarios::locking::BASE;

/// One owner, with extends and late requests.
pub(crate) const GRACE: Scenario = Scenario {
    name: "a grace after a lapse",
    max_ttl: 3,
    ttl: 1,
    grace: 1,
    attempts: [1, 2],
    extends: [1, 0],
    extend_ttls: &[1, 2],
    horizon: 4,
    late: 1,
    slow: 1,
    claims: Claim::GRACE,
    coverage: SEEN,
    ..BASE
};

/// A quorum of three.
pub(crate) const GRACE_OF_THREE: Scenario = Scenario {
    name: "a grace after a lapse, quorum of three",
    nodes: 3,
    replicas: 3,
    attempts: [1, 1],
    extends: [0, 0],
    horizon: 2,
    late: 0,
    slow: 0,
    coverage: &[Seen::Granted, Seen::Again, Seen::Contended, Seen::Lapsed],
    ..GRACE
};

const SEEN: &[Seen] = &[
    Seen::Granted,
    Seen::Again,
    Seen::Contended,
    Seen::Extended,
    Seen::Lapsed,
];

each_holds! {
    a_grace_breaks_no_claim: GRACE,
    a_grace_of_three_breaks_no_claim: GRACE_OF_THREE,
}
