//! `ringlock readmit`: readmits nodes that lost their data.

mod recovery;

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use ringlock::rebalancer::{Obstacle, Progress, RebalanceError};
use ringlock::{Config, Init, Router};
use serde::Serialize;

use self::recovery::{POLL_INTERVAL, Recovery};
use crate::change_run::{ChangeOptions, change_failure};
use crate::cluster::{Cluster, Inspection, State};
use crate::config_source::ConfigSource;
use crate::connection::{connect, refuse_memory, warn_if_outdated};
use crate::init_policy;
use crate::interrupts::Interrupts;
use crate::output::{Exit, Failure, Output};
use crate::progress::{ProgressReporter, RENEWING};

/// Readmit nodes that lost their data, without waiting for a router to do it.
///
/// A node that restarted empty is quarantined until every lock that it may have held has expired. Any
/// router that runs or connects then readmits it, and so does this command. It exits with 0 when the
/// nodes are serving, have their keys and are no longer settling, and with 4 if some are unavailable. That does not show
/// that another server can be restarted without losing leases: use `ringlock seal` for that.
///
/// With --wait it also bootstraps a cluster in which half or more of the nodes lost their data,
/// unless init or RINGLOCK_INIT is never. If no server has a stored view, that needs a
/// configuration file. With `failover = true` and no NODE, it also moves the keys of failed nodes away.
///
/// With --wait, a named NODE also stops waiting for a silent replica. Name it only if no other server has
/// become its primary.
///
/// A further failure while the command runs can end it before --patience is over. In a script,
/// repeat the command until it exits with 0.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// The nodes to readmit; all members by default. For --wait to wait for a server that is
    /// unreachable at the start, list its node here and use a configuration file.
    #[arg(value_name = "NODE")]
    nodes: Vec<String>,

    /// Wait until the nodes are readmitted. Without this flag, only list the unavailable nodes.
    #[arg(long)]
    wait: bool,

    #[command(flatten)]
    change_options: ChangeOptions,
}

#[derive(Serialize)]
struct Readmitted {
    /// The current view.
    view: String,
    /// Nodes that were readmitted.
    readmitted: Vec<String>,
    #[serde(skip)]
    unrecorded_moves: Vec<String>,
    /// The nodes that are not serving or are still settling, with reasons.
    out: Vec<UnavailableNode>,
    /// The time until the last node has settled, if all are serving.
    #[serde(skip)]
    settled_in: Option<Duration>,
    /// Whether the command should also move keys, as a router would.
    #[serde(skip)]
    has_failover: bool,
    /// Whether a named node lacks a proof or its last replica, or may have fewer sentinels now, even if it grants locks.
    #[serde(skip)]
    gives_up_replica: bool,
}

#[derive(Serialize)]
struct UnavailableNode {
    node: String,
    state: State,
    reason: Option<String>,
}

pub(crate) async fn run(
    options: &Options,
    mut config: Config,
    source: &ConfigSource,
    output: Output,
) -> Result<ExitCode, Failure> {
    refuse_memory(&config)?;
    let reported = if options.wait {
        config.router.init = init_policy::resolve(config.router.init, false)?;
        readmit(options, &config, source, output).await?
    } else {
        poll(options, &config).await?
    };
    output.list(
        &reported,
        |reported| reported.out.iter().map(|out| out.node.as_bytes()).collect(),
        |reported| human(reported, &options.nodes),
    )?;
    for warning in &reported.unrecorded_moves {
        output.note(warning);
    }
    Ok(if reported.out.is_empty() {
        ExitCode::SUCCESS
    } else {
        Exit::Degraded.into()
    })
}

/// Brings the nodes back by a vote or, if that is impossible, by a bootstrap.
async fn readmit(
    options: &Options,
    config: &Config,
    source: &ConfigSource,
    output: Output,
) -> Result<Readmitted, Failure> {
    let may_bootstrap = config.router.init != Init::Never;
    let patience = options.change_options.blocked_timeout();
    let mut recovery = Recovery::new(config, source, patience, output);
    recovery.wait_for_servers(&options.nodes).await?;
    let has_connected = recovery.bootstrap_if_lost().await?;
    let first = poll(options, config).await?;
    if source.is_file() && may_bootstrap && !has_connected {
        warn_if_outdated(config.clone(), output).await;
    }
    if first.out.is_empty() && !first.has_failover && !first.gives_up_replica {
        return Ok(first);
    }
    let before: Vec<String> = first.out.iter().map(|out| out.node.clone()).collect();
    let mut last = tokio::select! {
        waited = wait(options, config, output, first) => waited?,
        // For example, the last of several servers has returned empty.
        () = recovery.majority_lost(), if may_bootstrap => {
            recovery.bootstrap_if_lost().await?;
            wait(options, config, output, poll(options, config).await?).await?
        }
    };
    let is_back = |name: &String| last.out.iter().all(|out| out.node != *name);
    last.readmitted = before.into_iter().filter(is_back).collect();
    Ok(last)
}

/// Lists the nodes that are not serving or are still settling.
async fn poll(options: &Options, config: &Config) -> Result<Readmitted, Failure> {
    let cluster = Cluster::new(config)?;
    let snapshot = cluster.snapshot().await?;
    snapshot.check_any()?;
    let Some(view) = &snapshot.view else {
        let message = "no node serves a view";
        return Err(Failure::new(Exit::Failed, message)
            .next("`ringlock status` shows the state of each node, and the command that recovers the cluster"));
    };
    if let Some(name) = options.nodes.iter().find(|name| !snapshot.is_member(name)) {
        return Err(RebalanceError::UnknownNode { name: name.clone() }.into());
    }
    let server_reports = snapshot.server_reports.iter().zip(snapshot.states());
    let mut settled_in = None;
    let is_home = |name: &str| !view.out().contains(name) && !view.is_moving(name);
    let out = server_reports.filter_map(|(server_report, (state, reason))| {
        let node = server_report.name.clone();
        let is_meant = match options.nodes.as_slice() {
            // A configured server in another cluster means that keys can have two holders.
            [] => snapshot.is_member(&node) || state == State::Foreign,
            named => named.contains(&node),
        };
        if !is_meant || state == State::Serving && is_home(&node) {
            return None;
        }
        let seen = server_report.seen.as_ref().ok();
        settled_in = settled_in.max(seen.and_then(|seen| snapshot.settles_in(seen)));
        Some(UnavailableNode {
            node,
            state,
            reason,
        })
    });
    let out: Vec<UnavailableNode> = out.collect();
    let only_settles = |it: &UnavailableNode| it.state == State::Settling && is_home(&it.node);
    Ok(Readmitted {
        view: view.id().to_string(),
        readmitted: Vec::new(),
        has_failover: view.topology().failover() && options.nodes.is_empty(),
        gives_up_replica: snapshot.server_reports.iter().any(|it| {
            let lacks_replica = |it: &Inspection<'_>| {
                let has_left =
                    it.facts.info("connected_slaves") == Some("0") && it.facts.is_replicated();
                it.doubt.is_some() || has_left
            };
            let may_recount = it.resolved_address().is_some();
            options.nodes.contains(&it.name)
                && (may_recount || it.seen.as_ref().is_ok_and(lacks_replica))
        }),
        unrecorded_moves: snapshot.unrecorded_moves(),
        settled_in: settled_in.filter(|_| out.iter().all(only_settles)),
        out,
    })
}

/// Converts a readmission error into a failure with advice.
fn readmit_failure(error: RebalanceError, router: &Router) -> Failure {
    match error {
        // There is no membership change to resume or abort.
        RebalanceError::Blocked { nodes } if router.view().planned_next().is_none() => {
            let next = if nodes.iter().all(|(_, it)| *it == Obstacle::Silent) {
                "bring it back or continue without it, as `ringlock status` shows; then repeat the command"
            } else {
                "correct what `ringlock status` reports for it, and repeat the command"
            };
            let nodes = nodes.iter();
            let nodes = nodes.map(|(name, obstacle)| format!("node {name} {obstacle}"));
            let message = nodes.collect::<Vec<_>>().join("; ");
            Failure::new(Exit::Failed, message).next(next)
        }
        error => change_failure(error, router),
    }
}

/// Waits until the nodes serve and have settled. `reported` is the earlier result.
async fn wait(
    options: &Options,
    config: &Config,
    output: Output,
    mut reported: Readmitted,
) -> Result<Readmitted, Failure> {
    let mut interrupts = Interrupts::listen()?;
    let mut reporter = ProgressReporter::new(output);
    let readmit = async {
        if reported.settled_in.is_none() || reported.has_failover || reported.gives_up_replica {
            let router = connect(config.clone()).await?;
            let rebalancer = options.change_options.apply_to(router.rebalancer());
            let watch = |progress: &Progress| reporter.readmission(progress);
            let done = rebalancer.readmit(options.nodes.clone(), watch).await;
            done.map_err(|error| readmit_failure(error, &router))?;
            if reported.has_failover {
                rebalancer
                    .await_failover(|progress| reporter.change(progress))
                    .await?;
            }
            reported = poll(options, config).await?;
        }
        // Nodes that another router readmitted earlier may still be settling.
        while let Some(left) = reported.settled_in {
            reporter.report(RENEWING, Some(left));
            tokio::time::sleep(left.min(POLL_INTERVAL)).await;
            reported = poll(options, config).await?;
        }
        Ok(reported)
    };
    tokio::select! {
        done = readmit => done,
        exit = interrupts.recv() => {
            let message = "interrupted; completed steps remain in effect";
            Err(Failure::new(exit, message).next("let the command run for max_ttl + view_lease plus a few seconds (up to 30s with distant servers), with replicas above 1 for another max_ttl, and after a failover until the keys are back"))
        }
    }
}

fn human(reported: &Readmitted, named: &[String]) -> String {
    let mut lines = Vec::new();
    for name in &reported.readmitted {
        lines.push(format!("node {name} is readmitted"));
    }
    for out in &reported.out {
        let reason = out.reason.as_deref().unwrap_or("it is not serving");
        lines.push(format!(
            "node {} is {}: {reason}",
            out.node,
            out.state.as_str()
        ));
    }
    if reported.out.is_empty() {
        lines.push(match named {
            [] => format!("every node serves view {}", reported.view),
            _ => format!("view {} is served by {}", reported.view, named.join(", ")),
        });
    }
    lines.join("\n")
}
