//! Scenarios in which a bootstrap could lower the epoch, or has lowered it.
//!
//! Where a view from before that reappears, the first view is that of the recreated cluster.

use crate::engine::check::each_holds;
use crate::engine::cluster::{ONE_NODE, Plan};
use crate::engine::properties::{Claim, Seen};
use crate::engine::scenario::{Aim, Loss, Mutant, Scenario, Source};
use crate::scenarios::deployments::{ONE_URL_ALONE, STALE_FILE_ALONE};

/// A router resumes with a shorter `max_ttl` than the cluster has now.
pub(crate) const RESUMED_WITH_SHORTER_TTL: Scenario = Scenario {
    name: "a resumed router has a shorter max_ttl",
    sources: &[Source::EarlierCluster],
    ..STALE_FILE_ALONE
};

/// A router resumes with one of the three nodes that the cluster has now.
pub(crate) const RESUMED_WITH_FEWER_NODES: Scenario = Scenario {
    name: "a resumed router has fewer nodes",
    sources: &[Source::EarlierCluster],
    coverage: &[Seen::Granted, Seen::Refused],
    ..ONE_URL_ALONE
};

/// A router resumes with the key prefix that the cluster had before it was recreated.
pub(crate) const RESUMED_WITH_OTHER_PREFIX: Scenario = Scenario {
    name: "a resumed router has another key prefix",
    key_prefix: Some("current:"),
    attempts: [0, 0],
    claims: &[Claim::OneKeyPrefix],
    coverage: &[Seen::Refused],
    ..RESUMED_WITH_SHORTER_TTL
};

/// One of two servers loads a snapshot from when it was the only node.
pub(crate) const EARLIER_SNAPSHOT: Scenario = Scenario {
    name: "a snapshot has a higher epoch",
    nodes: 2,
    replicas: 1,
    loss: Some(Loss::EarlierCluster),
    sources: &[Source::Memory],
    claims: &[Claim::Exclusion, Claim::FenceOrder, Claim::OneCluster],
    coverage: &[Seen::Granted, Seen::Again, Seen::Moved],
    ..ONE_URL_ALONE
};

/// Two routers resume with `on_data_loss = "continue"`, and one takes over the other's bootstrap.
pub(crate) const RESUMED_WITHOUT_WAIT: Scenario = Scenario {
    name: "two resumed routers would not wait",
    attempts: [0, 0],
    horizon: 4,
    starters: &[1, 1],
    sources: &[Source::EarlierClusterWithoutWait; 2],
    claims: &[Claim::KeepsWaiting],
    coverage: &[Seen::TakenOver],
    ..RESUMED_WITH_SHORTER_TTL
};

/// The epoch is raised ahead of the clock. The servers restart after they have voted for that, so
/// a bootstrap cannot ask them what they have accepted.
pub(crate) const RESTARTED_AFTER_RAISE: Scenario = Scenario {
    name: "voters restart after a raise",
    nodes: 2,
    replicas: 1,
    attempts: [0, 0],
    horizon: 2,
    loss_tick: Some(0),
    is_vote_brief: true,
    raises: true,
    losses: 2,
    losable: &[0, 1],
    coordinators: &[&[Aim::Outdate]],
    ballots: &[1],
    sources: &[Source::File(Plan {
        nodes: (0, 2),
        ..ONE_NODE
    })],
    claims: &[Claim::FenceOrder],
    coverage: &[Seen::TakenOver],
    ..ONE_URL_ALONE
};

/// Within the operating rules, a view from before a total data loss returns with a higher epoch: in a
/// paused router and in a snapshot. It has the same servers and times, so exclusion holds even without T11.
pub(crate) const OLD_VIEW_RETURNS: Scenario = Scenario {
    name: "an old view with the same servers and times",
    sources: &[Source::EarlierSameCluster],
    claims: &[Claim::Exclusion],
    coverage: &[Seen::Granted, Seen::Again, Seen::Moved],
    ..EARLIER_SNAPSHOT
};

/// A new process finds that view in the snapshot.
const OLD_VIEW_FOUND: Scenario = Scenario {
    name: "a new process finds an old view",
    sources: &[Source::File(EARLIER_SNAPSHOT.plan())],
    ..OLD_VIEW_RETURNS
};

/// The operating rules suffice without T11.
const OLD_VIEW_IGNORED: Scenario = Scenario {
    mutant: Some(Mutant::ForeignViewIgnored),
    ..OLD_VIEW_RETURNS
};

each_holds! {
    an_old_view_of_the_same_cluster_needs_no_safeguard: OLD_VIEW_IGNORED,
    an_old_view_of_the_same_cluster_breaks_no_claim: OLD_VIEW_RETURNS,
    an_old_view_that_a_new_process_finds_breaks_no_claim: OLD_VIEW_FOUND,
    resumed_routers_without_a_wait_break_no_claim: RESUMED_WITHOUT_WAIT,
    voters_that_restart_after_a_raise_break_no_claim: RESTARTED_AFTER_RAISE,
    a_resumed_router_with_a_shorter_ttl_breaks_no_claim: RESUMED_WITH_SHORTER_TTL,
    a_resumed_router_with_fewer_nodes_breaks_no_claim: RESUMED_WITH_FEWER_NODES,
    a_resumed_router_with_another_prefix_breaks_no_claim: RESUMED_WITH_OTHER_PREFIX,
    a_snapshot_with_a_higher_epoch_breaks_no_claim: EARLIER_SNAPSHOT,
}
