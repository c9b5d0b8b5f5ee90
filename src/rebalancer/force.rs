//! Continuing without permanently lost nodes, when too few are left to decide
//! anything.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::{Change, Moves, Phase, Progress, RebalanceError, Rebalancer, Report, plan};
use crate::clock;
use crate::cluster::bootstrap::{self, Audience, Outcome};
use crate::cluster::nodes::NodeHandle;
use crate::cluster::progress::Listener;
use crate::cluster::snapshot::{ClusterSnapshot, send_all};
use crate::proto::membership::bootstrap::Goal;
use crate::proto::membership::topology::Topology;
use crate::proto::membership::transition::{Obstacle, quarantine};
use crate::proto::membership::view::{Nonces, View};
use crate::proto::node::message::{NodeStatus, ViewId};
use crate::proto::quorum::majority;
use crate::proto::time::outwait;
use crate::runtime::random::fresh_nonce;
use crate::telemetry::events;

/// The risks that the caller accepts, in addition to the promise of
/// [`Rebalancer::force`].
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Risks {
    vote: bool,
    answering: bool,
}

/// The effect of a [`Rebalancer::force`].
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct ForceOutlook {
    /// The view in force.
    pub view: ViewId,
    /// Nodes that stop serving, and are readmitted together. Until then a key can be
    /// locked only where a client still reaches an abandoned node.
    pub stopped: Vec<String>,
    /// Nodes that are given up.
    pub abandoned: Vec<String>,
    /// How long these nodes grant nothing, counted from the start: the longest
    /// `max_ttl` and `view_lease` of the view, plus the possible clock drift.
    pub wait: Duration,
    /// What moves from node to node, for each number of replicas.
    pub moves: Vec<Moves>,
}

/// The findings before anything is changed.
struct Assessment {
    before: Arc<View>,
    goal: Goal,
    /// Members that are not abandoned.
    left: Vec<NodeHandle>,
    /// Abandoned nodes that answer nevertheless.
    answering: Vec<NodeHandle>,
    abandoned: BTreeSet<String>,
}

impl Rebalancer {
    /// Accepts, for [`force`](Self::force), that the nodes grant nothing for a while
    /// although a vote is possible and a plan would be enough.
    #[must_use]
    pub fn force_although_a_vote_is_possible(mut self) -> Self {
        self.risks.vote = true;
        self
    }

    /// Accepts, for [`force`](Self::force), that nodes which the call abandons
    /// answer: clients that reach them may lock there what other clients lock
    /// elsewhere. Abandoned nodes that answer get a request to stop serving; the
    /// call does not wait for its success.
    #[must_use]
    pub fn force_although_abandoned_nodes_answer(mut self) -> Self {
        self.risks.answering = true;
        self
    }

    /// What [`force`](Self::force) would do with the same arguments. Changes
    /// nothing.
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
            before, goal, left, ..
        } = &assessment;
        let from = before.next().unwrap_or(before.topology());
        Ok(ForceOutlook {
            view: before.id(),
            stopped: left.iter().map(|handle| handle.name.to_string()).collect(),
            moves: plan::moves(from, &goal.topology)?,
            wait: outwait(goal.requirements.wait),
            abandoned: assessment.abandoned.into_iter().collect(),
        })
    }

    /// **Dangerous.** Continues without the nodes `abandoned`, although too few are
    /// left to vote. Every other node must answer, and none of the abandoned nodes
    /// may answer.
    ///
    /// The caller thereby promises that no abandoned node ever serves any client
    /// again with its current data: each is destroyed, or emptied before it starts.
    /// If one does, two holders may have one lock, and fences may decrease. The
    /// nodes that are left grant nothing until all leases have expired: see
    /// [`force_outlook`](Self::force_outlook).
    ///
    /// `changes` are made in the same step: a cluster with fewer nodes may need
    /// fewer replicas. A new default number also replaces each override that exceeds the nodes.
    ///
    /// # Errors
    /// [`RebalanceError::VotePossible`] and
    /// [`StillAnswering`](RebalanceError::StillAnswering): nothing was done.
    /// [`Blocked`](RebalanceError::Blocked): a node that is not abandoned does not
    /// answer, or in the end no node took the view: call it again.
    /// [`Superseded`](RebalanceError::Superseded): another process did the same at
    /// the same time, or a node serves a view that cannot be read.
    /// [`UnknownNode`](RebalanceError::UnknownNode), and
    /// [`Cluster`](RebalanceError::Cluster): the nodes that are left do not make a
    /// valid cluster.
    ///
    /// # Cancel safety
    /// May be dropped at any point. The nodes that are left then grant nothing
    /// until it is called again.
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
            goal,
            left,
            answering,
            abandoned,
        } = self.assessment(abandoned, changes).await?;
        let snapshot = ClusterSnapshot::of(&left).await;
        check_heard(&left, &snapshot)?;
        if let Some(view) = snapshot
            .newest()
            .filter(|view| view.epoch > before.id().epoch)
        {
            return Err(RebalanceError::Superseded { view });
        }
        let statuses = snapshot.complete().unwrap_or_default();
        stop_abandoned(&answering).await;
        events::forced(&abandoned);
        let audience = Audience {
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
        let view = match bootstrap::run(goal, &left, statuses, registry, audience, on_wait).await? {
            Outcome::Started(view) => *view,
            Outcome::Refused(cause) => {
                let nodes = vec![(cause.node.to_string(), Obstacle::Refuses)];
                return Err(RebalanceError::Blocked { nodes });
            }
            Outcome::Interrupted | Outcome::NeedsOperator(_) => {
                check_heard(&left, &ClusterSnapshot::of(&left).await)?;
                return Err(RebalanceError::Superseded { view: before.id() });
            }
        };
        let (to, members) = (view.id(), registry.members(&view)?);
        membership.move_up(view, members);
        Ok(Report {
            from: before.id(),
            to,
            elapsed: clock::now().saturating_since(begun),
            retired: abandoned.into_iter().map(|name| (name, false)).collect(),
        })
    }

    /// Checks every member, and refuses a case that must not be forced.
    async fn assessment(
        &self,
        abandoned: impl IntoIterator<Item = String>,
        changes: impl IntoIterator<Item = Change>,
    ) -> Result<Assessment, RebalanceError> {
        // The refresh may fail because too few nodes are left.
        let _ = self.refreshed().await;
        let view_nodes = self.leases.nodes();
        let before = Arc::clone(&view_nodes.view);
        let abandoned: BTreeSet<String> = abandoned.into_iter().collect();
        let topology = remainder(&before, &abandoned, changes)?;
        let snapshot = ClusterSnapshot::of(view_nodes.handles()).await;
        let answering = snapshot.answers().map(|(handle, _)| handle);
        let answering: Vec<NodeHandle> = answering
            .filter(|handle| abandoned.contains(&*handle.name))
            .cloned()
            .collect();
        if !answering.is_empty() && !self.risks.answering {
            let nodes = answering.iter().map(|handle| handle.name.to_string());
            return Err(RebalanceError::StillAnswering {
                nodes: nodes.collect(),
            });
        }
        let (voters, needed) = (snapshot.voters(&before), majority(before.deciders().len()));
        if voters >= needed && !self.risks.vote {
            return Err(RebalanceError::VotePossible { voters, needed });
        }
        let is_left = |handle: &&NodeHandle| !abandoned.contains(&*handle.name);
        let mut left: Vec<NodeHandle> = view_nodes
            .handles()
            .iter()
            .filter(is_left)
            .cloned()
            .collect();
        // Every process quarantines the servers in the same order.
        left.sort_by(|a, b| a.name.cmp(&b.name));
        check_heard(&left, &snapshot)?;
        Ok(Assessment {
            goal: Goal::force(&before, topology),
            before,
            left,
            answering,
            abandoned,
        })
    }
}

/// Makes abandoned nodes that answer stop serving, as far as they comply.
async fn stop_abandoned(answering: &[NodeHandle]) {
    let snapshot = ClusterSnapshot::of(answering).await;
    let stop = |(handle, status): (&NodeHandle, &NodeStatus)| {
        (handle.clone(), quarantine(status, fresh_nonce()))
    };
    // The caller has accepted that a node does not stop.
    let _ = send_all(snapshot.answers().map(stop)).await;
}

/// Returns the topology without the nodes that are given up. A change in progress is completed,
/// unless that leaves no valid cluster, and either only joining nodes are given up or no new node is left.
fn remainder(
    before: &View,
    abandoned: &BTreeSet<String>,
    changes: impl IntoIterator<Item = Change>,
) -> Result<Topology, RebalanceError> {
    if let Some(name) = abandoned
        .iter()
        .find(|name| before.index_of(name).is_none())
    {
        return Err(RebalanceError::UnknownNode { name: name.clone() });
    }
    let changes: Vec<Change> = changes.into_iter().collect();
    let reduce = |topology: &Topology| -> Result<Topology, RebalanceError> {
        let mut topology = topology.clone();
        let nodes = &mut topology.nodes;
        nodes.retain(|node| !abandoned.contains(&node.name));
        for change in changes.clone() {
            change.apply(&mut topology, |_| String::new())?;
        }
        if changes.iter().any(sets_default_replicas) {
            // An override that needs more nodes than are left would leave no way to continue.
            for other in &mut topology.overrides {
                if other.replicas > topology.nodes.len() {
                    other.replicas = topology.replicas;
                }
            }
        }
        // Finds contradictions before anything is changed.
        let names = topology.nodes.iter().map(|node| node.name.clone());
        let nonces: Nonces = names.map(|name| (name, fresh_nonce())).collect();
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

/// Refuses to continue unless all of `left`, the nodes that are not abandoned, have answered.
fn check_heard(left: &[NodeHandle], snapshot: &ClusterSnapshot<'_>) -> Result<(), RebalanceError> {
    let nodes: Vec<_> = left
        .iter()
        .filter(|handle| snapshot.status(&handle.name).is_none())
        .map(|handle| (handle.name.to_string(), Obstacle::Silent))
        .collect();
    match nodes.is_empty() {
        true => Ok(()),
        false => Err(RebalanceError::Blocked { nodes }),
    }
}
