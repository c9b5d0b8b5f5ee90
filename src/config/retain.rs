//! The settings for lease retention: how long a process keeps a released lease for reuse.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::config::{Config, ConfigError, duration};
use crate::proto::lease::Key;

/// The lease retention time for a key prefix, overriding
/// [`RouterConfig::retain`](crate::RouterConfig::retain).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RetainConfig {
    /// The key prefix. The longest matching prefix applies.
    pub prefix: String,
    /// How long the process may keep a released lease for reuse. `0s` disables retention.
    #[serde(with = "duration")]
    pub time: Duration,
}

impl RetainConfig {
    /// Creates a rule for the keys that start with `prefix`.
    pub fn new(prefix: impl Into<String>, time: Duration) -> Self {
        let prefix = prefix.into();
        Self { prefix, time }
    }
}

/// The validated rules that map a key to its retention time.
#[derive(Clone, Debug, Default)]
pub(crate) struct RetainRules {
    by_default: Duration,
    /// Sorted by prefix length, longest first.
    by_prefix: Vec<RetainConfig>,
}

impl RetainRules {
    /// Builds the rules from `config`.
    ///
    /// # Errors
    /// Fails if a retention time plus the default TTL exceeds `max_ttl`.
    pub(crate) fn from_config(config: &Config) -> Result<Self, ConfigError> {
        let router = &config.router;
        let max = router.max_ttl.saturating_sub(router.ttl);
        let times = config.retain.iter().map(|rule| ("retain.time", rule.time));
        for (setting, time) in times.chain([("router.retain", router.retain)]) {
            if time > max {
                return Err(ConfigError::Setting {
                    setting,
                    value: format!("{time:?}"),
                    remedy: "must leave room for router.ttl within router.max_ttl: shorten either, or raise max_ttl for the whole cluster",
                });
            }
        }
        let mut by_prefix = config.retain.clone();
        by_prefix.sort_by_key(|rule| std::cmp::Reverse(rule.prefix.len()));
        Ok(Self {
            by_default: router.retain,
            by_prefix,
        })
    }

    pub(crate) fn time(&self, key: &Key) -> Duration {
        let is_of = |rule: &&RetainConfig| key.as_bytes().starts_with(rule.prefix.as_bytes());
        let rule = self.by_prefix.iter().find(is_of);
        rule.map_or(self.by_default, |rule| rule.time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_prefix_decides() {
        let config: Config = r#"
            [router]
            retain = "2s"
            [[retain]]
            prefix = "a/"
            time = "3s"
            [[retain]]
            prefix = "a/b/"
            time = "0s"
        "#
        .parse()
        .unwrap();
        let rules = RetainRules::from_config(&config).unwrap();
        for (key, seconds) in [("a/b/c", 0), ("a/c", 3), ("a", 2), ("b/", 2)] {
            let time = rules.time(&Key::new(key).unwrap());
            assert_eq!(time, Duration::from_secs(seconds), "{key}");
        }
    }
}
