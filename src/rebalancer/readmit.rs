//! Readmitting nodes that lost their data, and waiting for it.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Phase, Progress, RebalanceError, Rebalancer, Report};
use crate::clock;
use crate::proto::membership::placeholder::excluded_at;
use crate::proto::membership::transition::Goal;
use crate::proto::membership::view::View;
use crate::rebalancer::executor::{Executor, LOOK_AGAIN};

impl Rebalancer {
    /// Waits until the members that lost their data are readmitted, and readmits
    /// them. Every router does that while it lives. This call is for deployments in
    /// which every process lives for less than `max_ttl + view_lease`, so that each
    /// process would start the wait again.
    ///
    /// Every one of `nodes` must serve the view in the end; `progress` reports the
    /// remaining time. Without names, every member that answers must serve it.
    ///
    /// Where members were readmitted during the call, and keys have several replicas, it
    /// waits for another `max_ttl`: then the leases that are kept alive are on these nodes
    /// too, and the next server may be restarted.
    ///
    /// # Errors
    /// [`RebalanceError::UnknownNode`]. [`Blocked`](RebalanceError::Blocked): one
    /// of the named nodes does not answer.
    /// [`TooFewVotes`](RebalanceError::TooFewVotes): too few members keep their
    /// data to vote. [`Cluster`](RebalanceError::Cluster).
    ///
    /// # Cancel safety
    /// May be dropped at any point; the next call starts the wait again.
    pub async fn readmit(
        &self,
        nodes: impl IntoIterator<Item = String>,
        mut progress: impl FnMut(&Progress),
    ) -> Result<Report, RebalanceError> {
        let view_nodes = self.refreshed().await?;
        let nodes: BTreeSet<String> = nodes.into_iter().collect();
        let is_unknown = |name: &&String| view_nodes.view.index_of(name).is_none();
        if let Some(name) = nodes.iter().find(is_unknown) {
            return Err(RebalanceError::UnknownNode { name: name.clone() });
        }
        let mut report = Executor::new(self, &view_nodes, Goal::Keep, BTreeSet::new(), Vec::new())
            .awaiting(nodes)
            .run(&mut progress)
            .await?;
        let view = self.leases.membership.read(|nodes| Arc::clone(&nodes.view));
        if are_back(&view_nodes.view, &view) {
            self.renewed(&view, &mut report, progress).await?;
        }
        Ok(report)
    }

    /// Waits until the leases that are kept alive count on the nodes that are back.
    async fn renewed(
        &self,
        view: &View,
        report: &mut Report,
        mut progress: impl FnMut(&Progress),
    ) -> Result<(), RebalanceError> {
        let (back_at, before) = (clock::now(), report.elapsed);
        let until = back_at + view.longest_ttl();
        loop {
            self.leases.lifecycle().check()?;
            let now = clock::now();
            report.elapsed = before + now.saturating_since(back_at);
            if now >= until {
                return Ok(());
            }
            progress(&Progress {
                phase: Phase::Renewing,
                view: view.id(),
                elapsed: report.elapsed,
                remaining: Some(until.saturating_since(now)),
            });
            clock::sleep_until(until.min(now + LOOK_AGAIN)).await;
        }
    }
}

/// Whether members of `before` were readmitted since, on which leases must be extended.
/// Where all have new nonces, the cluster was started again, and no lease is older.
fn are_back(before: &View, view: &View) -> bool {
    let (old, new) = (before.nonces(), view.nonces());
    let stayed = new
        .iter()
        .filter(|&(name, nonce)| old.get(name) == Some(nonce));
    let back = new
        .iter()
        .filter(|&(_, nonce)| excluded_at(nonce).is_none())
        .filter(|&(name, nonce)| old.get(name).is_some_and(|old| old != nonce));
    view.has_quorums() && stayed.count() > 0 && back.count() > 0
}
