//! Selects a command's key prefix, by the rule that a router uses when it connects.

use ringlock::proto::membership::cluster_name::encode_key_prefix;
use ringlock::proto::membership::topology::Topology;
use ringlock::{Config, RouterConfig};

use crate::output::{Exit, Failure, printable};

/// Returns `config` with the cluster's key prefix, if `config` adopts it and it is stored whole.
pub(crate) fn adopted(config: &Config, served: &Topology) -> Config {
    let mut config = config.clone();
    let prefix = match served.key_prefix() {
        Some(_) => served.decoded_key_prefix(),
        None => Some(RouterConfig::default().key_prefix),
    };
    if let Some(prefix) = prefix.filter(|_| config.adopts_key_prefix()) {
        config.router.key_prefix = prefix;
    }
    config
}

/// Describes the risk if `config` locks under another key prefix than the cluster's (D17).
pub(crate) fn conflict(config: &Config, served: &Topology) -> Option<String> {
    let own = encode_key_prefix(&adopted(config, served).router.key_prefix);
    let recorded = served.key_prefix().filter(|&recorded| recorded != own)?;
    let recorded = printable(recorded.as_bytes());
    Some(format!(
        "router.key_prefix is \"{recorded}\" in the cluster, but \"{own}\" here; processes with different prefixes do not exclude each other"
    ))
}

/// Refuses the default prefix where the cluster has one that cannot be [`adopted`]: the command
/// would report held keys as free.
pub(super) fn check(config: &Config, served: &Topology) -> Result<(), Failure> {
    if !config.adopts_key_prefix() {
        return Ok(());
    }
    let Some(message) = conflict(config, served) else {
        return Ok(());
    };
    let next = "the cluster stores only the start of a long prefix: set key_prefix in a file";
    Err(Failure::new(Exit::Failed, message).next(next))
}
