//! Scenarios in which a member or a configuration file has missed a membership change.

use crate::engine::check::each_holds;
use crate::engine::cluster::{ONE_NODE, Plan};
use crate::engine::properties::{Claim, Seen};
use crate::engine::scenario::{Aim, Loss, Scenario, Source};
use crate::scenarios::deployments::{
    ONE_URL_ALONE, REPLACED_AND_FORGOTTEN, RETIRED_URL, STALE_FILE_ALONE,
};
use crate::scenarios::losses::LOST_AFTER_CHANGE;

/// The cluster moves from three nodes to a fourth while the third is cut off. The first two restart
/// empty, and a process lists the third and the fourth, but cannot reach the fourth.
pub(crate) const MISSED_CHANGE: Scenario = Scenario {
    name: "a member missed a change",
    hidden: &[2],
    hidden_from_starters: &[3],
    sources: &[Source::File(Plan {
        nodes: (2, 4),
        ..LOST_AFTER_CHANGE.plan()
    })],
    coverage: &[Seen::Refused],
    ..LOST_AFTER_CHANGE
};

/// After the same change, the second node restarts with its data, and an operator abandons the first.
pub(crate) const FORCED_AFTER_MISSED_CHANGE: Scenario = Scenario {
    name: "force after a missed change",
    loss: Some(Loss::Restart),
    losses: 1,
    losable: &[1],
    sources: &[Source::ForceByCommand(Plan {
        nodes: (1, 3),
        ..LOST_AFTER_CHANGE.plan()
    })],
    ..MISSED_CHANGE
};

/// A change begins to add a retired server again, and a file still names only that server.
pub(crate) const REJOINING: Scenario = Scenario {
    name: "the file of a rejoining server",
    loss: None,
    losses: 0,
    coordinators: &[&[Aim::Reach(
        RETIRED_URL.plan(),
        Plan {
            nodes: (0, 2),
            ..RETIRED_URL.plan()
        },
    )]],
    ballots: &[0],
    sources: &[Source::File(Plan {
        nodes: (1, 2),
        ..RETIRED_URL.plan()
    })],
    claims: &[Claim::Exclusion, Claim::OneCluster],
    ..RETIRED_URL
};

/// A process with an outdated file reads the view, and the server restarts empty during its connect.
pub(crate) const LOST_DURING_CONNECT: Scenario = Scenario {
    name: "the view is lost during a connect",
    loss: Some(Loss::Wipe),
    sources: &[Source::FileAfterReading(ONE_NODE)],
    ..STALE_FILE_ALONE
};

/// After that loss, a retired node refers the process to a view from before a bootstrap.
pub(crate) const REFERRED_DURING_CONNECT: Scenario = Scenario {
    name: "an old referral during a connect",
    joint: Some(Plan {
        view_lease: 2,
        ..STALE_FILE_ALONE.plan()
    }),
    horizon: 5,
    sources: &[Source::ReferredAfterReading(ONE_NODE)],
    claims: &[Claim::Exclusion],
    coverage: &[Seen::Granted, Seen::Moved],
    ..LOST_DURING_CONNECT
};

/// Like `LOST_DURING_CONNECT`, but the server loads a snapshot from before the epoch decreased.
pub(crate) const SNAPSHOT_DURING_CONNECT: Scenario = Scenario {
    name: "an earlier cluster during a connect",
    loss: Some(Loss::EarlierCluster),
    ..LOST_DURING_CONNECT
};

/// A retired server restarts with its data, and a coordinator still takes it for the only member.
pub(crate) const OUTDATED_COORDINATOR: Scenario = Scenario {
    name: "an outdated coordinator, a retired node",
    joint: Some(Plan {
        view_lease: 2,
        ..ONE_NODE
    }),
    attempts: [0, 0],
    horizon: 3,
    losable: &[1],
    coordinators: &[&[Aim::KeepRetired]],
    ballots: &[0],
    claims: &[Claim::OneCluster],
    coverage: &[],
    ..RETIRED_URL
};

/// A former member has been in quarantine from the start. The current member restarts empty, and a
/// process restarts the former one's view.
pub(crate) const OUTDATED_QUARANTINE: Scenario = Scenario {
    name: "an old quarantine, an outdated view",
    has_retired: false,
    is_prepared: true,
    loss: Some(Loss::Wipe),
    losable: &[0],
    sources: &[Source::OutdatedView(Plan {
        nodes: (1, 2),
        ..ONE_NODE
    })],
    claims: &[Claim::Exclusion],
    coverage: &[Seen::Granted, Seen::TakenOver, Seen::Moved],
    ..RETIRED_URL
};

/// The cluster has shrunk from three nodes to one, and all are empty. One process restarts the view
/// from before the change, while a router restarts the current one.
pub(crate) const OUTDATED_RIVAL: Scenario = Scenario {
    name: "rival starts of an old and a new view",
    spares: 2,
    loss: Some(Loss::Wipe),
    losses: 3,
    loss_tick: Some(0),
    losable: &[0, 1, 2],
    coordinators: &[],
    ballots: &[],
    starters: &[1, 1],
    sources: &[
        Source::Memory,
        Source::OutdatedView(Plan {
            nodes: (0, 3),
            ..ONE_NODE
        }),
    ],
    coverage: &[Seen::TakenOver],
    ..OUTDATED_COORDINATOR
};

/// The cluster has grown from one node to three. The owner is replaced, the others restart empty, and
/// a process restarts the view from before the change.
pub(crate) const OUTDATED_SINGLE_NODE: Scenario = Scenario {
    name: "replaced owner, an old view of one node",
    sources: &[Source::OutdatedView(Plan {
        nodes: (2, 3),
        ..REPLACED_AND_FORGOTTEN.plan()
    })],
    ..REPLACED_AND_FORGOTTEN
};

const THIRD_NODE: Plan = Plan {
    nodes: (2, 3),
    ..ONE_NODE
};

/// An operator continues with an empty node, and a job's file already names only that node. The
/// holder got its lease from an abandoned node.
pub(crate) const FORCED_WITHOUT_VIEW: Scenario = Scenario {
    name: "force on an empty node",
    replicas: 1,
    horizon: 3,
    loss: Some(Loss::Wipe),
    loss_tick: Some(0),
    losable: &[2],
    has_data_ages: true,
    starters: &[1, 1],
    sources: &[
        Source::ForceWithoutView(THIRD_NODE),
        Source::File(THIRD_NODE),
    ],
    claims: &[Claim::Exclusion],
    coverage: &[Seen::Granted, Seen::Moved],
    ..ONE_URL_ALONE
};

each_holds! {
    a_referral_during_a_connect_breaks_no_claim: REFERRED_DURING_CONNECT,
    a_snapshot_during_a_connect_breaks_no_claim: SNAPSHOT_DURING_CONNECT,
    a_force_on_an_empty_node_breaks_no_claim: FORCED_WITHOUT_VIEW,
    a_loss_during_a_connect_breaks_no_claim: LOST_DURING_CONNECT,
    an_outdated_coordinator_breaks_no_claim: OUTDATED_COORDINATOR,
    an_outdated_quarantine_breaks_no_claim: OUTDATED_QUARANTINE,
    an_outdated_rival_breaks_no_claim: OUTDATED_RIVAL,
    an_outdated_single_node_breaks_no_claim: OUTDATED_SINGLE_NODE,
    a_rejoining_server_breaks_no_claim: REJOINING,
    a_missed_change_breaks_no_claim: MISSED_CHANGE,
    a_force_after_a_missed_change_breaks_no_claim: FORCED_AFTER_MISSED_CHANGE,
}
