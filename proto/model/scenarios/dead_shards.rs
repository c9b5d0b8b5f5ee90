//! Automatic failover (K1, K2). The coordinator takes out a healthy owner, because safety must not depend
//! on the failure detector.

use crate::engine::check::each_holds;
use crate::engine::properties::Seen;
use crate::engine::scenario::{Aim, Scenario};
use crate::scenarios::changes::OUT_OF_REACH;

/// Clients still reach the owner that goes out.
pub(crate) const TAKEN_OUT: Scenario = Scenario {
    name: "owner taken out, out of reach",
    coordinators: &[&[Aim::Out(&[0])]],
    ..OUT_OF_REACH
};

/// The first ticks of `TAKEN_OUT`, in which a mutant is caught sooner.
pub(crate) const TAKEN_OUT_BRIEFLY: Scenario = Scenario {
    horizon: 2,
    ..TAKEN_OUT
};

/// The owner goes out and returns.
pub(crate) const OUT_AND_BACK: Scenario = Scenario {
    name: "owner taken out and returned",
    coordinators: &[&[Aim::Out(&[0]), Aim::Out(&[])]],
    ballots: &[4],
    attempts: [1, 1],
    horizon: 2,
    prompt: &[0, 1, 2],
    hidden: &[],
    coverage: &[
        Seen::Granted,
        Seen::Again,
        Seen::GrantedJoint,
        Seen::GrantedLast,
    ],
    ..TAKEN_OUT
};

/// No process lives for more than one step of the change, and one server's clock is stepped (M13).
pub(crate) const SHORT_LIVES_TAKE_OUT: Scenario = Scenario {
    name: "owner taken out by short-lived processes",
    has_short_lives: true,
    stepped_timers: Some(1),
    view_lease: 1,
    attempts: [1, 1],
    prompt: &[0, 1, 2],
    coverage: &[Seen::Granted, Seen::GrantedLast],
    ..TAKEN_OUT
};

/// The cluster starts a new epoch while the owner is out.
pub(crate) const NEW_EPOCH_WHILE_OUT: Scenario = Scenario {
    name: "new epoch while the owner is out",
    coordinators: &[&[Aim::Out(&[0]), Aim::Outdate]],
    horizon: 1,
    coverage: &[Seen::Again, Seen::GrantedLast, Seen::Outdated],
    ..OUT_AND_BACK
};

/// One router takes the owner out, and another wants it in.
pub(crate) const VETOED: Scenario = Scenario {
    name: "owner taken out against a veto",
    coordinators: &[&[Aim::Out(&[0])], &[Aim::Out(&[])]],
    ballots: &[2, 1],
    horizon: 1,
    ..OUT_AND_BACK
};

each_holds! {
    #[ignore = "long: scripts/model.sh"]
    an_owner_that_is_taken_out_breaks_no_claim: TAKEN_OUT,
    an_owner_that_returns_breaks_no_claim: OUT_AND_BACK,
    short_lived_processes_take_an_owner_out: SHORT_LIVES_TAKE_OUT,
    a_new_epoch_breaks_no_claim: NEW_EPOCH_WHILE_OUT,
    #[ignore = "long: scripts/model.sh"]
    a_veto_breaks_no_claim: VETOED,
}
