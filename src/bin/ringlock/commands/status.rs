//! `ringlock status`: shows each node's state and view.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use ringlock::unstable::parse_duration;
use ringlock::{Config, OnDataLoss};
use ringlock_proto::membership::topology::Topology;
use ringlock_proto::membership::view::View;
use serde::Serialize;

use crate::cluster::availability::Outage;
use crate::cluster::{
    Advice, Cluster, ClusterSnapshot, DATA_LOSS_WARNING, Inspection, SPLIT_ADVICE, State,
    ViewState, format_address, is_split,
};
use crate::config_source::ConfigSource;
use crate::output::{Exit, Failure, Output, millis, or_dash};
use crate::table::{Table, table};

pub(crate) mod hot;
mod permits;

/// The bounds on the sampling time of `--hot`.
const MIN_SAMPLE_TIME: Duration = Duration::from_millis(200);
const MAX_SAMPLE_TIME: Duration = Duration::from_secs(60);

/// Show the state of each node, and the commands that repair the cluster.
///
/// The command exits with 0 only if every node is serving and stores all renewed leases, no change
/// is in progress, and the configuration lists the cluster's nodes and can connect. A list of URLs
/// can connect if it has a majority of the nodes, or init=never.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Sample the servers briefly to find nodes with more than their share of the load, and
    /// contended keys. The key list is a sample; collecting it sends each server up to a few
    /// thousand cheap requests per second.
    #[arg(long)]
    hot: bool,

    /// How long to observe, from 200ms to 1m.
    #[arg(long = "for", requires = "hot", default_value = "3s", value_name = "DURATION", value_parser = parse_sample_time)]
    time: Duration,
}

fn parse_sample_time(text: &str) -> Result<Duration, String> {
    let time = parse_duration(text)?;
    if (MIN_SAMPLE_TIME..=MAX_SAMPLE_TIME).contains(&time) {
        Ok(time)
    } else {
        Err("must be between 200ms and 1m".into())
    }
}

#[derive(Serialize)]
struct Status {
    /// A summary of lock availability.
    summary: String,
    /// The newest view that is served; `null` if there is none.
    view: Option<String>,
    epoch: Option<u32>,
    /// The time, in RFC 3339, until which a total data loss would lower the fencing tokens; `null`
    /// unless they were raised above the clock.
    epoch_ahead_until: Option<String>,
    /// What the cluster does after a data loss; `null` if no view is served.
    on_data_loss: Option<OnDataLoss>,
    /// Whether the view is known, and if not, why.
    knowledge: ViewState,
    is_degraded: bool,
    /// Why a new process with this configuration cannot connect; `null` if it can.
    connect_error: Option<String>,
    nodes: Vec<Node>,
    /// Members of the view that the configuration does not list.
    unconfigured: Vec<String>,
    /// How the cluster is less safe than configured; `null` if it is not.
    shortfall: Option<ShortfallReport>,
    /// The keys that cannot be locked, or have fewer replicas, by prefix.
    outages: Vec<Outage>,
    /// The membership change in progress; `null` if the view is stable.
    joint: Option<Joint>,
    /// Omitted unless automatic failover is on.
    #[serde(skip_serializing_if = "Option::is_none")]
    failover: Option<Failover>,
    /// The semaphores with permits in use.
    permits: Vec<permits::Semaphore>,
    #[serde(flatten)]
    advice: Advice,
    /// The warnings and the next steps as text, including those that are not commands.
    steps: Vec<String>,
    /// The results of `--hot`.
    #[serde(skip_serializing_if = "Option::is_none")]
    hot: Option<hot::Hot>,
}

/// The ways in which the cluster is less safe than configured.
#[derive(Serialize)]
struct ShortfallReport {
    lacks: String,
    /// The commands that fix the shortfall.
    remedy: String,
}

/// The state of automatic failover.
#[derive(Serialize)]
struct Failover {
    /// The nodes whose keys are on other nodes.
    out: BTreeSet<String>,
    /// The same, once a change in progress has finished.
    next_out: BTreeSet<String>,
}

impl Failover {
    fn from_view(view: &View) -> Option<Self> {
        view.topology().failover().then(|| Self {
            out: view.out().clone(),
            next_out: view.target_out().clone(),
        })
    }
}

/// An unfinished membership change.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Joint {
    /// The first epoch of the change.
    pub(crate) since: u32,
    pub(crate) joining: Vec<String>,
    pub(crate) leaving: Vec<String>,
    /// The topology differences, one sentence each.
    pub(crate) changes: Vec<String>,
}

impl Joint {
    pub(crate) fn from_view(view: &View) -> Option<Self> {
        let (from, to) = (view.topology(), view.next()?);
        let only_in = |one: &Topology, other: &Topology| {
            let has = |name: &str| other.nodes.iter().any(|node| node.name == name);
            let names = one.nodes.iter().map(|node| node.name.clone());
            names.filter(|name| !has(name)).collect()
        };
        let moving = view.members().filter(|it| view.is_moving(&it.name));
        let failovers = moving.map(|node| {
            let verb = if view.out().contains(&node.name) {
                "returns"
            } else {
                "goes out"
            };
            format!("node {} {verb} by automatic failover", node.name)
        });
        Some(Self {
            since: view.since(),
            joining: only_in(to, from),
            leaving: only_in(from, to),
            changes: from.changes_to(to).into_iter().chain(failovers).collect(),
        })
    }
}

#[derive(Serialize)]
struct Node {
    node: String,
    address: String,
    /// The server's host and port, if resolved through Sentinel or Redis Cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    place: Option<String>,
    state: State,
    reason: Option<String>,
    /// When a router that has been running readmits the node, when the node has settled, or when its keys
    /// have moved.
    ready_in_ms: Option<u64>,
    #[serde(flatten)]
    facts: Option<Facts>,
}

/// The details reported by a reachable server.
#[derive(Serialize)]
struct Facts {
    serving: Option<String>,
    role: Option<String>,
    family: &'static str,
    version: String,
    maxmemory_policy: Option<String>,
    /// How far the server's clock is ahead of this machine's, accurate to half a round trip.
    clock_ahead_ms: f64,
    round_trip_ms: f64,
    dbsize: u64,
    /// An opaque server may not report its keys.
    #[serde(skip)]
    is_size_known: bool,
    used_memory_bytes: Option<u64>,
}

pub(crate) async fn run(
    options: &Options,
    config: &Config,
    source: &ConfigSource,
    output: Output,
) -> Result<ExitCode, Failure> {
    let cluster = Cluster::new(config)?;
    let mut snapshot = cluster.snapshot().await?;
    let mut nodes = nodes(&snapshot);
    let unconfigured = snapshot.unconfigured();
    let mut shortfall = shortfall(config, &snapshot);
    let mut health = snapshot.health(config, &source.given(config));
    health.warnings.extend(snapshot.range_warning().await);
    let meaning = health.availability.human();
    let joint = snapshot.view.as_ref().and_then(Joint::from_view);
    let view = snapshot.view.as_ref().map(|view| view.id());
    let failover = snapshot.view.as_ref().and_then(Failover::from_view);
    let mut advice = snapshot.advice(config);
    let notes = configuration_notes(config, &snapshot, &advice);
    let notes: Vec<_> = notes.iter().map(|it| source.qualify(it)).collect();
    let mut steps = [
        health.warnings.clone(),
        advice.views.clone(),
        advice.lines(),
    ]
    .concat();
    let texts = (nodes.iter_mut().flat_map(|it| &mut it.reason))
        .chain(shortfall.iter_mut().map(|it| &mut it.remedy))
        .chain(&mut health.connect_error)
        .chain([&mut health.availability.summary])
        .chain(&mut steps);
    for text in texts.chain(advice.commands_mut()) {
        *text = source.qualify(text);
    }
    let permits = permits::in_use(&mut snapshot).await;
    let hot = if options.hot {
        Some(hot::observe(&mut snapshot, &health, options.time).await)
    } else {
        None
    };
    let status = Status {
        summary: health.availability.summary,
        view: view.map(|view| view.to_string()),
        epoch: view.map(|view| view.epoch),
        epoch_ahead_until: snapshot.epoch_ahead_until(),
        on_data_loss: snapshot.view.as_ref().map(View::on_data_loss),
        knowledge: snapshot.view_state(),
        is_degraded: health.is_degraded,
        connect_error: health.connect_error,
        nodes,
        unconfigured,
        shortfall,
        outages: health.availability.outages,
        joint,
        failover,
        permits,
        advice,
        steps,
        hot,
    };
    output.list(
        &status,
        |status| {
            let nodes = status.nodes.iter();
            nodes.map(|node| node.node.as_bytes()).collect()
        },
        |status| human(status, source.qualify(&meaning), &notes),
    )?;
    Ok(if status.is_degraded {
        Exit::Degraded.into()
    } else {
        ExitCode::SUCCESS
    })
}

/// Returns how the configuration and the cluster disagree, with the remedies.
pub(crate) fn configuration_notes(
    config: &Config,
    snapshot: &ClusterSnapshot<'_>,
    advice: &Advice,
) -> Vec<String> {
    let less_safe = shortfall(config, snapshot)
        .map(|it| format!("less safe than configured: {}; {}", it.lacks, it.remedy));
    let remedy = if advice.possible_members.is_empty() {
        ": add it"
    } else {
        ""
    };
    let unconfigured = snapshot.unconfigured().into_iter();
    let unconfigured = unconfigured
        .map(|it| format!("node {it} is in the view but not in the configuration{remedy}"));
    less_safe.into_iter().chain(unconfigured).collect()
}

fn shortfall(config: &Config, snapshot: &ClusterSnapshot<'_>) -> Option<ShortfallReport> {
    snapshot.shortfall(config).map(|shortfall| ShortfallReport {
        lacks: shortfall.to_string(),
        remedy: if is_split(snapshot) {
            SPLIT_ADVICE.into()
        } else {
            shortfall.remedy()
        },
    })
}

fn nodes(snapshot: &ClusterSnapshot<'_>) -> Vec<Node> {
    let reports = snapshot.server_reports.iter().zip(snapshot.states());
    let outlook = snapshot.failover_outlook();
    let nodes = reports.map(|(report, (state, reason))| Node {
        node: report.name.clone(),
        address: report.node.server.address(),
        place: report.resolved_address(),
        state,
        reason,
        ready_in_ms: snapshot
            .ready_in(report)
            .max(outlook.time_left(&report.name))
            .map(millis),
        facts: report.seen.as_ref().ok().map(facts),
    });
    nodes.collect()
}

fn facts(seen: &Inspection<'_>) -> Facts {
    let facts = &seen.facts;
    Facts {
        serving: seen.serving().map(|view| view.to_string()),
        role: facts.info("role").map(Into::into),
        family: facts.family(),
        version: facts.version().into(),
        maxmemory_policy: facts.info("maxmemory_policy").map(Into::into),
        clock_ahead_ms: facts.clock_ahead_us() as f64 / 1e3,
        round_trip_ms: facts.round_trip().as_secs_f64() * 1e3,
        dbsize: facts.dbsize(),
        is_size_known: facts.dbsize() > 0 || !seen.status.is_opaque(),
        used_memory_bytes: facts.info("used_memory").and_then(|n| n.parse().ok()),
    }
}

fn rows(nodes: &[Node]) -> Table {
    let mut rows = table([
        "node",
        "state",
        "address",
        "role",
        "version",
        "maxmemory-policy",
        "clock ahead",
        "round trip",
        "dbsize",
        "memory",
    ])
    .optional_columns(&[
        "maxmemory-policy",
        "role",
        "memory",
        "dbsize",
        "clock ahead",
        "round trip",
        "version",
    ]);
    for node in nodes {
        let facts = node.facts.as_ref();
        rows.add_row([
            node.node.clone(),
            node.state.colored(),
            format_address(&node.address, node.place.as_deref()),
            or_dash(facts.and_then(|facts| facts.role.as_ref())),
            or_dash(facts.map(|facts| format!("{} {}", facts.family, facts.version))),
            or_dash(facts.and_then(|facts| facts.maxmemory_policy.as_ref())),
            or_dash(facts.map(|facts| format!("{:.1} ms", facts.clock_ahead_ms))),
            or_dash(facts.map(|facts| format!("{:.2} ms", facts.round_trip_ms))),
            or_dash(facts.filter(|it| it.is_size_known).map(|it| it.dbsize)),
            or_dash(
                facts
                    .and_then(|facts| facts.used_memory_bytes)
                    .map(mebibytes),
            ),
        ]);
    }
    rows
}

/// Formats the status as text, starting with lock availability.
fn human(status: &Status, meaning: String, notes: &[String]) -> String {
    let mut text = meaning;
    if let Some(view) = &status.view {
        let word = if status.joint.is_some() {
            "joint"
        } else {
            "stable"
        };
        text += &format!("\nview {view}, {word}");
        if status.failover.is_some() {
            text += ", with automatic failover";
        }
    }
    text += &format!("\n{}", rows(&status.nodes));
    if let Some(joint) = &status.joint {
        text += &format!(
            "\na change has been in progress since epoch {}: {}",
            joint.since,
            joint.changes.join("; ")
        );
    }
    for node in &status.nodes {
        if let Some(reason) = &node.reason {
            text += &format!("\nnode {} is {}: {reason}", node.node, node.state.as_str());
        }
    }
    for note in notes {
        text += &format!("\n{note}");
    }
    for semaphore in &status.permits {
        text += &format!("\n{}", permits::human(semaphore));
    }
    if status.on_data_loss == Some(OnDataLoss::Continue) {
        text += &format!("\n{DATA_LOSS_WARNING}");
    }

    text += &status.hot.as_ref().map_or_else(String::new, hot::human);
    status
        .steps
        .iter()
        .fold(text, |text, step| text + "\n" + step)
}

fn mebibytes(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}
