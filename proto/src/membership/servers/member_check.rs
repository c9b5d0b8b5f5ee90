//! Deciding whether a connection may be used for a member's keys (PROTOCOL C10).

use std::sync::Arc;

use ringlock_ring::NodeIndex;

use crate::membership::configuration::view::View;
use crate::membership::servers::identity::is_listed;
use crate::node::message::{Incarnation, NodeStatus};

/// The member that a connection must lead to (C10).
///
/// A lock request names only the view, so any other server with that view would grant the member's
/// keys a second time.
#[derive(Clone, Debug)]
pub struct ExpectedMember {
    /// The view under which the connection is used.
    pub view: Arc<View>,
    /// The member's index in that view.
    pub node: NodeIndex,
}

/// Keeps one node's connections from leading to another member (C10).
#[derive(Debug, Default)]
pub struct MemberCheck {
    expected: Option<ExpectedMember>,
    /// The last status from the latest connection that was accepted.
    accepted: Option<NodeStatus>,
}

impl MemberCheck {
    /// Records the member under a new view. Returns true if the latest connection must be replaced
    /// before that view is used: its server was not that member, and may be another one by now.
    pub fn expect(&mut self, member: ExpectedMember) -> bool {
        let ExpectedMember { view, node } = self.expected.insert(member);
        self.accepted
            .as_ref()
            .is_some_and(|status| !is_listed(view, *node, status))
    }

    /// Returns the incarnation of the server that the latest connection leads to.
    pub fn incarnation(&self) -> Option<Incarnation> {
        Some(Arc::clone(&self.accepted.as_ref()?.incarnation))
    }

    /// Records a status that was read on the latest connection. Returns false if the server has
    /// turned out to be the wrong member.
    pub fn on_status(&mut self, status: &NodeStatus) -> bool {
        self.accept(status, None)
    }

    /// Returns false if a new connection leads to the wrong member. `previous` is the last status
    /// from the connection that it replaces.
    pub fn accept(&mut self, status: &NodeStatus, previous: Option<&NodeStatus>) -> bool {
        let by_view = self
            .expected
            .as_ref()
            .and_then(|ExpectedMember { view, node }| {
                let is_member = |node| is_listed(view, node, status);
                let has_view = status.served() == Some(view.id()) || view.indices().any(is_member);
                has_view.then(|| is_member(*node))
            });
        // A server that has restarted grants nothing, and may be readmitted as this node.
        let is_peer = |it: &NodeStatus| {
            status.served().is_some() && it.serving == status.serving && it.nonce != status.nonce
        };
        let is_accepted = by_view.unwrap_or_else(|| !previous.is_some_and(is_peer));
        self.accepted = is_accepted.then(|| status.clone());
        is_accepted
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::configuration::topology::Topology;

    /// Returns node a of a view in which each node's nonce is its name.
    fn node_a(epoch: u32, names: &[&str]) -> ExpectedMember {
        let nonces = names.iter().map(|&it| (it.into(), it.into())).collect();
        let view = View::stable(epoch, Topology::sample(names, 1), &nonces).unwrap();
        ExpectedMember {
            view: Arc::new(view),
            node: NodeIndex::new(0),
        }
    }

    #[test]
    fn a_connection_outlasts_a_view_only_if_it_led_to_the_listed_server() {
        let (old, new) = (node_a(1, &["a", "b"]), node_a(3, &["a", "b", "c"]));
        let server = |nonce: &str| NodeStatus {
            serving: Some(new.view.id()),
            nonce: Some(nonce.into()),
            stamped: Some("run".into()),
            incarnation: "run".into(),
        };
        let mut check = MemberCheck::default();
        assert!(!check.expect(old));
        assert!(!check.accept(&server("b"), None));
        assert!(check.accept(&server("c"), None), "it may be a's new server");
        assert!(check.expect(new.clone()));
        assert!(!check.on_status(&server("c")));
        assert!(!check.accept(&server("c"), None));
        assert!(check.accept(&server("a"), Some(&server("c"))));
        assert!(!check.expect(node_a(5, &["a", "c"])));
        let restarted = NodeStatus {
            incarnation: "next run".into(),
            ..server("c")
        };
        assert!(check.accept(&restarted, Some(&server("a"))));
    }
}
