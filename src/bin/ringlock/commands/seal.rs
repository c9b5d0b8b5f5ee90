//! `ringlock seal`: prepares a node for a restart of its server.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use ringlock::rebalancer::{Phase, Progress, RebalanceError, SealBlocker};
use ringlock::unstable::parse_duration;
use ringlock::{Config, Router};
use ringlock_proto::escape::shell_quote;
use ringlock_proto::membership::identity::names_sentinels;
use serde::Serialize;

use super::locks::scan_permits;
use crate::change_run::{self, ChangeOptions};
use crate::cluster::{Cluster, ClusterSnapshot, ServerReport};
use crate::config_source::ConfigSource;
use crate::connection::{connect_retrying, may_be_failing_over, refuse_memory};
use crate::interrupts::Interrupts;
use crate::lease_row::{self, Lock};
use crate::locks_view::{LockView, LocksView};
use crate::output::{Exit, Failure, Output, millis, span};
use crate::progress::ProgressReporter;

/// Seal nodes for a planned restart, or the promotion of a replica.
///
/// Exit code 0 means that you may stop the server. Restart it within the printed time to keep its
/// leases.
///
/// The command waits until every other node is serving and stores all renewed leases, so that no
/// lease on those nodes is lost in the restart. Concurrent seals run one at a time, and repeating a seal
/// before the restart is harmless. After a nonzero exit code, do not stop the server.
///
/// A sealed node neither grants nor extends locks. The command prints how soon the server must be
/// back for its own leases to survive. The server must keep its data: stop it with SHUTDOWN SAVE,
/// or use an append-only file. Any router that has been running since before the seal readmits the
/// node immediately. Without such a router the node waits for max_ttl, and without its data for
/// max_ttl + view_lease.
///
/// Sealing needs at least three nodes; with fewer, set durable = true. To remove a server
/// permanently, use `ringlock drain`.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// The nodes to seal; list several if their machine is stopping. Other nodes on the same Redis
    /// Cluster primary are included automatically.
    #[arg(value_name = "NODE", required = true)]
    nodes: Vec<String>,

    /// Cancel the seal, and wait until the node serves.
    #[arg(long, conflicts_with_all = ["restart_takes", "wait", "timeout"])]
    undo: bool,

    /// The total time to wait for the other nodes, including unreachable ones. With several
    /// replicas it must exceed half of max_ttl, and max_ttl after another restart. Without it, the
    /// command gives up only when a node has been unresponsive or overdue, or has rejected writes,
    /// for --patience. A node is overdue if it is still sealed or not serving after max_ttl +
    /// view_lease.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    timeout: Option<Duration>,

    /// The expected duration of the restart. Locks that would expire during it are listed.
    #[arg(long, default_value = "5s", value_name = "DURATION", value_parser = parse_duration)]
    restart_takes: Duration,

    /// Wait until those locks have ended or been extended before sealing, for at most
    /// --restart-takes or --timeout. Locks that are still at risk then are listed.
    #[arg(long)]
    wait: bool,

    #[command(flatten)]
    change_options: ChangeOptions,
}

/// Limits on the size and duration of each server's scan, which uses up the restart budget.
const MAX_LOCKS: usize = 10_000;
const SCAN_TIMEOUT: Duration = Duration::from_millis(500);

/// The maximum number of locks in the text output.
const MAX_LISTED: usize = 10;

/// How often `--wait` polls the expiring locks.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Serialize)]
struct Sealed {
    nodes: Vec<String>,
    /// When routers cancel the seal, unless the server has stopped.
    lasts_ms: u64,
    /// How soon the server must be back for renewed leases with the configured TTL to survive;
    /// `null` if every key has a quorum without these nodes.
    budget_ms: Option<u64>,
    /// Servers that may lose their data in the restart.
    unsaved: Vec<Warning>,
    /// Nodes whose replicas must also synchronize within the budget.
    needs_replicas: Vec<String>,
    /// The locks that expire during the restart.
    ending: Vec<Lock>,
    /// The servers whose locks may be missing from `ending`.
    unlisted: Vec<Warning>,
    #[serde(skip)]
    has_sentinels: bool,
    #[serde(skip)]
    ttl: Duration,
    #[serde(skip)]
    restart_takes: Duration,
}

#[derive(Serialize)]
struct Warning {
    node: String,
    reason: String,
}

pub(crate) async fn run(
    options: &Options,
    config: Config,
    source: &ConfigSource,
    output: Output,
) -> Result<ExitCode, Failure> {
    if options.undo {
        let nodes = options.nodes.clone();
        return change_run::run(
            config,
            output,
            options.change_options,
            async |rebalancer, watch| rebalancer.unseal(nodes, watch).await,
        )
        .await;
    }
    refuse_memory(&config)?;
    let mut interrupts = Interrupts::listen()?;
    let sealed = tokio::select! {
        sealed = seal(options, &config, output) => sealed?,
        exit = interrupts.recv() => {
            let next = "do not stop the server; the nodes may be sealed already, so repeat the command now, or cancel the seal with `ringlock seal --undo NODE`";
            return Err(Failure::new(exit, "interrupted").next(next));
        }
    };
    output.report(&sealed, |sealed| source.qualify(&human(sealed)))?;
    Ok(ExitCode::SUCCESS)
}

async fn seal(options: &Options, config: &Config, output: Output) -> Result<Sealed, Failure> {
    let (began, restart_takes) = (Instant::now(), options.restart_takes);
    let cluster = Cluster::new(config)?;
    if options.wait {
        let mut snapshot = snapshot_nodes(&cluster, &options.nodes).await?;
        let (ending, _) = expiring_locks(&mut snapshot, restart_takes).await;
        // A sealed node extends nothing, so a wait would only use up its budget.
        let is_sealed = |it: &ServerReport<'_>| it.seen.as_ref().is_ok_and(|it| it.is_sealed());
        if !ending.is_empty() && !snapshot.server_reports.iter().any(is_sealed) {
            let count = ending.len();
            output.note(&format!(
                "{count} locks would expire during the restart: waiting for them"
            ));
            let outlasted = wait_for_expiring(&mut snapshot, ending, restart_takes);
            // After a timeout, the seal still succeeds if nothing else blocks it.
            let _ = tokio::time::timeout(options.timeout.unwrap_or(Duration::MAX), outlasted).await;
        }
    }
    let mut reporter = ProgressReporter::new(output);
    let router = connect(options, config, began, &mut reporter).await?;
    let rebalancer = options.change_options.apply_to(router.rebalancer());
    let watch = |progress: &Progress| match progress.phase {
        Phase::Queued(_) => reporter.report(&progress.phase.to_string(), progress.remaining),
        _ => reporter.report("canceling an expired seal", None),
    };
    let timeout = options.timeout.map(|it| it.saturating_sub(began.elapsed()));
    let done = rebalancer.prepare_restart(options.nodes.clone(), timeout, watch);
    let times = done.await.map_err(refused)?;
    let sealed_at = Instant::now();
    drop(reporter);
    // Sealed nodes no longer extend locks, so this list cannot grow.
    let mut snapshot = snapshot_nodes(&cluster, &times.nodes).await?;
    let (all, unlisted) = match times.budget {
        Some(_) => expiring_locks(&mut snapshot, restart_takes).await,
        None => Default::default(),
    };
    let found = LocksView {
        all,
        ..LocksView::default()
    };
    let ending = lease_row::describe(&mut snapshot, &found).await;
    let (mut lossy, mut needs_replicas) = (Vec::new(), Vec::new());
    for report in &mut snapshot.server_reports {
        if times.budget.is_some() && writes_need_replicas(report) {
            needs_replicas.push(report.name.clone());
        }
        if let Some(reason) = persistence_warning(report).await {
            let node = report.name.clone();
            lossy.push(Warning { node, reason });
        }
    }
    // The process may have been paused since, or the servers slow.
    if sealed_at.elapsed() > times.expires_in / 2 {
        let failure = Failure::new(Exit::Failed, "the seal succeeded, but is about to expire");
        return Err(failure.next("do not stop the server; repeat the command, or cancel the seal with `ringlock seal --undo NODE`"));
    }
    let left = |time: Duration| millis(time.saturating_sub(sealed_at.elapsed()));
    Ok(Sealed {
        nodes: times.nodes,
        lasts_ms: left(times.expires_in),
        budget_ms: times.budget.map(left),
        unsaved: lossy,
        needs_replicas,
        ending,
        unlisted,
        has_sentinels: (snapshot.server_reports.iter())
            .any(|it| names_sentinels(&it.node.server.address())),
        ttl: config.router.ttl.min(router.view().max_ttl()),
        restart_takes,
    })
}

/// Connects, and waits for the restarts and failovers of other nodes that prevent that.
async fn connect(
    options: &Options,
    config: &Config,
    began: Instant,
    reporter: &mut ProgressReporter,
) -> Result<Router, Failure> {
    let limit = options
        .timeout
        .unwrap_or(options.change_options.blocked_timeout());
    let should_retry = |error: &ringlock::Error| {
        let may_pass =
            may_be_failing_over(error) || error.is_transient() && options.timeout.is_some();
        if may_pass {
            reporter.report(&format!("waiting: {error}"), None);
        }
        may_pass && began.elapsed() < limit
    };
    connect_retrying(config.clone(), should_retry).await
}

/// Returns a snapshot of only the named nodes.
async fn snapshot_nodes<'a>(
    cluster: &'a Cluster,
    names: &[String],
) -> Result<ClusterSnapshot<'a>, Failure> {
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

/// Returns the locks that have no quorum without these servers and end within this time, and the
/// servers whose locks could not all be checked.
async fn expiring_locks(
    snapshot: &mut ClusterSnapshot<'_>,
    within: Duration,
) -> (Vec<LockView>, Vec<Warning>) {
    let until = Instant::now() + SCAN_TIMEOUT;
    let mut scans = Vec::new();
    for report in &mut snapshot.server_reports {
        scans.push(match &mut report.seen {
            Ok(seen) => Some(seen.inspector.scan(b"", MAX_LOCKS).await),
            Err(error) => Some(Err(error.clone())),
        });
    }
    let permits = scan_permits(snapshot, b"", MAX_LOCKS, until).await;
    let (mut keys, mut unlisted) = (Vec::new(), Vec::<Warning>::new());
    let names = || snapshot.server_reports.iter().map(|it| it.name.clone());
    for (node, scan) in names().zip(scans).chain(names().zip(permits)) {
        let reason = match scan {
            Some(Ok(scan)) => {
                keys.extend(scan.keys);
                scan.is_cut
                    .then(|| "it has too many keys to scan them all now".into())
            }
            Some(Err(error)) => Some(format!("SCAN failed: {error}")),
            None => None,
        };
        if unlisted.iter().all(|known| known.node != node) {
            unlisted.extend(reason.map(|reason| Warning { node, reason }));
        }
    }
    keys.sort();
    keys.dedup();
    keys.retain(|key| {
        snapshot.place(key).is_none_or(|place| {
            let sealed = place.votes(place.voters(|_| true));
            sealed.iter().any(|group| group.is_quorum)
        })
    });
    let mut found = snapshot.find(&keys).await.all;
    found.retain(|lock| ends_within(lock, within));
    (found, unlisted)
}

fn ends_within(lock: &LockView, within: Duration) -> bool {
    lock.entry.remaining().is_some_and(|left| left < within)
}

/// Waits until these locks have ended or been extended beyond `within`. The wait is bounded,
/// because a lock with a short TTL can be renewed forever without reaching that point.
async fn wait_for_expiring(
    snapshot: &mut ClusterSnapshot<'_>,
    mut ending: Vec<LockView>,
    within: Duration,
) {
    let until = Instant::now() + within + POLL_INTERVAL;
    while !ending.is_empty() && Instant::now() < until {
        tokio::time::sleep(POLL_INTERVAL).await;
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

/// Returns true if `min-replicas-to-write` is in effect. `INFO` has this field only then.
fn writes_need_replicas(report: &ServerReport<'_>) -> bool {
    let seen = report.seen.as_ref();
    seen.is_ok_and(|seen| seen.facts.info("min_slaves_good_slaves").is_some())
}

/// Returns the reason why the server may restart without its data, if any.
async fn persistence_warning(report: &mut ServerReport<'_>) -> Option<String> {
    let seen = report.seen.as_mut().ok()?;
    if seen.facts.info("aof_enabled") == Some("1") {
        return None;
    }
    match seen.inspector.setting("save").await {
        Ok(Some(points)) if points.trim().is_empty() => {
            Some("it has no append-only file and no save points".into())
        }
        Ok(_) => None,
        Err(error) => Some(format!("its setting `save` cannot be read: {error}")),
    }
}

fn refused(error: RebalanceError) -> Failure {
    let failure = Failure::from(error.clone());
    let is_watched = |(_, why): &(String, SealBlocker)| matches!(why, SealBlocker::Watched(_));
    match error {
        RebalanceError::SealTimedOut { nodes } if nodes.iter().all(is_watched) => failure.next(
            "do not stop the server; repeat the command with a longer --timeout: with several replicas, a seal first watches the nodes for half of max_ttl, or for max_ttl after one was unresponsive or refused writes",
        ),
        RebalanceError::Blocked { .. } | RebalanceError::SealTimedOut { .. } => failure.next(
            "do not stop the server; `ringlock status` shows what to do about these nodes; then repeat the command",
        ),
        RebalanceError::TooFewVotes { .. } => failure.next(
            "a restart without a seal and without durable = true pauses keys for max_ttl + view_lease (max_ttl with one node)",
        ),
        _ => failure,
    }
}

fn human(sealed: &Sealed) -> String {
    let names = sealed.nodes.join(", ");
    let mut lines = vec![format!(
        "sealed: {names}; nothing is granted or extended there"
    )];
    let budget = sealed.budget_ms.map(Duration::from_millis);
    lines.push(match budget {
        Some(budget) => format!(
            "budget: the server must accept writes again within {}, or leases there expire despite automatic renewal (ttl {})",
            span(budget),
            span(sealed.ttl)
        ),
        None => "budget: no limit; every key has a quorum on the other nodes".into(),
    });
    for node in &sealed.needs_replicas {
        lines.push(format!(
            "node {node} will probably miss the budget: with min-replicas-to-write, a restarted or promoted server rejects writes until its replicas have synchronized; set it to 0 on that server until they have"
        ));
    }
    if sealed.has_sentinels && budget.is_some() {
        lines.push("with Sentinel, use SENTINEL FAILOVER, or restart well within down-after-milliseconds: a server that returns while its replica is being promoted loses its leases".into());
    }
    let ending = &sealed.ending;
    if !ending.is_empty() {
        lines.push(format!(
            "{} locks expire during the restart, if it takes {}:\n{}",
            ending.len(),
            span(sealed.restart_takes),
            lease_row::rows(&ending[..ending.len().min(MAX_LISTED)])
        ));
    }
    for Warning { node, reason } in &sealed.unlisted {
        lines.push(format!(
            "node {node} may have locks that expire sooner and are not listed: {reason}"
        ));
    }
    for Warning { node, reason } in &sealed.unsaved {
        lines.push(format!(
            "node {node} may lose its data: {reason}; stop its server with SHUTDOWN SAVE"
        ));
    }
    let nodes: Vec<String> = sealed.nodes.iter().map(|node| shell_quote(node)).collect();
    lines.push(format!(
        "next: restart the server now, with its data; running routers cancel the seal if the server has not \
         restarted in {}, and `ringlock seal --undo {}` does so at once\na router that is \
         already running readmits the node at once; without one the node waits for max_ttl",
        span(Duration::from_millis(sealed.lasts_ms)),
        nodes.join(" ")
    ));
    lines.join("\n")
}
