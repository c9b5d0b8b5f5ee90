//! `ringlock force`: continues without nodes that are lost permanently.

use std::process::ExitCode;
use std::time::SystemTime;

use clap::Args;
use ringlock::rebalancer::{ForceOutlook, Obstacle, RebalanceError};
use ringlock::{Change, Config, Error, Init};
use ringlock_proto::membership::quarantine_record::is_for_new_cluster;

use crate::change_run::{self, ChangeOptions};
use crate::cluster::{Cluster, ServerReport};
use crate::commands::init;
use crate::config_source::ConfigSource;
use crate::output::{Exit, Failure, Output, span};

/// Printed after a force that has succeeded.
const IF_RESTORED: &str = "if the remaining servers had no stored view or an old one, restart every router, because it may not find the new view; and apply again any change that they missed, instead of copying older settings into the configuration";

/// Printed before a force that finds no view.
const RECREATING: &str = "no node has a stored view, so the cluster is recreated from the configuration; fencing tokens continue from the current time (see `ringlock raise-fences --help`); running routers do not follow: afterward, update every router's nodes and replicas, and restart it";

/// The advice after a force that has failed midway.
const REPEAT: &str = "repeat the command: the remaining nodes may grant no locks until it finishes; if it then says that the cluster has no such node, the force has taken effect";

/// Printed before a force that has only URLs (D12).
const WITHOUT_FILE: &str = "warning: without a configuration file, force relies on the settings of the remaining servers; if they may have missed a change, such as a longer max_ttl, run it with the current file instead";

/// Dangerous: continue without permanently lost nodes when too few remain for a majority.
///
/// All other members must be reachable, and the abandoned nodes must not be. If fewer than half of the
/// members have their data, every other configured node must be reachable too. The remaining nodes
/// grant no locks until all leases have expired, which takes max_ttl + view_lease; the command
/// prints this time first. If the command refuses, it changes nothing and exits with 2.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// A node that will never return. Can be repeated.
    #[arg(long, value_name = "NODE", required = true)]
    abandon: Vec<String>,

    /// The new number of replicas per key. A smaller cluster may need a lower number.
    #[arg(long, value_name = "N")]
    replicas: Option<usize>,

    /// Promise that no abandoned node will ever serve a client with its current data: each is
    /// stopped until this command has finished, and no client reaches it again before ringlock's
    /// state is deleted there.
    #[arg(long = "i-promise-they-never-return")]
    is_promised: bool,

    /// Continue even though enough nodes still have their data to vote. A plan would make the same
    /// change without pausing locks.
    #[arg(long = "stop-all-locks-although-a-vote-is-possible")]
    stops_locks: bool,

    /// Continue even though an abandoned node is reachable: clients that reach it may hold locks
    /// there that other clients acquire elsewhere. The node is asked to stop serving.
    #[arg(long = "risk-two-holders-although-abandoned-nodes-answer")]
    risks_holders: bool,
}

impl Options {
    /// Returns the configuration without the abandoned nodes, if all others answer and no node has
    /// stored a view: they are empty, or an interrupted `force` has left them without one.
    async fn left_without_view(&self, config: &Config) -> Result<Option<Config>, Failure> {
        let cluster = Cluster::new(config)?;
        let snapshot = cluster.snapshot().await?;
        let is_abandoned = |name: &String| self.abandon.contains(name);
        let knows_nothing =
            |report: &ServerReport<'_>| report.seen.as_ref().is_ok_and(|it| !it.has_document());
        let (abandoned, left): (Vec<_>, Vec<_>) =
            (snapshot.server_reports.iter()).partition(|report| is_abandoned(&report.name));
        let has_view = |it: &&ServerReport<'_>| it.seen.is_ok() && !knows_nothing(it);
        if snapshot.view.is_some()
            || !left.iter().copied().any(knows_nothing)
            || !left.iter().all(|it| knows_nothing(it) || !it.answers())
            || abandoned.iter().any(has_view)
        {
            return Ok(None);
        }
        let silent = left.iter().filter(|it| !it.answers());
        let nodes: Vec<_> = silent
            .map(|it| (it.name.clone(), Obstacle::Silent))
            .collect();
        if !nodes.is_empty() {
            let error = RebalanceError::Blocked { nodes };
            return Err(refusal(&error).unwrap_or_else(|| error.into()));
        }
        let answering = abandoned.iter().filter(|it| it.answers());
        let nodes: Vec<String> = answering.map(|it| it.name.clone()).collect();
        if !nodes.is_empty() && !self.risks_holders {
            return Err(RebalanceError::StillAnswering { nodes }.into());
        }
        // D12: an empty server cannot tell whether the cluster has further nodes that still serve.
        let is_empty = |report: &&ServerReport<'_>| {
            report
                .seen
                .as_ref()
                .is_ok_and(|it| it.status.nonce.is_none() || is_for_new_cluster(&it.status))
        };
        let is_unlisted = |name: &&String| config.nodes.iter().all(|node| node.name != **name);
        if let Some(name) = self.abandon.iter().find(is_unlisted)
            && left.iter().all(is_empty)
        {
            let message = format!(
                "nothing was done: node {name} is not configured, and the configured servers do not know the cluster's nodes"
            );
            return Err(Failure::new(Exit::Usage, message).next(
                "use a configuration that lists every node of the cluster, including the lost ones",
            ));
        }
        let mut config = config.clone();
        config.nodes.retain(|node| !is_abandoned(&node.name));
        config.router.replicas = self.replicas.unwrap_or(config.router.replicas);
        let remaining = config.layout();
        for other in &mut config.overrides {
            if self.replicas.is_some() && remaining.replica_sets(other.replicas).is_err() {
                other.replicas = config.router.replicas;
            }
        }
        config.router.init = Init::Wait;
        config.router.failover = remaining.max_out() > 0;
        config.check()?;
        Ok(Some(config))
    }
}

pub(crate) async fn run(
    options: &Options,
    config: Config,
    source: &ConfigSource,
    output: Output,
) -> Result<ExitCode, Failure> {
    if config.has_only_seeds() {
        output.note(WITHOUT_FILE);
    }
    let cluster = Cluster::new(&config)?;
    let code = force(options, config, source, output).await?;
    if let Ok(snapshot) = cluster.snapshot().await {
        for warning in snapshot.unrecorded_moves() {
            output.note(&warning);
        }
        init::check_members(&snapshot, output)?;
    }
    output.note(IF_RESTORED);
    Ok(code)
}

async fn force(
    options: &Options,
    config: Config,
    source: &ConfigSource,
    output: Output,
) -> Result<ExitCode, Failure> {
    let names = options.abandon.join(", ");
    if !options.is_promised {
        let message = format!(
            "nothing was done: to continue without {names}, you must promise that no abandoned \
             node ever returns with its current data. If one does, two clients may hold one \
             lock, and fencing tokens may decrease"
        );
        return Err(Failure::new(Exit::Usage, message).next(
            "make sure that these servers stay stopped, or that ringlock's state is deleted there before any client reaches them; then add --i-promise-they-never-return",
        ));
    }
    if let Some(left) = options.left_without_view(&config).await? {
        output.note(RECREATING);
        let view = init::connect(left.for_force(), source, output)
            .await
            .map_err(|failure| failure.next(REPEAT))?
            .view();
        // Otherwise a router has stored its view on the servers meanwhile.
        if options
            .abandon
            .iter()
            .all(|name| view.index_of(name).is_none())
        {
            return init::report_initialized(&view, output);
        }
    }
    let replicas = options.replicas.map(|replicas| Change::Replicas {
        prefix: None,
        replicas: Some(replicas),
    });
    let (mut failure, mut is_running) = (None, false);
    let changed = change_run::run(
        config.for_force(),
        output,
        ChangeOptions::default(),
        async |rebalancer, watch| {
            let mut rebalancer = rebalancer.clone();
            if options.stops_locks {
                rebalancer = rebalancer.force_although_a_vote_is_possible();
            }
            if options.risks_holders {
                rebalancer = rebalancer.force_although_abandoned_nodes_answer();
            }
            let outlook = rebalancer
                .force_outlook(options.abandon.clone(), replicas.clone())
                .await
                .inspect_err(|error| failure = refusal(error))?;
            output.note(&describe_outlook(&outlook, SystemTime::now()));
            is_running = true;
            let forced = rebalancer
                .force(options.abandon.clone(), replicas, watch)
                .await;
            is_running = matches!(forced, Err(RebalanceError::Blocked { .. }));
            forced.inspect_err(|error| failure = superseded(error))
        },
    )
    .await;
    changed.map_err(|general| match failure {
        Some(failure) => failure,
        // A signal or a failing node has ended the call.
        None if is_running => general.next(REPEAT),
        None => general,
    })
}

/// Explains why `force` refuses to start, where the advice for a plan does not apply.
fn refusal(error: &RebalanceError) -> Option<Failure> {
    let (reason, next) = match error {
        RebalanceError::Blocked { nodes } => {
            let nodes = nodes.iter().map(|(name, why)| format!("node {name} {why}"));
            (
                nodes.collect::<Vec<_>>().join(", "),
                "bring these nodes back, or correct what `ringlock doctor` reports for them; or, if they are also permanently lost, list each with --abandon",
            )
        }
        RebalanceError::UnknownNode { .. } => (
            error.to_string(),
            "if an earlier force has already removed the node, remove it from the configuration too",
        ),
        RebalanceError::Cluster(Error::Config(_)) => (
            format!("{error:#}"),
            "keep at least one node, and give --replicas an odd number that the remaining nodes allow; `ringlock status` prints such a command",
        ),
        _ => return None,
    };
    Some(Failure::new(Exit::Usage, format!("nothing was done: {reason}")).next(next))
}

/// Explains that the force began from a view that has been replaced.
fn superseded(error: &RebalanceError) -> Option<Failure> {
    matches!(error, RebalanceError::Superseded { .. }).then(|| {
        Failure::new(
            Exit::Outdated,
            "another process has forced or bootstrapped the cluster first, or knows a later view",
        )
        .next("check `ringlock status`, and repeat the command if the abandoned nodes are still members and must be removed")
    })
}

/// Describes how long locking is paused, and what changes afterward.
fn describe_outlook(outlook: &ForceOutlook, now: SystemTime) -> String {
    let until = humantime::format_rfc3339_seconds(now + outlook.wait);
    let mut text = format!(
        "continuing without {}: no key can be locked before {until}, in {} (max_ttl + \
         view_lease), while service stops on {}; only clients that still reach an abandoned node \
         may lock keys there",
        outlook.abandoned.join(", "),
        span(outlook.wait),
        outlook.stopped.join(", "),
    );
    for moves in &outlook.moves {
        let keys = match moves.prefix.as_str() {
            "" => "keys".to_owned(),
            prefix => format!("keys {prefix}*"),
        };
        text += &format!(
            "\n{:.1} % of the {keys} change owner, {:.1} % change replica set; replicas {} -> {}",
            moves.owners * 100.0,
            moves.sets * 100.0,
            moves.replicas.0,
            moves.replicas.1,
        );
    }
    text
}
