//! `ringlock seal`: prepares a node for a restart of its server.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use ringlock::rebalancer::{Progress, RebalanceError};
use ringlock::{Config, parse_duration};
use serde::Serialize;

use super::locks::{self, Lock, scan_permits};
use crate::change_run::{self, Patience};
use crate::cluster::{Cluster, ClusterSnapshot, ServerReport};
use crate::connection::{connect, refuse_memory};
use crate::interrupts::Interrupts;
use crate::locks_view::{LockView, LocksView};
use crate::output::{Failure, Output, span};
use crate::progress::ProgressReporter;

/// Seals nodes: their servers may then restart, or fail over, without a wait and
/// without a lost lease.
///
/// A sealed node grants and extends nothing. Its locks stay, if they last until
/// the server is back, and the first router that sees it lets it serve again.
/// This needs all data: stop the server with SHUTDOWN SAVE, or let it keep an
/// append-only file. Without the data the node waits for max_ttl + view_lease,
/// as after any other restart. The same holds where no router has run for max_ttl.
///
/// Routers take a seal back after max_ttl. For a server that goes for good, use
/// `ringlock drain`.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// The nodes: several if one machine, or one primary of a Redis Cluster, has
    /// them.
    #[arg(value_name = "NODE", required = true)]
    nodes: Vec<String>,

    /// Take the seal back, and wait until the node serves.
    #[arg(long, conflicts_with_all = ["restart_takes", "wait"])]
    undo: bool,

    /// How long the restart takes: locks that end before it is over are listed.
    #[arg(long, default_value = "5s", value_name = "DURATION", value_parser = parse_duration)]
    restart_takes: Duration,

    /// Seal the node only once these locks have ended or were extended.
    #[arg(long)]
    wait: bool,

    #[command(flatten)]
    patience: Patience,
}

/// How many locks are looked at, and for how long.
const MOST_LOCKS: usize = 10_000;
const LONGEST_LOOK: Duration = Duration::from_secs(5);

/// How many of them are listed for people.
const MOST_LISTED: usize = 10;

/// Time between two looks at locks that end.
const LOOK_AGAIN: Duration = Duration::from_millis(200);

#[derive(Serialize)]
struct Sealed {
    nodes: Vec<String>,
    /// For how long the seal lasts.
    lasts_ms: u64,
    /// Servers that may lose their data in the restart.
    unsaved: Vec<Unsaved>,
    /// Locks that end before the restart is over.
    ending: Vec<Lock>,
}

#[derive(Serialize)]
struct Unsaved {
    node: String,
    reason: String,
}

pub(crate) async fn run(
    options: &Options,
    config: Config,
    output: Output,
) -> Result<ExitCode, Failure> {
    if options.undo {
        let nodes = options.nodes.clone();
        return change_run::run(
            config,
            output,
            options.patience,
            async |rebalancer, watch| rebalancer.unseal(nodes, watch).await,
        )
        .await;
    }
    refuse_memory(&config)?;
    let mut interrupts = Interrupts::listen()?;
    let sealed = tokio::select! {
        sealed = seal(options, &config, output) => sealed?,
        exit = interrupts.recv() => {
            let next = "see with `ringlock status` whether the node is sealed";
            return Err(Failure::new(exit, "interrupted").next(next));
        }
    };
    output.report(&sealed, human)?;
    Ok(ExitCode::SUCCESS)
}

async fn seal(options: &Options, config: &Config, output: Output) -> Result<Sealed, Failure> {
    if options.wait {
        let cluster = Cluster::new(config)?;
        let mut snapshot = only(&cluster, &options.nodes).await?;
        let ending = ending(&mut snapshot, options.restart_takes).await;
        if !ending.is_empty() {
            let count = ending.len();
            output.note(&format!(
                "{count} locks would end during the restart: waiting for them"
            ));
            outlast(&mut snapshot, ending, options.restart_takes).await;
        }
    }
    let router = connect(config.clone()).await?;
    let rebalancer = options.patience.of(router.rebalancer());
    let mut reporter = ProgressReporter::new(output);
    let watch = |progress: &Progress| reporter.readmission(progress);
    let done = rebalancer.seal(options.nodes.clone(), watch).await;
    done.map_err(|error| refused(error, &options.nodes.join(", ")))?;
    drop(reporter);
    let max_ttl = router.view().longest_ttl();
    // Nothing is extended any more: these are all.
    let cluster = Cluster::new(config)?;
    let mut snapshot = only(&cluster, &options.nodes).await?;
    let found = LocksView {
        all: ending(&mut snapshot, options.restart_takes).await,
        ..LocksView::default()
    };
    let ending = locks::describe(&mut snapshot, &found).await;
    let mut lossy = Vec::new();
    for report in &mut snapshot.server_reports {
        if let Some(reason) = unsaved(report).await {
            let node = report.name.clone();
            lossy.push(Unsaved { node, reason });
        }
    }
    Ok(Sealed {
        nodes: options.nodes.clone(),
        lasts_ms: u64::try_from(max_ttl.as_millis()).unwrap_or(u64::MAX),
        unsaved: lossy,
        ending,
    })
}

/// A snapshot with the servers of these nodes alone.
async fn only<'a>(cluster: &'a Cluster, names: &[String]) -> Result<ClusterSnapshot<'a>, Failure> {
    let mut snapshot = cluster.snapshot().await?;
    snapshot.check_any()?;
    let is_unknown = |name: &&String| !snapshot.is_member(name);
    if let Some(name) = names.iter().find(is_unknown) {
        return Err(RebalanceError::UnknownNode { name: name.clone() }.into());
    }
    let is_meant = |report: &ServerReport<'_>| names.contains(&report.name);
    snapshot.server_reports.retain(is_meant);
    Ok(snapshot)
}

/// The locks on these servers that are on no other, and end within this time.
async fn ending(snapshot: &mut ClusterSnapshot<'_>, within: Duration) -> Vec<LockView> {
    let until = Instant::now() + LONGEST_LOOK;
    let mut keys = Vec::new();
    for report in &mut snapshot.server_reports {
        if let Ok(seen) = &mut report.seen
            && let Ok(scan) = seen.look.scan(b"", MOST_LOCKS).await
        {
            keys.extend(scan.keys);
        }
    }
    let permits = scan_permits(snapshot, b"", MOST_LOCKS, until).await;
    let permits = permits.into_iter().flatten().flatten();
    keys.extend(permits.flat_map(|scan| scan.keys));
    let is_alone = |key: &ringlock::Key| {
        let place = snapshot.place(key);
        place.is_none_or(|place| place.names().len() == 1)
    };
    keys.retain(is_alone);
    let mut found = snapshot.find(&keys).await.all;
    found.retain(|lock| ends_within(lock, within));
    found
}

fn ends_within(lock: &LockView, within: Duration) -> bool {
    lock.entry.remaining().is_some_and(|left| left < within)
}

/// Waits until these locks have ended or last for longer. Some are extended again and again,
/// and never for long enough.
async fn outlast(snapshot: &mut ClusterSnapshot<'_>, mut ending: Vec<LockView>, within: Duration) {
    let until = Instant::now() + within + LOOK_AGAIN;
    while !ending.is_empty() && Instant::now() < until {
        tokio::time::sleep(LOOK_AGAIN).await;
        let mut keys: Vec<_> = ending.iter().map(|lock| lock.key.clone()).collect();
        keys.dedup();
        let mut found = snapshot.find(&keys).await.all;
        let is_known = |lock: &LockView| {
            let mut known = ending.iter();
            known.any(|known| known.key == lock.key && known.entry.is_of_lease(&lock.entry))
        };
        found.retain(|lock| ends_within(lock, within) && is_known(lock));
        ending = found;
    }
}

/// Why the server may come back without its data.
async fn unsaved(report: &mut ServerReport<'_>) -> Option<String> {
    let seen = report.seen.as_mut().ok()?;
    if seen.facts.info("aof_enabled") == Some("1") {
        return None;
    }
    match seen.look.setting("save").await {
        Ok(Some(points)) if points.trim().is_empty() => {
            Some("it has no append-only file and no save points".into())
        }
        Ok(_) => None,
        Err(error) => Some(format!("its setting `save` cannot be read: {error}")),
    }
}

fn refused(error: RebalanceError, names: &str) -> Failure {
    let failure = Failure::from(error.clone());
    match error {
        RebalanceError::Blocked { .. } => failure.next(
            "restart one server after the other, and take those out that are lost; see `ringlock status`",
        ),
        RebalanceError::TooFewVotes { .. } => failure.next(format!(
            "the others could not let {names} serve again: restart without a seal, and the keys wait for max_ttl + view_lease (max_ttl with one node); or use three nodes"
        )),
        _ => failure,
    }
}

fn human(sealed: &Sealed) -> String {
    let names = sealed.nodes.join(", ");
    let lasts = span(Duration::from_millis(sealed.lasts_ms));
    let mut lines = vec![format!(
        "sealed: {names}; nothing is granted or extended there"
    )];
    let ending = &sealed.ending;
    if !ending.is_empty() {
        lines.push(format!(
            "{} locks end before the restart is over, unless it is quicker:\n{}",
            ending.len(),
            locks::rows(&ending[..ending.len().min(MOST_LISTED)])
        ));
    }
    for Unsaved { node, reason } in &sealed.unsaved {
        lines.push(format!(
            "node {node} may lose its data: {reason}; stop its server with SHUTDOWN SAVE"
        ));
    }
    lines.push(format!(
        "next: restart within {lasts}; a node serves again as soon as a router sees it\n\
         `ringlock seal --undo` takes the seal back"
    ));
    lines.join("\n")
}
