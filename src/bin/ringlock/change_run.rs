//! Code shared by the commands that run a membership change.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use ringlock::rebalancer::ViewId;
use ringlock::rebalancer::{Obstacle, Progress, RebalanceError, Rebalancer, Report};
use ringlock::unstable::parse_duration;
use ringlock::{Config, Error, Router};
use ringlock_proto::membership::topology::{Node, Topology};
use ringlock_proto::membership::topology_diff::differences;
use ringlock_proto::membership::view::View;
use serde::Serialize;

use crate::cluster::{self, key_prefix, shutdown_advice};
use crate::connection::connect;
use crate::interrupts::Interrupts;
use crate::node_text::{CREDENTIALS_NOTE, NodeText};
use crate::output::{DELETE_STATE, Exit, Failure, Output, span};
use crate::progress::ProgressReporter;

/// Options shared by the commands that run a membership change.
#[derive(Args, Clone, Copy, Debug, Default)]
pub(crate) struct ChangeOptions {
    /// How long nodes may block the change before the command gives up. The default is 30s.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    patience: Option<Duration>,
}

impl ChangeOptions {
    /// Returns `--patience`, for waits that the command does itself.
    pub(crate) fn blocked_timeout(self) -> Duration {
        self.patience.unwrap_or(Duration::from_secs(30))
    }

    pub(crate) fn apply_to(self, rebalancer: Rebalancer) -> Rebalancer {
        match self.patience {
            Some(patience) => rebalancer.patience(patience),
            None => rebalancer,
        }
    }
}

/// The result of a change.
#[derive(Serialize)]
struct ChangeReport {
    from: String,
    to: String,
    elapsed_ms: u64,
    retired: Vec<Retired>,
    /// The differences between the configuration and the new view.
    differences: Vec<String>,
    /// The nodes missing from the configuration, as TOML.
    missing_nodes: Vec<String>,
}

/// A node that was removed from the cluster.
#[derive(Serialize)]
struct Retired {
    node: String,
    /// Whether the node has recorded its removal. In a Redis Cluster, its server may still be needed.
    may_be_switched_off: bool,
    #[serde(skip)]
    address: String,
}

/// The step that a new node needs in a configuration with durable nodes.
pub(crate) const DURABLE_ADVICE: &str = "if a new node is durable, add `durable = true` to its entry, and restart every process before that server first restarts: otherwise the restart counts as a data loss";

/// The advice for a command that stops after its change was completed or rolled back.
const ENDED_ADVICE: &str = "the final view is decided, so do not repeat the command: `ringlock status` shows the nodes that need attention, and `ringlock doctor` what to update in the configuration";

/// Receives the progress of a change.
pub(crate) type ProgressCallback<'a> = &'a mut dyn FnMut(&Progress);

/// Connects, calls `act` to run a change, and reports the result. SIGINT and SIGTERM stop the
/// command without rolling the change back.
pub(crate) async fn run(
    config: Config,
    output: Output,
    change_options: ChangeOptions,
    act: impl AsyncFnOnce(&Rebalancer, ProgressCallback<'_>) -> Result<Report, RebalanceError>,
) -> Result<ExitCode, Failure> {
    let mut interrupts = Interrupts::listen()?;
    let router = tokio::select! {
        router = connect(config.clone()) => router?,
        exit = interrupts.recv() => return Err(interrupted(exit, "see the state of the cluster with `ringlock status`")),
    };
    let before = router.view();
    let rebalancer = change_options.apply_to(router.rebalancer());
    let mut reporter = ProgressReporter::new(output);
    let mut watch = |progress: &Progress| reporter.change(progress);
    let done = tokio::select! {
        done = act(&rebalancer, &mut watch) => done,
        exit = interrupts.recv() => return Err(interrupted(exit, recovery_advice(&before, &router.view()))),
    };
    drop(reporter);
    match done {
        Ok(report) => {
            let mut report = ChangeReport::new(report, &before);
            let view = router.view();
            let configured = if config.has_only_seeds() {
                implied_by_urls(&config, &before, view.topology())?
            } else {
                key_prefix::adopted(&config, view.topology()).layout()
            };
            report.differences = differences(view.topology(), &configured);
            let is_missing =
                |node: &&Node| configured.nodes.iter().all(|own| own.name != node.name);
            let missing = view.topology().nodes.iter().filter(is_missing);
            report.missing_nodes = missing
                .map(|node| NodeText::from_node(node).to_string())
                .collect();
            output.report(&report, human)?;
            if !report.missing_nodes.is_empty() && config.nodes.iter().any(|node| node.durable) {
                output.note(DURABLE_ADVICE);
            }
        }
        Err(RebalanceError::NothingUnderWay { view }) if router.view().is_automatic_change() => {
            output.report(&ChangeReport::unchanged(view), |_| {
                "no planned change is in progress: the automatic failover continues".into()
            })?;
        }
        Err(RebalanceError::NothingUnderWay { view }) => {
            output.report(&ChangeReport::unchanged(view), |reported| {
                format!(
                    "no change is in progress: view {} is stable\nan `apply` that is still \
                     preparing its nodes has committed nothing and cannot be detected: `ringlock \
                     abort --outdate-plans` stops it",
                    reported.to
                )
            })?;
        }
        Err(error @ RebalanceError::Blocked { .. }) if has_ended(&before, &router.view()) => {
            return Err(Failure::from(error).next(ENDED_ADVICE));
        }
        Err(error) => return Err(change_failure(error, &router)),
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the topology that the routers are taken to be configured with, if `config` is a list of URLs.
/// What the change has not touched, or a URL cannot set, is taken from `before` the change.
fn implied_by_urls(config: &Config, before: &View, after: &Topology) -> Result<Topology, Failure> {
    let address = |node| Ok(cluster::Node::new(config, node)?.server.address());
    let listed = config
        .nodes
        .iter()
        .map(address)
        .collect::<Result<Vec<_>, Failure>>()?;
    let has =
        |topology: &Topology, node: &Node| topology.nodes.iter().any(|it| it.name == node.name);
    // The URLs may list the new nodes of a change that was rolled back.
    let (planned, before) = (before.planned_next().unwrap_or(after), before.topology());
    let mut implied = before.clone();
    implied
        .nodes
        .retain(|it| has(after, it) || listed.contains(&it.address));
    let added = planned
        .nodes
        .iter()
        .filter(|it| !has(before, it) && listed.contains(&it.address));
    implied.nodes.extend(added.cloned());
    Ok(config.with_url_settings_or_defaults(implied, after))
}

/// Returns true if a change was completed or rolled back between the views `before` and `view`.
fn has_ended(before: &View, view: &View) -> bool {
    view.planned_next().is_none()
        && (before.planned_next().is_some() || before.topology() != view.topology())
}

impl ChangeReport {
    /// Creates the report for a command that had nothing to do.
    fn unchanged(view: ViewId) -> Self {
        Self {
            from: view.to_string(),
            to: view.to_string(),
            elapsed_ms: 0,
            retired: Vec::new(),
            differences: Vec::new(),
            missing_nodes: Vec::new(),
        }
    }

    /// Creates the report for a change that began in the view `before`.
    fn new(report: Report, before: &View) -> Self {
        let address = |name: &str| Some(before.member(before.index_of(name)?).address.clone());
        let retired = report.retired.into_iter();
        Self {
            from: report.from.to_string(),
            to: report.to.to_string(),
            elapsed_ms: u64::try_from(report.elapsed.as_millis()).unwrap_or(u64::MAX),
            retired: retired
                .map(|(node, may_be_switched_off)| Retired {
                    address: address(&node).unwrap_or_default(),
                    node,
                    may_be_switched_off,
                })
                .collect(),
            differences: Vec::new(),
            missing_nodes: Vec::new(),
        }
    }
}

fn human(reported: &ChangeReport) -> String {
    let elapsed = span(Duration::from_millis(reported.elapsed_ms));
    let mut text = format!("view {} is active after {elapsed}", reported.to);
    for retired in &reported.retired {
        let name = &retired.node;
        text += &if retired.may_be_switched_off {
            let advice = shutdown_advice(&retired.address);
            format!("\nnode {name} was removed and has recorded its removal: {advice}")
        } else {
            format!(
                "\nnode {name} was removed but has not recorded its removal: once no configuration lists it, {DELETE_STATE} before ringlock uses it again"
            )
        };
    }
    if !reported.differences.is_empty() {
        let differences = reported.differences.join("; ");
        text += &format!("\nnext: update the configuration of every router: {differences}");
        if !reported.missing_nodes.is_empty() {
            text += &format!("\nnote: {CREDENTIALS_NOTE}");
        }
        for node in &reported.missing_nodes {
            text += &format!("\n\n{}", node.trim_end());
        }
    }
    text
}

fn interrupted(exit: Exit, how: &str) -> Failure {
    Failure::new(exit, "interrupted; completed steps remain in effect").next(how)
}

/// Returns advice on how to continue from `view`, for a command that began in `before`.
fn recovery_advice(before: &View, view: &View) -> &'static str {
    match view.planned_next() {
        Some(_) => "`ringlock resume` finishes the change, `ringlock abort` rolls it back",
        None if has_ended(before, view) => ENDED_ADVICE,
        None => {
            "the change is not known to have started: see `ringlock status`, then repeat the command"
        }
    }
}

fn blocked_advice(nodes: &[(String, Obstacle)], router: &Router) -> &'static str {
    if router.view().planned_next().is_some() {
        "bring these nodes back, then `ringlock resume`; or `ringlock abort`, then make a plan without them"
    } else if nodes
        .iter()
        .any(|(_, it)| matches!(it, Obstacle::Foreign(_)))
    {
        "make a new plan with `ringlock plan`, which checks the servers again"
    } else {
        "bring these nodes back and repeat the command, or make a plan without them (remove a member with `--and remove NODE`); `ringlock plan` shows the error of a new server or address, and `ringlock doctor` that of a member; a new server that this command has prepared redirects clients to this cluster until ringlock's state is deleted there"
    }
}

/// Converts the error of an unfinished change into a failure with advice.
pub(crate) fn change_failure(error: RebalanceError, router: &Router) -> Failure {
    use RebalanceError as E;
    let failure = Failure::from(error.clone());
    match error {
        E::Blocked { nodes } => failure.next(blocked_advice(&nodes, router)),
        E::TooFewVotes { .. } => failure.next(
            "a vote needs a majority of nodes that are reachable, accept writes and still have their data: `ringlock status` shows what to repair, or the recovery command",
        ),
        _ => failure,
    }
}

impl From<RebalanceError> for Failure {
    fn from(error: RebalanceError) -> Self {
        use RebalanceError as E;
        let reported = format!("{error:#}");
        let failed = |exit| Self::new(exit, reported);
        match error {
            E::Cluster(Error::Config(_)) => failed(Exit::Usage)
                .next("the planned topology is inconsistent: plan a different change"),
            E::Cluster(error) => error.into(),
            E::UnknownNode { .. } | E::NameTaken { .. } => failed(Exit::Usage),
            E::Unreadable { .. } => {
                failed(Exit::Usage).next("make a plan with `ringlock plan … --out plan.json`")
            }
            E::Outdated { .. } | E::Superseded { .. } => {
                failed(Exit::Outdated).next("make a new plan with `ringlock plan`")
            }
            E::Aborted { .. } => {
                failed(Exit::Outdated).next("if you still want the change, make a new plan with `ringlock plan`; a router that cannot log in to a new node rolls the change back and logs the reason")
            }
            E::VotePossible { .. } => failed(Exit::Usage).next(
                "make the change with `ringlock plan` and `ringlock apply`; if it must be forced, add --stop-all-locks-although-a-vote-is-possible",
            ),
            E::StillAnswering { .. } => failed(Exit::Usage).next(
                "shut these nodes down, or keep them in the cluster; if clients cannot reach them, add --risk-two-holders-although-abandoned-nodes-answer",
            ),
            E::UnderWay { .. } => {
                failed(Exit::Failed).next("`ringlock resume`, or `ringlock abort`")
            }
            _ => failed(Exit::Failed),
        }
    }
}
