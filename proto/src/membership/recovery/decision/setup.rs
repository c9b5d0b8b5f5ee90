//! Refuses a configuration with which a process could become a second holder (PROTOCOL C18).
//!
//! Empty servers cannot tell a process that its configuration is wrong. So the process is refused while
//! its cluster is healthy, which is when its operator can still learn of the mistake.

use super::knowledge::Knowledge;
use super::outcome::UnsafeSetup;
use super::poll::{Observation, Poll};
use crate::membership::configuration::data_loss::OnDataLoss;
use crate::membership::configuration::topology::Topology;
use crate::membership::configuration::view::{View, topologies};
use crate::membership::recovery::missed_change::is_same_node;
use crate::membership::servers::identity::identify;
use crate::quorum::majority;

/// The way out for a process that must keep its other settings for now.
const NEVER: &str = "init = \"never\" (in a URL, init=never)";

impl Knowledge {
    /// Checks the configuration against the `view` that a connect has found. `seeds` is the poll of the
    /// configured nodes, and `members` that of the view's, unless the connect has bootstrapped them.
    ///
    /// # Errors
    /// [`UnsafeSetup`].
    pub fn check_setup(
        &self,
        view: &View,
        seeds: &Poll,
        members: Option<&Poll>,
    ) -> Result<(), UnsafeSetup> {
        check_key_prefix(&self.configured, view.topology())?;
        // The other mistakes matter only when a process creates the cluster anew, without an operator.
        if !self.may_bootstrap || self.is_for_force || self.is_for_recovery {
            return Ok(());
        }
        if (self.configured.on_data_loss(), view.on_data_loss())
            == (OnDataLoss::Continue, OnDataLoss::Wait)
        {
            return Err(UnsafeSetup {
                problem: "on_data_loss is \"continue\" here but \"wait\" in the cluster, so after a data loss this process would take keys that others still hold".into(),
                remedy: format!("remove on_data_loss, or use an empty database; while you switch the cluster, set {NEVER}"),
            });
        }
        let lacks_majority =
            |members| !topologies(view).any(|it| lists_majority(seeds, members, view, it));
        if members.is_some_and(lacks_majority) {
            let nodes = view.target().nodes.iter();
            let addresses: Vec<_> = nodes.map(|it| &*it.address).collect();
            return Err(UnsafeSetup {
                problem: format!(
                    "the configuration lists no majority of the cluster's {} nodes, so after a restart of the listed servers this process would create a second cluster",
                    addresses.len()
                ),
                remedy: format!("list all of {}, or set {NEVER}", addresses.join(",")),
            });
        }
        Ok(())
    }

    /// Checks a configuration that is about to become a new cluster.
    pub(super) fn check_new_setup(&self) -> Result<(), UnsafeSetup> {
        let nodes = self.configured.nodes.len();
        if self.has_chosen_replicas || nodes < 2 || self.configured.key_prefix() != Some("") {
            return Ok(());
        }
        let remedy = match nodes {
            3 | 5 | 7 | 9 => format!("set replicas = {nodes}"),
            _ => "list an odd number of their servers, and set replicas to that number".into(),
        };
        Err(UnsafeSetup {
            problem: format!(
                "key_prefix is empty, but by default a key is locked on only one of the {nodes} nodes, which does not exclude other lock clients"
            ),
            remedy: format!(
                "{remedy}; or, if there are no such clients, set replicas = 1, in code with the method replicas(1)"
            ),
        })
    }
}

/// Refuses a prefix that is not the cluster's. A view may record none.
///
/// # Errors
/// [`UnsafeSetup`].
pub fn check_key_prefix(configured: &Topology, served: &Topology) -> Result<(), UnsafeSetup> {
    let prefixes = configured.key_prefix().zip(served.key_prefix());
    let Some((own, recorded)) = prefixes.filter(|(own, recorded)| own != recorded) else {
        return Ok(());
    };
    let setting = match served.decoded_key_prefix() {
        Some(prefix) => format!("key_prefix = {}", serde_json::Value::from(prefix)),
        None => "the whole key_prefix, of which the cluster stores only the start".into(),
    };
    Err(UnsafeSetup {
        problem: format!(
            "key_prefix is \"{own}\" here but \"{recorded}\" in the cluster, and processes with different prefixes do not exclude each other"
        ),
        remedy: format!(
            "stop every process that locks with \"{own}\", and then set {setting}; or, if the cluster has the wrong one, follow \"Changing the key prefix\" in the guide's Migration page"
        ),
    })
}

/// Returns true if `seeds` may include a majority of the nodes of `topology`, which is one of `view`.
fn lists_majority(seeds: &Poll, members: &Poll, view: &View, topology: &Topology) -> bool {
    let may_be_member = |seed: &&Observation| {
        // An address that does not answer may lead to any node.
        let Ok(status) = &seed.status else {
            return true;
        };
        let identified = identify(view, status).map(|node| &view.member(node).name);
        (topology.nodes.iter())
            .any(|it| identified == Some(&it.name) || is_same_node(it, (&seed.name, &seed.address)))
    };
    let (known, unknown): (Vec<_>, Vec<_>) = seeds.servers.iter().partition(may_be_member);
    // A server that has lost its data cannot show which member an alias leads to.
    let lost = members
        .answers()
        .filter(|(_, it)| identify(view, it).is_none());
    known.len() + unknown.len().min(lost.count()) >= majority(topology.nodes.len())
}
