//! Scenarios in which most members lose their data, and in which every claim must hold.

use ringlock_proto::membership::data_loss::OnDataLoss;

use crate::engine::check::each_holds;
use crate::engine::cluster::Plan;
use crate::engine::properties::{Claim, Seen};
use crate::engine::scenario::{Aim, Loss, Scenario, Source};
use crate::scenarios::locking::BASE;

/// The owner and another of three are lost, one after the other; the third
/// keeps its data.
pub(crate) const OWNER_LOST: Scenario = Scenario {
    name: "majority lost, with the owner",
    nodes: 3,
    max_ttl: 1,
    ttl: 1,
    attempts: [1, 1],
    horizon: 2,
    loss: Some(Loss::Wipe),
    losses: 2,
    losable: &[0, 1],
    starters: &[1],
    claims: Claim::CHANGE,
    coverage: &[Seen::Granted, Seen::Again, Seen::Stale, Seen::Moved],
    ..BASE
};

/// Like `OWNER_LOST`, with longer leases and an extend.
pub(crate) const OWNER_LOST_EXTENDS: Scenario = Scenario {
    name: "majority lost, extends",
    max_ttl: 2,
    ttl: 2,
    extends: [1, 0],
    horizon: 3,
    ..OWNER_LOST
};

/// The owner keeps its data, and its lease.
pub(crate) const OWNER_LEFT: Scenario = Scenario {
    name: "majority lost, without the owner",
    extends: [1, 0],
    losable: &[1, 2],
    coverage: &[
        Seen::Granted,
        Seen::Again,
        Seen::Contended,
        Seen::Stale,
        Seen::Moved,
    ],
    ..OWNER_LOST
};

/// All nodes, including quarantined ones, are lost in turn, faster than any is readmitted. A client
/// retries its attempt.
pub(crate) const ROLLING: Scenario = Scenario {
    name: "rolling loss",
    losses: 3,
    losable: &[0, 1, 2],
    starters: &[2],
    coverage: &[
        Seen::Granted,
        Seen::Again,
        Seen::Moved,
        Seen::Disturbed,
        Seen::TakenOver,
    ],
    ..OWNER_LOST
};

/// One of two members is quarantined while the owner, the other one, continues to serve until it
/// is lost as well: the owner's wait is shorter than the other's.
pub(crate) const OWNER_LAST: Scenario = Scenario {
    name: "rolling loss, the owner last",
    nodes: 2,
    horizon: 3,
    prompt: &[0, 1],
    coverage: &[Seen::Granted, Seen::Again, Seen::Moved],
    ..OWNER_LOST
};

/// Two of three replicas are lost.
pub(crate) const REPLICAS_LOST: Scenario = Scenario {
    name: "majority of the replicas lost",
    replicas: 3,
    losable: &[0, 1],
    ..OWNER_LOST
};

/// Two processes bootstrap the cluster concurrently. With clients, three nodes have too many states.
pub(crate) const RIVAL_STARTS: Scenario = Scenario {
    name: "majority lost, two starters",
    nodes: 2,
    losses: 1,
    starters: &[1, 1],
    coverage: &[
        Seen::Granted,
        Seen::Again,
        Seen::Moved,
        Seen::Disturbed,
        Seen::TakenOver,
    ],
    ..OWNER_LOST
};

/// Like `RIVAL_STARTS`, with three nodes and no clients: at most one view per epoch is ever served.
pub(crate) const RIVAL_VIEWS: Scenario = Scenario {
    name: "two starters, one view",
    attempts: [0, 0],
    starters: &[2, 1],
    claims: Claim::VOTES,
    coverage: &[Seen::Disturbed, Seen::TakenOver],
    ..OWNER_LOST
};

/// One process bootstraps the cluster while another readmits lost nodes by vote. At most one view
/// per epoch is ever served. Clients would make the state space too large to exhaust, so there are
/// none.
pub(crate) const START_OR_VOTE: Scenario = Scenario {
    name: "majority lost, or readmitted",
    attempts: [0, 0],
    coordinators: &[&[Aim::Keep]],
    ballots: &[1],
    claims: Claim::VOTES,
    coverage: &[Seen::Disturbed, Seen::Readmitted],
    ..OWNER_LOST
};

/// The cluster can reach a stable state after any loss at any point.
pub(crate) const NEVER_STUCK: Scenario = Scenario {
    name: "rolling loss, at rest again",
    attempts: [0, 0],
    losses: 3,
    losable: &[0, 1, 2],
    coordinators: &[&[Aim::Keep]],
    ballots: &[1],
    starters: &[1],
    claims: Claim::VOTES,
    coverage: &[Seen::Disturbed, Seen::Readmitted],
    ..OWNER_LOST
};

const ONLY_NODE_1: Plan = Plan {
    nodes: (1, 2),
    replicas: 1,
    max_ttl: 1,
    view_lease: 1,
    on_data_loss: OnDataLoss::Wait,
};

/// The only old node is lost while another takes its place. The end of the change may have been
/// decided, and reach the new node at any time.
pub(crate) const LOST_IN_CHANGE: Scenario = Scenario {
    name: "majority lost in a change",
    nodes: 1,
    spares: 1,
    joint: Some(ONLY_NODE_1),
    attempts: [0, 0],
    horizon: 3,
    losses: 1,
    losable: &[0],
    coordinators: &[&[Aim::Reach(ONLY_NODE_0, ONLY_NODE_1)]],
    ballots: &[1],
    sources: &[Source::Urls(Plan {
        nodes: (0, 2),
        ..ONLY_NODE_1
    })],
    claims: &[Claim::OneDocument, Claim::OneCluster],
    coverage: &[Seen::Disturbed],
    ..OWNER_LOST
};

const ONLY_NODE_0: Plan = Plan {
    nodes: (0, 1),
    ..ONLY_NODE_1
};

const THREE_NODES: Plan = Plan {
    nodes: (0, 3),
    ..ONLY_NODE_1
};

const ONLY_NODE_3: Plan = Plan {
    nodes: (3, 4),
    ..ONLY_NODE_1
};

/// Two of three old nodes are lost when the cluster may have moved to a fourth. The third has
/// accepted the change, and may never have served it.
pub(crate) const LOST_AFTER_CHANGE: Scenario = Scenario {
    name: "majority lost after a change",
    spares: 1,
    attempts: [0, 0],
    horizon: 4,
    loss_tick: Some(2),
    coordinators: &[&[Aim::Reach(THREE_NODES, ONLY_NODE_3)]],
    ballots: &[2],
    is_prepared: true,
    prompt: &[0, 1, 3],
    sources: &[Source::Urls(THREE_NODES)],
    claims: &[Claim::OneDocument, Claim::OneCluster],
    coverage: &[Seen::Disturbed],
    ..OWNER_LOST
};

/// An operator abandons two of three nodes. They return empty, and a router bootstraps all three.
pub(crate) const FORCE_OR_RESTART: Scenario = Scenario {
    name: "force, while the nodes return empty",
    attempts: [0, 0],
    horizon: 4,
    loss_tick: Some(0),
    starters: &[1, 1],
    sources: &[
        Source::Memory,
        Source::Force(Plan {
            nodes: (2, 3),
            ..ONLY_NODE_1
        }),
    ],
    claims: &[Claim::OneDocument, Claim::OneCluster],
    coverage: &[Seen::Disturbed, Seen::TakenOver],
    ..OWNER_LOST
};

each_holds! {
    a_force_and_a_restart_leave_one_cluster: FORCE_OR_RESTART,
    a_majority_lost_in_a_change_breaks_no_claim: LOST_IN_CHANGE,
    #[ignore = "long: scripts/model.sh; the mutants of this scenario are not ignored"]
    a_majority_lost_after_a_change_breaks_no_claim: LOST_AFTER_CHANGE,
    a_majority_with_the_owner_lost_breaks_no_claim: OWNER_LOST,
    #[ignore = "minutes: scripts/model.sh"]
    a_majority_lost_under_extends_breaks_no_claim: OWNER_LOST_EXTENDS,
    #[ignore = "long: scripts/model.sh; the mutants of this scenario are not ignored"]
    a_majority_without_the_owner_lost_breaks_no_claim: OWNER_LEFT,
    #[ignore = "minutes: scripts/model.sh"]
    a_rolling_loss_breaks_no_claim: ROLLING,
    #[ignore = "minutes: scripts/model.sh"]
    a_rolling_loss_with_the_owner_last_breaks_no_claim: OWNER_LAST,
    most_replicas_lost_break_no_claim: REPLICAS_LOST,
    #[ignore = "long: scripts/model.sh; the mutants of this scenario are not ignored"]
    two_starters_break_no_claim: RIVAL_STARTS,
    two_starters_serve_one_view: RIVAL_VIEWS,
    a_start_during_a_vote_breaks_no_claim: START_OR_VOTE,
    #[ignore = "long: scripts/model.sh; the mutants of this scenario are not ignored"]
    a_rolling_loss_leaves_nothing_stuck: NEVER_STUCK,
}
