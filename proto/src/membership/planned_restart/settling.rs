//! Computes how long a readmitted node *settles*: the time until it vouches for all leases (M6).
//!
//! The node has no entries for leases that were granted or extended in its absence. Until their
//! holders have extended them twice, losing another node may end those leases.

use std::time::Duration;

use crate::membership::configuration::view::View;
use crate::membership::planned_restart::seal::{has_lineage, oldest};
use crate::membership::recovery::quarantine_record::QuarantineRecord;

/// Returns the maximum time until a serving node vouches for every lease with keep-alive, or `None`
/// if the node has settled.
///
/// `served_for` is the time since the node was admitted under `nonce`, and `others` has the same
/// value for each serving member. `None` means that the node was admitted by a version that did not
/// store this time.
pub fn time_to_settle(
    view: &View,
    nonce: &str,
    served_for: Option<Duration>,
    mut others: impl Iterator<Item = Option<Duration>>,
) -> Option<Duration> {
    // A key with one replica does not depend on a second node.
    if !view.has_quorums() {
        return None;
    }
    let (span, own) = (view.longest_ttl(), served_for?);
    let left = span.checked_sub(own).filter(|left| !left.is_zero())?;
    // The nodes of a new cluster begin moments apart, and no lease is older. A node that lost
    // its data is more than `max_ttl` behind. Half of that tells the two apart on a slow machine.
    let is_ahead = |other: Option<Duration>| other.is_none_or(|other| other >= own + span / 2);
    let has_returned = has_lineage(nonce) || was_readmitted(view, nonce) || others.any(is_ahead);
    has_returned.then_some(left)
}

/// Returns true if the node was quarantined in a later epoch than another member, so that no
/// bootstrap admitted both. The others' times cannot show that once they were re-stamped.
fn was_readmitted(view: &View, nonce: &str) -> bool {
    let epoch = |nonce: &str| {
        let record = QuarantineRecord::from_nonce(oldest(nonce));
        record.map_or(0, |record| record.requirements.epoch)
    };
    view.nonces()
        .values()
        .any(|other| epoch(other) < epoch(nonce))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::configuration::topology::Topology;

    /// All three have served for a second, as after durable restarts of the first two.
    #[test]
    fn a_readmitted_node_settles_although_no_other_is_older() {
        let served = Some(Duration::from_secs(1));
        for (epoch, settles) in [(7, false), (24, true)] {
            let own = format!("c~{epoch}~0~3~0~0");
            let nonces = [("a", "a~7~0~3~0~0"), ("b", "b~7~0~3~0~0>b2"), ("c", &own)];
            let nonces = nonces.map(|(name, nonce)| (name.into(), nonce.into()));
            let topology = Topology::sample(&["a", "b", "c"], 3);
            let view = View::stable(26, topology, &nonces.into()).unwrap();
            let left = time_to_settle(&view, &own, served, [served; 3].into_iter());
            assert_eq!(left.is_some(), settles, "{epoch}");
        }
    }
}
