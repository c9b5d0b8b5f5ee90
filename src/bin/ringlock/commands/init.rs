//! `ringlock init`: initializes a cluster.

mod proposal;

use std::process::ExitCode;
use std::sync::Mutex;

use clap::Args;
use ringlock::proto::membership::view::View;
use ringlock::{Config, ConnectProgress, Init, Router, RouterBuilder};
use serde::Serialize;

use crate::cluster::Cluster;
use crate::config_source::{ConfigSource, SourceOptions};
use crate::connection::{connect_fail_fast, refuse_memory};
use crate::interrupts::Interrupts;
use crate::output::{Exit, Failure, Output};
use crate::progress::ProgressReporter;

/// Initialize a new cluster, or bootstrap one whose nodes lost their data.
///
/// The command uses the configured settings, and waits until every earlier lock on the nodes has
/// expired. List all nodes: empty servers cannot tell that they were part of a larger cluster, and
/// would form a second one.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Skip the wait: you promise that this cluster has never granted a lock.
    #[arg(long)]
    now: bool,

    /// Instead of initializing, print a configuration whose nodes are hash tags of this Redis
    /// Cluster, spread over its primaries: redis+cluster://[user:password@]host[:port],…
    /// Certificates and names are taken from the current configuration, if there is one.
    #[arg(long, value_name = "URL", conflicts_with = "now")]
    cluster: Option<String>,

    /// The number of nodes per Redis Cluster primary.
    #[arg(long, value_name = "COUNT", default_value_t = 1, requires = "cluster",
        value_parser = clap::value_parser!(u8).range(1..=8))]
    nodes_per_primary: u8,
}

impl Options {
    /// Prints a proposed node configuration, if `--cluster` was given.
    pub(crate) async fn propose(
        &self,
        source: &SourceOptions,
        output: Output,
    ) -> Option<Result<ExitCode, Failure>> {
        let url = self.cluster.as_deref()?;
        let config = match ConfigSource::settings(source) {
            Ok(config) => config,
            Err(failure) => return Some(Err(failure)),
        };
        Some(proposal::run(url, self.nodes_per_primary.into(), &config, output).await)
    }
}

#[derive(Serialize)]
struct InitReport {
    view: String,
    epoch: u32,
    nodes: Vec<String>,
}

impl InitReport {
    fn from_view(view: &View) -> Self {
        Self {
            view: view.id().to_string(),
            epoch: view.id().epoch,
            nodes: view.members().map(|node| node.name.clone()).collect(),
        }
    }
}

pub(crate) async fn run(
    options: &Options,
    mut config: Config,
    output: Output,
) -> Result<ExitCode, Failure> {
    refuse_memory(&config)?;
    if let Some(served) = served(&config).await? {
        output.report(&served, |served| {
            format!(
                "the cluster is already initialized: view {} is active and matches the configuration",
                served.view
            )
        })?;
        return Ok(ExitCode::SUCCESS);
    }
    config.router.init = if options.now { Init::Now } else { Init::Wait };
    start(config, output).await
}

/// Initializes the cluster, and reports its view.
pub(crate) async fn start(config: Config, output: Output) -> Result<ExitCode, Failure> {
    let begun = InitReport::from_view(&connect(config, output).await?.view());
    output.report(&begun, |begun| {
        format!(
            "cluster initialized with view {} on {}",
            begun.view,
            begun.nodes.join(", ")
        )
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Connects, and shows the progress of the bootstrap that this may need.
pub(crate) async fn connect(mut config: Config, output: Output) -> Result<Router, Failure> {
    let mut interrupts = Interrupts::listen()?;
    connect_fail_fast(&mut config);
    let reporter = Mutex::new(ProgressReporter::new(output));
    let builder = RouterBuilder::from(config).on_progress(move |progress| {
        if let Ok(mut reporter) = reporter.lock() {
            report(&mut reporter, progress);
        }
    });
    tokio::select! {
        router = builder.connect() => Ok(router?),
        exit = interrupts.recv() => {
            let message = "interrupted: the bootstrap has not finished";
            Err(Failure::new(exit, message)
                .next("run the command again: the wait continues and does not start over"))
        }
    }
}

/// Checks for an existing view, which is never replaced. A view that matches the configuration is
/// returned; any other view is an error.
async fn served(config: &Config) -> Result<Option<InitReport>, Failure> {
    let cluster = Cluster::new(config)?;
    let snapshot = cluster.snapshot().await?;
    snapshot.check_allowed()?;
    let Some(view) = (snapshot.view.as_ref()).filter(|_| !snapshot.has_lost_majority()) else {
        return Ok(None);
    };
    let differences = snapshot
        .with_cluster_names(config)
        .differences(view.next().unwrap_or(view.topology()));
    if differences.is_empty() {
        return Ok(Some(InitReport::from_view(view)));
    }
    let message = format!(
        "the cluster is already initialized: view {} is active, and {}",
        view.id(),
        differences.join("; ")
    );
    Err(Failure::new(Exit::Failed, message)
        .next("change the cluster's settings with `ringlock plan`, or correct the configuration"))
}

fn report(reporter: &mut ProgressReporter, progress: &ConnectProgress) {
    const WAIT_MESSAGE: &str = "waiting until all earlier locks have expired";
    match progress {
        ConnectProgress::FirstStart { .. } => {
            reporter.introduce(&progress.to_string(), WAIT_MESSAGE)
        }
        ConnectProgress::Waiting { remaining } => reporter.report(WAIT_MESSAGE, Some(*remaining)),
        other => reporter.report(&other.to_string(), None),
    }
}
