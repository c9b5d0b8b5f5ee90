//! Raises a cluster's fencing tokens above a token that a resource has stored.

use std::time::Duration;

use super::{Progress, RebalanceError, Rebalancer, Report};
use crate::clock;
use crate::cluster::control::driver;
use crate::cluster::control::proposer::{self, Vote};
use crate::cluster::nodes::ViewNodes;
use crate::proto::lease::Fence;
use crate::proto::membership::raise::{RaiseLimit, target_floor};
use crate::proto::membership::transition::Goal;
use crate::proto::membership::view::View;
use crate::rebalancer::executor::{Executor, too_few_votes};

/// The pause after a vote that did not decide the raised view.
const RETRY_DELAY: Duration = Duration::from_millis(250);

impl Rebalancer {
    /// Makes every new fencing token of the cluster higher than `above`.
    ///
    /// Call it if a protected resource has stored a higher token: one of another lock system, or of a
    /// lost cluster whose clocks were ahead. See the [guide](crate::guide::operations#raise-the-fencing-tokens).
    /// **It cannot be undone.** Locks stay available, and leases that were granted earlier keep
    /// their fences.
    ///
    /// Succeeds only when every member serves a view with such tokens; a member that lost its data is
    /// readmitted first, and `progress` reports that wait. If the tokens are high enough already,
    /// there is no vote, so the call can be repeated.
    ///
    /// A process that retains a lease may hand out its lower fences for up to `retain`, and a
    /// reader that joins a shared lease gets the fence of that lease.
    ///
    /// # Errors
    /// [`RebalanceError::RaiseRefused`] and [`UnderWay`](RebalanceError::UnderWay): this call
    /// raised nothing. [`RaiseIncomplete`](RebalanceError::RaiseIncomplete): some members do
    /// not serve the new view. [`TooFewVotes`](RebalanceError::TooFewVotes),
    /// [`Superseded`](RebalanceError::Superseded) and [`Cluster`](RebalanceError::Cluster).
    ///
    /// # Cancel safety
    /// May be dropped at any point. The raise may still take effect; repeat the call to be sure.
    pub async fn raise_fences(
        &self,
        above: Fence,
        limit: RaiseLimit,
        mut progress: impl FnMut(&Progress),
    ) -> Result<Report, RebalanceError> {
        let started_at = clock::now();
        let mut view_nodes = self.refreshed_after_failover(&mut progress).await?;
        let from = view_nodes.view.id();
        while let Some(raised) = raised_view(&view_nodes, above, limit)? {
            if let Err(error) = self.decide_raise(&view_nodes, &raised).await? {
                if clock::now()
                    >= started_at
                        + self
                            .blocked_timeout
                            .unwrap_or(super::DEFAULT_BLOCKED_TIMEOUT)
                {
                    return Err(error);
                }
                clock::sleep_until(clock::now() + RETRY_DELAY).await;
            }
            view_nodes = self.refreshed_after_failover(&mut progress).await?;
        }
        // A member that serves an older view may still grant lower fences.
        let members = view_nodes.view.members().map(|node| node.name.clone());
        let adopted = Executor::new(self, &view_nodes, Goal::Keep)
            .awaiting(members.collect())
            .run(progress)
            .await;
        match adopted {
            Ok(report) => Ok(Report {
                from,
                elapsed: clock::now().saturating_since(started_at),
                ..report
            }),
            Err(RebalanceError::Blocked { nodes }) => Err(RebalanceError::RaiseIncomplete {
                view: self.leases.nodes().view.id(),
                nodes,
            }),
            Err(error) => Err(error),
        }
    }

    /// Proposes `raised` and distributes the decided view, which may be another process's proposal.
    /// The inner error is retryable, and the outer one is not.
    async fn decide_raise(
        &self,
        view_nodes: &ViewNodes,
        raised: &View,
    ) -> Result<Result<(), RebalanceError>, RebalanceError> {
        let (view, handles) = (&view_nodes.view, view_nodes.handles());
        Ok(
            match proposer::decide(view, view_nodes.created_at, handles, raised).await? {
                Vote::Decided(decided) => {
                    let members = self.leases.membership.registry().members(&decided)?;
                    driver::broadcast_view(&decided, &members, &[]);
                    self.leases.membership.advance_to(*decided, members);
                    Ok(())
                }
                Vote::Overtaken => Err(RebalanceError::Superseded { view: view.id() }),
                Vote::TooFew { voted, refusals } => {
                    Err(too_few_votes(view, handles, voted, refusals))
                }
            },
        )
    }
}

/// Returns the view to propose, or `None` if the current view's fences are higher than `above`.
fn raised_view(
    view_nodes: &ViewNodes,
    above: Fence,
    limit: RaiseLimit,
) -> Result<Option<View>, RebalanceError> {
    let view = &view_nodes.view;
    // P6 applies to stable views only: after a joint view, this proposal would be an abort.
    if view.next().is_some() {
        return Err(RebalanceError::UnderWay { view: view.id() });
    }
    // Use the earliest clock, so that one fast clock cannot lift the limit.
    let handles = view_nodes.handles().iter();
    let clocks = handles.filter_map(|handle| handle.node.wall_clock());
    let now = clocks.fold(clock::wall(), Duration::min);
    let floor = target_floor(view.fences(), above, limit, now)?;
    Ok(floor.map(|floor| view.raised(0, floor)).transpose()?)
}
