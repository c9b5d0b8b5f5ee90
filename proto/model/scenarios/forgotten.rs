//! Scenarios in which a lost cluster is bootstrapped by processes with no knowledge of it. The wait
//! is shorter if the nodes can prove that they have lost no data.

use crate::engine::check::each_holds;
use crate::engine::cluster::Plan;
use crate::engine::properties::{Claim, Seen};
use crate::engine::scenario::{Change, Loss, Scenario, Source};
use crate::scenarios::locking::BASE;

/// The only node restarts without data.
pub(crate) const RESTARTED: Scenario = Scenario {
    name: "a forgotten cluster, restarted empty",
    attempts: [1, 2],
    horizon: 3,
    loss: Some(Loss::Wipe),
    losses: 1,
    starters: &[1],
    sources: &[Source::File(BASE.plan())],
    has_data_ages: true,
    claims: Claim::CHANGE,
    coverage: &[
        Seen::Granted,
        Seen::Again,
        Seen::Stale,
        Seen::Moved,
        Seen::Remembered,
    ],
    ..BASE
};

/// The only node is flushed.
pub(crate) const FLUSHED: Scenario = Scenario {
    name: "a forgotten cluster, flushed",
    loss: Some(Loss::Flush),
    coverage: &[Seen::Granted, Seen::Again, Seen::Stale, Seen::Moved],
    ..RESTARTED
};

/// A replica replaces the only node.
pub(crate) const PROMOTED: Scenario = Scenario {
    name: "a forgotten cluster, failed over",
    loss: Some(Loss::Promote),
    ..FLUSHED
};

/// The node is bootstrapped together with a non-member that has a longer uptime.
pub(crate) const APART: Scenario = Scenario {
    name: "a forgotten cluster, extended",
    spares: 1,
    sources: &[Source::File(Plan {
        nodes: (0, 2),
        ..BASE.plan()
    })],
    losable: &[0],
    ..RESTARTED
};

/// Two processes start the cluster, and it may be lost again in between.
pub(crate) const RIVAL_NEWCOMERS: Scenario = Scenario {
    name: "a forgotten cluster, two starters",
    max_ttl: 1,
    ttl: 1,
    horizon: 2,
    losses: 2,
    starters: &[1, 1],
    sources: &[Source::File(Plan {
        max_ttl: 1,
        ..BASE.plan()
    }); 2],
    coverage: &[
        Seen::Granted,
        Seen::Again,
        Seen::Moved,
        Seen::Remembered,
        Seen::Disturbed,
    ],
    ..RESTARTED
};

/// Former members are bootstrapped by a process whose configuration omits the key's owner. Existing
/// clients still reach the owner for a while.
pub(crate) const CONFIGURED: Scenario = Scenario {
    name: "a forgotten owner",
    nodes: 3,
    max_ttl: 1,
    ttl: 1,
    attempts: [1, 1],
    loss: None,
    sources: &[Source::File(Plan {
        nodes: (1, 3),
        max_ttl: 1,
        ..BASE.plan()
    })],
    // The operator quarantines the nodes, and does nothing else.
    change: Change::Force { wait: 99 },
    coverage: &[Seen::Granted, Seen::Again, Seen::Stale, Seen::Moved],
    ..RESTARTED
};

each_holds! {
    a_forgotten_cluster_restarted_breaks_no_claim: RESTARTED,
    a_forgotten_cluster_flushed_breaks_no_claim: FLUSHED,
    a_forgotten_cluster_failed_over_breaks_no_claim: PROMOTED,
    a_forgotten_cluster_extended_breaks_no_claim: APART,
    two_new_clients_break_no_claim: RIVAL_NEWCOMERS,
    #[ignore = "long: scripts/model.sh"]
    a_forgotten_owner_breaks_no_claim: CONFIGURED,
}
