//! Scenarios with a *spare*: a server that an unfinished change or first start has quarantined, and
//! that later gets a member's address or joins the cluster.

use crate::engine::check::each_holds;
use crate::engine::cluster::ONE_NODE;
use crate::engine::properties::{Claim, Seen};
use crate::engine::scenario::{Aim, Loss, Scenario, Source};
use crate::scenarios::changes::WHOLE;
use crate::scenarios::deployments::STALE_FILE;
use crate::scenarios::interrupted_forces::OUTDATED_FORCE;

/// A spare that has been in quarantine for a while takes over the only node's address.
pub(crate) const QUARANTINED_SPARE: Scenario = Scenario {
    name: "a quarantined spare takes over",
    loss: Some(Loss::QuarantinedSpare),
    horizon: 4,
    ..STALE_FILE
};

/// A router may quarantine that spare as the member before the bootstrap begins.
pub(crate) const SPARE_WITH_ROUTER: Scenario = Scenario {
    name: "a router finds a spare first",
    coordinators: &[&[Aim::Keep]],
    ballots: &[0],
    starters: &[1],
    sources: &[Source::Memory],
    ..QUARANTINED_SPARE
};

/// The cluster has grown from one node to three since the spare stored its view. The spare replaces
/// that node, and a file still lists no other.
pub(crate) const OUTDATED_SPARE: Scenario = Scenario {
    name: "a spare with an outdated view",
    loss: Some(Loss::OutdatedSpare),
    losable: &[0],
    hidden_from_starters: &[],
    sources: &[Source::File(ONE_NODE)],
    coverage: &[Seen::Disturbed],
    ..OUTDATED_FORCE
};

/// A change adds a server that waits for another cluster's first start and refuses a new quarantine.
pub(crate) const REFUSING_SPARE: Scenario = Scenario {
    name: "a joining spare refuses its quarantine",
    has_refusing_spares: true,
    attempts: [1, 0],
    claims: &[Claim::NoSharedServer],
    coverage: &[Seen::Granted],
    ..WHOLE
};

each_holds! {
    a_quarantined_spare_breaks_no_claim: QUARANTINED_SPARE,
    a_spare_that_a_router_finds_breaks_no_claim: SPARE_WITH_ROUTER,
    an_outdated_spare_breaks_no_claim: OUTDATED_SPARE,
    a_refusing_spare_breaks_no_claim: REFUSING_SPARE,
}
