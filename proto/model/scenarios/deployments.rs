//! Scenarios from real deployments: a replaced server that keeps running, processes with outdated
//! config files or partial URL lists, wrong wall clocks, and durable restarts.

use crate::engine::check::each_holds;
use crate::engine::cluster::{ONE_NODE, Plan};
use crate::engine::properties::{Claim, Seen};
use crate::engine::scenario::{Aim, Loss, Scenario, Source};
use crate::scenarios::locking::BASE;

/// A replica takes the place of the key's owner, and client 0 stays with the old primary.
pub(crate) const FAILOVER: Scenario = Scenario {
    name: "failover, the old primary runs on",
    nodes: 3,
    max_ttl: 1,
    ttl: 1,
    attempts: [1, 1],
    horizon: 2,
    loss: Some(Loss::Failover),
    losses: 1,
    losable: &[0],
    coordinators: &[&[Aim::Keep]],
    ballots: &[2],
    prompt: &[0, 1],
    claims: Claim::DEPLOYMENT,
    coverage: &[Seen::GrantedByReplaced, Seen::Readmitted, Seen::Moved],
    ..BASE
};

/// Client 0 confirms its view before the failover, and relies on that afterward.
pub(crate) const FAILOVER_CONFIRMED: Scenario = Scenario {
    name: "failover within the view lease",
    view_lease: 2,
    is_confirmed: true,
    horizon: 3,
    prompt: &[0, 1, 2],
    ..FAILOVER
};

/// No process lives for more than one step of the readmission, and one server's clock is stepped.
pub(crate) const SHORT_LIVES: Scenario = Scenario {
    name: "failover, with short-lived processes",
    has_short_lives: true,
    stepped_timers: Some(1),
    horizon: 3,
    prompt: &[0, 1, 2],
    ..FAILOVER
};

/// A second node loses its data, so the cluster is bootstrapped without a vote.
pub(crate) const FAILOVER_AND_LOSS: Scenario = Scenario {
    name: "failover, and a majority lost",
    losses: 2,
    losable: &[0, 1],
    coordinators: &[],
    ballots: &[],
    starters: &[1],
    coverage: &[Seen::GrantedByReplaced, Seen::Moved],
    ..FAILOVER_CONFIRMED
};

/// The owner is replaced by an empty server, the others restart empty, and the only process that
/// reaches them knows no view.
pub(crate) const REPLACED_AND_FORGOTTEN: Scenario = Scenario {
    name: "replaced owner, then a first start",
    loss: Some(Loss::Replacement),
    losses: 3,
    losable: &[0, 1, 2],
    sources: &[Source::File(FAILOVER_CONFIRMED.plan())],
    ..FAILOVER_AND_LOSS
};

/// The only node's address moves to its replica.
pub(crate) const FAILOVER_OF_ONE: Scenario = Scenario {
    name: "failover of the only node",
    nodes: 1,
    view_lease: 1,
    horizon: 2,
    losses: 1,
    losable: &[0],
    starters: &[1, 1],
    prompt: &[],
    finds_replaced: true,
    ..FAILOVER_AND_LOSS
};

/// The new primary dies, and Sentinel promotes the stopped one again before it has demoted it.
pub(crate) const FAILBACK: Scenario = Scenario {
    name: "failback to a stopped primary",
    loss: Some(Loss::Failback),
    losses: 2,
    // Client 0 always makes the first attempt, and is routed to the old primary until the failback.
    attempts: [2, 1],
    prompt: &[0],
    sources: &[Source::Memory, Source::File(ONE_NODE)],
    coverage: &[Seen::Moved],
    ..FAILOVER_OF_ONE
};

/// The only server restarts empty. One process remembers the cluster, and another has a file
/// with half of the real `max_ttl`.
pub(crate) const STALE_FILE: Scenario = Scenario {
    name: "a file with a shorter max_ttl",
    attempts: [1, 1],
    horizon: 3,
    loss: Some(Loss::Wipe),
    losses: 1,
    starters: &[1, 1],
    sources: &[Source::Memory, Source::File(ONE_NODE)],
    claims: Claim::DEPLOYMENT,
    coverage: &[Seen::Granted, Seen::Again, Seen::Moved, Seen::TakenOver],
    ..BASE
};

/// The server restarts with a snapshot, and only the process with that file runs.
pub(crate) const STALE_FILE_ALONE: Scenario = Scenario {
    name: "a shorter max_ttl meets a snapshot",
    max_ttl: 3,
    ttl: 3,
    loss: Some(Loss::Restart),
    starters: &[1],
    sources: &[Source::File(ONE_NODE)],
    coverage: &[Seen::Granted, Seen::Again, Seen::Moved],
    ..STALE_FILE
};

/// One of three replicas restarts empty, and a process names only that server.
pub(crate) const ONE_URL: Scenario = Scenario {
    name: "one URL of three",
    nodes: 3,
    replicas: 3,
    max_ttl: 1,
    ttl: 1,
    horizon: 1,
    losable: &[0],
    coordinators: &[&[Aim::Keep]],
    ballots: &[0],
    starters: &[1],
    sources: &[Source::Urls(ONE_NODE)],
    coverage: &[Seen::Granted, Seen::Again],
    ..STALE_FILE
};

/// One of two nodes restarts empty, and a process names only that one. A router polls both, but its
/// bootstrap makes no progress.
pub(crate) const EMPTY_MEMBER_OF_TWO: Scenario = Scenario {
    name: "one URL of two meets an empty server",
    nodes: 2,
    replicas: 1,
    attempts: [0, 0],
    horizon: 3,
    loss: Some(Loss::Wipe),
    sources: &[Source::UrlsOfEmptyServers(ONE_NODE)],
    claims: &[Claim::OneCluster],
    coverage: &[Seen::Disturbed],
    ..ONE_URL
};

/// Like [`EMPTY_MEMBER_OF_TWO`], but the router that polls is in a bootstrap, whose leader stops
/// before it reaches the empty server.
pub(crate) const STALLED_LEADER: Scenario = Scenario {
    name: "one URL of two meets a server that the leader has not reached",
    coordinators: &[],
    ballots: &[],
    starters: &[1, 1, 1],
    sources: &[
        Source::UrlsOfEmptyServers(ONE_NODE),
        Source::Follower,
        Source::DyingLeader,
    ],
    max_ttl: 3,
    ttl: 3,
    horizon: 2,
    attempts: [1, 1],
    claims: Claim::DEPLOYMENT,
    coverage: &[Seen::Granted, Seen::Disturbed],
    ..EMPTY_MEMBER_OF_TWO
};

/// The server restarts with a snapshot while no router runs.
pub(crate) const ONE_URL_ALONE: Scenario = Scenario {
    name: "one URL of three meets a snapshot",
    horizon: 2,
    loss: Some(Loss::Restart),
    coordinators: &[],
    ballots: &[],
    coverage: &[Seen::Granted, Seen::Again],
    ..ONE_URL
};

/// A process names only a retired server. That server or the member restarts with a snapshot.
pub(crate) const RETIRED_URL: Scenario = Scenario {
    name: "the URL of a retired server",
    nodes: 1,
    replicas: 1,
    spares: 1,
    has_retired: true,
    losable: &[0, 1],
    sources: &[Source::Urls(Plan {
        nodes: (1, 2),
        ..ONE_NODE
    })],
    coverage: &[Seen::Granted, Seen::Again],
    ..ONE_URL_ALONE
};

/// The only server restarts empty. One process remembers the cluster, and another has a file with
/// two more nodes, which are a majority of that file.
pub(crate) const LARGER_FILE: Scenario = Scenario {
    name: "a file with more nodes",
    spares: 2,
    max_ttl: 1,
    ttl: 1,
    attempts: [0, 0],
    horizon: 3,
    losable: &[0],
    sources: &[
        Source::Memory,
        Source::File(Plan {
            nodes: (0, 3),
            replicas: 3,
            ..ONE_NODE
        }),
    ],
    coverage: &[Seen::TakenOver, Seen::Disturbed],
    ..STALE_FILE
};

/// Like `LARGER_FILE`, but the server loads a snapshot from before the cluster grew.
pub(crate) const OLD_SNAPSHOT: Scenario = Scenario {
    name: "a snapshot with fewer nodes",
    loss: Some(Loss::Restart),
    ..LARGER_FILE
};

/// An operator abandons the key's owner, which its clients still reach.
pub(crate) const FORCED_START: Scenario = Scenario {
    name: "force without the owner",
    loss: None,
    losses: 0,
    coordinators: &[],
    ballots: &[],
    starters: &[1],
    sources: &[Source::Force(Plan {
        nodes: (1, 3),
        view_lease: 2,
        ..ONE_NODE
    })],
    prompt: &[1, 2],
    coverage: &[Seen::Again, Seen::Unconfirmed, Seen::Moved],
    ..FAILOVER_CONFIRMED
};

/// Both servers lose their data, no process remembers the cluster, and one clock is not set.
pub(crate) const SLOW_CLOCK: Scenario = Scenario {
    name: "total loss, one clock behind",
    nodes: 2,
    max_ttl: 1,
    ttl: 1,
    horizon: 2,
    losses: 2,
    starters: &[1],
    sources: &[Source::File(Plan {
        nodes: (0, 2),
        ..ONE_NODE
    })],
    slow_clocks: &[1],
    coverage: &[Seen::Granted, Seen::Again, Seen::Moved],
    ..STALE_FILE
};

/// Both clocks are not set.
pub(crate) const SLOW_CLOCKS: Scenario = Scenario {
    name: "total loss, all clocks behind",
    slow_clocks: &[0, 1],
    coverage: &[Seen::Granted, Seen::Refused],
    ..SLOW_CLOCK
};

/// The owner restarts with every write. One process re-stamps it, while another, whose file
/// does not say `durable`, quarantines it.
pub(crate) const DURABLE: Scenario = Scenario {
    name: "durable owner restarted",
    prompt: &[0, 1, 2],
    loss: Some(Loss::Durable),
    claims: Claim::CHANGE,
    coverage: &[
        Seen::Restamped,
        Seen::Contended,
        Seen::Readmitted,
        Seen::Moved,
    ],
    ..FAILOVER
};

/// Like `DURABLE`, with one node, so the other process starts a bootstrap.
pub(crate) const DURABLE_ALONE: Scenario = Scenario {
    name: "durable node restarted, bootstrap",
    losable: &[0],
    loss: Some(Loss::Durable),
    starters: &[1],
    sources: &[Source::File(ONE_NODE)],
    claims: Claim::CHANGE,
    coverage: &[Seen::Restamped, Seen::Contended, Seen::Moved],
    ..STALE_FILE
};

each_holds! {
    #[ignore = "long: scripts/model.sh; the mutants of this scenario are not ignored"]
    short_lived_processes_readmit_a_node: SHORT_LIVES,
    a_stalled_leader_breaks_no_claim: STALLED_LEADER,
    an_empty_member_of_two_breaks_no_claim: EMPTY_MEMBER_OF_TWO,
    #[ignore = "long: scripts/model.sh; the mutants of this scenario are not ignored"]
    a_failover_breaks_no_claim: FAILOVER,
    #[ignore = "minutes: scripts/model.sh"]
    a_failover_within_the_view_lease_breaks_no_claim: FAILOVER_CONFIRMED,
    a_failover_with_a_lost_majority_breaks_no_claim: FAILOVER_AND_LOSS,
    a_failover_of_the_only_node_breaks_no_claim: FAILOVER_OF_ONE,
    #[ignore = "long: scripts/model.sh; the mutants of this scenario are not ignored"]
    a_first_start_after_a_replacement_breaks_no_claim: REPLACED_AND_FORGOTTEN,
    #[ignore = "long: scripts/model.sh; the mutants of this scenario are not ignored"]
    a_failback_breaks_no_claim: FAILBACK,
    a_shorter_max_ttl_breaks_no_claim: STALE_FILE,
    a_shorter_max_ttl_at_a_snapshot_breaks_no_claim: STALE_FILE_ALONE,
    one_url_breaks_no_claim: ONE_URL,
    one_url_at_a_snapshot_breaks_no_claim: ONE_URL_ALONE,
    a_forced_start_breaks_no_claim: FORCED_START,
    the_url_of_a_retired_server_breaks_no_claim: RETIRED_URL,
    a_file_with_more_nodes_breaks_no_claim: LARGER_FILE,
    a_snapshot_with_fewer_nodes_breaks_no_claim: OLD_SNAPSHOT,
    one_slow_clock_breaks_no_claim: SLOW_CLOCK,
    slow_clocks_break_no_claim: SLOW_CLOCKS,
    a_durable_restart_breaks_no_claim: DURABLE,
    a_durable_restart_during_a_bootstrap_breaks_no_claim: DURABLE_ALONE,
}
