//! Scenarios in which a lease is handed over.

use crate::engine::check::each_holds;
use crate::engine::properties::{Claim, Seen};
use crate::engine::scenario::{Change, Scenario};
use crate::scenarios::changes::{B, CARRY, HANDOVER, OVERLAP};
use crate::scenarios::locking::BASE;

/// One owner: varies who adopts the lease, how often, and when.
pub(crate) const HANDED: Scenario = Scenario {
    name: "a lease handed over",
    hands: true,
    attempts: [2, 2],
    horizon: 3,
    late: 1,
    slow: 1,
    coverage: SEEN,
    ..BASE
};

/// A handover after an extend whose requests arrive late.
pub(crate) const HANDED_EXTENDS: Scenario = Scenario {
    name: "a lease extended and handed over",
    extends: [1, 1],
    attempts: [2, 1],
    ..HANDED
};

/// A quorum of three, whose counters differ.
pub(crate) const HANDED_OF_THREE: Scenario = Scenario {
    name: "a lease handed over, quorum of three",
    nodes: 3,
    replicas: 3,
    attempts: [2, 1],
    ttl: 1,
    horizon: 1,
    late: 0,
    slow: 0,
    counts: [0, 1, 0],
    ..HANDED
};

/// Like `HANDED_OF_THREE`, with an extend whose requests may arrive after the handover.
pub(crate) const HANDED_HEALS: Scenario = Scenario {
    name: "a lease of three extended and handed over",
    attempts: [1, 2],
    extends: [1, 0],
    extend_ttls: &[1],
    horizon: 2,
    late: 1,
    counts: [0; 3],
    coverage: &[
        Seen::Granted,
        Seen::Again,
        Seen::Extended,
        Seen::Healed,
        Seen::HandedOver,
        Seen::Adopted,
    ],
    ..HANDED_OF_THREE
};

/// A newer view spreads between handover and adoption.
pub(crate) const HANDED_VIEWS: Scenario = Scenario {
    name: "a lease handed over, two views at once",
    horizon: 2,
    late: 0,
    change: Change::Adopt,
    coverage: &[
        Seen::Granted,
        Seen::Stale,
        Seen::Moved,
        Seen::HandedOver,
        Seen::Adopted,
    ],
    ..HANDED
};

/// A newer view spreads between an adoption and the request that undoes it.
pub(crate) const RESTORED_VIEWS: Scenario = Scenario {
    name: "an adoption undone, two views at once",
    attempts: [1, 2],
    abandons: true,
    late: 1,
    ..HANDED_VIEWS
};

/// The owner changes between handover and adoption.
pub(crate) const HANDED_HANDOVER: Scenario = Scenario {
    name: "a lease handed over, owner change",
    hands: true,
    max_ttl: 2,
    ttl: 2,
    coverage: &[
        Seen::Granted,
        Seen::GrantedJoint,
        Seen::GrantedLast,
        Seen::HandedOver,
        Seen::Adopted,
    ],
    attempts: [1, 1],
    ..CARRY
};

/// In a joint view, a second adoption overtakes the requests that undo the first.
pub(crate) const ADOPTED_AGAIN: Scenario = Scenario {
    name: "an adoption repeated in a joint view",
    hands: true,
    abandons: true,
    late: 1,
    horizon: 0,
    joint: Some(B),
    coordinators: &[],
    claims: Claim::ADOPTION,
    coverage: &[Seen::GrantedJoint, Seen::Contended, Seen::Adopted],
    ..HANDOVER
};

/// The nodes that are in both groups of a joint view can grant an adoption by themselves.
pub(crate) const ADOPTED_IN_OVERLAP: Scenario = Scenario {
    name: "an adoption where groups overlap",
    hands: true,
    attempts: [1, 1],
    horizon: 0,
    slow: 0,
    claims: Claim::ADOPTION,
    coverage: &[Seen::GrantedJoint, Seen::Adopted],
    ..OVERLAP
};

const SEEN: &[Seen] = &[
    Seen::Granted,
    Seen::Again,
    Seen::Contended,
    Seen::HandedOver,
    Seen::Adopted,
];

each_holds! {
    a_lease_handed_over_breaks_no_claim: HANDED,
    a_lease_extended_and_handed_over_breaks_no_claim: HANDED_EXTENDS,
    a_lease_of_three_handed_over_breaks_no_claim: HANDED_OF_THREE,
    #[ignore = "minutes: scripts/model.sh"]
    a_lease_of_three_extended_and_handed_over_breaks_no_claim: HANDED_HEALS,
    a_lease_handed_over_under_two_views_breaks_no_claim: HANDED_VIEWS,
    an_adoption_undone_under_two_views_breaks_no_claim: RESTORED_VIEWS,
    an_adoption_repeated_in_a_joint_view_breaks_no_claim: ADOPTED_AGAIN,
    an_adoption_where_groups_overlap_breaks_no_claim: ADOPTED_IN_OVERLAP,
    #[ignore = "long: scripts/model.sh"]
    a_lease_handed_over_in_a_change_breaks_no_claim: HANDED_HANDOVER,
}
