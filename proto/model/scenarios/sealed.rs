//! Nodes that are sealed before they restart, and come back without a wait.
//!
//! A copy of a node's data is saved when it is sealed. From then on the node may restart at
//! any time, with the data that it has or with that copy, also when it has served since.

use ringlock_proto::membership::data_loss::OnDataLoss;

use crate::engine::check::each_holds;
use crate::engine::cluster::Plan;
use crate::engine::properties::{Claim, Seen};
use crate::engine::scenario::{Aim, Loss, Scenario};
use crate::scenarios::locking::BASE;

/// The owner of the key is sealed and restarts, twice: the second time it may load what was
/// saved before the first.
pub(crate) const SEALED: Scenario = Scenario {
    name: "owner sealed",
    nodes: 3,
    max_ttl: 1,
    ttl: 1,
    attempts: [1, 1],
    extends: [1, 0],
    horizon: 0,
    loss: Some(Loss::Planned),
    losses: 2,
    losable: &[0],
    coordinators: &[&[Aim::Keep]],
    ballots: &[2],
    prompt: &[0, 1, 2],
    claims: Claim::CHANGE,
    coverage: &[
        Seen::Granted,
        Seen::Contended,
        Seen::Readmitted,
        Seen::Moved,
        Seen::Extended,
        Seen::Carried,
    ],
    ..BASE
};

/// Like `SEALED`, but the node may adopt a view at any later time.
pub(crate) const SEALED_LATE: Scenario = Scenario {
    name: "owner sealed, late views",
    prompt: &[1, 2],
    ..SEALED
};

/// Two processes readmit the owner, and either may act on an outdated observation: also where
/// the node has loaded the same copy once more.
pub(crate) const SEALED_RIVALS: Scenario = Scenario {
    name: "owner sealed, two coordinators",
    extends: [0, 0],
    coordinators: &[&[Aim::Keep], &[Aim::Keep]],
    ballots: &[1, 1],
    is_eager: false,
    coverage: &[
        Seen::Granted,
        Seen::Readmitted,
        Seen::Moved,
        Seen::Overtaken,
    ],
    ..SEALED
};

/// The same with one restart and one client, which can be searched to its end.
const SEALED_RIVALS_ONCE: Scenario = Scenario {
    losses: 1,
    attempts: [1, 0],
    ..SEALED_RIVALS
};

/// One of three replicas.
pub(crate) const SEALED_OF_THREE: Scenario = Scenario {
    name: "replica sealed",
    replicas: 3,
    losses: 1,
    ballots: &[1],
    coverage: &[
        Seen::Granted,
        Seen::Readmitted,
        Seen::Moved,
        Seen::Extended,
        Seen::Carried,
    ],
    ..SEALED
};

/// The key's owner is sealed while it is leaving the cluster.
pub(crate) const SEALED_IN_CHANGE: Scenario = Scenario {
    name: "owner sealed in a change",
    spares: 1,
    joint: Some(Plan {
        nodes: (1, 4),
        replicas: 1,
        max_ttl: 1,
        view_lease: 1,
        on_data_loss: OnDataLoss::Wait,
    }),
    losses: 1,
    ballots: &[1],
    prompt: &[0, 1, 2, 3],
    coverage: &[
        Seen::Readmitted,
        Seen::GrantedJoint,
        Seen::Extended,
        Seen::Carried,
    ],
    ..SEALED
};

/// The node's clock jumps forward during the restart.
pub(crate) const STEPPED: Scenario = Scenario {
    name: "owner sealed, and its clock stepped",
    horizon: 1,
    loss: Some(Loss::Stepped),
    losses: 1,
    ballots: &[1],
    coverage: &[Seen::Granted, Seen::Readmitted, Seen::Moved],
    ..SEALED
};

each_holds! {
    a_sealed_owner_breaks_no_claim: SEALED,
    #[ignore = "long: scripts/model.sh"]
    a_sealed_owner_that_is_late_breaks_no_claim: SEALED_LATE,
    #[ignore = "long: scripts/model.sh"]
    a_sealed_replica_breaks_no_claim: SEALED_OF_THREE,
    #[ignore = "minutes: scripts/model.sh"]
    a_sealed_owner_that_two_readmit_breaks_no_claim: SEALED_RIVALS_ONCE,
    an_owner_that_is_sealed_in_a_change_breaks_no_claim: SEALED_IN_CHANGE,
    #[ignore = "long: scripts/model.sh"]
    a_stepped_clock_of_a_sealed_owner_breaks_no_claim: STEPPED,
}
