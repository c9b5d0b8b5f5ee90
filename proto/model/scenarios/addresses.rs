//! Scenarios in which a process reaches an empty server in place of the key's owner, and knows a
//! second address at which the real owner still runs (C11).

use crate::engine::check::each_holds;
use crate::engine::properties::{Claim, Seen};
use crate::engine::scenario::{Loss, Scenario, SecondAddress, Source};
use crate::scenarios::deployments::FAILOVER_OF_ONE;

/// A file has an outdated address for one of two nodes, and an empty server runs there.
pub(crate) const OUTDATED_ALIAS: Scenario = Scenario {
    name: "an empty server at an outdated address",
    nodes: 2,
    loss: Some(Loss::Replacement),
    finds_replaced: false,
    horizon: 3,
    prompt: &[0, 1],
    starters: &[1],
    sources: &[Source::TwoAddresses(SecondAddress::InView)],
    claims: &[Claim::Exclusion],
    coverage: &[Seen::GrantedByReplaced, Seen::Refused],
    ..FAILOVER_OF_ONE
};

/// Like `OUTDATED_ALIAS`, but the file's password is outdated too.
pub(crate) const OUTDATED_PASSWORD: Scenario = Scenario {
    name: "an outdated address and password",
    sources: &[Source::TwoAddresses(SecondAddress::OtherPassword)],
    ..OUTDATED_ALIAS
};

/// The owner has moved without a plan, and a process lists both its old and its new address.
pub(crate) const MOVED_AND_SLOW: Scenario = Scenario {
    name: "a moved node that replies slowly",
    sources: &[Source::TwoAddresses(SecondAddress::Slow)],
    ..OUTDATED_ALIAS
};

/// After the same move, the owner serves only the clients that it already has.
pub(crate) const MOVED_AND_BUSY: Scenario = Scenario {
    name: "a moved node that is busy",
    sources: &[Source::TwoAddresses(SecondAddress::Busy)],
    ..OUTDATED_ALIAS
};

each_holds! {
    an_outdated_alias_breaks_no_claim: OUTDATED_ALIAS,
    an_outdated_password_breaks_no_claim: OUTDATED_PASSWORD,
    a_slow_moved_node_breaks_no_claim: MOVED_AND_SLOW,
    a_busy_moved_node_breaks_no_claim: MOVED_AND_BUSY,
}
