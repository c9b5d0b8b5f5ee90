//! Scenarios in which a `force` is outdated (F1, T5), or a process with a file finishes it (F2).

use crate::engine::check::each_holds;
use crate::engine::cluster::{Plan, nodes};
use crate::engine::properties::{Claim, Seen};
use crate::engine::scenario::{Aim, Loss, Scenario, Source};
use crate::scenarios::deployments::FORCED_START;
use crate::scenarios::locking::BASE;

/// The abandoned owner still serves a client, and the file has a shorter `view_lease` than the view.
pub(crate) const FORCE_WITH_SHORTER_FILE: Scenario = Scenario {
    name: "a file with shorter times finishes a force",
    hidden_from_starters: &[0],
    starters: &[1, 1],
    sources: &[FORCED_START.sources[0], Source::File(nodes(1..3))],
    coverage: &[Seen::Again, Seen::Disturbed, Seen::Moved],
    ..FORCED_START
};

/// Two nodes remain, and two files name one of them each.
pub(crate) const FORCE_WITH_PARTIAL_FILES: Scenario = Scenario {
    name: "force, and files with one remaining node",
    nodes: 3,
    max_ttl: 1,
    ttl: 1,
    attempts: [0, 0],
    horizon: 3,
    hidden_from_starters: &[0],
    starters: &[1, 1, 1],
    sources: &[
        Source::Force(nodes(1..3)),
        Source::File(nodes(1..2)),
        Source::File(nodes(2..3)),
    ],
    claims: &[Claim::OneDocument, Claim::OneCluster],
    coverage: &[Seen::TakenOver],
    ..BASE
};

/// The cluster moves from one node to two others, of which one is abandoned. Until the old node is
/// stopped, it can roll the change back alone.
pub(crate) const FORCE_IN_CHANGE: Scenario = Scenario {
    name: "force during a change",
    nodes: 1,
    spares: 2,
    joint: Some(nodes(1..3)),
    coordinators: &[&[Aim::Abort]],
    ballots: &[1],
    hidden: &[2],
    hidden_from_starters: &[2],
    starters: &[1, 1],
    sources: &[
        Source::ForceInChange(nodes(1..2)),
        Source::File(nodes(1..2)),
    ],
    coverage: &[Seen::Aborted, Seen::TakenOver, Seen::Disturbed],
    ..FORCE_WITH_PARTIAL_FILES
};

/// During the same change, a file still names only the old node.
pub(crate) const FORCE_WITH_LEAVING_FILE: Scenario = Scenario {
    name: "force, and the file of a leaving node",
    coordinators: &[],
    ballots: &[],
    sources: &[
        Source::ForceInChange(nodes(1..2)),
        Source::File(nodes(0..1)),
    ],
    coverage: &[Seen::TakenOver],
    ..FORCE_IN_CHANGE
};

/// A force resumes after the cluster has moved on, and finds its remaining node empty.
pub(crate) const OUTDATED_FORCE: Scenario = Scenario {
    name: "a force of an outdated view",
    joint: Some(Plan {
        view_lease: 2,
        ..nodes(0..3)
    }),
    horizon: 4,
    loss: Some(Loss::Wipe),
    losses: 1,
    losable: &[2],
    coordinators: &[&[Aim::Keep]],
    ballots: &[0],
    starters: &[1],
    sources: &[Source::OutdatedForce(nodes(2..3))],
    coverage: &[Seen::Disturbed],
    ..FORCE_WITH_PARTIAL_FILES
};

/// The only remaining node has missed a change to a longer `view_lease`, and the file lists only
/// that node. The abandoned owner still serves a client.
pub(crate) const FORCE_WITH_NEWER_FILE: Scenario = Scenario {
    name: "force with a newer file of one node",
    view_lease: 3,
    horizon: 4,
    sources: &[Source::ForceWithNewerFile(Plan {
        view_lease: 3,
        ..nodes(2..3)
    })],
    claims: &[Claim::Exclusion],
    coverage: &[Seen::Granted, Seen::Moved],
    ..FORCED_START
};

each_holds! {
    a_force_with_a_newer_file_breaks_no_claim: FORCE_WITH_NEWER_FILE,
    an_outdated_force_breaks_no_claim: OUTDATED_FORCE,
    a_force_and_a_shorter_file_break_no_claim: FORCE_WITH_SHORTER_FILE,
    a_force_and_partial_files_break_no_claim: FORCE_WITH_PARTIAL_FILES,
    a_force_during_a_change_breaks_no_claim: FORCE_IN_CHANGE,
    a_force_and_the_file_of_a_leaving_node_break_no_claim: FORCE_WITH_LEAVING_FILE,
}
