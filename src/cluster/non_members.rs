//! Checks the configured nodes outside a view, for a connect or a `force` (PROTOCOL C11, T10).

use crate::cluster::nodes::NodeHandle;
use crate::cluster::registry::NodeRegistry;
use crate::cluster::snapshot::ClusterSnapshot;
use crate::error::{Cause, Error, NodeCause};
use crate::proto::membership::identity::moved_member;
use crate::proto::membership::missed_change::is_non_member;
use crate::proto::membership::non_members::ReplyPolicy;
use crate::proto::membership::view::View;
use crate::proto::node::message::{NodeError, NodeErrorKind};

/// The configured nodes outside a view whose replies a process must wait for.
pub(crate) struct NonMembers {
    pub(crate) handles: Vec<NodeHandle>,
    policy: ReplyPolicy,
}

impl NonMembers {
    /// Selects the nodes, given the poll of the `members` of `view`.
    pub(crate) fn new(
        view: &View,
        members: &ClusterSnapshot<'_>,
        registry: &NodeRegistry,
        will_bootstrap: bool,
    ) -> Self {
        let policy = ReplyPolicy::new(view, will_bootstrap, |name| members.status(name));
        let mut handles = registry.seeds();
        handles.retain(|it| {
            policy != ReplyPolicy::Skip && is_non_member(view, (&it.name, &it.node.address()))
        });
        Self { handles, policy }
    }

    /// Returns the same nodes, of which only a busy one is blocking.
    pub(crate) fn best_effort(self) -> Self {
        Self {
            policy: ReplyPolicy::BestEffort,
            ..self
        }
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        self.handles.iter().any(|it| *it.name == *name)
    }

    /// Returns the nodes that keep the process from continuing, given a `poll` that includes them.
    pub(crate) fn blocking(&self, poll: &ClusterSnapshot<'_>) -> impl Iterator<Item = &NodeHandle> {
        self.handles.iter().filter(|handle| {
            poll.silent()
                .iter()
                .any(|it| it.node == handle.name && self.is_blocking(it))
        })
    }

    /// Returns true if `failure` is of one of these nodes, and keeps the process from continuing.
    fn is_blocking(&self, failure: &NodeCause) -> bool {
        self.contains(&failure.node)
            && matches!(&failure.cause, Cause::Failed(it) if self.policy.is_blocked_by(it.kind()))
    }

    /// Returns the failures of `poll`. Each blocking one says why its node is needed.
    pub(crate) fn explain(&self, poll: &ClusterSnapshot<'_>) -> Vec<NodeCause> {
        let explain = |failure: &NodeCause| match &failure.cause {
            Cause::Failed(error) if self.is_blocking(failure) => {
                let message = format!(
                    "{error} (it is not in the known view, but the cluster may be using it; remove it from the configuration only if you know that it has left)"
                );
                NodeCause::failed(&failure.node, NodeError::new(error.kind(), message))
            }
            _ => failure.clone(),
        };
        poll.silent().iter().map(explain).collect()
    }
}

/// Fails if one of the `others` has the state of a member that `members` did not reach there.
pub(crate) fn refuse_moved_members(
    view: &View,
    members: &ClusterSnapshot<'_>,
    others: &ClusterSnapshot<'_>,
) -> Result<(), Error> {
    for (seed, status) in others.answers() {
        let configured = (&*seed.name, &*seed.node.address());
        if let Some(node) = moved_member(view, configured, status, |name| members.status(name)) {
            let message = format!(
                "it has the state of node {}, which the view or the configuration has at another address: list only the server that the other processes use; if the node has moved, keep its old address closed until `ringlock plan move` has been applied",
                view.member(node).name
            );
            let cause = NodeCause::failed(
                &seed.name,
                NodeError::new(NodeErrorKind::Unsuitable, message),
            );
            return Err(Error::Node(cause));
        }
    }
    Ok(())
}
