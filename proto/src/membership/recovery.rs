//! Decides when a cluster needs a [bootstrap]: readmitting members through Paxos requires a majority
//! that kept its data. The submodules hold the rest of the recovery from a data loss.

pub mod bootstrap;
pub mod decision;
pub mod foreign_views;
pub mod loss_waits;
pub mod missed_change;
pub mod quarantine_record;

use std::fmt;

use crate::membership::configuration::view::View;
use crate::membership::servers::identity::is_replaced;
use crate::membership::servers::placeholder::excluded_at;
use crate::node::message::{NodeState, NodeStatus, Nonce};
use crate::quorum::majority;

/// The number of epochs that a bootstrap adds to the highest known epoch, to cover views that lost
/// members may have decided unobserved.
pub const BOOTSTRAP_EPOCH_GAP: u32 = 16;

/// Whether a view's members can still decide the next view, and how the cluster recovers if not.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum VoteOutlook {
    /// As far as is known, a majority has kept its data and can readmit the other members.
    Votes,
    /// No majority has kept its data, and every member replies, so the cluster can be bootstrapped.
    /// This rolls back any change in progress.
    NeedsBootstrap,
    /// No majority has kept its data, and the bootstrap must wait for these unresponsive members.
    Awaits(Vec<String>),
    /// No majority has kept its data, and the cluster may be running elsewhere. An operator must
    /// decide.
    NeedsForce(RestartObstacle),
}

/// The reason why a cluster cannot be bootstrapped automatically.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum RestartObstacle {
    /// This member serves a view under another nonce than the listed one.
    Foreign(String),
}

impl fmt::Display for RestartObstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Foreign(node) => {
                write!(
                    f,
                    "node {node} serves a view with a nonce that differs from the listed one"
                )
            }
        }
    }
}

/// Returns how the cluster of `view` can recover. `status` returns a member's status by name.
pub fn vote_outlook<'s>(
    view: &View,
    status: impl Fn(&str) -> Option<&'s NodeStatus>,
) -> VoteOutlook {
    let is_lost = |name: &str, nonce: &Nonce| {
        excluded_at(nonce).is_some()
            || status(name).is_some_and(|status| {
                status.standing() == NodeState::Absent || status.nonce.as_ref() != Some(nonce)
            })
    };
    let acceptors = view.acceptors();
    let needed = majority(acceptors.len());
    let total = acceptors.len();
    let lost = acceptors.filter(|&node| is_lost(&view.member(node).name, view.nonce(node)));
    if lost.count() <= total - needed {
        return VoteOutlook::Votes;
    }
    let names = || view.members().map(|node| node.name.as_str());
    // T6: if every acceptor is lost, a server with an older view was restored from a backup. If
    // some remain, that server may belong to another cluster.
    let is_any_left = view
        .acceptors()
        .any(|node| !is_lost(&view.member(node).name, view.nonce(node)));
    let is_foreign = |name: &&str| {
        let Some(NodeState::Serving(served)) = status(name).map(NodeStatus::standing) else {
            return false;
        };
        let listed = view.index_of(name).map(|node| view.nonce(node));
        let nonce = status(name).and_then(|status| status.nonce.as_ref());
        let is_excluded = (view.index_of(name).zip(status(name)))
            .is_some_and(|(node, status)| is_replaced(view, node, status));
        nonce != listed && !is_excluded && (is_any_left || served.epoch >= view.id().epoch)
    };
    if let Some(name) = names().find(is_foreign) {
        return VoteOutlook::NeedsForce(RestartObstacle::Foreign(name.into()));
    }
    let silent: Vec<String> = names()
        .filter(|name| status(name).is_none())
        .map(Into::into)
        .collect();
    if silent.is_empty() {
        VoteOutlook::NeedsBootstrap
    } else {
        VoteOutlook::Awaits(silent)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::membership::configuration::topology::Topology;
    use crate::membership::configuration::view::Nonces;
    use crate::node::message::ViewId;

    const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];

    fn nonces(names: &[&str]) -> Nonces {
        let pair = |name: &&str| ((*name).into(), format!("nonce of {name}").into());
        names.iter().map(pair).collect()
    }

    fn stable(names: &[&str]) -> View {
        View::stable(7, Topology::sample(names, 1), &nonces(names)).unwrap()
    }

    fn joint(old: &[&str], new: &[&str]) -> View {
        let all: Vec<&str> = old.iter().chain(new).copied().collect();
        let (from, to) = (Topology::sample(old, 1), Topology::sample(new, 1));
        View::joint(7, from, to, 7, &nonces(&all)).unwrap()
    }

    fn status(nonce: Option<&str>, epoch: Option<u32>) -> NodeStatus {
        NodeStatus {
            serving: epoch.map(|epoch| ViewId { epoch, digest: 1 }),
            nonce: nonce.map(Into::into),
            stamped: nonce.map(|_| "run-1".into()),
            incarnation: "run-1".into(),
        }
    }

    /// Builds the statuses from one letter per node:
    ///
    /// - `s`, `o`: serves the view, or an older one
    /// - `h`, `x`: quarantined under the listed nonce, or another one
    /// - `w`, `r`: wiped, or restarted with its data
    /// - `f`, `l`: serves a later view, or an earlier one, under another nonce
    /// - `-`: does not reply
    fn seen(view: &View, requests: &str) -> BTreeMap<String, NodeStatus> {
        let one = |(node, request): (&crate::membership::configuration::topology::Node, char)| {
            let listed = format!("nonce of {}", node.name);
            let status = match request {
                's' => status(Some(&listed), Some(7)),
                'o' => status(Some(&listed), Some(6)),
                'h' => status(Some(&listed), None),
                'x' => status(Some("another"), None),
                'w' => status(None, None),
                'r' => NodeStatus {
                    incarnation: "run-2".into(),
                    ..status(Some(&listed), Some(7))
                },
                'f' => status(Some("another"), Some(9)),
                'l' => status(Some("another"), Some(3)),
                '-' => return None,
                other => panic!("{other}"),
            };
            Some((node.name.clone(), status))
        };
        assert_eq!(view.len(), requests.len());
        view.members()
            .zip(requests.chars())
            .filter_map(one)
            .collect()
    }

    #[test]
    fn the_vote_outlook_follows_the_member_states() {
        let awaits =
            |names: &[&str]| VoteOutlook::Awaits(names.iter().map(|name| (*name).into()).collect());
        let foreign = |name: &str| VoteOutlook::NeedsForce(RestartObstacle::Foreign(name.into()));
        let (three, five) = (stable(&NAMES[..3]), stable(&NAMES));
        let one = stable(&NAMES[..1]);
        let moving = joint(&NAMES[..3], &NAMES[1..4]);
        let cases: [(&View, &str, VoteOutlook); 32] = [
            (&one, "s", VoteOutlook::Votes),
            (&one, "-", VoteOutlook::Votes),
            (&one, "h", VoteOutlook::Votes),
            (&one, "w", VoteOutlook::NeedsBootstrap),
            (&one, "x", VoteOutlook::NeedsBootstrap),
            (&one, "r", VoteOutlook::NeedsBootstrap),
            (&one, "f", foreign("a")),
            (&three, "sss", VoteOutlook::Votes),
            (&three, "wss", VoteOutlook::Votes),
            // A node that only needs an ADOPT can still vote.
            (&three, "who", VoteOutlook::Votes),
            (&three, "w--", VoteOutlook::Votes),
            (&three, "wws", VoteOutlook::NeedsBootstrap),
            (&three, "xro", VoteOutlook::NeedsBootstrap),
            (&three, "wxh", VoteOutlook::NeedsBootstrap),
            (&three, "www", VoteOutlook::NeedsBootstrap),
            (&three, "ww-", awaits(&["c"])),
            (&three, "wwf", foreign("c")),
            (&three, "lll", VoteOutlook::NeedsBootstrap),
            (&three, "wll", VoteOutlook::NeedsBootstrap),
            (&three, "lls", foreign("a")),
            (&three, "llf", foreign("c")),
            (&five, "wwsss", VoteOutlook::Votes),
            (&five, "ww--s", VoteOutlook::Votes),
            (&five, "wwxss", VoteOutlook::NeedsBootstrap),
            (&five, "wwx-s", awaits(&["d"])),
            (&five, "wwx--", awaits(&["d", "e"])),
            // a, b and c decide; d only joins.
            (&moving, "sswx", VoteOutlook::Votes),
            (&moving, "wwss", VoteOutlook::NeedsBootstrap),
            (&moving, "wwws", VoteOutlook::NeedsBootstrap),
            (&moving, "wws-", awaits(&["d"])),
            (&moving, "www-", awaits(&["d"])),
            (&moving, "wxrw", VoteOutlook::NeedsBootstrap),
        ];
        for (view, requests, expected) in cases {
            let seen = seen(view, requests);
            let found = vote_outlook(view, |name| seen.get(name));
            assert_eq!(found, expected, "{requests} of {}", view.len());
        }
    }
}
