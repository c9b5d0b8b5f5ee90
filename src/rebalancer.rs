//! Online membership changes that preserve mutual exclusion.
//!
//! First create a [`Plan`], which can be reviewed, saved and compared without affecting the
//! cluster. [`Rebalancer::apply`] then moves the cluster from the old stable view to the new one
//! through a *joint* view, in which a lock needs a quorum under both the old and the new topology.
//!
//! The nodes store each decided step, so the coordinating process may crash at any point.
//! [`resume`](Rebalancer::resume) continues an interrupted change, and [`abort`](Rebalancer::abort)
//! rolls it back. Concurrent coordinators are safe: the nodes vote on each step, and every
//! coordinator follows the result.
//!
//! The guide's page on [operations](crate::guide::operations) has a runbook.
//!
//! ```rust,no_run
//! use ringlock::{Change, Config, NodeConfig, Router};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let router = Router::connect(Config::load("ringlock.toml")?).await?;
//!     let rebalancer = router.rebalancer();
//!     let plan = rebalancer.plan([Change::Add(NodeConfig::new("d", "redis://127.0.0.1:7004"))]).await?;
//!     println!("{plan}");
//!     let report = rebalancer.apply(&plan, |progress| println!("{}", progress.phase)).await?;
//!     println!("done after {:?}", report.elapsed);
//!     for member in router.view().members() {
//!         println!("{} at {}", member.name, member.address);
//!     }
//!     Ok(())
//! }
//! ```
#![doc = include_str!("rebalancer/planned_restarts.md")]

mod abort_note;
mod change;
mod error;
mod evictions;
mod executor;
mod failover;
mod force;
mod joining;
mod plan;
mod raise;
mod readiness;
mod readmit;
mod seal;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

pub use change::Change;
pub use error::RebalanceError;
pub use force::ForceOutlook;
pub use plan::{Detour, Moves, Plan};
pub use seal::Sealed;

pub use crate::proto::membership::raise::{RaiseLimit, RaiseRefusal};
pub use crate::proto::membership::seal_gate::SealBlocker;
pub use crate::proto::membership::topology::{Node as Member, Topology};
pub use crate::proto::membership::transition::Obstacle;
pub use crate::proto::membership::view::View;
pub use crate::proto::node::message::ViewId;

use crate::clock::StallAwareTimeout;
use crate::cluster::control::fan_out;
use crate::cluster::control::snapshot::ClusterSnapshot;
use crate::cluster::lossy::refuse_lossy;
use crate::cluster::nodes::{NodeHandle, ViewNodes};
use crate::lease::leases::Leases;
use crate::proto::membership::placeholder::is_exclusion;
use crate::proto::membership::transition::Goal;
use crate::proto::node::message::{NodeState, NodeStatus, Reply, Request};
use crate::rebalancer::error::obstacles;
use crate::rebalancer::executor::Executor;

/// How long nodes may block a change before the call gives up.
const DEFAULT_BLOCKED_TIMEOUT: Duration = Duration::from_secs(30);

/// Plans and applies membership changes; see the [module documentation](self).
#[derive(Clone, Debug)]
pub struct Rebalancer {
    leases: Arc<Leases>,
    blocked_timeout: Option<Duration>,
    fenced: BTreeSet<String>,
    risks: force::Risks,
}

/// A progress report for a membership change.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Progress {
    /// The current phase.
    pub phase: Phase,
    /// The cluster's current view.
    pub view: ViewId,
    /// Time since the call started.
    pub elapsed: Duration,
    /// The minimum time left in this phase, if known.
    pub remaining: Option<Duration>,
}

/// The phase of a membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Phase {
    /// The coordinator verifies each node's identity and proposes the first view.
    Beginning,
    /// Nodes that lost their data are kept out until all earlier locks on them have
    /// expired.
    Quarantine,
    /// The joint view is active. Existing leases expire or are carried over to their new nodes.
    Joint,
    /// The next view is decided and distributed.
    Settling,
    /// The nodes have rejoined, and keep-alive is restoring the entries of held leases on them.
    Renewing,
    /// These nodes block the change.
    Blocked(Vec<(String, Obstacle)>),
    /// A seal waits for these nodes.
    Queued(Vec<(String, SealBlocker)>),
    /// The call waits for an automatic failover, or for a node's keys to move back.
    Failover,
}

/// The result of a change.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// The view when the call started.
    pub from: ViewId,
    /// The view when the call finished.
    pub to: ViewId,
    /// How long the change took.
    pub elapsed: Duration,
    /// The removed nodes, each with whether it acknowledged its removal. A node that did can be
    /// shut down, unless its server owns hash slots of a Redis Cluster. A node that did not must be
    /// wiped before it comes back, if any client may still use an older view.
    pub retired: Vec<(String, bool)>,
}

impl Rebalancer {
    pub(crate) fn new(leases: Arc<Leases>) -> Self {
        Self {
            leases,
            blocked_timeout: None,
            fenced: BTreeSet::new(),
            risks: force::Risks::default(),
        }
    }

    /// Sets how long nodes may block a change before the call fails. The default is 30 seconds.
    #[must_use]
    pub fn patience(mut self, blocked_timeout: Duration) -> Self {
        self.blocked_timeout = Some(blocked_timeout);
        self
    }

    /// Declares that no client can reach these nodes, in addition to the nodes in [`Plan::fenced`].
    #[must_use]
    pub fn fenced(mut self, nodes: impl IntoIterator<Item = String>) -> Self {
        self.fenced.extend(nodes);
        self
    }

    /// Creates a plan for `changes` without modifying the cluster. Contacts each new node to verify
    /// its identity.
    ///
    /// # Errors
    /// [`RebalanceError::UnknownNode`], [`NameTaken`](RebalanceError::NameTaken),
    /// [`Newcomer`](RebalanceError::Newcomer), [`NothingToDo`](RebalanceError::NothingToDo),
    /// [`UnderWay`](RebalanceError::UnderWay), or [`Cluster`](RebalanceError::Cluster) if the
    /// planned topology is invalid.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn plan(
        &self,
        changes: impl IntoIterator<Item = Change>,
    ) -> Result<Plan, RebalanceError> {
        let view_nodes = self.refreshed().await?;
        let view = &view_nodes.view;
        if view.planned_next().is_some() {
            return Err(RebalanceError::UnderWay { view: view.id() });
        }
        let mut to = view.topology().clone();
        let mut introduced = Vec::new();
        for change in changes {
            if let Some(node) = change.introduces() {
                introduced.push(self.leases.membership.registry().introduce(&node)?);
            }
            let address = |name: &str| {
                let handle = introduced.iter().find(|handle| &*handle.name == name);
                handle.map_or_else(String::new, |handle| handle.node.address())
            };
            change.apply(&mut to, address)?;
        }
        evictions::check_change(&view_nodes.view, view_nodes.handles(), &to)?;
        let mut plan = Plan::new(view, to)?;
        let mut known = Vec::new();
        for handle in &introduced {
            known.push(self.check(&view_nodes, handle, &known, &mut plan).await?);
        }
        Ok(plan)
    }

    /// Checks that a node may join or move to a new address, and returns its status. `known` lists
    /// the nodes of the same plan that have already been checked.
    async fn check<'p>(
        &self,
        view_nodes: &ViewNodes,
        handle: &'p NodeHandle,
        known: &[(&'p NodeHandle, NodeStatus)],
        plan: &mut Plan,
    ) -> Result<(&'p NodeHandle, NodeStatus), RebalanceError> {
        let refuse = |reason: String| {
            let name = handle.name.to_string();
            Err(RebalanceError::Newcomer { name, reason })
        };
        let own = ClusterSnapshot::poll_all(std::slice::from_ref(handle)).await;
        let status = match own.servers[0].status.clone() {
            Ok(status) => status,
            Err(error) => return refuse(error.to_string()),
        };
        refuse_lossy(
            [handle],
            &[&plan.from, &plan.to].map(Topology::on_data_loss),
        )?;
        let member = view_nodes.view.index_of(&handle.name);
        if let Some(member) = member {
            let is_same = status.nonce.as_ref() == Some(view_nodes.view.nonce(member));
            if is_same && matches!(status.standing(), NodeState::Serving(_)) {
                return Ok((handle, status));
            }
            return refuse(
                "its address leads to another server, or the server lost its data: replace the node under a new name; if it has the node's data after a restart or promotion, instead stop the old server, set the new url in the configuration, readmit the node, and then move it".into(),
            );
        }
        let snapshot = ClusterSnapshot::poll_majority(view_nodes.handles()).await;
        let introduced = known.iter().map(|(handle, status)| (*handle, status));
        let twin = snapshot
            .answers()
            .chain(introduced)
            .find(|(_, other)| other.is_from_same_server(&status));
        if let Some((twin, _)) = twin {
            return refuse(format!("it is the same server as {}", twin.name));
        }
        readiness::check_lock_permissions(&view_nodes.view, handle, &snapshot).await?;
        joining::check_address_is_free(handle, &plan.to, view_nodes.handles())?;
        joining::check_stored_views(&view_nodes.view, &own).await?;
        match self.foreign(handle, &status).await {
            Some(view) => Err(joining::member_of_other_cluster(&handle.name, view)),
            None => {
                if let Some(view) = status.serving {
                    plan.retired
                        .insert(handle.name.to_string(), view.to_string());
                }
                Ok((handle, status))
            }
        }
    }

    /// Returns the view that the node serves as a member, if any. A node that serves a view without
    /// being listed in it has been retired, and is free to join.
    async fn foreign(&self, handle: &NodeHandle, status: &NodeStatus) -> Option<ViewId> {
        let serving = status.serving?;
        let answer = fan_out::ask(&*handle.node, Request::Document).await;
        let is_named = match answer {
            Ok(Reply::Document(Some(document))) => match View::read(serving, &document) {
                Ok(view) => view
                    .nonces()
                    .values()
                    .any(|nonce| Some(nonce) == status.nonce.as_ref()),
                Err(_) => true,
            },
            _ => true,
        };
        is_named.then_some(serving)
    }

    /// Applies `plan`, calling `progress` every half second. [`Plan::duration`] gives the expected
    /// duration.
    ///
    /// Held leases survive as long as every node serves and accepts writes. The change starts once
    /// a majority of the current nodes can vote, and a majority of the planned nodes and all that
    /// receive keys accept writes. It waits for a quarantined or sealed node that receives keys.
    ///
    /// Only `ringlock plan` tries every required command on a new server, and checks it for
    /// evictions. After `max_ttl` is lowered, renewals are capped at the new value.
    ///
    /// # Errors
    /// - [`RebalanceError::Outdated`] and [`Newcomer`](RebalanceError::Newcomer): the view is unchanged.
    /// - [`Aborted`](RebalanceError::Aborted): the change was fully rolled back during the call.
    /// - [`Superseded`](RebalanceError::Superseded), [`Blocked`](RebalanceError::Blocked),
    ///   [`TooFewVotes`](RebalanceError::TooFewVotes) and [`Cluster`](RebalanceError::Cluster): the
    ///   completed steps remain in effect.
    ///
    /// # Cancel safety
    /// The future may be dropped at any point, and the cluster stays fully usable. Continue with
    /// [`resume`](Self::resume) or [`abort`](Self::abort). If the joint view was not decided yet,
    /// apply the same plan again.
    pub async fn apply(
        &self,
        plan: &Plan,
        progress: impl FnMut(&Progress),
    ) -> Result<Report, RebalanceError> {
        let view_nodes = self.refreshed().await?;
        let view = &view_nodes.view;
        let is_begun = *view.topology() == plan.from && view.next() == Some(&plan.to);
        // A plan that replaces a lost node is often made just before a router excludes the node.
        let is_only_exclusion = view.id().epoch == plan.parent.epoch + 1
            && is_exclusion(view)
            && *view.topology() == plan.from;
        let is_only_failover = (view.plans_since()..view.id().epoch).contains(&plan.parent.epoch)
            && *view.topology() == plan.from;
        if view.id() != plan.parent && !is_begun && !is_only_exclusion && !is_only_failover {
            return Err(RebalanceError::Outdated {
                planned: plan.parent,
                current: view.id(),
            });
        }
        (self.leases.membership.registry()).check_on_data_loss(plan.to.on_data_loss())?;
        evictions::check_change(&view_nodes.view, view_nodes.handles(), &plan.to)?;
        let goal = Goal::Reach {
            from: plan.from.clone(),
            to: plan.to.clone(),
        };
        Executor::new(self, &view_nodes, goal)
            .applying(plan)
            .run(progress)
            .await
    }

    /// Completes the change in progress, whichever process started it.
    ///
    /// # Errors
    /// [`RebalanceError::NothingUnderWay`], and the errors of
    /// [`apply`](Self::apply).
    ///
    /// # Cancel safety
    /// Like [`apply`](Self::apply).
    pub async fn resume(&self, progress: impl FnMut(&Progress)) -> Result<Report, RebalanceError> {
        let view_nodes = self.refreshed().await?;
        let view = &view_nodes.view;
        if view.is_automatic_change() {
            return self.await_automatic_change(progress).await;
        }
        let Some(to) = view.next().cloned() else {
            return Err(RebalanceError::NothingUnderWay { view: view.id() });
        };
        let from = view.topology().clone();
        let goal = Goal::Reach { from, to };
        Executor::new(self, &view_nodes, goal).run(progress).await
    }

    /// Rolls back the change in progress, whichever process started it. A rollback does not wait
    /// for leases to expire. An automatic failover is left alone.
    ///
    /// # Errors
    /// [`RebalanceError::NothingUnderWay`], and the errors of [`apply`](Self::apply).
    /// [`Superseded`](RebalanceError::Superseded) means that the change completed before it could
    /// be rolled back, or that another change has started since.
    ///
    /// # Cancel safety
    /// Like [`apply`](Self::apply).
    pub async fn abort(&self, progress: impl FnMut(&Progress)) -> Result<Report, RebalanceError> {
        let view_nodes = self.refreshed().await?;
        if view_nodes.view.planned_next().is_none() {
            let view = view_nodes.view.id();
            return Err(RebalanceError::NothingUnderWay { view });
        }
        let _note = abort_note::Note::write(&self.leases).await;
        Executor::new(self, &view_nodes, Goal::Abort)
            .run(progress)
            .await
    }

    /// Rolls back the change in progress, like [`abort`](Self::abort), or invalidates all existing
    /// plans if there is none.
    ///
    /// Plans are invalidated by moving to a new epoch with the same topology. This also stops an
    /// [`apply`](Self::apply) that is still waiting for its new nodes, and that other processes
    /// therefore cannot see yet.
    ///
    /// # Errors
    /// The errors of [`abort`](Self::abort), except
    /// [`NothingUnderWay`](RebalanceError::NothingUnderWay).
    ///
    /// # Cancel safety
    /// Like [`apply`](Self::apply).
    #[doc(hidden)]
    pub async fn outdate_plans(
        &self,
        mut progress: impl FnMut(&Progress),
    ) -> Result<Report, RebalanceError> {
        let view_nodes = self.refreshed_after_failover(&mut progress).await?;
        let _note = abort_note::Note::write(&self.leases).await;
        Executor::new(self, &view_nodes, Goal::Abort)
            .outdating()
            .run(progress)
            .await
    }

    /// Polls the cluster for a newer view, and returns the nodes of the newest one.
    async fn refreshed(&self) -> Result<Arc<ViewNodes>, RebalanceError> {
        self.leases.connected(None).await?;
        let view_nodes = self.leases.nodes();
        let refreshed = view_nodes.refresh.poll(None);
        let refreshed = StallAwareTimeout::new(view_nodes.refresh_timeout())
            .limit(refreshed)
            .await
            .flatten();
        if let Some(error) = refreshed.and_then(|refreshed| refreshed.error) {
            return Err(error.into());
        }
        Ok(self.leases.nodes())
    }
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Beginning => f.write_str("beginning"),
            Self::Quarantine => f.write_str("quarantine"),
            Self::Joint => f.write_str("joint"),
            Self::Settling => f.write_str("settling"),
            Self::Failover => f.write_str("failover"),
            Self::Renewing => f.write_str("renewing"),
            Self::Blocked(nodes) => write!(f, "blocked: {}", obstacles(nodes)),
            Self::Queued(nodes) => write!(f, "waiting: {}", obstacles(nodes)),
        }
    }
}
