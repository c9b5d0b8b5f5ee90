//! `ringlock ring`: how the keys are spread over the nodes.

pub(crate) mod plot;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use ringlock::Config;
use ringlock_proto::membership::topology::TopologyError;
use ringlock_proto::membership::view::View;
use ringlock_ring::fraction;
use serde::Serialize;

use crate::cluster::Cluster;
use crate::output::{Failure, Output};
use crate::table::table;

/// Show each node's share of the keys.
///
/// The command reads the current view from the servers. If no server reports one, or with
/// --offline, it shows the shares for a new cluster with this configuration.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Use the configured nodes without contacting any server. A running cluster may have different
    /// nodes.
    #[arg(long)]
    pub(crate) offline: bool,

    /// Draw the ring into this file.
    #[arg(long, value_name = "FILE.svg")]
    plot: Option<PathBuf>,
}

#[derive(Serialize)]
struct Shares {
    /// `served` or `configured`.
    source: &'static str,
    view: Option<String>,
    format: String,
    vnodes: u32,
    points: usize,
    nodes: Vec<Share>,
    /// The largest ownership share divided by the mean, both normalized by weight.
    owner_max_over_mean: f64,
    plot: Option<PathBuf>,
}

#[derive(Serialize)]
struct Share {
    node: String,
    weight: u32,
    /// The fraction of all keys that the node owns, from 0 to 1.
    owner: f64,
    /// For each replica count, the fraction of such keys that have a replica on the node.
    replica: BTreeMap<usize, f64>,
}

pub(crate) async fn run(
    options: &Options,
    config: &Config,
    output: Output,
) -> Result<ExitCode, Failure> {
    let served = match Cluster::new(config) {
        Ok(cluster) if !options.offline => {
            let snapshot = cluster.snapshot().await?;
            snapshot.check_allowed()?;
            snapshot.view
        }
        // In-memory nodes cannot be queried from another process.
        _ => None,
    };
    let (source, view) = match served {
        Some(view) => ("served", view),
        None => ("configured", configured(config)?),
    };
    for name in view.out() {
        output.note(&format!(
            "node {name} is out: an automatic failover has moved its keys"
        ));
    }
    let mut shares = Shares {
        source,
        view: (source == "served").then(|| view.id().to_string()),
        format: view.topology().format.to_string(),
        vnodes: view.topology().vnodes,
        points: view.ring().segments(),
        nodes: shares(&view)?,
        owner_max_over_mean: 0.0,
        plot: options.plot.clone(),
    };
    shares.owner_max_over_mean = max_over_mean(&shares.nodes);
    if let Some(path) = &options.plot {
        std::fs::write(path, plot::svg(view.ring())).map_err(|error| {
            let failure = Failure::from(error);
            let message = format!("{}: {}", path.display(), failure.message);
            Failure { message, ..failure }.next("specify a writable file with --plot")
        })?;
    }
    output.list(
        &shares,
        |shares| {
            shares
                .nodes
                .iter()
                .map(|node| node.node.as_bytes())
                .collect()
        },
        |shares| human(shares, options.offline),
    )?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the view that a new cluster with this configuration would have.
pub(super) fn configured(config: &Config) -> Result<View, Failure> {
    let topology = config.layout();
    let checked = topology.check_new();
    checked.map_err(ringlock::ConfigError::from)?;
    let nonces = topology
        .nodes
        .iter()
        .map(|node| (node.name.clone(), "none".into()))
        .collect();
    Ok(View::stable(1, topology, &nonces).map_err(ringlock::ConfigError::from)?)
}

fn shares(view: &View) -> Result<Vec<Share>, Failure> {
    let (ring, topology) = (view.ring(), view.topology());
    let mut counts: Vec<usize> = topology.overrides.iter().map(|o| o.replicas).collect();
    counts.push(topology.replicas);
    counts.sort_unstable();
    counts.dedup();
    let mut loads = Vec::new();
    for count in counts {
        let sets = ring.replica_sets(count).map_err(|error| {
            Failure::from(ringlock::ConfigError::from(TopologyError::from(error)))
        })?;
        loads.push((count, sets.avoiding(view.out()).loads()));
    }
    let owned = view.shares();
    let nodes = topology.nodes.iter().enumerate();
    let share = nodes.map(|(index, node)| Share {
        node: node.name.clone(),
        weight: node.weight,
        owner: fraction(owned[index]),
        replica: loads
            .iter()
            .map(|(count, load)| (*count, fraction(load[index])))
            .collect(),
    });
    Ok(share.collect())
}

fn max_over_mean(shares: &[Share]) -> f64 {
    let weight: f64 = shares.iter().map(|share| f64::from(share.weight)).sum();
    let per_weight = shares
        .iter()
        .map(|share| share.owner * weight / f64::from(share.weight));
    per_weight.fold(0.0, f64::max)
}

fn human(shares: &Shares, is_offline: bool) -> String {
    let mut rows = table(["node", "weight", "owner of", "replica of"]);
    for share in &shares.nodes {
        let replica = share
            .replica
            .iter()
            .map(|(count, part)| format!("{:.2} % with {count}", part * 100.0));
        rows.add_row([
            share.node.clone(),
            share.weight.to_string(),
            format!("{:.2} %", share.owner * 100.0),
            replica.collect::<Vec<_>>().join(", "),
        ]);
    }
    let source = match &shares.view {
        Some(view) => format!("view {view}"),
        None if is_offline => "as configured; no server was queried".into(),
        None => "no view is served; as configured".into(),
    };
    format!(
        "{source}\n{rows}\n{} points ({}, {} per weight); largest share / mean: {:.3}",
        shares.points, shares.format, shares.vnodes, shares.owner_max_over_mean
    )
}
