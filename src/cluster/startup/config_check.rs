//! Comparing a router's configuration with the view of its cluster.

use crate::cluster::registry::check_on_data_loss;
use crate::config::{Config, ConfigError, Init};
use crate::error::Error;
use crate::proto::membership::cluster_name::encode_key_prefix;
use crate::proto::membership::decision::{
    Blocker, Caller, Decision, Group, Knowledge, Observation, Poll, conclude,
};
use crate::proto::membership::loss_waits::waits_after_loss;
use crate::proto::membership::topology::Node;
use crate::proto::membership::topology_diff::overridden_settings;
use crate::proto::membership::view::View;
use crate::telemetry::events;

/// Warns if a bootstrap has replaced settings of the `stored` view with the configured ones (T5).
pub(crate) fn report_override(stored: &View, started: &View) {
    let differences = overridden_settings(stored.topology(), started.topology());
    if !differences.is_empty() {
        events::stored_view_overridden(started.id(), &differences.join("; "));
    }
}

/// Returns the error of a connect with `config` that finds these servers. It contacts none.
///
/// `configured` has one observation for each node of `config`. `others` are the members at their addresses in a view.
pub fn connect_error(
    config: &Config,
    configured: Vec<Observation>,
    others: &[Observation],
) -> Option<Error> {
    let mut known = config.knowledge(|node| {
        let own = configured.iter().find(|it| *it.name == node.name);
        own.map_or_else(String::new, |it| it.address.clone())
    });
    let (decision, survey) = conclude(configured, others, &mut known, &Caller::Connecting);
    let check = |view: &View, seeds: &Poll| -> Result<(), Error> {
        seeds.check_before_aliases(view)?;
        known.check_settings(view)?;
        check_setup(config, &known, view, seeds, survey.get(Group::Members))?;
        Ok(check_on_data_loss(
            config.router.on_data_loss,
            view.on_data_loss(),
        )?)
    };
    match decision {
        Decision::Join(view) => check(&view, survey.get(Group::Seeds)?).err(),
        Decision::Bootstrap(_) | Decision::Wait(Blocker::Changed | Blocker::Restamp(_)) => None,
        obstacle => Some(obstacle.into()),
    }
}

/// Refuses a configuration that is unsafe in the cluster of `view`. See [`Knowledge::check_setup`].
pub(crate) fn check_setup(
    config: &Config,
    known: &Knowledge,
    view: &View,
    seeds: &Poll,
    members: Option<&Poll>,
) -> Result<(), Error> {
    (known.check_setup(view, seeds, members)).map_err(ConfigError::from)?;
    check_replicas(config, view)
}

/// Refuses fewer replicas than are stated beside a list of URLs, which is not otherwise compared.
fn check_replicas(config: &Config, view: &View) -> Result<(), Error> {
    let (required, served) = (config.router.replicas, view.target().replicas);
    if config.url_settings.is_none() || served >= required {
        return Ok(());
    }
    Err(Error::LessSafe {
        serving: view.id(),
        differences: format!("replicas is {served} in the cluster and {required} here"),
        remedy: format!(
            "run `ringlock plan replicas {required} --out plan.json`, then `ringlock apply plan.json`; or, if the cluster was changed on purpose, set replicas = {served} here"
        ),
    })
}

/// Warns about the differences that the router accepts.
pub(crate) fn report(config: &Config, known: &Knowledge, view: &View, seeds: &Poll) {
    let (target, prefix) = (view.target(), known.configured.key_prefix());
    for (problem, remedy) in config.url_setting_problems(target) {
        events::url_setting_problem(view.id(), &problem, remedy);
    }
    if prefix == Some("")
        && let Some((problem, remedy)) = Config::key_sharing_problem(target)
    {
        events::keys_not_shared(view.id(), &problem, &remedy);
    }
    // A force reports the differences that remain when it has finished.
    if let Some(differences) = known.mismatch(view).filter(|_| !known.is_for_force) {
        events::mismatch(view.id(), &differences);
    }
    if config.router.init == Init::Never {
        return;
    }
    // D12: empty servers cannot supply the prefix.
    if prefix != Some(&encode_key_prefix(&config.router.key_prefix)) {
        events::adopted_key_prefix(view.id(), view.topology().key_prefix().unwrap_or_default());
    }
    // A file's `max_ttl` is reported as a mismatch.
    let (own, served) = (known.configured.max_ttl(), view.topology().max_ttl());
    if waits_after_loss(view) && config.only_seeds && own < served {
        events::short_max_ttl(view.id(), served, own);
    }
    // D12: if the listed servers restart empty while no router runs, this process would recreate
    // the cluster without the others.
    let is_listed = |node: &&Node| {
        let mut seeds = seeds.servers.iter();
        seeds.any(|seed| *seed.name == node.name || seed.address == node.address)
    };
    let nodes = &view.topology().nodes;
    let unlisted: Vec<&str> = (nodes.iter().filter(|node| !is_listed(node)))
        .map(|node| node.name.as_str())
        .collect();
    // A URL that does not answer may lead to any of the nodes.
    let is_short = seeds.servers.len() < nodes.len() + seeds.retired(view);
    if !unlisted.is_empty() && is_short && !known.is_for_force {
        events::partial_node_list(view.id(), &unlisted.join(", "));
    }
}
