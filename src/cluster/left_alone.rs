//! Whether nodes that are known by their addresses alone may be a new cluster.
//!
//! A configuration names all nodes of a new cluster. An address does not: its server may be
//! one of several, and have lost its data. The routers of its cluster would quarantine it
//! then. So the nodes get a first view only once nobody has touched them for as long as any
//! lock can last.

use std::time::Duration;

use futures_util::future::join_all;

use crate::clock::{self, Allowance};
use crate::cluster::first_start::{LOOK_AGAIN, NewCluster, RECALL, is_newcomers};
use crate::cluster::nodes::NodeHandle;
use crate::error::Error;
use crate::proto::node::message::{NodeState, NodeStatus};
use crate::proto::time::{Instant, certainly_passed, outwait};

/// For how long the nodes are known to have been left alone.
#[derive(Default)]
pub(crate) struct LeftAlone {
    since: Option<Instant>,
}

impl LeftAlone {
    /// Whether they must be left alone for longer: then this takes a moment. Otherwise
    /// `cluster` need not wait once more.
    ///
    /// # Errors
    /// As [`remaining`](Self::remaining).
    pub(crate) async fn waits(
        &mut self,
        cluster: &mut NewCluster<'_>,
        handles: &[NodeHandle],
        statuses: &[NodeStatus],
    ) -> Result<bool, Error> {
        if cluster.is_sure || handles.iter().all(|handle| handle.node.is_embedded()) {
            return Ok(false);
        }
        let left = self
            .remaining(cluster.longest_ttl, handles, statuses)
            .await?;
        if left.is_zero() {
            // Nobody was granted anything in that time. Where another process starts the
            // cluster, it may not have passed.
            let passed = self.since.map(|since| clock::now().saturating_since(since));
            cluster.is_sure = passed >= Some(outwait(cluster.longest_ttl));
            return Ok(false);
        }
        cluster.listener.begins(left, true);
        cluster.listener.waits(left);
        clock::sleep_until(clock::now() + left.min(LOOK_AGAIN)).await;
        Ok(true)
    }

    /// How much longer they must be left alone before they are a new cluster.
    ///
    /// # Errors
    /// [`Error::Uninitialised`]: a cluster readmits one of them.
    async fn remaining(
        &mut self,
        longest_ttl: Duration,
        handles: &[NodeHandle],
        statuses: &[NodeStatus],
    ) -> Result<Duration, Error> {
        let quarantined = handles.iter().zip(statuses);
        let mut quarantined =
            quarantined.filter(|(_, status)| status.standing() == NodeState::Quarantined);
        if let Some((handle, status)) = quarantined.next() {
            // Another process starts the same new cluster.
            if status.nonce.as_deref().is_some_and(is_newcomers) {
                return Ok(Duration::ZERO);
            }
            return Err(Error::Uninitialised {
                detail: format!(
                    "node {} has lost its data, and waits to be readmitted to a cluster: connect to another node of it as well, or to a configuration that names all nodes",
                    handle.name
                ),
            });
        }
        let since = match self.since {
            Some(since) => since,
            None => *self.since.insert(alone_since(handles, statuses).await),
        };
        let passed = clock::now().saturating_since(since);
        Ok(outwait(longest_ttl).saturating_sub(passed))
    }
}

/// Since when the nodes show that nobody has touched them.
async fn alone_since(handles: &[NodeHandle], statuses: &[NodeStatus]) -> Instant {
    let asked = handles.iter().zip(statuses).map(async |(handle, status)| {
        let remembered = handle.node.remembers(&status.incarnation);
        let remembered = Allowance::of(RECALL).limit(remembered).await;
        remembered.flatten().unwrap_or_default()
    });
    let remembered = join_all(asked).await.into_iter().min().unwrap_or_default();
    // A node counts up to its answer, which may be long after the question.
    clock::now() - certainly_passed(remembered)
}
