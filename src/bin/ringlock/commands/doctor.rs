//! `ringlock doctor`: finds problems and suggests fixes.

pub(crate) mod checks;
pub(crate) mod data_loss;
pub(crate) mod key_sharing;
mod node_list;
pub(crate) mod prefixes;
mod promotion;
pub(crate) mod spread;
mod views;

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use ringlock::unstable::node::redis::inspect::Server;
use ringlock::{Config, ConfigError, NodeError, NodeErrorKind};

use crate::checklist::{CheckStatus, Report, stable_name};
use crate::cluster::{Cluster, ClusterSnapshot};
use crate::config_source::{ConfigSource, SourceOptions};
use crate::init_policy;
use crate::output::{Exit, Failure, Output};

/// The timeout and the retry interval for a server that is still starting.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(1);
const STARTUP_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Check the configuration and the servers, and suggest fixes.
///
/// The command tests a lock's writes on each server, using temporary keys that it then deletes. It
/// exits with 0 only if keys can be locked on every node, or the servers are empty and ready for
/// `ringlock init`.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Print nothing: the exit code says whether a check failed.
    #[arg(short, long)]
    quiet: bool,

    /// Check the setup of processes that never create a cluster: those with
    /// --no-init. RINGLOCK_INIT=never has the same effect.
    #[arg(long)]
    no_init: bool,
}

/// The configuration under test.
struct Setup {
    config: Config,
    /// The configuration as it was given. `config` may have the cluster's settings and nodes.
    given: Config,
}

pub(crate) async fn run(
    options: &Options,
    source: &SourceOptions,
    output: Output,
) -> Result<ExitCode, Failure> {
    let mut report = Report::default();
    if let Some(setup) = configuration(options, source, &mut report).await {
        match Cluster::new(&setup.config) {
            Ok(cluster) => servers(&setup, &cluster, &mut report).await,
            Err(failure) => report.nodes(failure),
        }
    }
    for remedy in report.checks.iter_mut().filter_map(|it| it.remedy.as_mut()) {
        *remedy = source.qualify_with_file(remedy);
    }
    if !options.quiet {
        output.list(
            &report,
            |report| {
                report
                    .names()
                    .into_iter()
                    .map(stable_name)
                    .map(str::as_bytes)
                    .collect()
            },
            |report| format!("{report}\n{}", report.summary()),
        )?;
    }
    Ok(match report.verdict {
        CheckStatus::Fail => Exit::Degraded.into(),
        _ => ExitCode::SUCCESS,
    })
}

async fn servers(setup: &Setup, cluster: &Cluster, report: &mut Report) {
    match snapshot_after_startup(cluster).await {
        Ok(mut snapshot) => {
            checks::check_scheduling_latency(report).await;
            let has_readers = setup.given.router.shared_leases
                || (snapshot.view.as_ref()).is_some_and(|it| it.target().shared_leases);
            checks::servers(&mut snapshot, has_readers, report).await;
            checks::check_cluster(&setup.config, &snapshot, report);
            data_loss::check(
                setup.given.router.on_data_loss,
                &setup.config,
                &snapshot,
                report,
            );
            promotion::check(&setup.config, &mut snapshot, report).await;
            key_sharing::check(&setup.config, &snapshot, report);
            let topology = snapshot.view.as_ref().map(|it| it.target().clone());
            let topology = topology.unwrap_or_else(|| setup.config.layout());
            prefixes::check(&setup.given, &topology, report);
            let Some(view) = &snapshot.view else {
                return spread::check(&setup.config.layout(), report);
            };
            spread::check(view.target(), report);
            spread::check_failover(view, &snapshot.failover_outlook(), report);
            node_list::check_key_prefix(&setup.given, view, report);
            if setup.given.has_only_seeds() {
                node_list::check(&setup.given, &setup.config, view, report);
            }
        }
        Err(failure) => report.nodes(failure),
    }
}

/// Inspects the servers, waiting briefly for any that are still starting.
async fn snapshot_after_startup(cluster: &Cluster) -> Result<ClusterSnapshot<'_>, Failure> {
    let deadline = Instant::now() + STARTUP_TIMEOUT;
    loop {
        // The topology check reports a prefix that differs.
        let snapshot = cluster.snapshot_with_any_prefix().await?;
        let errors = snapshot
            .server_reports
            .iter()
            .map(|it| it.seen.as_ref().err());
        let mut kinds = errors.flatten().map(NodeError::kind);
        let may_start = |kind| matches!(kind, NodeErrorKind::Unreachable | NodeErrorKind::NotReady);
        if !kinds.any(may_start) || Instant::now() >= deadline {
            return Ok(snapshot);
        }
        tokio::time::sleep(STARTUP_POLL_INTERVAL).await;
    }
}

/// Runs the checks that need no server. Returns `None` if the configuration cannot be read.
async fn configuration(
    options: &Options,
    source: &SourceOptions,
    report: &mut Report,
) -> Option<Setup> {
    let read = async {
        let source = ConfigSource::choose(source)?;
        let mut config = source.read()?;
        config.router.init = init_policy::resolve(config.router.init, options.no_init)?;
        let setup = Setup {
            given: config.clone(),
            config: source.complete(config).await?,
        };
        Ok::<_, Failure>((source, setup))
    };
    let (source, setup) = match read.await {
        Ok(read) => read,
        Err(failure) => {
            let remedy = failure.next.unwrap_or_default();
            report.fail("configuration", None, failure.message, remedy);
            return None;
        }
    };
    let config = &setup.config;
    let remedy = "correct it in the configuration of every router";
    match config.check() {
        Err(error @ ConfigError::Ttl(_)) => report.fail("ttl", None, format!("{error:#}"), remedy),
        Err(error @ ConfigError::Topology(_)) => {
            report.fail("replicas", None, format!("{error:#}"), remedy);
        }
        Err(error) => report.fail("configuration", None, format!("{error:#}"), remedy),
        Ok(()) if config.router.replicas > config.nodes.len() => {
            let detail = format!(
                "replicas is {}, but fewer nodes are listed",
                config.router.replicas
            );
            report.fail("replicas", None, detail, remedy);
        }
        Ok(()) => {
            let (router, nodes) = (&config.router, config.nodes.len());
            report.ok("configuration", None, source.to_string());
            let ttls = format!("ttl {:?}, max_ttl {:?}", router.ttl, router.max_ttl);
            report.ok("ttl", None, ttls);
            let replicas = format!("{} of {nodes} nodes", router.replicas);
            report.ok("replicas", None, replicas);
            // A running cluster may have such names; a new one refuses them.
            if let Err(error) = config.layout().check_new() {
                let remedy = "correct the configuration, and change the cluster's labels with `ringlock plan relabel`";
                report.warn("labels", None, error.to_string(), remedy);
            }
        }
    }
    checks::labels(config, report);
    node_list::check_namespace(config, report);
    list_ignored_parameters(&setup.given, report);
    Some(setup)
}

fn list_ignored_parameters(config: &Config, report: &mut Report) {
    let servers = config
        .nodes
        .iter()
        .filter_map(|node| Server::from_config(config, node).ok()?);
    let names: BTreeSet<String> = servers
        .flat_map(|it| it.ignored_parameters().to_vec())
        .collect();
    if !names.is_empty() {
        let detail = format!(
            "ringlock ignores these URL parameters: {}",
            Vec::from_iter(names).join(", ")
        );
        let remedy = "nothing, if they are meant for another client; otherwise see \"URLs instead of a file\" in the guide's Reference page";
        report.warn("parameters", None, detail, remedy);
    }
}
