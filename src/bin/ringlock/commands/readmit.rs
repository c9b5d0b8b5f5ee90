//! `ringlock readmit`: readmits nodes that lost their data.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use ringlock::proto::membership::missed_change::latest_known;
use ringlock::proto::membership::view::View;
use ringlock::rebalancer::{Obstacle, Progress, RebalanceError};
use ringlock::{Config, Init, Router};
use serde::Serialize;

use crate::change_run::{ChangeOptions, change_failure};
use crate::cluster::{Cluster, ClusterSnapshot, Inspection, State, ViewState};
use crate::commands::init;
use crate::connection::{INIT_ADVICE, connect, refuse_memory, warn_if_outdated};
use crate::init_policy;
use crate::interrupts::Interrupts;
use crate::output::{Exit, Failure, Output};
use crate::progress::{ProgressReporter, RENEWING};

/// The polling interval while nodes are settling.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Readmit nodes that lost their data, when no long-running router does.
///
/// A node that restarted empty is quarantined until every lock that it may have held has expired; a
/// running router then readmits it. Processes that exit before max_ttl + view_lease, such as cron
/// jobs, restart the wait each time, whereas this command can wait it out. It exits with 0 when the
/// nodes are serving and renewed leases are stored on them, so that the next server can be
/// restarted, and with 4 if some nodes are unavailable.
///
/// With --wait it also bootstraps a cluster in which half or more of the nodes lost their data,
/// unless init or RINGLOCK_INIT is never. If no server has a stored view, that needs a
/// configuration file.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// The nodes to readmit; all members by default. --wait waits for an unreachable server only if
    /// its node is listed here.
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
}

#[derive(Clone, Serialize)]
struct UnavailableNode {
    node: String,
    state: State,
    reason: Option<String>,
}

pub(crate) async fn run(
    options: &Options,
    mut config: Config,
    is_file: bool,
    output: Output,
) -> Result<ExitCode, Failure> {
    refuse_memory(&config)?;
    if options.wait {
        config.router.init = init_policy::resolve(config.router.init, false)?;
        wait_until_writable(options, &config, output).await?;
        bootstrap_if_lost(&config, is_file, None, output).await?;
    }
    let mut reported = poll(options, &config).await?;
    if options.wait && !reported.out.is_empty() {
        let before = reported.out.clone();
        reported = tokio::select! {
            waited = wait(options, &config, output, reported) => waited?,
            // For example, the last of several servers has returned empty.
            last_view = loses_majority(&config), if config.router.init != Init::Never => {
                bootstrap_if_lost(&config, is_file, last_view, output).await?;
                wait(options, &config, output, poll(options, &config).await?).await?
            }
        };
        let before = before.into_iter().map(|out| out.node);
        let is_back = |name: &String| reported.out.iter().all(|out| out.node != *name);
        reported.readmitted = before.filter(is_back).collect();
    }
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

/// Waits up to `--patience` for servers that reject writes, as a promoted one does until it has
/// replicas. The later steps report a server that still does.
async fn wait_until_writable(
    options: &Options,
    config: &Config,
    output: Output,
) -> Result<(), Failure> {
    let (began, mut reporter) = (Instant::now(), ProgressReporter::new(output));
    while began.elapsed() < options.change_options.blocked_timeout() {
        let cluster = Cluster::new(config)?;
        let snapshot = cluster.snapshot().await?;
        let blocker = snapshot.server_reports.iter().find_map(|report| {
            let error = report.seen.as_ref().ok()?.not_ready()?;
            let is_meant = options.nodes.is_empty() || options.nodes.contains(&report.name);
            is_meant.then(|| format!("waiting for node {}: {error}", report.name))
        });
        let Some(blocker) = blocker else { break };
        reporter.report(&blocker, None);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Completes when the cluster needs a bootstrap and all its members reply. Returns the last view that
/// was served until then.
async fn loses_majority(config: &Config) -> Option<View> {
    let mut last_view = None;
    loop {
        // The readmission that runs meanwhile reports any error.
        if let Ok(cluster) = Cluster::new(config)
            && let Ok(snapshot) = cluster.snapshot().await
        {
            let statuses = snapshot
                .server_reports
                .iter()
                .filter_map(|it| snapshot.status(&it.name));
            last_view = latest_known(snapshot.view.clone(), statuses, last_view);
            if needs_bootstrap(&snapshot) {
                return last_view;
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn needs_bootstrap(snapshot: &ClusterSnapshot<'_>) -> bool {
    snapshot.view_state() == ViewState::None || snapshot.has_lost_majority()
}

/// Bootstraps the cluster if too few nodes have kept their data for a vote.
async fn bootstrap_if_lost(
    config: &Config,
    is_file: bool,
    last_view: Option<View>,
    output: Output,
) -> Result<(), Failure> {
    let cluster = Cluster::new(config)?;
    let snapshot = cluster.snapshot().await?;
    if !needs_bootstrap(&snapshot) {
        if is_file && config.router.init != Init::Never && snapshot.view.is_some() {
            warn_if_outdated(config.clone(), output).await;
        }
        return Ok(());
    }
    if config.router.init == Init::Never {
        let message = "half or more of the configured nodes lost their data, and init = \"never\"";
        return Err(Failure::new(Exit::Failed, message).next(INIT_ADVICE));
    }
    let mut seen = (snapshot.server_reports.iter()).filter_map(|it| it.seen.as_ref().ok());
    if !is_file && last_view.is_none() && !seen.any(Inspection::has_document) {
        // D12: the URLs may name only some of the nodes.
        let message = "no view is known, so no node can be readmitted";
        return Err(Failure::new(Exit::Failed, message).next(INIT_ADVICE));
    }
    init::connect(config.clone(), last_view, output)
        .await
        .map(drop)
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
    let out = server_reports.filter_map(|(server_report, (state, reason))| {
        let node = server_report.name.clone();
        let is_meant = match options.nodes.as_slice() {
            // A configured server in another cluster means that keys can have two holders.
            [] => snapshot.is_member(&node) || state == State::Foreign,
            named => named.contains(&node),
        };
        if !is_meant || state == State::Serving {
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
    Ok(Readmitted {
        view: view.id().to_string(),
        readmitted: Vec::new(),
        unrecorded_moves: snapshot.unrecorded_moves(),
        settled_in: settled_in.filter(|_| out.iter().all(|out| out.state == State::Settling)),
        out,
    })
}

/// Converts a readmission error into a failure with advice.
fn readmit_failure(error: RebalanceError, router: &Router) -> Failure {
    match error {
        // There is no membership change to resume or abort.
        RebalanceError::Blocked { nodes } if router.view().next().is_none() => {
            let next = if nodes.iter().all(|(_, it)| *it == Obstacle::Silent) {
                "start it or correct what `ringlock doctor` reports, and repeat the command, or, if it is permanently lost or a force has abandoned it, run the commands that `ringlock status` prints"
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
        if reported.settled_in.is_none() {
            let router = connect(config.clone()).await?;
            let rebalancer = options.change_options.apply_to(router.rebalancer());
            let watch = |progress: &Progress| reporter.readmission(progress);
            let done = rebalancer.readmit(options.nodes.clone(), watch).await;
            done.map_err(|error| readmit_failure(error, &router))?;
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
            let message = "interrupted: for any node that is still in quarantine, the next run restarts the wait";
            Err(Failure::new(exit, message).next("let the command run for max_ttl + view_lease plus a few seconds, and with replicas above 1 for another max_ttl"))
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
