//! Scenarios in which a holder ends its lease before the replies to an extend arrive.

use crate::engine::check::each_holds;
use crate::engine::properties::{Claim, Seen};
use crate::engine::scenario::Scenario;
use crate::scenarios::locking::EXTENDS;
use crate::scenarios::retained::RETAINED_EXTENDS;
use crate::scenarios::transferred::HANDED_EXTENDS;

/// Three replicas: the extend re-creates an entry after the release.
pub(crate) const MID_EXTEND: Scenario = Scenario {
    name: "released amid an extend",
    ends_mid_extend: true,
    attempts: [1, 0],
    extend_ttls: &[2],
    slow: 1,
    coverage: &[Seen::Healed, Seen::ReleasedAgain, Seen::Lapsed],
    ..EXTENDS
};

/// Like `MID_EXTEND`, with a contender.
const MID_EXTEND_CONTENDED: Scenario = Scenario {
    name: "released amid an extend, contended",
    attempts: [1, 1],
    horizon: 0,
    slow: 0,
    coverage: &[Seen::Again, Seen::Healed, Seen::ReleasedAgain],
    ..MID_EXTEND
};

/// The lease could have been retained.
const MID_EXTEND_RETAINED: Scenario = Scenario {
    name: "retained and ended amid an extend",
    ends_mid_extend: true,
    claims: Claim::ALL,
    coverage: &[Seen::Again, Seen::Reused, Seen::ReleasedAgain],
    ..RETAINED_EXTENDS
};

/// The lease is handed over.
const MID_EXTEND_HANDED: Scenario = Scenario {
    name: "handed over amid an extend",
    ends_mid_extend: true,
    attempts: [1, 1],
    ..HANDED_EXTENDS
};

each_holds! {
    a_release_during_an_extend_leaves_nothing: MID_EXTEND,
    a_release_during_an_extend_breaks_no_claim: MID_EXTEND_CONTENDED,
    a_retained_lease_ended_during_an_extend_breaks_no_claim: MID_EXTEND_RETAINED,
    a_lease_handed_over_during_an_extend_breaks_no_claim: MID_EXTEND_HANDED,
}
