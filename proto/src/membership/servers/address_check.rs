//! Decides when a router leaves a member's server because its address leads to another primary
//! (PROTOCOL C16).
//!
//! After a failover by DNS or a virtual IP, open connections stay with the old primary. Its successor
//! grants nothing until `max_ttl` after a process has quarantined it, so there is no hurry before that.

use std::time::Duration;

use ringlock_ring::NodeIndex;

use crate::membership::configuration::view::View;
use crate::membership::recovery::quarantine_record::QuarantineRecord;
use crate::membership::servers::identity::is_listed;
use crate::node::message::{Incarnation, NodeStatus};

/// Bounds the cost of the checks at very short settings, and while a node is sealed.
pub const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// How many checks in a row must find a successor that no process uses yet.
pub const CONFIRMATIONS: u32 = 20;

/// Returns the time between two checks. It leaves most of `max_ttl` for a name lookup to change, and for
/// the last lease to end.
pub fn check_interval(view: &View) -> Duration {
    (view.view_lease() / 2)
        .min(view.max_ttl() / 6)
        .max(MIN_CHECK_INTERVAL)
}

/// Where a new connection to a member's address has led.
#[derive(Clone, Debug)]
pub enum Reached {
    /// To no usable primary.
    Nothing,
    /// To the server that the router is connected to.
    Same,
    /// To another primary.
    Other(NodeStatus),
}

/// What to do after a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressAction {
    /// Keep the connection.
    Stay,
    /// Check again soon.
    Confirm,
    /// Stop the old primary, and connect again.
    Leave,
    /// Keep the connection, and stop the other server if it [is a former primary](is_former_primary).
    StopOther,
}

/// The results of the checks of one address.
#[derive(Clone, Debug, Default)]
pub struct AddressHistory {
    /// The unused successor that was last found, and how often.
    successor: Option<(Incarnation, u32)>,
    /// Whether the address has led back from that server.
    is_flapping: bool,
}

impl AddressHistory {
    /// Records a check by a router that uses `view`.
    pub fn record(&mut self, view: &View, reached: Reached) -> AddressAction {
        let other = match reached {
            Reached::Other(other) if !is_left_behind(view, &other) => other,
            Reached::Same => {
                self.is_flapping = true;
                return AddressAction::Stay;
            }
            Reached::Other(other) if other.served().is_some_and(|it| it != view.id()) => {
                return AddressAction::StopOther;
            }
            Reached::Other(_) | Reached::Nothing => return AddressAction::Stay,
        };
        if other.stamped.as_ref() == Some(&other.incarnation) {
            // Another process uses it, so its wait has begun.
            return AddressAction::Leave;
        }
        if self
            .successor
            .as_ref()
            .is_none_or(|(it, _)| *it != other.incarnation)
        {
            *self = Self::default();
        }
        let (_, count) = self.successor.get_or_insert((other.incarnation, 0));
        *count += 1;
        match *count {
            _ if self.is_flapping => AddressAction::Stay,
            CONFIRMATIONS.. => AddressAction::Leave,
            _ => AddressAction::Confirm,
        }
    }
}

/// Returns true if the server with `status` still serves the `earlier` view as the node that is `node` in
/// `view`. Any other server is left alone, because the address may have been given to another member or
/// cluster.
pub fn is_former_primary(
    view: &View,
    node: NodeIndex,
    earlier: &View,
    status: &NodeStatus,
) -> bool {
    let member = view.member(node);
    let is_that_node =
        |it| is_listed(earlier, it, status) && earlier.member(it).address == member.address;
    status.served() == Some(earlier.id())
        && earlier.id().epoch < view.id().epoch
        && !is_listed(view, node, status)
        && earlier.index_of(&member.name).is_some_and(is_that_node)
}

/// Returns true for a former primary or another member, to which an outdated name lookup may lead.
fn is_left_behind(view: &View, status: &NodeStatus) -> bool {
    let is_waiting = QuarantineRecord::from_status(status).is_some();
    status.served() == Some(view.id())
        || status
            .serving
            .map_or(status.nonce.is_some() && !is_waiting, |it| {
                it.epoch < view.id().epoch
            })
}
