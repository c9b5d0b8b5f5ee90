//! An example value for every setting, used in error messages.

use std::time::Duration;

use serde_json::{Map, Value};

use crate::config::origin::Origin;
use crate::config::{
    Config, NodeConfig, OnDataLoss, Password, RetainConfig, RingConfig, RouterConfig, TlsConfig,
};
use crate::proto::membership::topology::{Override, PermitLimit};

/// A section of the file.
pub(super) struct Section {
    pub(super) name: String,
    /// Whether the section may be repeated.
    pub(super) is_list: bool,
    /// An example value for each setting, by name. Strings, numbers and booleans have the same
    /// syntax in JSON and TOML.
    pub(super) settings: Map<String, Value>,
}

impl Section {
    /// Returns the section's header line.
    pub(super) fn header(&self) -> String {
        if self.is_list {
            format!("[[{}]]", self.name)
        } else {
            format!("[{}]", self.name)
        }
    }
}

pub(super) fn sections() -> Vec<Section> {
    let Ok(Value::Object(sections)) = serde_json::to_value(sample()) else {
        return Vec::new();
    };
    let section = |(name, value)| {
        let (is_list, one) = match value {
            Value::Array(mut all) => (true, all.pop()),
            one => (false, Some(one)),
        };
        let Some(Value::Object(settings)) = one else {
            return None;
        };
        Some(Section {
            name,
            is_list,
            settings,
        })
    };
    sections.into_iter().filter_map(section).collect()
}

fn sample() -> Config {
    Config {
        router: RouterConfig::default()
            .max_hold(Duration::from_secs(3600))
            .node_timeout(Duration::from_millis(500))
            .on_data_loss(OnDataLoss::Continue)
            .failover(true)
            .manual_promotion(true)
            .label("web-1"),
        ring: RingConfig::default(),
        nodes: vec![
            NodeConfig::new("a", "redis://127.0.0.1:6379")
                .username("ringlock")
                .password(Password::file("/run/secrets/redis"))
                .zone("eu-1")
                .host("rack7")
                .anchor("z"),
        ],
        overrides: vec![Override {
            prefix: "billing/".into(),
            replicas: 3,
        }],
        permits: vec![PermitLimit {
            prefix: "api/".into(),
            permits: 20,
        }],
        retain: vec![RetainConfig::new("orders/", Duration::from_secs(5))],
        tls: TlsConfig::default()
            .ca("/etc/redis/ca.pem")
            .certificate("/etc/redis/client.pem")
            .key("/etc/redis/client.key")
            .name("redis.example"),
        only_seeds: false,
        min_replicas: 0,
        url_settings: None,
        force_on_data_loss: None,
        origin: Origin::default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_setting_has_an_example() {
        let sections = sections();
        assert_eq!(sections.len(), 7);
        for section in sections {
            let text = format!("{}\nnone = 1", section.header());
            // The error message lists all known settings.
            let error = toml::from_str::<Config>(&text).unwrap_err().to_string();
            let (_, known) = error.split_once("expected ").unwrap();
            let known = known.split('`').skip(1).step_by(2);
            for name in known.filter(|name| *name != "hand_overs") {
                assert!(section.settings.contains_key(name), "{text}: {name}");
            }
        }
    }
}
