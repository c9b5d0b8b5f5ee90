//! Comparing a router's configuration with the view of its cluster.

use crate::cluster::nodes::NodeHandle;
use crate::cluster::options::ConnectOptions;
use crate::cluster::registry::NodeRegistry;
use crate::cluster::snapshot::ClusterSnapshot;
use crate::config::{Config, Init, OnMismatch, RouterConfig};
use crate::error::Error;
use crate::proto::membership::bootstrap::diverges;
use crate::proto::membership::cluster_name::encode_key_prefix;
use crate::proto::membership::loss_waits::waits_after_loss;
use crate::proto::membership::shortfall::Shortfall;
use crate::proto::membership::topology::{Node, Topology};
use crate::proto::membership::topology_diff::{differences, overridden_settings};
use crate::proto::membership::view::View;
use crate::telemetry::events;

/// Returns the cluster's key prefix and the router's, if the view records one and they differ.
fn differing_prefixes<'a>(
    options: &'a ConnectOptions,
    view: &'a View,
) -> Option<(&'a str, &'a str)> {
    let prefixes = view
        .topology()
        .key_prefix()
        .zip(options.topology.key_prefix());
    prefixes.filter(|(served, own)| served != own)
}

/// Makes a router that adopts the key prefix use that of `view` (C12), whatever it has adopted
/// before. Returns true if the router's nodes were replaced for that.
///
/// # Errors
/// [`Error::TopologyMismatch`]: the cluster's prefix is too long to be stored whole.
pub(crate) fn adopt_key_prefix(
    options: &mut ConnectOptions,
    view: &View,
    registry: &NodeRegistry,
) -> Result<bool, Error> {
    let (default, current) = (RouterConfig::default().key_prefix, registry.key_prefix());
    if !options.adopts_key_prefix || options.on_mismatch == Some(OnMismatch::Refuse) {
        return Ok(false);
    }
    let prefix = match view.topology().key_prefix() {
        None => default,
Some(served) if served == encode_key_prefix(&current) => return Ok(false),
        Some(served) => view.topology().decoded_key_prefix().ok_or_else(|| Error::TopologyMismatch {
            serving: view.id(),
            differences: format!(
                "router.key_prefix is \"{served}\" in the cluster and \"{current}\" in the configuration; the cluster stores only the start of a long prefix, so it must be configured"
            ),
        })?,
    };
    if prefix == current {
        return Ok(false);
    }
    registry.set_key_prefix(&prefix)?;
    options.topology = options.topology.clone().with_key_prefix(&prefix);

    Ok(true)
}

/// Returns how the configuration differs from `view`; `None` if it matches or only names
/// addresses.
fn mismatch(options: &ConnectOptions, view: &View) -> Option<String> {
    options.on_mismatch?;
    let configured = &options.topology;
    let matches = |topology: &Topology| {
        topology.agrees_with(configured) && differences(topology, configured).is_empty()
    };
    let served = view.next().unwrap_or(view.topology());
    let is_match = matches(served) || matches(view.topology());
    (!is_match).then(|| differences(served, configured).join("; "))
}

/// Refuses a cluster that differs from the configuration in a way that the router must not
/// accept.
pub(crate) async fn compare(
    options: &ConnectOptions,
    view: &View,
    seeds: &[NodeHandle],
) -> Result<(), Error> {
    let Some(differences) = mismatch(options, view) else {
        return Ok(());
    };
    if options.on_mismatch == Some(OnMismatch::Refuse) {
        return Err(Error::TopologyMismatch {
            serving: view.id(),
            differences,
        });
    }
    // Even `OnMismatch::Follow` must not silently give less fault tolerance than configured.
    let served = view.next().unwrap_or(view.topology());
    let Some(shortfall) = Shortfall::between(served, &options.topology) else {
        return Ok(());
    };
    let asked = ClusterSnapshot::poll_all(seeds).await;
    let shortfall = shortfall.with_unreachable(|name| asked.status(name).is_none());
    Err(Error::LessSafe {
        serving: view.id(),
        differences: shortfall.to_string(),
        remedy: shortfall.remedy(),
    })
}

/// Refuses to restart a view that the servers have only stored, if it and the configuration each
/// have a node that the other lacks (T5).
pub(crate) fn refuse_divergence(stored: &View, seeds: &[NodeHandle]) -> Result<(), Error> {
    let addresses: Vec<String> = seeds.iter().map(|seed| seed.node.address()).collect();
    let configured = seeds.iter().zip(&addresses);
    let configured: Vec<_> = configured.map(|(seed, at)| (&*seed.name, &**at)).collect();
    if !diverges(stored, &configured) {
        return Ok(());
    }
    let members = stored
        .members()
        .map(|it| format!("{} ({})", it.name, it.address));
    Err(Error::Uninitialised {
        detail: format!(
            "no node is serving, and the stored view lists different nodes than the configuration: {}; if those are the current nodes, configure them; if the servers have loaded an old snapshot, empty them, and see `ringlock raise-fences --help`",
            members.collect::<Vec<_>>().join(", ")
        ),
    })
}

/// Warns if a bootstrap has replaced settings of the `stored` view with the configured ones (T5).
pub(crate) fn report_override(stored: &View, started: &View) {
    let differences = overridden_settings(stored.topology(), started.topology());
    if !differences.is_empty() {
        events::stored_view_overridden(started.id(), &differences.join("; "));
    }
}

/// Refuses fewer replicas than the code has set for a list of URLs, which is not otherwise compared.
pub(crate) fn check_min_replicas(config: &Config, view: &View) -> Result<(), Error> {
    let (required, served) = (
        config.min_replicas,
        view.next().unwrap_or(view.topology()).replicas,
    );
    if config.url_settings.is_none() || served >= required {
        return Ok(());
    }
    Err(Error::LessSafe {
        serving: view.id(),
        differences: format!("replicas is {served} in the cluster and {required} in the code"),
        remedy: format!(
            "run `ringlock plan replicas {required} --out plan.json`, then `ringlock apply plan.json`"
        ),
    })
}

/// Warns about the differences that the router accepts.
pub(crate) fn report(
    config: &Config,
    options: &ConnectOptions,
    view: &View,
    registry: &NodeRegistry,
) {
    let (seeds, prefix) = (registry.seeds(), registry.key_prefix());
    let target = view.next().unwrap_or(view.topology());
    for (problem, remedy) in config.url_setting_problems(target) {
        events::url_setting_problem(view.id(), &problem, remedy);
    }
    if prefix.is_empty()
        && let Some((problem, remedy)) = Config::key_sharing_problem(target)
    {
        events::keys_not_shared(view.id(), &problem, &remedy);
    }
    // A force reports the differences that remain when it has finished.
    if let Some(differences) = mismatch(options, view).filter(|_| !options.is_for_force) {
        events::mismatch(view.id(), &differences);
    }
    // D17. Applications may share a cluster under different prefixes on purpose.
    if let Some((served, own)) = differing_prefixes(options, view) {
        events::other_key_prefix(view.id(), served, own);
    }
    // D12: empty servers cannot supply the prefix.
    if options.init != Init::Never && prefix != config.router.key_prefix {
        events::adopted_key_prefix(view.id(), view.topology().key_prefix().unwrap_or_default());
    }
    // D12: on empty servers, this process would create a cluster with `on_data_loss = "continue"`.
    if options.init != Init::Never && options.topology.on_data_loss() != view.on_data_loss() {
        events::would_continue(view.id());
    }
    // A file's `max_ttl` is reported as a mismatch.
    let (own, served) = (options.topology.max_ttl(), view.topology().max_ttl());
    let waits = options.init != Init::Never && waits_after_loss(view);
    if waits && options.on_mismatch.is_none() && own < served {
        events::short_max_ttl(view.id(), served, own);
    }
    // D12: if the listed servers restart empty while no router runs, this process would create
    // a second cluster on them.
    let is_listed = |node: &&Node| {
        let mut seeds = seeds.iter();
        seeds.any(|seed| *seed.name == node.name || seed.node.address() == node.address)
    };
    let nodes = &view.topology().nodes;
    let unlisted: Vec<&str> = (nodes.iter().filter(|node| !is_listed(node)))
        .map(|node| node.name.as_str())
        .collect();
    // A URL that does not answer may lead to any of the nodes.
    let is_short = seeds.len() < nodes.len() + options.retired_seeds;
    if options.init != Init::Never && !unlisted.is_empty() && is_short && !options.is_for_force {
        events::partial_node_list(view.id(), &unlisted.join(", "));
    }
}
