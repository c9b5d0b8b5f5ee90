//! Finding the view that a cluster serves when a router connects, and starting a
//! [bootstrap](crate::cluster::bootstrap) if the cluster needs one.
//!
//! Any number of routers may do this at the same time, and any of them may exit at any point.

mod round;
mod start;

use std::sync::Arc;

use self::round::Round;
use self::start::{finish_force, first_start, join_by_restart, restart_as_configured};
use crate::clock;
use crate::cluster::bootstrap::RETRY_DELAY;
use crate::cluster::config_check;
use crate::cluster::driver;
use crate::cluster::nodes::NodeHandle;
use crate::cluster::non_members::{NonMembers, refuse_moved_members};
use crate::cluster::options::ConnectOptions;
use crate::cluster::registry::NodeRegistry;
use crate::cluster::snapshot::ClusterSnapshot;
use crate::cluster::tolerance::Tolerance;
use crate::config::Init;
use crate::error::{Cause, Error, NodeCause};
use crate::proto::membership::identity::has_left;
use crate::proto::membership::missed_change::{latest_known, may_be_outdated};
use crate::proto::membership::names::{ConfiguredNode, renamed_members};
use crate::proto::membership::quarantine_record::remain_after_force;
use crate::proto::membership::recovery::{VoteOutlook, vote_outlook};
use crate::proto::membership::view::View;
use crate::proto::node::message::NodeErrorKind;

const MAY_NOT_RESTART: &str = "half or more of the nodes have lost their data and init = \"never\": connect once with init = \"wait\"";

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
            Round::Connected(view) => {
                options.remembered = None;
                options.member_views.clear();
                config_check::compare(options, &view, &registry.seeds()).await?;
                let handles = registry.members(&view)?;
                return Ok((*view, handles));
            }
            Round::Adapted => continue,
            Round::Changed => {
                tolerance = Tolerance::new(options);
                None
            }
            // C15: each eviction restarts the wait, so this call would never return.
            Round::Refused(cause) if cause.is_evicting() => return Err(Error::Node(cause)),
            Round::Refused(cause) if is_permanent(&cause) => return Err(Error::InitRefused(cause)),
            Round::Refused(cause) => {
                tolerance.on_refusal(options);
                Some(Error::InitRefused(cause))
            }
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
    let snapshot = if options.awaits_slow_nodes {
        ClusterSnapshot::poll_all(&seeds).await
    } else {
        ClusterSnapshot::poll_seeds(&seeds).await
    };
    let is_served = snapshot.newest().is_some();
    let found = if is_served {
        snapshot.newest_view().await?
    } else if options.is_for_force {
        snapshot.check_for_force()?.stored_view().await?
    } else {
        snapshot.check()?.stored_view().await?
    };
    let statuses = snapshot.statuses.iter().flatten();
    let Some(known) = latest_known(found, statuses, options.remembered.clone()) else {
        return match snapshot.complete().filter(|_| !is_served) {
            Some(statuses) => first_start(options, registry, statuses).await,
            None => Ok(Round::silent(&snapshot)),
        };
    };
    options.remembered = Some(known.clone());
    let names = names_in(&known, &seeds, &snapshot);
    if !names.is_empty() {
        options.rename(&names);
        registry.rename(&names, &snapshot)?;
        return Ok(Round::Adapted);
    }
    // F2: only a file can finish a force, because the stored view still names the abandoned nodes.
    if options.on_mismatch.is_some()
        && snapshot
            .complete()
            .is_some_and(|it| remain_after_force(&it))
    {
        // The abandoned members are not asked.
        register(&known, registry)?;
        if config_check::adopt_key_prefix(options, &known, registry)?
            || registry.verify_aliases(&known, &snapshot).await?
        {
            return Ok(Round::Adapted);
        }
        options.remember_member_view(&known, &snapshot);
        return finish_force(options, &known, registry, &snapshot).await;
    }
    if is_served {
        snapshot.check_one_cluster(&known).await?;
    }
    let round = join(options, known, &snapshot, registry).await?;
    if let Round::Connected(view) = &round {
        options.retired_seeds = retired_count(&snapshot, view);
    }
    Ok(round)
}

/// Returns the `seeds` that `view` lists under another name, as pairs of the configured name and the
/// view's name.
fn names_in(
    view: &View,
    seeds: &[NodeHandle],
    snapshot: &ClusterSnapshot<'_>,
) -> Vec<(Arc<str>, String)> {
    let configured: Vec<_> = seeds
        .iter()
        .map(|seed| ConfiguredNode {
            name: &seed.name,
            address: seed.node.address(),
            status: snapshot.status(&seed.name),
        })
        .collect();
    renamed_members(view, &configured)
        .into_iter()
        .map(|(seed, node)| {
            (
                Arc::clone(&seeds[seed].name),
                view.member(node).name.clone(),
            )
        })
        .collect()
}

/// Returns how many of the configured servers have left the cluster of `view`.
fn retired_count(seeds: &ClusterSnapshot<'_>, view: &View) -> usize {
    seeds
        .answers()
        .filter(|(seed, status)| has_left(view, &seed.name, status))
        .count()
}

/// Gives `registry` the addresses and settings of `view`, and returns its members.
fn register(view: &View, registry: &NodeRegistry) -> Result<Vec<NodeHandle>, Error> {
    let handles = registry.members_to_ask(view)?;
    for handle in &handles {
        // A2: the cluster's setting applies from now on, also to a bootstrap.
        handle.node.set_on_data_loss(view.on_data_loss());
    }
    Ok(handles)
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
        let handles = register(&known, registry)?;
        let members;
        let snapshot = match first_round.take().filter(|it| it.covers_exactly(&handles)) {
            Some(seeds) => seeds,
            None => {
                members = poll_members(options, &handles, &known).await;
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
        if config_check::adopt_key_prefix(options, &known, registry)? {
            return Ok(Round::Adapted);
        }
        // A stored view is compared once it is served: only then can a plan change it.
        if [snapshot.newest(), seeds.newest()].contains(&Some(known.id())) {
            config_check::compare(options, &known, &registry.seeds()).await?;
        }
        if !snapshot.can_vote(&known) {
            options.remember_member_view(&known, snapshot);
            refuse_moved_members(&known, snapshot, seeds)?;
            // A bootstrap may be possible once the most distant members have replied.
            let may_bootstrap = options.init != Init::Never && snapshot.newest().is_some();
            if may_bootstrap && snapshot.complete().is_none() && !options.awaits_slow_nodes {
                options.awaits_slow_nodes = true;
                return Ok(Round::Adapted);
            }
        }
        let others = NonMembers::new(
            &known,
            snapshot,
            registry,
            must_restart || options.is_for_force,
        );
        if let Some(round) = await_non_members(options, &others, seeds) {
            return Ok(round);
        }
        return join_latest(options, known, snapshot, seeds, registry).await;
    }
}

async fn poll_members<'h>(
    options: &ConnectOptions,
    members: &'h [NodeHandle],
    known: &View,
) -> ClusterSnapshot<'h> {
    if options.awaits_slow_nodes {
        ClusterSnapshot::poll_all(members).await
    } else {
        ClusterSnapshot::poll_for_successor(members, known).await
    }
}

/// Returns the result of a round that must not continue because of the `others` (C11, T10).
fn await_non_members(
    options: &mut ConnectOptions,
    others: &NonMembers,
    seeds: &ClusterSnapshot<'_>,
) -> Option<Round> {
    if !options.awaits_slow_nodes && seeds.silent().iter().any(|it| others.contains(&it.node)) {
        options.awaits_slow_nodes = true;
        return Some(Round::Adapted);
    }
    // A `force` makes this check later, when it knows which nodes are abandoned.
    let is_blocked = !options.is_for_force && others.blocking(seeds).next().is_some();
    is_blocked.then(|| Round::Silent {
        answered: seeds.answers().count(),
        causes: others.explain(seeds),
    })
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
    Ok(Round::Connected(Box::new(known)))
}

/// Returns true if waiting cannot make the node accept a bootstrap.
fn is_permanent(cause: &NodeCause) -> bool {
    matches!(&cause.cause, Cause::Failed(error)
        if matches!(error.kind(), NodeErrorKind::Denied | NodeErrorKind::Unsuitable))
}
