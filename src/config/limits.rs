//! Limits on the size of a configuration. Stored views have none, so that every cluster still opens.

use crate::config::{Config, ConfigError};
use crate::proto::membership::topology::Topology;

/// Parsing takes about 70 times this much memory.
pub(super) const MAX_FILE_SIZE: u64 = 2 << 20;

/// Every router connects to every node.
const NODES: (usize, &str) = (4_096, "must be at most 4096: use several clusters");

/// Every call searches these lists.
const PREFIXES: (usize, &str) = (
    10_000,
    "must be at most 10000: let one prefix cover many keys",
);

fn check(
    setting: &'static str,
    count: usize,
    (max, remedy): (usize, &'static str),
) -> Result<(), ConfigError> {
    if count <= max {
        return Ok(());
    }
    Err(ConfigError::Setting {
        setting,
        value: count.to_string(),
        remedy,
    })
}

fn check_counts([nodes, overrides, permits]: [usize; 3]) -> Result<(), ConfigError> {
    check("the number of nodes", nodes, NODES)?;
    check("the number of overrides", overrides, PREFIXES)?;
    check("the number of permit limits", permits, PREFIXES)
}

pub(super) fn check_config(config: &Config) -> Result<(), ConfigError> {
    // The CLI completes a list of URLs with the cluster's own prefixes.
    let own = |count| if config.only_seeds { 0 } else { count };
    check("the number of retain rules", config.retain.len(), PREFIXES)?;
    check_counts([
        config.nodes.len(),
        own(config.overrides.len()),
        own(config.permits.len()),
    ])
}

/// Fails if a change makes a list grow beyond what a configuration can have.
pub(crate) fn check_growth(from: &Topology, to: &Topology) -> Result<(), ConfigError> {
    let [from, to] = [from, to].map(|it| [it.nodes.len(), it.overrides.len(), it.permits.len()]);
    check_counts(std::array::from_fn(|list| {
        if to[list] > from[list] { to[list] } else { 0 }
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(section: &str, count: usize) -> Result<Config, ConfigError> {
        (0..count)
            .map(|it| section.replace('#', &it.to_string()))
            .collect::<String>()
            .parse()
    }

    #[test]
    fn each_list_is_limited() {
        for (section, max) in [
            ("[[node]]\nname = '#'\nurl = 'memory://'\n", NODES.0),
            ("[[override]]\nprefix = '#/'\nreplicas = 1\n", PREFIXES.0),
            ("[[permits]]\nprefix = '#/'\npermits = 1\n", PREFIXES.0),
            ("[[retain]]\nprefix = '#/'\ntime = '1s'\n", PREFIXES.0),
        ] {
            parse(section, max).unwrap();
            let error = parse(section, max + 1).unwrap_err().to_string();
            assert!(error.contains(&format!("at most {max}")), "{error}");
        }
    }

    #[test]
    fn a_long_text_is_not_parsed() {
        let error = "["
            .repeat(3 << 20)
            .parse::<Config>()
            .unwrap_err()
            .to_string();
        assert!(error.contains("2 MiB"), "{error}");
    }

    #[test]
    fn a_cluster_beyond_a_limit_can_only_shrink() {
        let with = |count| {
            (0..count)
                .fold(Config::default(), |config, it| {
                    config.permits(format!("{it}/"), 1)
                })
                .layout()
        };
        let (large, larger) = (with(PREFIXES.0 + 1), with(PREFIXES.0 + 2));
        assert!(check_growth(&larger, &large).is_ok() && check_growth(&large, &larger).is_err());
    }
}
