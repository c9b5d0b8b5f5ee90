//! Waiting for the changes that routers make by themselves (K1).

use std::sync::Arc;

use super::executor::POLL_INTERVAL;
use super::{DEFAULT_BLOCKED_TIMEOUT, Phase, Progress, RebalanceError, Rebalancer, Report};
use crate::clock;
use crate::cluster::nodes::ViewNodes;
use crate::lease::resume::Resume;

impl Rebalancer {
    /// Waits while this router takes dead nodes out and returns recovered ones.
    #[doc(hidden)]
    pub async fn await_failover(
        &self,
        progress: impl FnMut(&Progress),
    ) -> Result<Report, RebalanceError> {
        let _resume = Resume::on_return();
        // After false alarms, the next suspicion can be hours away. A return is put off for as long as its
        // node rejects writes.
        let began = clock::now();
        let is_soon = |nodes: &ViewNodes| {
            let limit = began.max(nodes.created_at)
                + (nodes.view.max_ttl() + nodes.view.view_lease()) * 3 / 2;
            nodes.failover_due.lock().is_some_and(|due| due < limit)
        };
        self.wait_while(is_soon, progress).await
    }

    /// Waits until no automatic change is in progress.
    #[doc(hidden)]
    pub async fn await_automatic_change(
        &self,
        progress: impl FnMut(&Progress),
    ) -> Result<Report, RebalanceError> {
        let _resume = Resume::on_return();
        self.wait_while(|_| false, progress).await
    }

    /// Like [`Self::refreshed`], but waits for the end of an automatic change.
    pub(super) async fn refreshed_after_failover(
        &self,
        progress: impl FnMut(&Progress),
    ) -> Result<Arc<ViewNodes>, RebalanceError> {
        self.await_automatic_change(progress).await?;
        Ok(self.leases.nodes())
    }

    /// The router's reconciler does the work.
    async fn wait_while(
        &self,
        is_pending: impl Fn(&ViewNodes) -> bool,
        mut progress: impl FnMut(&Progress),
    ) -> Result<Report, RebalanceError> {
        let (began, mut nodes) = (clock::now(), self.refreshed().await?);
        let (from, mut expected_by) = (nodes.view.id(), began);
        loop {
            let (now, view, due) = (clock::now(), nodes.view.id(), *nodes.failover_due.lock());
            let (elapsed, is_moving) = (
                now.saturating_since(began),
                nodes.view.is_automatic_change(),
            );
            if !is_moving && !is_pending(&nodes) {
                return Ok(Report {
                    from,
                    to: view,
                    elapsed,
                    retired: Vec::new(),
                });
            }
            let due = due.filter(|&due| now < due);
            expected_by = due.unwrap_or(expected_by);
            if now
                >= expected_by
                    + self.blocked_timeout.unwrap_or(DEFAULT_BLOCKED_TIMEOUT)
                    + POLL_INTERVAL
            {
                return Err(RebalanceError::FailoverBlocked { view });
            }
            let change = nodes.view.max_ttl() * u32::from(!is_moving);
            let remaining = due.map(|due| due.saturating_since(now) + change);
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
