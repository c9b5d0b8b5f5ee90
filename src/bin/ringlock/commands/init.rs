//! `ringlock init`: initializes a cluster.

mod proposal;

use std::process::ExitCode;
use std::sync::Mutex;

use clap::Args;
use ringlock::{Config, ConnectProgress, Init, Router, RouterBuilder};
use ringlock_proto::membership::missed_change::may_be_outdated;
use ringlock_proto::membership::recovery::{VoteOutlook, vote_outlook};
use ringlock_proto::membership::view::View;
use serde::Serialize;

use crate::cluster::addresses::has_intact_majority;
use crate::cluster::adoption::{adoption_problem, has_serving_majority};
use crate::cluster::{Cluster, ClusterSnapshot, State};
use crate::config_source::{ConfigSource, SourceOptions};
use crate::connection::{RESUME_ADVICE, WaitNotice, refuse_memory, time_left, warn_if_outdated};
use crate::interrupts::Interrupts;
use crate::output::{Exit, Failure, Output};
use crate::progress::ProgressReporter;

/// Initialize a new cluster, or bootstrap one whose nodes lost their data.
///
/// The command uses the configured settings, and waits until every earlier lock on the nodes has
/// expired. List all nodes: empty servers cannot tell that they were part of a larger cluster, and
/// would form a second one. This command ignores init = "never" and RINGLOCK_INIT.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Skip the wait: you promise that this cluster has never granted a lock. Ignored if a server
    /// has a stored view.
    #[arg(long)]
    now: bool,

    /// Instead of initializing, print `[[node]]` entries that are hash tags of this Redis
    /// Cluster, spread over its primaries: redis+cluster://[user:PASSWORD@]host[:port],…
    /// The command connects with the configuration's certificates and namespace, but prints only
    /// the nodes: append them to that file.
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

/// `given` is the user's configuration. `config` also has the settings found through a URL list.
pub(crate) async fn run(
    options: &Options,
    mut given: Config,
    mut config: Config,
    source: &ConfigSource,
    output: Output,
) -> Result<ExitCode, Failure> {
    refuse_memory(&config)?;
    let cluster = Cluster::new(&config)?;
    let before = cluster.snapshot().await?;
    before.check_allowed()?;
    if let Some(served) = served(&config, &before)?
        && adoption_problem(&before).is_none()
    {
        given.router.init = Init::Wait;
        warn_if_outdated(given, output).await;
        check_members(&before, output)?;
        return report_unchanged(&served, output);
    }
    config.router.init = if options.now { Init::Now } else { Init::Wait };
    let router = connect(config.clone(), source, output).await?;
    let view = router.view();
    let after = cluster.snapshot_after_adoption().await?;
    check_members(&after, output)?;
    if before.view.is_none_or(|before| before.id() != view.id()) {
        return report_initialized(&view, output);
    }
    // A router also connects to a cluster that it cannot bootstrap yet.
    if working_view(&after).is_none() {
        let message = "the cluster was not bootstrapped: too few nodes serve its view, and some cannot be used at their addresses in that view";
        return Err(Failure::new(Exit::Failed, message)
            .next("bring back the nodes that `ringlock status` names, then repeat the command"));
    }
    report_unchanged(&InitReport::from_view(&view), output)
}

/// Warns of members that grant no locks. Fails if some have not adopted the view, and no majority
/// serves without them.
pub(crate) fn check_members(snapshot: &ClusterSnapshot<'_>, output: Output) -> Result<(), Failure> {
    const NEXT: &str = "correct what `ringlock doctor` reports, then run `ringlock readmit --wait`";
    let Some(problem) = adoption_problem(snapshot) else {
        for (report, (state, _)) in snapshot.server_reports.iter().zip(snapshot.states()) {
            if state == State::Pending || state.is_unavailable() && snapshot.is_member(&report.name)
            {
                let (name, state) = (&report.name, state.as_str());
                output.note(&format!(
                    "warning: node {name} is {state}: see `ringlock status`"
                ));
            }
        }
        return Ok(());
    };
    if !has_serving_majority(snapshot) {
        return Err(Failure::new(Exit::Failed, problem).next(NEXT));
    }
    output.note(&format!("warning: {problem}\n  next: {NEXT}"));
    Ok(())
}

fn report_unchanged(served: &InitReport, output: Output) -> Result<ExitCode, Failure> {
    output.report(served, |served| {
        format!(
            "the cluster is already initialized: view {} is active on {}",
            served.view,
            served.nodes.join(", ")
        )
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the served view, if enough members serve it and no bootstrap is due.
fn working_view<'s>(snapshot: &'s ClusterSnapshot<'_>) -> Option<&'s View> {
    let view = snapshot.view.as_ref()?;
    let status = |name: &str| snapshot.status(name);
    let is_intact =
        !may_be_outdated(view, status) && vote_outlook(view, status) == VoteOutlook::Votes;
    (has_intact_majority(snapshot) || is_intact).then_some(view)
}

/// Reports the view of a cluster that has just been initialized.
pub(crate) fn report_initialized(view: &View, output: Output) -> Result<ExitCode, Failure> {
    let begun = InitReport::from_view(view);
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
pub(crate) async fn connect(
    config: Config,
    source: &ConfigSource,
    output: Output,
) -> Result<Router, Failure> {
    connect_with(config, source, |builder| builder, output).await
}

/// Like [`connect`], but lets `adjust` change the builder.
pub(crate) async fn connect_with(
    config: Config,
    source: &ConfigSource,
    adjust: impl FnOnce(RouterBuilder) -> RouterBuilder,
    output: Output,
) -> Result<Router, Failure> {
    let mut interrupts = Interrupts::listen()?;
    let reporter = Mutex::new(ProgressReporter::new(output));
    let notice = WaitNotice::new(&config, source.qualify("ringlock init --now"));
    let builder = adjust(config.into()).on_progress(move |progress| {
        if let Ok(mut reporter) = reporter.lock() {
            report_progress(&mut reporter, &notice, progress);
        }
    });
    tokio::select! {
        router = builder.connect() => Ok(router?),
        exit = interrupts.recv() => {
            let message = "interrupted: the bootstrap has not finished";
            Err(Failure::new(exit, message)
                .next(RESUME_ADVICE))
        }
    }
}

/// Checks for an existing view, which is never replaced. A view that matches the configuration is
/// returned; any other view is an error.
fn served(config: &Config, snapshot: &ClusterSnapshot<'_>) -> Result<Option<InitReport>, Failure> {
    let Some(view) = working_view(snapshot) else {
        return Ok(None);
    };
    if let Some(report) = snapshot.member_of_other_cluster() {
        let message = format!(
            "view {} is active, but node {} is a member of another cluster, so a key can have two holders",
            view.id(),
            report.name
        );
        return Err(
            Failure::new(Exit::Failed, message).next("see both clusters with `ringlock status`")
        );
    }
    let differences = snapshot.expected_config(config).differences(view.target());
    if differences.is_empty() {
        return Ok(Some(InitReport::from_view(view)));
    }
    let message = format!(
        "the cluster is already initialized: view {} is active, and {}",
        view.id(),
        differences.join("; ")
    );
    Err(Failure::new(Exit::Failed, message)
        .next("change the cluster with `ringlock plan` and `ringlock apply`, or correct the configuration"))
}

/// Explains a bootstrap's wait once, and then shows the time left.
fn report_progress(
    reporter: &mut ProgressReporter,
    notice: &WaitNotice,
    progress: &ConnectProgress,
) {
    const WAIT_MESSAGE: &str = "waiting until all earlier locks have expired";
    let Some(left) = time_left(progress) else {
        return reporter.report(&progress.to_string(), None);
    };
    if !left.is_zero()
        && let Some(text) = notice.once(progress)
    {
        reporter.introduce(&text, WAIT_MESSAGE);
    }
    reporter.report(WAIT_MESSAGE, Some(left));
}
