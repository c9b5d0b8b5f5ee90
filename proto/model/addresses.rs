//! Scenarios in which a process reaches an empty server in place of the key's owner, and knows a
//! second address at which the real owner still runs (C11).

use ringlock_proto::membership::former_primary;
use ringlock_proto::membership::identity::{AliasEvidence, leads_to_former_primary, rejects_alias};

use ringlock_proto::node::message::{NodeErrorKind, Reply};

use crate::cluster::member;
use crate::decisions::{Process, observation};
use crate::deployments::FAILOVER_OF_ONE;
use crate::faults;
use crate::properties::{Claim, Seen};
use crate::scenario::{Loss, Mutant, Scenario, Source, at};
use crate::scenarios::each_holds;
use crate::world::{Explored, World};

/// How a process knows the address of the real owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SecondAddress {
    /// It is the view's address, and the configured one is outdated.
    InView,
    /// It is the view's address, which has another password. A tunnel leads to another node.
    OtherPassword,
    /// It is the view's Sentinel address, which refuses the process. T9 has stopped the other server.
    Refusing,
    /// It is configured under another name, and replies later than the members.
    Slow,
    /// It is configured under another name, and accepts no more clients.
    Busy,
}

/// A file has an outdated address for one of two nodes, and an empty server runs there.
pub(crate) const OUTDATED_ALIAS: Scenario = Scenario {
    name: "an empty server at an outdated address",
    nodes: 2,
    loss: Some(Loss::Replacement),
    finds_replaced_from: None,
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

/// A router addresses a stopped primary directly, and cannot log in to the sentinels.
pub(crate) const STOPPED_ALIAS: Scenario = Scenario {
    name: "a stopped primary at a direct address",
    sources: &[Source::TwoAddresses(SecondAddress::Refusing)],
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

impl Explored {
    /// Returns a process that reaches the empty server. `None` if it uses the `second` address instead.
    pub(crate) fn with_second_address(
        &self,
        world: &World,
        second: SecondAddress,
    ) -> Option<Process> {
        let view = &self.first;
        let owner = faults::status(&world.replaced.as_ref()?.0);
        let statuses: Vec<_> = world.nodes.iter().map(|it| faults::status(it)).collect();
        let mut process = Process::connecting(self.scenario.plan(), false);
        let is_refused = match second {
            SecondAddress::InView => {
                let (node, evidence) = (member(view, 0)?, AliasEvidence::None);
                let at_alias = statuses.first();
                rejects_alias(view, node, at_alias, Ok(&owner), evidence)
                    && !self.scenario.is(Mutant::AliasTrusted)
            }
            SecondAddress::OtherPassword => {
                let error = match self.scenario.mutant {
                    Some(Mutant::RefusalTakenForSilence) => NodeErrorKind::Unreachable,
                    _ => NodeErrorKind::Denied,
                };
                let (node, evidence) = (member(view, 0)?, AliasEvidence::OfOtherNode);
                rejects_alias(view, node, statuses.first(), Err(error), evidence)
            }
            SecondAddress::Refusing => {
                let mut stopped = (*world.replaced.as_ref()?.0).clone();
                let stop = former_primary::stop(&owner, "former")?;
                assert_eq!(stopped.apply(at(world.tick), &stop), Reply::Done);
                let at_alias = Some(&faults::status(&stopped));
                rejects_alias(
                    view,
                    member(view, 0)?,
                    at_alias,
                    Err(NodeErrorKind::Denied),
                    AliasEvidence::Verified,
                ) || leads_to_former_primary(
                    ("redis://a", at_alias),
                    ("redis+sentinel://s/a", None),
                ) && !self.scenario.is(Mutant::StoppedAliasTrusted)
            }
            SecondAddress::Slow | SecondAddress::Busy => {
                let reply = if second == SecondAddress::Slow {
                    Ok(owner)
                } else {
                    Err(NodeErrorKind::Overloaded)
                };
                process.extra_seed = (!self.scenario.is(Mutant::NonMembersSkipped))
                    .then(|| observation("new", reply, Some(view.clone())));
                false
            }
        };
        if is_refused {
            self.see(Seen::Refused);
            return None;
        }
        Some(process)
    }
}

each_holds! {
    an_outdated_alias_breaks_no_claim: OUTDATED_ALIAS,
    an_outdated_password_breaks_no_claim: OUTDATED_PASSWORD,
    a_stopped_alias_breaks_no_claim: STOPPED_ALIAS,
    a_slow_moved_node_breaks_no_claim: MOVED_AND_SLOW,
    a_busy_moved_node_breaks_no_claim: MOVED_AND_BUSY,
}
