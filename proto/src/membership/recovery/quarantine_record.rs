//! What a process knows about a cluster, stored in the nonce of a quarantine.
//!
//! A server that lost its data knows nothing about its cluster, and the process that quarantines it
//! may exit. That process stores its view on the server, if it has one. The record adds the
//! progress of the wait, and whether the bootstrap is a first start or a `force` (T2). Because the
//! record is part of the nonce, one compare-and-set writes both, and routers of earlier versions
//! ignore it:
//!
//! ```text
//! RANDOM[+TAKEOVER_MS]~EPOCH~WAIT_MS~MEMBERS~NODE~SKIPPED_MS[~force][-new]
//! ```

use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64;

use crate::membership::configuration::view::View;
use crate::membership::recovery::loss_waits::restart_wait;
use crate::node::message::{NodeState, NodeStatus, Nonce};

/// The nonce suffix used by a process that knows no earlier cluster. The same in every version.
const NEW_CLUSTER: &str = "-new";

/// The suffix of a joining node's nonce, which has an epoch but no record.
const JOINING: &str = "-joining";

const FORCED: &str = "force";

/// The value of `SKIPPED_MS` if none of the time in quarantine counts.
const ALL: &str = "all";

/// What a bootstrap must respect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Requirements {
    /// The highest epoch known to have been served; 0 if none is known.
    pub epoch: u32,
    /// How long every member must grant nothing.
    pub wait: Duration,
    /// The number of nodes in the cluster.
    pub members: usize,
    /// Whether an operator has abandoned the other nodes of the cluster.
    pub is_forced: bool,
}

impl Requirements {
    /// Returns the requirements for bootstrapping the cluster of `view`.
    pub fn from_view(view: &View) -> Self {
        Self {
            epoch: view.id().epoch,
            wait: restart_wait(view, Duration::ZERO),
            members: view.acceptors().len(),
            is_forced: false,
        }
    }

    /// Combines two sets of requirements. The result has the longer of the two waits. Its other
    /// fields come from the set with the higher epoch; ties go to a forced set, then to more
    /// members.
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        let rank = |requirements: &Self| {
            (
                requirements.epoch,
                requirements.is_forced,
                requirements.members,
            )
        };
        Self {
            wait: self.wait.max(other.wait),
            ..std::cmp::max_by_key(self, other, rank)
        }
    }

    /// Returns true if `other` requires nothing in addition to `self`.
    pub fn covers(self, other: Self) -> bool {
        self.epoch >= other.epoch
            && self.wait >= other.wait
            && (self.is_forced || !other.is_forced && self.members >= other.members)
    }
}

/// The record in the nonce of one quarantined server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct QuarantineRecord {
    /// What a bootstrap must respect.
    pub requirements: Requirements,
    /// Time in quarantine, by the server's clock, that does not count toward the wait: other
    /// servers may have granted locks during that time. `None` means all of it, until a bootstrap
    /// restarts the wait.
    pub skipped: Option<Duration>,
    /// A hash of the name of the node that the server was quarantined as.
    node: u32,
}

impl QuarantineRecord {
    /// Creates the record for the server of the node `name`.
    pub fn new(name: &str, requirements: Requirements) -> Self {
        Self {
            requirements,
            skipped: Some(Duration::ZERO),
            node: name_hash(name),
        }
    }

    /// Creates the record for a node that is retired, or that a `force` leaves out. It names no members,
    /// so that no process mistakes the server for one of the remaining nodes (F2).
    pub fn abandoned(name: &str, requirements: Requirements) -> Self {
        Self::new(
            name,
            Requirements {
                members: 0,
                ..requirements
            },
        )
    }

    /// Reads the record of a server that has served no view since its quarantine. The nonce of
    /// a server that was admitted keeps its record, but that record is outdated.
    pub fn from_status(status: &NodeStatus) -> Option<Self> {
        Self::from_nonce(status.nonce.as_ref().filter(|_| status.serving.is_none())?)
    }

    /// Reads the record of the quarantine that gave a server this nonce.
    pub fn from_nonce(nonce: &str) -> Option<Self> {
        let text = nonce.strip_suffix(NEW_CLUSTER).unwrap_or(nonce);
        let mut fields = text.split('~').skip(1);
        let millis = |field: &str| field.parse().ok().map(Duration::from_millis);
        let epoch = fields.next()?.parse().ok()?;
        let wait = millis(fields.next()?)?;
        let members = fields.next()?.parse().ok()?;
        let node = u32::from_str_radix(fields.next()?, 16).ok()?;
        let skipped = match fields.next()? {
            ALL => None,
            field => Some(millis(field)?),
        };
        // A seal appends to the last field, so the nonce of a sealed server has no record.
        let is_forced = match fields.next() {
            None => false,
            Some(FORCED) => true,
            Some(_) => return None,
        };
        let requirements = Requirements {
            epoch,
            wait,
            members,
            is_forced,
        };
        Some(Self {
            requirements,
            skipped,
            node,
        })
    }

    /// Returns true if the record is that of an [abandoned](Self::abandoned) or retired node.
    pub fn is_abandoned(&self) -> bool {
        self.requirements.members == 0
    }

    /// Returns true if the server was quarantined as the node `name`.
    pub fn is_for(&self, name: &str) -> bool {
        self.node == name_hash(name)
    }

    /// Returns a nonce with this record. `fresh` must never have been used.
    pub fn to_nonce(&self, fresh: &str) -> Nonce {
        let Requirements {
            epoch,
            wait,
            members,
            is_forced,
        } = self.requirements;
        let (wait, node) = (wait.as_millis(), self.node);
        let skipped = self
            .skipped
            .map_or(ALL.into(), |it| it.as_millis().to_string());
        let mut nonce = format!("{fresh}~{epoch}~{wait}~{members}~{node:x}~{skipped}");
        if is_forced {
            nonce.extend(["~", FORCED]);
        }
        if epoch == 0 {
            nonce += NEW_CLUSTER;
        }
        nonce.into()
    }
}

/// Returns true if the server was quarantined by a process that remembers no cluster.
pub fn is_for_new_cluster(status: &NodeStatus) -> bool {
    let nonce = status.nonce.as_deref();
    status.serving.is_none() && nonce.is_some_and(|nonce| nonce.ends_with(NEW_CLUSTER))
}

/// Appends the `age` of a quarantine that is being taken over to the `random` part of a nonce (T7).
pub(crate) fn append_takeover_time(random: &str, age: Duration) -> Nonce {
    format!("{random}+{}", age.as_millis()).into()
}

/// Returns the age of the server's quarantine at its last takeover, if the nonce shows it.
pub(crate) fn takeover_time(status: &NodeStatus) -> Option<Duration> {
    let (random, _record) = status.nonce.as_deref()?.split_once('~')?;
    let (_, millis) = random.split_once('+')?;
    millis.parse().ok().map(Duration::from_millis)
}

/// Returns the nonce for a node that joins the view of `epoch`. `fresh` must never have been used.
pub fn joining_nonce(fresh: &str, epoch: u32) -> Nonce {
    format!("{fresh}~{epoch}{JOINING}").into()
}

/// Returns the latest epoch that the process which quarantined the server knew, if the nonce shows it.
fn quarantine_epoch(status: &NodeStatus) -> Option<u32> {
    match status.nonce.as_deref()?.strip_suffix(JOINING) {
        Some(rest) => rest.rsplit_once('~')?.1.parse().ok(),
        None => Some(QuarantineRecord::from_status(status)?.requirements.epoch),
    }
}

/// Returns true if the server was quarantined by a process that knew no view of `epoch` or later. That
/// process may still admit the server, and any view that it stored there is outdated (T5, P10).
pub(crate) fn is_outdated(status: &NodeStatus, epoch: u32) -> bool {
    is_for_new_cluster(status) || quarantine_epoch(status).is_some_and(|known| known < epoch)
}

/// Returns true if the server is quarantined as a joining node (P10).
pub fn is_joining(status: &NodeStatus) -> bool {
    is_quarantined_with(status, JOINING)
}

/// Returns true if the server is quarantined under a nonce that ends in `suffix`.
pub(crate) fn is_quarantined_with(status: &NodeStatus, suffix: &str) -> bool {
    let nonce = status.nonce.as_deref();
    status.standing() == NodeState::Quarantined && nonce.is_some_and(|it| it.ends_with(suffix))
}

/// Returns the [skipped time](QuarantineRecord::skipped) that the server's next record must keep,
/// because a quarantined server goes on counting from the earlier start (T2).
pub(crate) fn skipped_time(status: &NodeStatus) -> Option<Duration> {
    if is_joining(status) {
        // It may be left over from a failed change, and have only just replaced a member's server.
        return None;
    }
    QuarantineRecord::from_status(status)
        .filter(|_| status.standing() == NodeState::Quarantined)
        .map_or(Some(Duration::ZERO), |record| record.skipped)
}

/// Returns true if `servers` are exactly the nodes that remain after an unfinished `force` (F2).
pub fn remain_after_force(servers: &[NodeStatus]) -> bool {
    servers.iter().all(|status| {
        QuarantineRecord::from_status(status).is_some_and(
            |QuarantineRecord { requirements, .. }| {
                requirements.is_forced && requirements.members == servers.len()
            },
        )
    })
}

fn name_hash(name: &str) -> u32 {
    xxh3_64(name.as_bytes()) as u32
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::planned_restart::seal::sealed;
    use crate::node::message::ViewId;

    fn status(nonce: Nonce) -> NodeStatus {
        NodeStatus {
            nonce: Some(nonce),
            ..NodeStatus::default()
        }
    }

    fn requirements(epoch: u32, secs: u64, members: usize, is_forced: bool) -> Requirements {
        Requirements {
            epoch,
            wait: Duration::from_secs(secs),
            members,
            is_forced,
        }
    }

    #[test]
    fn a_record_is_read_back_until_its_server_is_admitted() {
        let node = format!("{:x}", name_hash("a"));
        for (requirements, text) in [
            (requirements(0, 30, 1, false), "0~30000~1~NODE~7-new"),
            (requirements(9, 40, 3, false), "9~40000~3~NODE~7"),
            (requirements(9, 40, 3, false), "9~40000~3~NODE~all"),
            (requirements(9, 40, 2, true), "9~40000~2~NODE~7~force"),
        ] {
            let mut record = QuarantineRecord::new("a", requirements);
            record.skipped = text.contains("~7").then_some(Duration::from_millis(7));
            let nonce = record.to_nonce("f");
            assert_eq!(*nonce, format!("f~{}", text.replace("NODE", &node)));
            assert!(record.is_for("a") && !record.is_for("b"));
            let quarantined = status(nonce.clone());
            assert_eq!(QuarantineRecord::from_status(&quarantined), Some(record));
            assert_eq!(is_for_new_cluster(&quarantined), requirements.epoch == 0);

            let serving = Some(ViewId {
                epoch: 10,
                digest: 0,
            });
            let admitted = NodeStatus {
                serving,
                ..quarantined
            };
            assert_eq!(QuarantineRecord::from_status(&admitted), None);
            assert!(!is_for_new_cluster(&admitted));
            let sealed = status(sealed(&nonce, "g"));
            assert_eq!(QuarantineRecord::from_status(&sealed), None);
        }
        for nonce in ["f", "f-new", "f~1~2", "f~x~1~1~1~1"] {
            assert_eq!(QuarantineRecord::from_status(&status(nonce.into())), None);
        }
    }

    #[test]
    fn merged_requirements_have_the_longest_wait_and_the_latest_membership() {
        let (old, new) = (requirements(3, 60, 5, false), requirements(7, 2, 3, false));
        assert_eq!(old.merge(new), requirements(7, 60, 3, false));
        assert_eq!(new.merge(old), old.merge(new));
        assert!(!new.covers(old) && !old.covers(new));
        let forced = requirements(7, 2, 1, true);
        assert_eq!(new.merge(forced), forced);
        assert!(forced.covers(new) && !new.covers(forced));
    }
}
