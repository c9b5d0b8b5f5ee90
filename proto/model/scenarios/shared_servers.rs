//! Scenarios with a server that evicts locks, and with clusters that continue after a data loss.

use ringlock_proto::membership::data_loss::OnDataLoss;

use crate::engine::check::each_holds;
use crate::engine::cluster::Plan;
use crate::engine::properties::{Claim, Seen};
use crate::engine::scenario::{Aim, Loss, Scenario, Source};
use crate::scenarios::locking::BASE;

/// The only server evicts the lock while connections stay open, and keeps granting.
pub(crate) const EVICTED: Scenario = Scenario {
    name: "the only server evicts the lock",
    max_ttl: 1,
    ttl: 1,
    attempts: [1, 2],
    horizon: 2,
    loss: Some(Loss::Evict),
    losses: 1,
    starters: &[1],
    claims: Claim::DEPLOYMENT,
    coverage: &[Seen::Granted, Seen::Again, Seen::Stale, Seen::Moved],
    ..BASE
};

/// The only server restarts empty, and a router that remembers the cluster continues. No time
/// passes, so a grant in the new epoch shows that nothing was waited for.
pub(crate) const CONTINUED: Scenario = Scenario {
    name: "the only server is lost, continuing",
    on_data_loss: OnDataLoss::Continue,
    horizon: 0,
    loss: Some(Loss::Wipe),
    starters: &[1, 1],
    claims: Claim::CONTINUING,
    coverage: &[Seen::Moved, Seen::TwoHolders],
    ..EVICTED
};

/// The server restarts with a snapshot, and no process remembers the cluster.
pub(crate) const CONTINUED_FROM_SNAPSHOT: Scenario = Scenario {
    name: "a snapshot is loaded, continuing",
    loss: Some(Loss::Restart),
    starters: &[1],
    sources: &[Source::File(CONTINUED.plan())],
    ..CONTINUED
};

/// The owner among three nodes is lost, and the others readmit it.
pub(crate) const CONTINUED_BY_VOTE: Scenario = Scenario {
    name: "one of three is lost, continuing",
    nodes: 3,
    attempts: [1, 1],
    losable: &[0],
    starters: &[],
    coordinators: &[&[Aim::Keep]],
    ballots: &[2],
    prompt: &[1, 2],
    coverage: &[Seen::Readmitted, Seen::Moved, Seen::TwoHolders],
    ..CONTINUED
};

/// Evictions are ignored, so an entry may vanish at any time.
const CONTINUED_THROUGH_EVICTIONS: Scenario = Scenario {
    name: "evictions are ignored",
    attempts: [2, 2],
    loss: Some(Loss::Vanish),
    starters: &[],
    coverage: &[Seen::Again, Seen::TwoHolders],
    ..CONTINUED
};

/// Without a data loss, the setting weakens no guarantee.
const CONTINUING_WITHOUT_LOSS: Scenario = Scenario {
    name: "continuing, and nothing is lost",
    horizon: 2,
    loss: None,
    claims: Claim::ALL,
    coverage: &[Seen::Again, Seen::Contended],
    ..CONTINUED_THROUGH_EVICTIONS
};

/// A process that is configured to continue meets the snapshot of a cluster that waits.
pub(crate) const CONTINUING_FILE: Scenario = Scenario {
    name: "a file that continues, a cluster that waits",
    loss: Some(Loss::Restart),
    sources: &[Source::File(Plan {
        on_data_loss: OnDataLoss::Continue,
        ..EVICTED.plan()
    })],
    coverage: &[Seen::Granted, Seen::Again, Seen::Moved],
    ..EVICTED
};

each_holds! {
    an_eviction_breaks_no_claim: EVICTED,
    continuing_keeps_fences_apart: CONTINUED,
    continuing_from_a_snapshot_keeps_fences_apart: CONTINUED_FROM_SNAPSHOT,
    continuing_by_a_vote_keeps_fences_apart: CONTINUED_BY_VOTE,
    ignored_evictions_keep_fences_apart: CONTINUED_THROUGH_EVICTIONS,
    continuing_without_a_loss_breaks_no_claim: CONTINUING_WITHOUT_LOSS,
    a_file_that_continues_does_not_shorten_the_wait: CONTINUING_FILE,
}
