//! Sealing nodes before a planned restart, and canceling a seal.
//!
//! Every decision is made in [`seal_gate`](crate::proto::membership::seal_gate). The router's
//! reconciler readmits the nodes that a seal waits for.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use ringlock_ring::NodeIndex;

use super::{Phase, Progress, RebalanceError, Rebalancer, Report};
use crate::clock;
use crate::cluster::control::fan_out::send_all;
use crate::cluster::control::snapshot::ClusterSnapshot;
use crate::cluster::control::timers;
use crate::cluster::nodes::{NodeHandle, ViewNodes};
use crate::error::{Cause, Error, NodeCause};
use crate::proto::backoff::Backoff;
use crate::proto::membership::failover::{Delay, forget_failures};
use crate::proto::membership::identity::names_redis_cluster;
use crate::proto::membership::seal_gate::{
    AnswerWatch, MemberReport, SealBlocker, SealRound, SealStep, blocks_keys, can_readmit,
    leaves_time_to_stop, next_seal_step, restart_budget,
};
use crate::proto::membership::transition::{Goal, Obstacle};
use crate::proto::membership::view::View;
use crate::proto::node::message::{Ballot, NodeStatus, Reply, ViewId};
use crate::proto::quorum::majority;
use crate::proto::time::{Instant, with_drift_margin};
use crate::rebalancer::evictions::refuse_evicting;
use crate::rebalancer::executor::Executor;
use crate::runtime::random;

/// How often a waiting seal asks the members.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long a restarted primary of a Redis Cluster answers before it serves its slots.
const CLUSTER_START_DELAY: Duration = Duration::from_secs(2);

/// The pause after a round that another caller has preempted.
const PREEMPTED_DELAY: Backoff = Backoff {
    base: Duration::from_millis(20),
    cap: Duration::from_millis(500),
};

/// The result of a seal: the sealed nodes, and the time available for the restart.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Sealed {
    /// The sealed nodes: the named ones, and any others on the same servers.
    pub nodes: Vec<String>,
    /// How soon the server must accept writes again, or its leases expire despite keep-alive. This is
    /// about two thirds of the router's default TTL, minus 20 round trips, and minus 2 s in a Redis
    /// Cluster. `None` if every key has a quorum without the sealed nodes.
    pub budget: Option<Duration>,
    /// The server must stop or fail over within this time, or a router that has run since the
    /// seal cancels it.
    pub expires_in: Duration,
}

impl Rebalancer {
    /// Seals nodes like [`prepare_restart`](Self::prepare_restart), without a timeout or a report.
    ///
    /// # Errors
    /// As [`prepare_restart`](Self::prepare_restart).
    ///
    /// # Cancel safety
    /// A dropped call may or may not have sealed a node. It may be repeated.
    pub async fn seal(
        &self,
        nodes: impl IntoIterator<Item = String>,
        progress: impl FnMut(&Progress),
    ) -> Result<(), RebalanceError> {
        let nodes = nodes.into_iter().collect();
        self.wait_and_seal(nodes, None, progress).await.map(drop)
    }

    /// Seals nodes for a planned restart. Returns once their server can restart or fail over
    /// without causing the loss of a lease on any other node.
    ///
    /// The call waits until every other member is serving and has settled, meaning that keep-alive
    /// has had time to restore held leases on it. In quorum mode, the call first monitors the
    /// members for half of `max_ttl`. A node that has returned from a seal must have served for
    /// that long too.
    ///
    /// Concurrent calls take turns, even across processes. A repeated call finds its nodes already
    /// sealed and succeeds. Other nodes on the same Redis Cluster primary are sealed as well.
    ///
    /// A sealed node grants and extends nothing. When its server is back with its data, or a
    /// replica has taken over, any router that has been running since before the seal readmits the
    /// node immediately. Without such a router the node waits for `max_ttl`. If it lost its data,
    /// it waits for `max_ttl + view_lease`.
    ///
    /// `timeout` limits the total wait, although a hung member may add a few seconds. Without a
    /// timeout, the call fails only after the cluster has made no progress for the time set with
    /// [`patience`](Self::patience).
    ///
    /// The [module documentation](crate::rebalancer#planned-restarts) lists every wait, and the
    /// limits of the time budget.
    ///
    /// # Errors
    /// Do not stop the server after any error.
    ///
    /// - [`RebalanceError::UnknownNode`] and [`NoNodes`](RebalanceError::NoNodes): `nodes` is
    ///   invalid.
    /// - [`TooFewVotes`](RebalanceError::TooFewVotes): the other nodes are not a majority, as in
    ///   every cluster of one or two nodes.
    /// - [`SealTimedOut`](RebalanceError::SealTimedOut): `timeout` has elapsed.
    /// - [`Blocked`](RebalanceError::Blocked): the cluster made no progress for too long.
    /// - [`Cluster`](RebalanceError::Cluster): a server denies the user, or a server to be sealed
    ///   can evict locks.
    ///
    /// # Cancel safety
    /// A dropped call may or may not have sealed a node. It may be repeated.
    pub async fn prepare_restart(
        &self,
        nodes: impl IntoIterator<Item = String>,
        timeout: Option<Duration>,
        progress: impl FnMut(&Progress),
    ) -> Result<Sealed, RebalanceError> {
        let named: BTreeSet<String> = nodes.into_iter().collect();
        if named.is_empty() {
            return Err(RebalanceError::NoNodes);
        }
        self.wait_and_seal(named, timeout, progress).await
    }

    async fn wait_and_seal(
        &self,
        named: BTreeSet<String>,
        timeout: Option<Duration>,
        mut progress: impl FnMut(&Progress),
    ) -> Result<Sealed, RebalanceError> {
        let mut watch = AnswerWatch::default();
        let mut wait = SealWait::new(timeout, self.blocked_timeout);
        let (mut round, mut failed_rounds) = (1, 0);
        let mut current = None;
        loop {
            let view_nodes = match current.take() {
                Some(view_nodes) => view_nodes,
                None => {
                    watch.skip_interval();
                    self.with_members(&named).await?
                }
            };
            let view = &*view_nodes.view;
            let snapshot = ClusterSnapshot::poll_all(view_nodes.handles()).await;
            let names = with_cohosted(&named, &snapshot);
            let targets = targets(view, &names)?;
            // M8: the restart would hide an eviction after the seal.
            let servers = targets.iter().map(|&node| view_nodes.handle(node));
            refuse_evicting(servers, "be sealed")?;
            let mut reports = reports(view_nodes.handles(), &snapshot).await;
            update_watch(&mut watch, view, &names, &mut reports);
            let (proposer, away) = (random::unique_id(), keys_away(&view_nodes, &names));
            end_rate_limits(&view_nodes, &snapshot).await;
            let blockers =
                match next_seal_step(view, &targets, &reports, Ballot { round, proposer }) {
                    SealStep::Done(age) => return Ok(self.sealed(view, &targets, &snapshot, age)),
                    SealStep::Seal(_) if !away.is_empty() => away.clone(),
                    SealStep::Seal(seal) => {
                        check_rights(&view_nodes, &targets).await?;
                        let (age, began) = (seal.sealed_for(), clock::now());
                        let Some(node) = run_round(seal, &view_nodes, &mut round).await? else {
                            // This router, too, must watch for a failover.
                            view_nodes.refresh.wake();
                            let age = age + clock::now().saturating_since(began);
                            if leaves_time_to_stop(view, age) {
                                return Ok(self.sealed(view, &targets, &snapshot, age));
                            }
                            // This process was paused, and the seal expires too soon to be used.
                            continue;
                        };
                        failed_rounds += 1;
                        wait.check(view, vec![(node, SealBlocker::Refuses)], true)?;
                        let pause = PREEMPTED_DELAY.wait(failed_rounds, fastrand::u32(..));
                        clock::sleep_until(clock::now() + pause).await;
                        continue;
                    }
                    SealStep::Unseal => {
                        let unseal =
                            self.cancel_expired(&view_nodes, &names, &snapshot, &mut progress);
                        if snapshot.can_vote(view)
                            && let Some(done) = clock::within(wait.deadline, unseal).await
                        {
                            done?;
                            continue;
                        }
                        let not_serving = |name: &String| (name.clone(), SealBlocker::NotServing);
                        names.iter().map(not_serving).collect()
                    }
                    SealStep::Wait(blockers) => blockers,
                };
            progress(&wait.progress(view, &blockers));
            // While all members serve this view, skip the refresh. Its backoff would leave gaps
            // between the polls.
            let are_all_serving = blockers.iter().all(|(_, why)| why.remaining().is_some());
            current = (are_all_serving && away.is_empty()).then(|| Arc::clone(&view_nodes));
            wait.check(view, blockers, !snapshot.can_vote(view))?;
            let next_poll = clock::now() + POLL_INTERVAL;
            clock::sleep_until(wait.deadline.map_or(next_poll, |end| end.min(next_poll))).await;
        }
    }

    /// Cancels the seals that `snapshot` shows on the nodes `names`, and no later ones.
    async fn cancel_expired(
        &self,
        view_nodes: &Arc<ViewNodes>,
        names: &BTreeSet<String>,
        snapshot: &ClusterSnapshot,
        progress: impl FnMut(&Progress),
    ) -> Result<Report, RebalanceError> {
        let observed = |name: &str| snapshot.status(name).and_then(|it| it.nonce.clone());
        Executor::new(self, view_nodes, Goal::Keep)
            .unsealing(names.clone(), |name| {
                Some(observed(name).unwrap_or_default())
            })
            .run(progress)
            .await
    }

    fn sealed(
        &self,
        view: &View,
        targets: &[NodeIndex],
        snapshot: &ClusterSnapshot,
        age: Duration,
    ) -> Sealed {
        // An earlier call may have sealed more nodes than this one names.
        let serves = |node: &NodeIndex| snapshot.servers[node.get()].served().is_some();
        let is_out = |node: &NodeIndex| targets.contains(node) || !serves(node);
        let out: Vec<_> = view.indices().filter(is_out).collect();
        let ttl = self.leases.defaults.ttl.get().min(view.max_ttl());
        let round_trips = snapshot.answers().map(|(it, _)| it.reply_time.shortest());
        let budget = restart_budget(ttl, round_trips.max().unwrap_or_default());
        let is_clustered = |&node| names_redis_cluster(&view.member(node).address);
        let budget = if targets.iter().any(is_clustered) {
            budget.saturating_sub(CLUSTER_START_DELAY)
        } else {
            budget
        };
        let name = |&node| view.member(node).name.clone();
        Sealed {
            nodes: targets.iter().map(name).collect(),
            budget: blocks_keys(view, &out).then(|| budget.saturating_sub(age)),
            expires_in: view.longest_ttl().saturating_sub(age),
        }
    }

    /// Cancels the seals of nodes whose servers were not restarted, and waits until the
    /// nodes serve. Includes other nodes on the same Redis Cluster primary, as a seal does.
    ///
    /// # Errors
    /// - [`RebalanceError::UnknownNode`]: a named node is not a member.
    /// - [`Blocked`](RebalanceError::Blocked): a node is unreachable.
    /// - [`TooFewVotes`](RebalanceError::TooFewVotes): the other reachable members are not a
    ///   majority. The seals remain.
    /// - [`Cluster`](RebalanceError::Cluster): another cluster operation failed.
    ///
    /// # Cancel safety
    /// May be dropped at any point, and repeated.
    pub async fn unseal(
        &self,
        nodes: impl IntoIterator<Item = String>,
        progress: impl FnMut(&Progress),
    ) -> Result<Report, RebalanceError> {
        let nodes: BTreeSet<String> = nodes.into_iter().collect();
        let view_nodes = self.with_members(&nodes).await?;
        let snapshot = ClusterSnapshot::poll_all(view_nodes.handles()).await;
        let (view, causes) = (&view_nodes.view, snapshot.silent());
        if !snapshot.can_vote(view) && !causes.is_empty() {
            return Err(RebalanceError::TooFewVotes {
                voted: snapshot.voters(view),
                needed: majority(view.acceptors().len()),
                causes,
            });
        }
        Executor::new(self, &view_nodes, Goal::Keep)
            .unsealing(with_cohosted(&nodes, &snapshot), |_| None)
            .run(progress)
            .await
    }

    /// Refreshes the view and returns its nodes. Fails unless all of `names` are members.
    async fn with_members(
        &self,
        names: &BTreeSet<String>,
    ) -> Result<Arc<ViewNodes>, RebalanceError> {
        let view_nodes = self.refreshed().await?;
        let is_unknown = |name: &&String| view_nodes.view.index_of(name).is_none();
        match names.iter().find(is_unknown) {
            Some(name) => Err(RebalanceError::UnknownNode { name: name.clone() }),
            None => Ok(view_nodes),
        }
    }
}

/// Returns the other members whose keys are on their way back. A restart could stop those keys again.
fn keys_away(nodes: &ViewNodes, targets: &BTreeSet<String>) -> Vec<(String, SealBlocker)> {
    let moves = nodes.pending_moves().into_iter();
    let others = moves.filter(|it| !targets.contains(&it.name));
    let left = |ends_at: Instant| SealBlocker::Settling(ends_at.saturating_since(clock::now()));
    others.map(|it| (it.name, left(it.ends_at))).collect()
}

/// Lets the members return that K7 keeps out. The seal waits for them, and an operator has asked for it.
async fn end_rate_limits(nodes: &ViewNodes, snapshot: &ClusterSnapshot) {
    let mut moves = nodes.pending_moves();
    moves.retain(|it| it.delay == Some(Delay::RateLimit) && nodes.view.out().contains(&it.name));
    if !moves.is_empty() {
        let update = forget_failures(moves.iter().map(|it| &it.name));
        timers::ask(&nodes.view, snapshot, Some(update)).await;
        nodes.refresh.wake();
    }
}

/// Returns `named` plus the nodes that would stop with them, as hash slots of the same server.
fn with_cohosted(named: &BTreeSet<String>, snapshot: &ClusterSnapshot) -> BTreeSet<String> {
    // The incarnations of such nodes end with the same replication id.
    fn server(status: &NodeStatus) -> Option<&str> {
        status.incarnation.split('/').nth(1)
    }
    let statuses = named.iter().filter_map(|name| snapshot.status(name));
    let statuses = statuses.filter(|it| !it.is_opaque());
    let servers: BTreeSet<&str> = statuses.filter_map(server).collect();
    let is_stopped = |status: &NodeStatus| server(status).is_some_and(|it| servers.contains(it));
    let cohosted = snapshot.answers().filter(|(_, status)| is_stopped(status));
    let cohosted = cohosted.map(|(handle, _)| handle.name.to_string());
    cohosted.chain(named.iter().cloned()).collect()
}

/// Returns the members with these names, unless too few would be left to readmit them.
fn targets(view: &View, names: &BTreeSet<String>) -> Result<Vec<NodeIndex>, RebalanceError> {
    let targets: Vec<_> = (names.iter().filter_map(|name| view.index_of(name))).collect();
    if can_readmit(view, &targets) {
        return Ok(targets);
    }
    let topologies = std::iter::once(view.topology()).chain(view.next());
    let counts = topologies.map(|topology| {
        let others = topology.nodes.iter().filter(|it| !names.contains(&it.name));
        (others.count(), majority(topology.nodes.len()))
    });
    let mut too_few = counts.filter(|(voted, needed)| voted < needed);
    let (voted, needed) = too_few.next().unwrap_or_default();
    Err(RebalanceError::TooFewVotes {
        voted,
        needed,
        causes: Vec::new(),
    })
}

/// Returns each member's status, how long it has been serving or sealed, and whether it accepts
/// writes.
async fn reports(handles: &[NodeHandle], snapshot: &ClusterSnapshot) -> Vec<Option<MemberReport>> {
    let report = async |(handle, status): (&NodeHandle, &Option<NodeStatus>)| {
        let status = status.clone()?;
        let (age, accepts_writes) = tokio::try_join!(
            handle.node.state_age(status.standing()),
            handle.node.accepts_writes()
        )
        .ok()?;
        let watch_left = Duration::ZERO;
        Some(MemberReport {
            status,
            age,
            accepts_writes,
            watch_left,
        })
    };
    join_all(handles.iter().zip(&snapshot.statuses()).map(report)).await
}

/// Records a poll in `watch`, and stores each member's remaining watch time in its report.
fn update_watch(
    watch: &mut AnswerWatch,
    view: &View,
    names: &BTreeSet<String>,
    reports: &mut [Option<MemberReport>],
) {
    watch.on_poll(clock::now(), view);
    for (member, report) in view.members().zip(reports) {
        let is_up = report.as_ref().is_some_and(|it| it.accepts_writes);
        let node = (&*member.name, names.contains(&member.name));
        let left = watch.observe(clock::now(), view, node, is_up);
        report.iter_mut().for_each(|it| it.watch_left = left);
    }
}

/// Refuses a seal if the user may lock keys on a target, and not on a member that must stand in
/// for it. A user who is denied everywhere has narrower key patterns than the probe can match.
async fn check_rights(view_nodes: &ViewNodes, targets: &[NodeIndex]) -> Result<(), Error> {
    if !view_nodes.view.has_quorums() {
        return Ok(());
    }
    let handles = view_nodes.handles();
    let denials = join_all(handles.iter().map(|handle| handle.node.lock_denial())).await;
    let has_locks = targets.iter().any(|node| denials[node.get()].is_none());
    let members = handles.iter().zip(denials).zip(0..);
    let mut others =
        members.filter(|(_, node)| has_locks && !targets.contains(&NodeIndex::new(*node)));
    let denied = others.find_map(|((handle, denial), _)| Some((Arc::clone(&handle.name), denial?)));
    denied.map_or(Ok(()), |(node, error)| {
        let cause = Cause::Failed(error);
        Err(Error::Node(NodeCause { node, cause }))
    })
}

/// Runs one round of the seal protocol. On failure, returns the name of a failing node, and raises
/// `next_round` above any competing ballot.
async fn run_round(
    mut round: SealRound,
    view_nodes: &ViewNodes,
    next_round: &mut u32,
) -> Result<Option<String>, RebalanceError> {
    loop {
        let (nodes, requests): (Vec<NodeIndex>, Vec<_>) = round.requests().into_iter().unzip();
        if nodes.is_empty() {
            return Ok(None);
        }
        let handles = nodes.iter().map(|&node| view_nodes.handle(node).clone());
        let answers = send_all(handles.zip(requests).collect::<Vec<_>>()).await;
        let mut failed = None;
        for (node, answer) in nodes.into_iter().zip(answers) {
            let name = &view_nodes.handle(node).name;
            match answer {
                Ok(reply) if round.on_reply(node, &reply) => continue,
                Ok(Reply::Preempted(higher)) => {
                    *next_round = higher.round.saturating_add(1).max(*next_round);
                }
                Err(error) if !error.kind().is_transient() => {
                    let (node, cause) = (Arc::clone(name), Cause::Failed(error));
                    return Err(Error::Node(NodeCause { node, cause }).into());
                }
                Ok(_) | Err(_) => {}
            }
            failed = Some(name.to_string());
        }
        if failed.is_some() {
            return Ok(failed);
        }
    }
}

/// The limits of one call's wait.
struct SealWait {
    began: Instant,
    deadline: Option<Instant>,
    blocked_timeout: Option<Duration>,
    /// When the wait became stuck, meaning that it is not expected to end by itself.
    stuck_since: Option<Instant>,
    /// The latest view, and when this call first saw it.
    view: Option<(ViewId, Instant)>,
}

impl SealWait {
    /// Starts the wait. An explicit timeout disables the default limit on being stuck, because
    /// another caller's server may be down for a long time.
    fn new(timeout: Option<Duration>, blocked_timeout: Option<Duration>) -> Self {
        let began = clock::now();
        Self {
            began,
            deadline: timeout.map(|timeout| began + timeout),
            blocked_timeout: blocked_timeout
                .or(timeout.is_none().then_some(super::DEFAULT_BLOCKED_TIMEOUT)),
            stuck_since: None,
            view: None,
        }
    }

    /// Fails if the call has timed out or been stuck for too long. `is_stuck` is true if a vote
    /// cannot recover even the reachable members.
    fn check(
        &mut self,
        view: &View,
        nodes: Vec<(String, SealBlocker)>,
        is_stuck: bool,
    ) -> Result<(), RebalanceError> {
        let now = clock::now();
        if self.deadline.is_some_and(|deadline| now >= deadline) {
            return Err(RebalanceError::SealTimedOut { nodes });
        }
        let known = self.view.filter(|(id, _)| *id == view.id());
        let (_, view_since) = *self.view.insert(known.unwrap_or((view.id(), now)));
        // By this time, every quarantine or seal should have ended or produced a new view.
        let is_overdue =
            now >= view_since + with_drift_margin(view.longest_ttl() + view.longest_view_lease());
        let is_out = |(_, why): &(_, SealBlocker)| {
            matches!(why, SealBlocker::NotServing | SealBlocker::Sealed)
        };
        let is_stuck = is_stuck
            || is_overdue && nodes.iter().any(is_out)
            || (nodes.iter())
                .any(|(_, why)| matches!(why, SealBlocker::Silent | SealBlocker::Refuses));
        self.stuck_since = is_stuck.then(|| self.stuck_since.unwrap_or(now));
        match self.stuck_since.zip(self.blocked_timeout) {
            Some((since, blocked_timeout)) if now >= since + blocked_timeout => {
                Err(RebalanceError::Blocked {
                    nodes: obstacles(&nodes),
                })
            }
            _ => Ok(()),
        }
    }

    fn progress(&self, view: &View, blockers: &[(String, SealBlocker)]) -> Progress {
        let settling = blockers.iter().filter_map(|(_, why)| why.remaining());
        Progress {
            phase: Phase::Queued(blockers.to_vec()),
            view: view.id(),
            elapsed: clock::now().saturating_since(self.began),
            remaining: settling.max(),
        }
    }
}

fn obstacles(blockers: &[(String, SealBlocker)]) -> Vec<(String, Obstacle)> {
    let obstacle = |(name, why): &(String, SealBlocker)| {
        let obstacle = match why {
            SealBlocker::Silent => Obstacle::Silent,
            SealBlocker::Refuses => Obstacle::Refuses,
            SealBlocker::Settling(_) | SealBlocker::Watched(_) => return None,
            _ => Obstacle::Behind,
        };
        Some((name.clone(), obstacle))
    };
    blockers.iter().filter_map(obstacle).collect()
}
