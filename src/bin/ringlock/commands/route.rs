//! `ringlock route`: shows the nodes that store a key.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;

use clap::Args;
use ringlock::{Config, Error, Init, Router};
use serde::Serialize;

use crate::connection::INIT_ADVICE;
use crate::key_text::KeyText;
use crate::output::{Exit, Failure, Output};
use crate::table::Table;

/// Show the nodes that store a key, and the quorum that it needs.
///
/// The command reads the current view from the servers. With --offline, it computes the route for a
/// new cluster with this configuration.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// The lock key.
    key: OsString,

    /// Use the configured nodes without contacting any server. A running cluster may have different
    /// nodes.
    #[arg(long)]
    pub(crate) offline: bool,
}

#[derive(Serialize)]
struct Route {
    /// `served` or `configured`.
    source: &'static str,
    #[serde(flatten)]
    key: KeyText,
    owner: String,
    replicas: Vec<String>,
    quorum: usize,
    successors: Vec<String>,
    /// The view ID. The view and the epoch are `null` with --offline.
    view: Option<String>,
    epoch: Option<u32>,
}

pub(crate) async fn run(
    options: &Options,
    config: Config,
    output: Output,
) -> Result<ExitCode, Failure> {
    let key = options.key.as_bytes();
    let route = if options.offline {
        ringlock::Route::offline(&config, &super::ring::configured(&config)?, key)?
    } else {
        connect(config).await?.route(key)?
    };
    let names = |names: &[std::sync::Arc<str>]| names.iter().map(ToString::to_string).collect();
    let view = (!options.offline).then_some(route.view);
    let route = Route {
        source: view.map_or("configured", |_| "served"),
        key: KeyText::new(key),
        owner: route.owner.to_string(),
        replicas: names(&route.replicas),
        quorum: route.quorum,
        successors: names(&route.successors),
        view: view.map(|view| view.to_string()),
        epoch: view.map(|view| view.epoch),
    };
    output.list(
        &route,
        |route| route.replicas.iter().map(String::as_bytes).collect(),
        human,
    )?;
    Ok(ExitCode::SUCCESS)
}

async fn connect(mut config: Config) -> Result<Router, Failure> {
    // A route query must not initialize a cluster, except an in-memory one, which is private to
    // this process.
    let is_embedded = |url: &str| url.starts_with("memory://");
    if !config.nodes.iter().all(|node| is_embedded(&node.url)) {
        config.router.init = Init::Never;
    }
    Router::connect(config).await.map_err(|error| match error {
        Error::Uninitialised { .. } => Failure::new(Exit::Failed, "no node serves a view yet")
            .next(format!(
                "{INIT_ADVICE}; `ringlock ring` shows the shares as configured"
            )),
        error => error.into(),
    })
}

fn human(route: &Route) -> String {
    let mut table = Table::default();
    table.add_row(["key", &route.key.to_string()]);
    table.add_row(["owner", &route.owner]);
    table.add_row(["replicas", &route.replicas.join(", ")]);
    match route.replicas.len() {
        1 => table.add_row(["mode", "sharded"]),
        replicas => table.add_row(["quorum", &format!("{} of {replicas}", route.quorum)]),
    };
    table.add_row(["successors", &route.successors.join(", ")]);
    let view = route.view.as_deref();
    table.add_row([
        "view",
        view.unwrap_or("none: as configured, no server was queried"),
    ]);
    table.to_string()
}
