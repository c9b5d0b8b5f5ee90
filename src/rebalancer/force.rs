//! Forced reconfiguration: drops permanently lost nodes when too few remain to vote (F1 to F3 in
//! `docs/PROTOCOL.md`).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::{Change, Moves, Phase, Progress, RebalanceError, Rebalancer, Report, evictions, plan};
use crate::clock;
use crate::cluster::control::fan_out::send_all;
use crate::cluster::control::snapshot::ClusterSnapshot;
use crate::cluster::lossy::refuse_lossy;
use crate::cluster::nodes::NodeHandle;
use crate::cluster::recovery::bootstrap::{self, BootstrapCaller, Outcome};
use crate::cluster::recovery::surveyor::Surveyor;
use crate::cluster::registry::NodeRegistry;
use crate::cluster::startup::progress::Listener;
use crate::config::{ConfigError, check_duration_range};
use crate::error::Error;
use crate::proto::membership::bootstrap::Goal;
use crate::proto::membership::decision::{
    Blocker, Caller, Decision, Failure, ForceRequest, Group, Query, Start, Update,
};
use crate::proto::membership::quarantine_record::QuarantineRecord;
use crate::proto::membership::topology::Topology;
use crate::proto::membership::transition::{Obstacle, quarantine};
use crate::proto::membership::view::{Nonces, View};
use crate::proto::node::message::{NodeStatus, ViewId};
use crate::proto::quorum::majority;
use crate::proto::time::with_drift_margin;
use crate::runtime::random::fresh_nonce;
use crate::telemetry::events;

/// The risks that the caller accepts, in addition to the promise of
/// [`Rebalancer::force`].
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Risks {
    vote: bool,
    answering: bool,
}

impl Risks {
    /// Fails if forcing would take a risk that the caller has not accepted (F3).
    fn check(
        self,
        before: &View,
        snapshot: &ClusterSnapshot,
        answering: &[NodeHandle],
    ) -> Result<(), RebalanceError> {
        if !answering.is_empty() && !self.answering {
            let nodes = answering.iter().map(|handle| handle.name.to_string());
            return Err(RebalanceError::StillAnswering {
                nodes: nodes.collect(),
            });
        }
        let (voters, needed) = (snapshot.voters(before), majority(before.acceptors().len()));
        if voters >= needed && !self.vote {
            return Err(RebalanceError::VotePossible { voters, needed });
        }
        Ok(())
    }
}

/// A preview of what [`Rebalancer::force`] would do.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct ForceOutlook {
    /// The cluster's current view.
    pub view: ViewId,
    /// The remaining nodes, which stop serving and are then readmitted together. In the meantime,
    /// only a client that still reaches an abandoned node can acquire a lock.
    pub stopped: Vec<String>,
    /// The nodes that are permanently removed.
    pub abandoned: Vec<String>,
    /// How long the remaining nodes grant nothing, from the start of the call: the view's longest
    /// `max_ttl` plus `view_lease`, plus a margin for clock drift. A longer configured time or new
    /// `max_ttl` counts instead. A longer wait that an interrupted force has recorded is not included.
    pub wait: Duration,
    /// The keys that move between nodes, for each replica count.
    pub moves: Vec<Moves>,
}

/// The result of the checks that run before anything is changed.
struct Assessment {
    before: Arc<View>,
    start: Start,
    /// Members that are not abandoned.
    left: Vec<NodeHandle>,

    /// Abandoned nodes that still respond.
    answering: Vec<NodeHandle>,
    abandoned: BTreeSet<String>,
}

impl Rebalancer {
    /// Allows [`force`](Self::force) even if enough nodes remain to vote on a normal plan. Unlike a
    /// plan, forcing makes all locks unavailable for a while.
    #[must_use]
    pub fn force_although_a_vote_is_possible(mut self) -> Self {
        self.risks.vote = true;
        self
    }

    /// Allows [`force`](Self::force) even if abandoned nodes still respond. A client that reaches
    /// those nodes may then acquire a lock that another client holds on the remaining nodes.
    ///
    /// The call asks the abandoned nodes to stop serving, but continues even if they do not.
    #[must_use]
    pub fn force_although_abandoned_nodes_answer(mut self) -> Self {
        self.risks.answering = true;
        self
    }

    /// Returns what [`force`](Self::force) would do with the same arguments, without changing
    /// anything.
    ///
    /// # Errors
    /// The errors with which [`force`](Self::force) refuses to start.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn force_outlook(
        &self,
        abandoned: impl IntoIterator<Item = String>,
        changes: impl IntoIterator<Item = Change>,
    ) -> Result<ForceOutlook, RebalanceError> {
        let assessment = self.assessment(abandoned, changes).await?;
        let Assessment {
            before,
            start: Start { goal, .. },
            left,
            ..
        } = &assessment;
        let from = before.target();
        Ok(ForceOutlook {
            view: before.id(),
            stopped: left.iter().map(|handle| handle.name.to_string()).collect(),
            moves: plan::moves(from, &goal.topology)?,
            wait: with_drift_margin(goal.requirements.wait),
            abandoned: assessment.abandoned.into_iter().collect(),
        })
    }

    /// **Dangerous.** Removes the `abandoned` nodes without a vote, for use when too few nodes
    /// remain to hold one. Every other node must be reachable, and every abandoned node
    /// unreachable.
    ///
    /// The caller must guarantee that no abandoned node ever serves a client again with its current
    /// state: keep it stopped, or delete ringlock's keys first. Otherwise two clients may hold the
    /// same lock, and fencing tokens may decrease. The remaining nodes grant nothing until all
    /// leases have expired: see [`force_outlook`](Self::force_outlook).
    ///
    /// Keep even a wiped server down until the call has finished.
    ///
    /// `changes` are applied in the same step, because a smaller cluster may need fewer replicas. A
    /// new default replica count also replaces every override that the remaining nodes cannot place.
    /// If the configuration has `on_data_loss = "wait"`, the cluster gets that setting regardless.
    ///
    /// # Errors
    /// - [`RebalanceError::VotePossible`] and [`StillAnswering`](RebalanceError::StillAnswering):
    ///   nothing was changed.
    /// - [`Blocked`](RebalanceError::Blocked): a remaining node is unreachable or rejects a
    ///   request, or no node adopted the new view. Retry the call.
    /// - [`Superseded`](RebalanceError::Superseded): another process forced a change concurrently
    ///   or knows a later view, or a node serves an unreadable view. If the abandoned nodes are still
    ///   members, retry the call.
    /// - [`UnknownNode`](RebalanceError::UnknownNode): a named node is not a member.
    /// - [`Newcomer`](RebalanceError::Newcomer): `changes` adds, replaces or moves a node. Nothing
    ///   was changed; apply that change after the force.
    /// - [`Cluster`](RebalanceError::Cluster): the remaining nodes and `changes` do not form a valid
    ///   cluster.
    ///
    /// # Cancel safety
    /// The future may be dropped at any point, but the remaining nodes then grant nothing until
    /// `force` is called again, or a process whose file lists exactly those nodes finishes it. Such a
    /// process does not know `changes`: apply them again with a plan, also after `Superseded`.
    pub async fn force(
        &self,
        abandoned: impl IntoIterator<Item = String>,
        changes: impl IntoIterator<Item = Change>,
        mut progress: impl FnMut(&Progress),
    ) -> Result<Report, RebalanceError> {
        let (begun, membership) = (clock::now(), &self.leases.membership);
        self.leases.lifecycle().check()?;
        let Assessment {
            before,
            start,
            left,
            answering,
            abandoned,
        } = self.assessment(abandoned, changes).await?;
        let newest = start.servers.iter().filter_map(|(_, it)| it.served()).max();
        if let Some(view) = newest.filter(|view| view.epoch > before.id().epoch) {
            return Err(RebalanceError::Superseded { view });
        }
        stop_abandoned(&answering, &start.goal).await;
        events::forced(&abandoned);
        let caller = BootstrapCaller {
            listener: &Listener::silent(),
            is_waiting: true,
        };
        let on_wait = |remaining| {
            progress(&Progress {
                phase: Phase::Quarantine,
                view: before.id(),
                elapsed: clock::now().saturating_since(begun),
                remaining: Some(remaining),
            });
        };
        let registry = membership.registry();
        let view = match bootstrap::run(start, &left, registry, caller, on_wait).await? {
            Outcome::Started(view) => *view,
            Outcome::Refused(cause) => {
                let nodes = vec![(cause.node.to_string(), Obstacle::Refuses)];
                return Err(RebalanceError::Blocked { nodes });
            }
            Outcome::Unanswered(cause) => {
                check_all_replied(&ClusterSnapshot::poll_all(&left).await)?;
                let nodes = vec![(cause.node.to_string(), Obstacle::Silent)];
                return Err(RebalanceError::Blocked { nodes });
            }
            Outcome::Interrupted => {
                let snapshot = ClusterSnapshot::poll_all(&left).await;
                check_all_replied(&snapshot)?;
                let view = snapshot.newest().unwrap_or(before.id());
                return Err(RebalanceError::Superseded { view });
            }
        };
        let (to, members) = (view.id(), registry.members(&view)?);
        membership.advance_to(view, members);
        Ok(Report {
            from: before.id(),
            to,
            elapsed: clock::now().saturating_since(begun),
            retired: abandoned.into_iter().map(|name| (name, false)).collect(),
        })
    }

    /// Polls every member, and fails if forcing is unnecessary or unsafe (F3).
    async fn assessment(
        &self,
        abandoned: impl IntoIterator<Item = String>,
        changes: impl IntoIterator<Item = Change>,
    ) -> Result<Assessment, RebalanceError> {
        let changes = supported_changes(changes)?;
        self.leases.connected(None).await?;
        let first_known = Arc::clone(&self.leases.nodes().view);
        // The refresh may fail because too few nodes are left.
        let _ = self.refreshed().await;
        let abandoned: BTreeSet<String> = abandoned.into_iter().collect();
        let permit_prefixes = changes.iter().filter_map(|change| match change {
            Change::Permits { prefix, .. } => Some(prefix.clone()),
            _ => None,
        });
        let mut request = ForceRequest {
            abandoned,
            permit_prefixes: permit_prefixes.collect(),
            remaining: None,
        };
        let (membership, registry) = (&self.leases.membership, self.leases.membership.registry());
        let (mut nodes, mut answering) = (membership.current(), Vec::new());
        let mut surveyor = Surveyor::new(registry, Some(Arc::clone(&nodes)));
        let start = loop {
            let (known, caller) = (
                membership.knowledge(&nodes),
                Caller::Force(request.clone().into()),
            );
            match surveyor.decide(&known, &caller).await? {
                Decision::Learn(Update::View(later)) => {
                    let members = registry.members(&later)?;
                    membership.advance_to(Arc::unwrap_or_clone(later), members);
                    nodes = membership.current();
                    surveyor = Surveyor::new(registry, Some(Arc::clone(&nodes)));
                }
                Decision::Ask(Query::Remaining) => {
                    let (view, abandoned) = (&nodes.view, &request.abandoned);
                    let [members, outside] =
                        [Group::Members, Group::NonMembers].map(|it| surveyor.snapshot(it));
                    let is_known = |name: &str| {
                        view.index_of(name).or(first_known.index_of(name)).is_some()
                            || !members.can_vote(view)
                                && outside.handles.iter().any(|it| *it.name == *name)
                    };
                    if let Some(name) = abandoned.iter().find(|it| !is_known(it)) {
                        return Err(RebalanceError::UnknownNode { name: name.clone() });
                    }
                    request.remaining = Some(remaining_topology(view, abandoned, &changes)?);
                    answering = still_answering(abandoned, [members, outside], registry).await;
                    self.risks.check(view, members, &answering)?;
                }
                Decision::Bootstrap(start) => break *start,
                Decision::Wait(Blocker::Silent { failures, .. }) => {
                    return Err(blocked_by(&failures));
                }
                obstacle => return Err(Error::from(obstacle).into()),
            }
        };
        let (before, left) = (Arc::clone(&nodes.view), surveyor.handles(&start));
        if let Some(remaining) = &request.remaining
            && changes.iter().any(|it| matches!(it, Change::OnDataLoss(_)))
        {
            evictions::check_change(&before, &left, remaining)?;
        }
        refuse_lossy(&left, &[start.goal.topology.on_data_loss()])?;
        Ok(Assessment {
            before,
            start,
            left,
            answering,
            abandoned: request.abandoned,
        })
    }
}

/// Refuses times that are out of range, and changes that bring in a server or an address. A force
/// bootstraps only the remaining members.
fn supported_changes(
    changes: impl IntoIterator<Item = Change>,
) -> Result<Vec<Change>, RebalanceError> {
    let changes: Vec<Change> = changes.into_iter().collect();
    for change in &changes {
        match change {
            Change::MaxTtl(span) => check_duration_range("router.max_ttl", *span)?,
            Change::ViewLease(span) => check_duration_range("router.view_lease", *span)?,
            _ => {}
        }
        if let Some(node) = change.introduces() {
            return Err(RebalanceError::Newcomer {
                name: node.name,
                reason: "a force cannot add, replace or move a node: apply that change afterward"
                    .into(),
            });
        }
    }
    Ok(changes)
}

/// Returns the `abandoned` nodes that have replied in one of the `polls`, even with an error.
///
/// An error at the configured address counts too. Such a server could not identify itself, so its
/// address was rejected (C11), but it may be the node.
async fn still_answering(
    abandoned: &BTreeSet<String>,
    polls: [&ClusterSnapshot; 2],
    registry: &NodeRegistry,
) -> Vec<NodeHandle> {
    let aliases: Vec<_> = abandoned
        .iter()
        .filter_map(|it| registry.rejected_alias(it))
        .collect();
    let aliases = ClusterSnapshot::poll_all(&aliases).await;
    let refuses = |poll: &ClusterSnapshot, name: &str| {
        poll.failures()
            .any(|(node, error)| *node == *name && error.kind().is_refusal())
    };
    let has_replied = |name: &str| {
        refuses(&aliases, name)
            || polls
                .iter()
                .any(|it| it.status(name).is_some() || refuses(it, name))
    };
    let polled = polls.iter().flat_map(|it| &it.handles);
    polled
        .filter(|it| abandoned.contains(&*it.name) && has_replied(&it.name))
        .cloned()
        .collect()
}

/// Tries to quarantine the abandoned nodes that still respond.
async fn stop_abandoned(answering: &[NodeHandle], goal: &Goal) {
    let snapshot = ClusterSnapshot::poll_all(answering).await;
    let stop = |(handle, status): (&NodeHandle, &NodeStatus)| {
        let record = QuarantineRecord::abandoned(&handle.name, goal.requirements);
        (
            handle.clone(),
            quarantine(status, record.to_nonce(&fresh_nonce())),
        )
    };
    // The caller has accepted the risk that a node keeps serving.
    let _ = send_all(snapshot.answers().map(stop)).await;
}

/// Returns the topology without the abandoned nodes.
///
/// During a membership change, the result is based on the new topology. If that result is invalid,
/// the old topology is used instead, provided that none of the old topology's nodes or all of the
/// new topology's nodes are abandoned.
fn remaining_topology(
    before: &View,
    abandoned: &BTreeSet<String>,
    changes: &[Change],
) -> Result<Topology, RebalanceError> {
    let reduce = |stored: &Topology| -> Result<Topology, RebalanceError> {
        let mut topology = stored.clone();
        let nodes = &mut topology.nodes;
        nodes.retain(|node| !abandoned.contains(&node.name));
        for change in changes {
            change.apply(&mut topology, |_| String::new())?;
        }
        if changes.iter().any(sets_default_replicas) {
            // An override that no longer fits the nodes or hosts would leave no way to continue.
            let remaining = topology.clone();
            for other in &mut topology.overrides {
                if remaining.replica_sets(other.replicas).is_err() {
                    other.replicas = topology.replicas;
                }
            }
        }
        let topology = topology.without_unusable_failover();
        // Validate the topology before anything is changed.
        topology
            .check_labels(Some(stored))
            .map_err(ConfigError::from)?;
        let names = topology.nodes.iter().map(|node| node.name.clone());
        let nonces: Nonces = names.map(|name| (name, fresh_nonce())).collect();
        topology.check_failover()?;
        View::stable(1, topology.clone(), &nonces)?;
        Ok(topology)
    };
    let old = before.topology();
    let is_old_intact = old.nodes.iter().all(|node| !abandoned.contains(&node.name));
    let new = before.next().unwrap_or(old);
    let is_new_gone = new.nodes.iter().all(|node| abandoned.contains(&node.name));
    match reduce(new) {
        Err(error) if is_old_intact || is_new_gone => reduce(old).or(Err(error)),
        reduced => reduced,
    }
}

fn sets_default_replicas(change: &Change) -> bool {
    matches!(change, Change::Replicas { prefix: None, .. })
}

fn check_all_replied(poll: &ClusterSnapshot) -> Result<(), RebalanceError> {
    match &poll.failures().collect::<Vec<_>>()[..] {
        [] => Ok(()),
        failures => Err(blocked_by(failures)),
    }
}

fn blocked_by(failures: &[Failure]) -> RebalanceError {
    let nodes = failures
        .iter()
        .map(|(name, _)| (name.to_string(), Obstacle::Silent));
    RebalanceError::Blocked {
        nodes: nodes.collect(),
    }
}
