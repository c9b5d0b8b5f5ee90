//! Selects a command's key prefix, by the rule that a router uses when it connects.

use ringlock::{Config, ConfigError, RouterConfig};
use ringlock_proto::membership::decision::check_key_prefix;
use ringlock_proto::membership::topology::Topology;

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

/// Refuses a prefix that is not the cluster's, with which a command would report held keys as free.
pub(crate) fn check(config: &Config, served: &Topology) -> Result<(), ConfigError> {
    let own = Topology::new(Vec::new()).with_key_prefix(&adopted(config, served).router.key_prefix);
    Ok(check_key_prefix(&own, served)?)
}
