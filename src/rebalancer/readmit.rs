//! Explicit readmission of nodes that lost their data.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Obstacle, Phase, Progress, RebalanceError, Rebalancer, Report};
use crate::clock;
use crate::cluster::control::snapshot::ClusterSnapshot;
use crate::cluster::control::timers;
use crate::proto::membership::failover::forget_failures;
use crate::proto::membership::identity::follows_failovers;
use crate::proto::membership::placeholder::excluded_at;
use crate::proto::membership::proof::Resolution;
use crate::proto::membership::transition::Goal;
use crate::proto::membership::view::View;
use crate::proto::time::Instant;
use crate::rebalancer::executor::{Executor, POLL_INTERVAL};

impl Rebalancer {
    /// Readmits the members that lost their data, after waiting out their quarantine.
    ///
    /// Every router does this automatically. Use this call to wait for the result.
    ///
    /// The call succeeds once all of `nodes` serve the view or, if `nodes` is empty, once every
    /// reachable member does. A member that becomes unreachable during its quarantine gets the blocked
    /// timeout to return. `progress` reports the remaining time. With automatic failover, the call also
    /// waits until the keys of those members are back.
    ///
    /// A node that is named in `nodes` also gives up a [replica that is silent or gone](crate::guide::deployment#replica-promotion).
    /// Name it only if no other server has become its primary.
    ///
    /// In quorum mode, the call waits another `max_ttl` if a member is readmitted during the call,
    /// but not for one that was readmitted earlier. By then keep-alive has restored held leases on
    /// the readmitted nodes. Call `prepare_restart` before you restart the next server.
    ///
    /// # Errors
    /// - [`RebalanceError::UnknownNode`]: a named node is not a member.
    /// - [`Blocked`](RebalanceError::Blocked): a named node is unreachable.
    /// - [`TooFewVotes`](RebalanceError::TooFewVotes): too few members still have their data to
    ///   vote.
    /// - [`Cluster`](RebalanceError::Cluster): another cluster operation failed.
    ///
    /// # Cancel safety
    /// May be dropped at any point.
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
        // Y8: naming a node is the operator's word that its silent replica was not promoted.
        let named = view_nodes
            .handles()
            .iter()
            .filter(|it| nodes.contains(&*it.name));
        for handle in named.filter(|it| it.node.proven_at(clock::now()) != Instant::MAX) {
            let has_doubt = handle.node.doubt().is_some();
            let is_located = follows_failovers(&handle.node.address());
            let dismissed = Resolution::Dismissed {
                has_doubt,
                is_located,
            };
            if handle.node.resolve_silence(dismissed).await.is_err() && has_doubt {
                let nodes = vec![(handle.name.to_string(), Obstacle::Silent)];
                return Err(RebalanceError::Blocked { nodes });
            }
        }
        if view_nodes.view.topology().failover() && !nodes.is_empty() {
            // K6: the operator vouches for these nodes, so their failures no longer delay their return.
            let snapshot = ClusterSnapshot::poll_majority(view_nodes.handles()).await;
            timers::ask(&view_nodes.view, &snapshot, Some(forget_failures(&nodes))).await;
        }
        let mut report = Executor::new(self, &view_nodes, Goal::Keep)
            .readmitting(nodes.clone(), view_nodes.handles())
            .await
            .run(&mut progress)
            .await?;
        let view = self.leases.membership.read(|nodes| Arc::clone(&nodes.view));
        if has_readmissions(&view_nodes.view, &view) {
            self.wait_for_renewals(&view, &mut report, &mut progress)
                .await?;
        }
        if view.topology().failover() {
            let returned = self.await_return(&nodes, progress).await?;
            report.to = returned.to;
            report.elapsed += returned.elapsed;
        }
        Ok(report)
    }

    /// Waits `max_ttl`, so that keep-alive restores held leases on the readmitted nodes (M6).
    async fn wait_for_renewals(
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
            clock::sleep_until(until.min(now + POLL_INTERVAL)).await;
        }
    }
}

/// Returns true if members were readmitted since `before`, and quorum leases must be restored on
/// them. If every nonce has changed, the cluster was bootstrapped and no earlier lease survives.
fn has_readmissions(before: &View, view: &View) -> bool {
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
