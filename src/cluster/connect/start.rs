//! Chooses the goal and the servers of a bootstrap that a connect needs, and runs it.

use super::round::Round;
use crate::clock;
use crate::cluster::bootstrap::{self, BootstrapCaller};
use crate::cluster::config_check;
use crate::cluster::options::ConnectOptions;
use crate::cluster::recheck::restamp_delay;
use crate::cluster::registry::NodeRegistry;
use crate::cluster::restart::{RestartContext, restart};
use crate::cluster::snapshot::ClusterSnapshot;
use crate::cluster::tolerance::REPORT_INTERVAL;
use crate::config::{ConfigError, Init};
use crate::error::Error;
use crate::proto::membership::bootstrap::Goal;
use crate::proto::membership::identity::{keeps_address, vouches_for};
use crate::proto::membership::loss_waits::waits_after_loss;
use crate::proto::membership::topology::Topology;
use crate::proto::membership::view::View;
use crate::proto::node::message::NodeStatus;

const NO_STATE: &str = "the configured nodes have no state, and init = \"never\": if they are all the nodes of the cluster, connect once with init = \"wait\" (or \"now\" if this cluster has never granted a lock); if not, list the other nodes too";

const UNFINISHED_FORCE: &str = "a force has not finished, and init = \"never\": wait for `ringlock force`, or repeat it if it is no longer running";

/// Fails unless the configured nodes may become a cluster. `if_never` is the message for
/// `init = "never"`.
fn check_may_start(options: &ConnectOptions, if_never: &str) -> Result<(), Error> {
    if options.init == Init::Never {
        return Err(Error::Uninitialised {
            detail: if_never.into(),
        });
    }
    Ok(options.topology.check_new().map_err(ConfigError::from)?)
}

/// Bootstraps the configured nodes as a new cluster.
pub(super) async fn first_start(
    options: &ConnectOptions,
    registry: &NodeRegistry,
    statuses: Vec<NodeStatus>,
) -> Result<Round, Error> {
    check_may_start(options, NO_STATE)?;
    // Nothing was locked before on in-memory nodes.
    let is_embedded = registry.seeds().iter().all(|seed| seed.node.is_embedded());
    let is_unused = options.init == Init::Now || is_embedded;
    let topology = options.topology.clone();
    let goal = if options.is_for_force {
        Goal::force_without_view(topology, options.on_mismatch.is_some())
    } else {
        Goal::first(topology, options.on_mismatch.is_some(), is_unused)
    };
    start(options, goal, registry, statuses).await
}

/// Bootstraps the configured nodes, which are what an interrupted `force` has left of the cluster
/// of `stored`.
pub(super) async fn finish_force(
    options: &ConnectOptions,
    stored: &View,
    registry: &NodeRegistry,
    seeds: &ClusterSnapshot<'_>,
) -> Result<Round, Error> {
    check_may_start(options, UNFINISHED_FORCE)?;
    let topology = with_stored_addresses(options.topology.clone(), stored, registry);
    let goal = Goal::finish_force(stored, topology);
    replace_stored_view(options, goal, stored, registry, seeds).await
}

/// Bootstraps the cluster of the `stored` view with the file's topology. `None` if the stored
/// topology must be kept.
pub(super) async fn restart_as_configured(
    options: &ConnectOptions,
    stored: &View,
    registry: &NodeRegistry,
) -> Result<Option<Round>, Error> {
    let seeds = registry.seeds();
    let topology = with_stored_addresses(options.topology.clone(), stored, registry);
    let Some(goal) = options.on_mismatch.and(Goal::configured(stored, topology)) else {
        return Ok(None);
    };
    let snapshot = ClusterSnapshot::poll_all(&seeds).await;
    if snapshot.check()?.newest().is_some() || snapshot.later_view(stored).await?.is_some() {
        return Ok(Some(Round::Changed));
    }
    replace_stored_view(options, goal, stored, registry, &snapshot)
        .await
        .map(Some)
}

/// Bootstraps the configured nodes with a `goal` whose topology may differ from the `stored` one.
async fn replace_stored_view(
    options: &ConnectOptions,
    mut goal: Goal,
    stored: &View,
    registry: &NodeRegistry,
    seeds: &ClusterSnapshot<'_>,
) -> Result<Round, Error> {
    let Some(statuses) = seeds.complete() else {
        return Ok(Round::Changed);
    };
    goal.cover(&seeds.foreign_views(stored, None).await?, &[])?;
    goal.cover_remembered(options.member_views.values());
    let round = start(options, goal, registry, statuses).await?;
    if let Round::Connected(view) = &round {
        config_check::report_override(stored, view);
    }
    Ok(round)
}

/// Returns the configured `topology`, with the `stored` address of each node that keeps it.
fn with_stored_addresses(
    mut topology: Topology,
    stored: &View,
    registry: &NodeRegistry,
) -> Topology {
    let seeds = registry.seeds();
    for node in &mut topology.nodes {
        // C11: an outdated address does not get into the view, and neither does one that hides failovers.
        let seed = seeds.iter().find(|seed| *seed.name == node.name);
        let member = stored.members().find(|member| member.name == node.name);
        if let Some((member, seed)) = member.zip(seed)
            && keeps_address(
                &member.address,
                &seed.node.address(),
                registry.has_two_routes(&node.name),
            )
        {
            node.address.clone_from(&member.address);
        }
    }
    topology
}

/// Bootstraps the cluster of `goal` on the configured nodes.
async fn start(
    options: &ConnectOptions,
    goal: Goal,
    registry: &NodeRegistry,
    statuses: Vec<NodeStatus>,
) -> Result<Round, Error> {
    let seeds = registry.seeds();
    let outcome = bootstrap::run(goal, &seeds, statuses, registry, caller(options), drop).await?;
    Ok(outcome.into())
}

/// Bootstraps the cluster of `known` with the topology of that view.
pub(super) async fn join_by_restart(
    options: &ConnectOptions,
    known: View,
    registry: &NodeRegistry,
    members: &ClusterSnapshot<'_>,
    seeds: &ClusterSnapshot<'_>,
) -> Result<Round, Error> {
    let may_be_snapshot = !members
        .answers()
        .any(|(_, status)| vouches_for(status, &known));
    if may_be_snapshot {
        config_check::refuse_divergence(&known, &registry.seeds())?;
    }
    let mut goal = options.restart_goal(&known, may_be_snapshot);
    let context = RestartContext::read(&known, members, seeds).await?;
    goal.cover(&context.foreign, &[])?;
    goal.cover_remembered(options.member_views.values());
    // URLs cannot say whether a node is durable.
    if options.on_mismatch.is_none()
        && waits_after_loss(&known)
        && let Some(delay) = restamp_delay(&known, members).await
    {
        options
            .listener
            .report_remaining(delay + goal.requirements.wait);
        clock::sleep_until(clock::now() + REPORT_INTERVAL).await;
        return Ok(Round::Changed);
    }
    let handles = registry.members_to_ask(&known)?;
    // Even a member that still serves may have missed a change.
    goal.cover_missed_change(&options.topology);
    let others = context.possible_members;
    let outcome = restart(&known, &handles, others, goal, registry, caller(options)).await?;
    Ok(outcome.into())
}

/// Returns the caller of a bootstrap during a connect.
fn caller(options: &ConnectOptions) -> BootstrapCaller<'_> {
    BootstrapCaller {
        listener: &options.listener,
        is_waiting: true,
    }
}
