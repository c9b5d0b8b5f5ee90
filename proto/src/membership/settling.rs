//! How long a node that has returned takes until leases count on it (PROTOCOL M6).
//!
//! The node has no entry of the leases that were granted or extended while it was away. Until
//! their holders have extended them twice, the loss of another node may end them.

use std::time::Duration;

use crate::membership::seal::has_lineage;
use crate::membership::view::View;

/// Returns the longest time until every lease that is kept alive counts on a serving node.
/// `None` if the node has settled.
///
/// `served_for` is the time since the node was admitted under `nonce`, and `others` are those of
/// the serving members. `None` stands for a node that was admitted before such times were stored.
pub fn time_to_settle(
    view: &View,
    nonce: &str,
    served_for: Option<Duration>,
    mut others: impl Iterator<Item = Option<Duration>>,
) -> Option<Duration> {
    let (span, own) = (view.longest_ttl(), served_for?);
    let left = span.checked_sub(own).filter(|left| !left.is_zero())?;
    // The nodes of a new cluster begin moments apart, and no lease is older. A node that lost
    // its data is more than `max_ttl` behind. Half of that tells the two apart on a slow machine.
    let is_ahead = |other: Option<Duration>| other.is_none_or(|other| other >= own + span / 2);
    let has_returned = has_lineage(nonce) || others.any(is_ahead);
    // A key with one replica does not depend on a second node.
    (has_returned && view.has_quorums()).then_some(left)
}
