//! Rolling restarts with data loss, and the scenario in which a renewed lease survives them.

use crate::engine::check::each_holds;
use crate::engine::properties::{Claim, Seen};
use crate::engine::scenario::Scenario;

/// The owner, then another of three. Views are adopted at once.
pub(crate) const RESTARTS: Scenario = Scenario {
    name: "one restart after the other",
    replicas: 3,
    max_ttl: 2,
    ttl: 2,
    attempts: [1, 0],
    extends: [3, 0],
    horizon: 3,
    losses: 2,
    losable: &[0, 1],
    prompt: &[0, 1, 2],
    is_patient: true,
    claims: Claim::RESTARTS,
    coverage: &[
        Seen::Granted,
        Seen::Extended,
        Seen::Healed,
        Seen::Readmitted,
        Seen::RestartedNext,
    ],
    ..crate::scenarios::changes::OWNER_WIPED
};

each_holds! {
    #[ignore = "long: scripts/model.sh; the mutants of this scenario are not ignored"]
    restarts_of_one_node_after_the_other_end_no_lease: RESTARTS,
}
