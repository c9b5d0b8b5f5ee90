//! Finding the view that a cluster serves when a router connects, and starting a
//! [bootstrap](crate::cluster::bootstrap) if the cluster needs one.
//!
//! Any number of routers may do this at the same time, and any of them may exit at any point.

use crate::clock;
use crate::cluster::bootstrap::{self, BootstrapCaller, Outcome, RETRY_DELAY};
use crate::cluster::config_check;
use crate::cluster::driver;
use crate::cluster::names::{check_one_server_per_member, names_in};
use crate::cluster::nodes::NodeHandle;
use crate::cluster::options::ConnectOptions;
use crate::cluster::recheck::restamp_delay;
use crate::cluster::registry::NodeRegistry;
use crate::cluster::restart::{RestartContext, restart};
use crate::cluster::snapshot::ClusterSnapshot;
use crate::cluster::tolerance::{REPORT_INTERVAL, Tolerance};
use crate::config::{ConfigError, Init};
use crate::error::{Cause, Error, NodeCause};
use crate::proto::membership::bootstrap::Goal;
use crate::proto::membership::identity::{has_left, keeps_address, vouches_for};
use crate::proto::membership::loss_waits::waits_after_loss;
use crate::proto::membership::missed_change::{latest_known, may_be_outdated};
use crate::proto::membership::quarantine_record::remain_after_force;
use crate::proto::membership::recovery::{VoteOutlook, vote_outlook};
use crate::proto::membership::topology::Topology;
use crate::proto::membership::view::View;
use crate::proto::node::message::{NodeErrorKind, NodeStatus};

const MAY_NOT_RESTART: &str = "half or more of the nodes have lost their data and init = \"never\": connect once with init = \"wait\"";

/// Returns the caller of a bootstrap during a connect.
fn caller(options: &ConnectOptions) -> BootstrapCaller<'_> {
    BootstrapCaller {
        listener: &options.listener,
        is_waiting: true,
    }
}

/// The result of one round of [`establish`].
enum Round {
    Connected(Box<View>, Vec<NodeHandle>),
    /// A bootstrap has ended without a view, or the configuration was adapted.
    Changed,
    Refused(NodeCause),
    /// The servers have conflicting views, possibly only because one has just adopted a new view.
    Conflict(Error),
    /// Too few nodes answer. `answered` of them do.
    Silent {
        answered: usize,
        causes: Vec<NodeCause>,
    },
}

impl Round {
    fn silent(snapshot: &ClusterSnapshot<'_>) -> Self {
        Self::Silent {
            answered: snapshot.answers().count(),
            causes: snapshot.silent().to_vec(),
        }
    }
}

/// Finds the view that the cluster serves, or gives the cluster one. Returns the view and its
/// members. `options` and `registry` take on the cluster's node names and key prefix.
///
/// Cancel safe: any process may continue at any point.
pub(crate) async fn establish(
    options: &mut ConnectOptions,
    registry: &NodeRegistry,
) -> Result<(View, Vec<NodeHandle>), Error> {
    let mut tolerance = Tolerance::new(options);
    loop {
        let round = tolerance
            .left
            .spend(Box::pin(round(options, registry)))
            .await;
        let round = round.or_else(|error| match error {
            // A node has stopped answering since its status was read.
            Error::Node(cause) if !is_permanent(&cause) => Ok(Round::Silent {
                answered: 0,
                causes: vec![cause],
            }),
            error @ Error::ConflictingViews { .. } => Ok(Round::Conflict(error)),
            error => Err(error),
        });
        let error = match round? {
            Round::Connected(view, handles) => {
                options.remembered = None;
                registry.check_on_data_loss(view.on_data_loss())?;
                config_check::report(options, &view, &registry.seeds());
                return Ok((*view, handles));
            }
            Round::Changed => {
                tolerance = Tolerance::new(options);
                None
            }
            // C15: each eviction restarts the wait, so this call would never return.
            Round::Refused(cause) if cause.is_evicting() => return Err(Error::Node(cause)),
            Round::Refused(cause) if is_permanent(&cause) => return Err(Error::InitRefused(cause)),
            Round::Refused(cause) => Some(Error::InitRefused(cause)),
            Round::Conflict(error) if std::mem::replace(&mut tolerance.saw_conflict, true) => {
                return Err(error);
            }
            Round::Conflict(_) => None,
            Round::Silent { causes, .. } if causes.is_empty() => Some(Error::Uninitialised {
                detail: "another router is bootstrapping it and has not finished".into(),
            }),
            Round::Silent { answered, causes } => {
                if let Some(cause) = causes.iter().find(|cause| cause.is_evicting()) {
                    return Err(Error::Node(cause.clone()));
                }
                tolerance.report(&causes, &options.listener);
                Some(Error::Unreachable { answered, causes })
            }
        };
        if let Some(error) = error.filter(|_| tolerance.left.is_expired()) {
            return Err(error);
        }
        let pause = clock::sleep_until(clock::now() + RETRY_DELAY);
        tolerance.left.spend(pause).await;
    }
}

async fn round(options: &mut ConnectOptions, registry: &NodeRegistry) -> Result<Round, Error> {
    let seeds = registry.seeds();
    let snapshot = ClusterSnapshot::poll_seeds(&seeds).await;
    let is_served = snapshot.newest().is_some();
    let found = if is_served {
        snapshot.newest_view().await?
    } else if options.is_for_force {
        snapshot.check_for_force()?.stored_view().await?
    } else {
        snapshot.check()?.stored_view().await?
    };
    let known = latest_known(found, is_served, options.remembered.clone());
    if let Some(known) = &known {
        options.remembered = Some(known.clone());
        if config_check::adopt_key_prefix(options, known, registry)? {
            return Box::pin(round(options, registry)).await;
        }
    }
    // F2: only a file can finish a force, because the stored view still names the abandoned nodes.
    let finishes_force = options.on_mismatch.is_some()
        && snapshot
            .complete()
            .is_some_and(|it| remain_after_force(&it));
    let known = match known {
        Some(known) if !finishes_force => known,
        forced => {
            return match snapshot.complete().filter(|_| !is_served) {
                Some(statuses) => first_start(options, forced.as_ref(), registry, statuses).await,
                None => Ok(Round::silent(&snapshot)),
            };
        }
    };
    let names = names_in(&known, &seeds, &snapshot);
    if !names.is_empty() {
        options.rename(&names);
        registry.rename(&names)?;
        return Box::pin(round(options, registry)).await;
    }
    if is_served {
        snapshot.check_one_cluster(&known).await?;
        config_check::compare(options, &known, &seeds).await?;
    }
    let round = join(options, known, &snapshot, registry).await?;
    if let Round::Connected(view, _) = &round {
        options.retired_seeds = retired_count(&snapshot, view);
    }
    // A stored view is compared once it is served: only then can a plan change it.
    if let (false, Round::Connected(view, _)) = (is_served, &round) {
        config_check::compare(options, view, &seeds).await?;
    }
    Ok(round)
}

/// Returns how many of the configured servers have left the cluster of `view`.
fn retired_count(seeds: &ClusterSnapshot<'_>, view: &View) -> usize {
    seeds
        .answers()
        .filter(|(seed, status)| has_left(view, &seed.name, status))
        .count()
}

/// Bootstraps the configured nodes as a new cluster, or as what an interrupted `force` has left
/// of the cluster of `forced`.
async fn first_start(
    options: &ConnectOptions,
    forced: Option<&View>,
    registry: &NodeRegistry,
    statuses: Vec<NodeStatus>,
) -> Result<Round, Error> {
    if options.init == Init::Never {
        return Err(Error::Uninitialised {
            detail: "the configured nodes have no state, and init = \"never\": if they are all the nodes of the cluster, connect once with init = \"wait\" (or \"now\" if this cluster has never granted a lock); if not, list the other nodes too".into(),
        });
    }
    options.topology.check_new().map_err(ConfigError::from)?;
    // Nothing was locked before on in-memory nodes.
    let is_embedded = registry.seeds().iter().all(|seed| seed.node.is_embedded());
    let is_unused = options.init == Init::Now || is_embedded;
    let topology = options.topology.clone();
    let goal = match forced {
        Some(view) => Goal::finish_force(view, with_stored_addresses(topology, view, registry)),
        None if options.is_for_force => {
            Goal::force_without_view(topology, options.on_mismatch.is_some())
        }
        None => Goal::first(topology, options.on_mismatch.is_some(), is_unused),
    };
    start(options, goal, registry, statuses).await
}

/// Bootstraps the cluster of the `stored` view with the file's topology. `None` if the stored
/// topology must be kept.
async fn restart_as_configured(
    options: &ConnectOptions,
    stored: &View,
    registry: &NodeRegistry,
) -> Result<Option<Round>, Error> {
    let seeds = registry.seeds();
    let topology = with_stored_addresses(options.topology.clone(), stored, registry);
    let Some(mut goal) = options.on_mismatch.and(Goal::configured(stored, topology)) else {
        return Ok(None);
    };
    let snapshot = ClusterSnapshot::poll_all(&seeds).await;
    let is_unchanged =
        snapshot.check()?.newest().is_none() && snapshot.later_view(stored).await?.is_none();
    let Some(statuses) = snapshot.complete().filter(|_| is_unchanged) else {
        return Ok(Some(Round::Changed));
    };
    goal.cover(&snapshot.foreign_views(stored, None).await?, &[])?;
    let round = start(options, goal, registry, statuses).await?;
    if let Round::Connected(view, _) = &round {
        config_check::report_override(stored, view);
    }
    Ok(Some(round))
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
    Ok(match outcome {
        Outcome::Started(view) => Round::Connected(view, seeds),
        Outcome::Refused(cause) => Round::Refused(cause),
        Outcome::Interrupted => Round::Changed,
    })
}

/// Joins the cluster of `known`, a view that `seeds` serve or have stored.
async fn join(
    options: &mut ConnectOptions,
    mut known: View,
    seeds: &ClusterSnapshot<'_>,
    registry: &NodeRegistry,
) -> Result<Round, Error> {
    // The seeds may have been retired since, so the members are asked for later views.
    let mut first_round = Some(seeds);
    loop {
        options.remembered = Some(known.clone());
        let handles = registry.members_to_ask(&known)?;
        for handle in &handles {
            // A2: the cluster's setting applies from now on, also to a bootstrap.
            handle.node.set_on_data_loss(known.on_data_loss());
        }
        let members;
        let snapshot = match first_round.take().filter(|it| it.covers_exactly(&handles)) {
            Some(seeds) => seeds,
            None => {
                members = ClusterSnapshot::poll_for_successor(&handles, &known).await;
                &members
            }
        };
        // C11: an outdated address may lead to a server that must not be used, such as a replica.
        if snapshot.check().is_err() && registry.verify_aliases(&known, snapshot).await? {
            continue;
        }
        if options.is_for_force {
            snapshot.check_for_force()?;
        } else {
            snapshot.check_members(&known)?;
        }
        if let Some(newer) = snapshot.later_view(&known).await? {
            known = newer;
            continue;
        }
        let must_restart =
            vote_outlook(&known, |name| snapshot.status(name)) == VoteOutlook::NeedsBootstrap;
        if (seeds.newest().is_none() || must_restart)
            && let Some(served) = snapshot.recreated_view(&known).await
        {
            // The view of a stopped or retired server is of a cluster that has been recreated since.
            known = served;
            continue;
        }
        snapshot.check_format_version(Some(known.id()))?;
        snapshot.check_identities(&known)?;
        if registry.verify_aliases(&known, snapshot).await? {
            continue;
        }
        if let Some(stored) = snapshot.later_view_stored_on(seeds, &known).await? {
            known = stored;
            continue;
        }
        let may_bootstrap = must_restart || options.is_for_force;
        check_one_server_per_member(&known, snapshot, (seeds, registry.seeds()), may_bootstrap)
            .await?;
        return join_latest(options, known, snapshot, seeds, registry).await;
    }
}

/// Joins or bootstraps the cluster of `known`, the latest view that `members` or `seeds` lead to.
async fn join_latest(
    options: &ConnectOptions,
    known: View,
    members: &ClusterSnapshot<'_>,
    seeds: &ClusterSnapshot<'_>,
    registry: &NodeRegistry,
) -> Result<Round, Error> {
    let status = |name: &str| members.status(name);
    let must_restart = vote_outlook(&known, status) == VoteOutlook::NeedsBootstrap;
    // T10: once connected, this router would bootstrap `known`. A `force` makes this check
    // later, when it knows which nodes are abandoned.
    let others = members.possible_members(&known, registry.seeds());
    if !options.is_for_force && others.iter().any(|it| seeds.status(&it.name).is_none()) {
        return Ok(Round::silent(seeds));
    }
    // A retired node serves the view that it left in, which may be long outdated.
    let is_served = members.newest().is_some() || seeds.newest().is_some() && !must_restart;
    if !is_served && !options.is_for_force {
        // A configured node that does not answer may serve a later view.
        let is_incomplete = |it: &&ClusterSnapshot<'_>| it.complete().is_none();
        if let Some(silent) = [members, seeds].into_iter().find(is_incomplete) {
            return Ok(Round::silent(silent));
        }
        if options.init == Init::Never {
            let detail = MAY_NOT_RESTART.into();
            return Err(Error::Uninitialised { detail });
        }
        // A file that names a retired node is older than the view.
        if must_restart
            && seeds.newest().is_none()
            && retired_count(seeds, &known) == 0
            && let Some(round) = restart_as_configured(options, &known, registry).await?
        {
            return Ok(round);
        }
    }
    if must_restart && options.init != Init::Never {
        return join_by_restart(options, known, registry, members, seeds).await;
    }
    // T11: a router cannot leave `known` for a view with a lower epoch, so it must not connect.
    if !options.is_for_force && (must_restart || may_be_outdated(&known, status)) {
        members
            .foreign_views(&known, Some(seeds))
            .await?
            .check(known.members())?;
    }
    let handles = registry.members_to_ask(&known)?;
    driver::catch_up(&known, &handles, members);
    Ok(Round::Connected(Box::new(known), handles))
}

async fn join_by_restart(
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
    let mut handles = registry.members_to_ask(&known)?;
    // Even a member that still serves may have missed a change.
    goal.cover_missed_change(&options.topology);
    let others = context.possible_members;
    let outcome = restart(&known, &handles, others, goal, registry, caller(options)).await?;
    Ok(match outcome {
        Outcome::Started(view) => {
            handles.truncate(view.len());
            Round::Connected(view, handles)
        }
        Outcome::Refused(cause) => Round::Refused(cause),
        Outcome::Interrupted => Round::Changed,
    })
}

/// Returns true if waiting cannot make the node accept a bootstrap.
fn is_permanent(cause: &NodeCause) -> bool {
    matches!(&cause.cause, Cause::Failed(error)
        if matches!(error.kind(), NodeErrorKind::Denied | NodeErrorKind::Unsuitable))
}
