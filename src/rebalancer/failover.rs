//! Waiting for the changes that routers make by themselves (K1).

use std::collections::BTreeSet;
use std::sync::Arc;

use super::executor::POLL_INTERVAL;
use super::{DEFAULT_BLOCKED_TIMEOUT, Phase, Progress, RebalanceError, Rebalancer, Report};
use crate::clock;
use crate::cluster::nodes::ViewNodes;
use crate::proto::membership::failover::{Move, failure_timeout};

impl Rebalancer {
    /// Waits while this router takes dead nodes out and returns recovered ones.
    #[doc(hidden)]
    pub async fn await_failover(
        &self,
        progress: impl FnMut(&Progress),
    ) -> Result<Report, RebalanceError> {
        // A failover that K7 has put off can be minutes away.
        let is_pending = |nodes: &ViewNodes, it: &Move| {
            nodes.view.out().contains(&it.name)
                || it.starts_at <= clock::now() + failure_timeout(&nodes.view)
        };
        self.wait_while(is_pending, progress).await
    }

    /// Waits until the keys of these members are back, unless they cannot return. No names stand for all.
    pub(super) async fn await_return(
        &self,
        names: &BTreeSet<String>,
        progress: impl FnMut(&Progress),
    ) -> Result<Report, RebalanceError> {
        let is_pending = |nodes: &ViewNodes, it: &Move| {
            let is_meant = names.is_empty() || names.contains(&it.name);
            is_meant && nodes.will_return(&it.name)
        };
        self.wait_while(is_pending, progress).await
    }

    /// Waits until no automatic change is in progress.
    #[doc(hidden)]
    pub async fn await_automatic_change(
        &self,
        progress: impl FnMut(&Progress),
    ) -> Result<Report, RebalanceError> {
        self.wait_while(|nodes, _| nodes.view.is_automatic_change(), progress)
            .await
    }

    /// Like [`Self::refreshed`], but waits for the end of an automatic change.
    pub(super) async fn refreshed_after_failover(
        &self,
        progress: impl FnMut(&Progress),
    ) -> Result<Arc<ViewNodes>, RebalanceError> {
        self.await_automatic_change(progress).await?;
        Ok(self.leases.nodes())
    }

    /// Waits while a move is pending. The router's reconciler does the work.
    async fn wait_while(
        &self,
        is_pending: impl Fn(&ViewNodes, &Move) -> bool,
        mut progress: impl FnMut(&Progress),
    ) -> Result<Report, RebalanceError> {
        let (began, mut nodes) = (clock::now(), self.refreshed().await?);
        let (from, mut expected_by) = (nodes.view.id(), began);
        loop {
            let (now, view) = (clock::now(), nodes.view.id());
            let elapsed = now.saturating_since(began);
            let moves = nodes.pending_moves();
            let moves: Vec<_> = moves.iter().filter(|it| is_pending(&nodes, it)).collect();
            if moves.is_empty() {
                return Ok(Report {
                    from,
                    to: view,
                    elapsed,
                    retired: Vec::new(),
                });
            }
            // A change that should have begun may be blocked.
            let is_on_time = |it: &&&Move| nodes.view.next().is_some() || now < it.starts_at;
            let due = moves.iter().filter(is_on_time).map(|it| it.ends_at).max();
            let due = due.filter(|&due| now < due);
            expected_by = due.unwrap_or(expected_by);
            if now
                >= expected_by
                    + self.blocked_timeout.unwrap_or(DEFAULT_BLOCKED_TIMEOUT)
                    + POLL_INTERVAL
            {
                return Err(RebalanceError::FailoverBlocked { view });
            }
            let remaining = due.map(|due| due.saturating_since(now));
            progress(&Progress {
                phase: Phase::Failover,
                view,
                elapsed,
                remaining,
            });
            clock::sleep_until(now + POLL_INTERVAL).await;
            self.leases.lifecycle().check()?;
            nodes = self.refreshed().await?;
        }
    }
}
