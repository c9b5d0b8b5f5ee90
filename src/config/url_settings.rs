//! The `[router]` settings in the queries of URLs that stand in for a configuration.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use serde_json::Value;

use crate::config::{Config, OnDataLoss, RouterConfig, Stated, expand_variables, query};
use crate::proto::membership::topology::Topology;

const SHARED_LEASES: &str = "shared_leases";

/// The one setting of a URL that is about its own server.
const DURABLE: &str = "durable";

/// The settings that a URL can have.
const SETTINGS: [&str; 16] = [
    "init",
    "replicas",
    "failover",
    "manual_promotion",
    "key_prefix",
    "on_data_loss",
    SHARED_LEASES,
    "max_ttl",
    "view_lease",
    "ttl",
    "wait",
    "max_hold",
    "retain",
    "node_timeout",
    "connect_timeout",
    DURABLE,
];

/// Other clients have parameters of these names, whose values are numbers without a unit.
fn is_foreign(name: &str, value: &str) -> bool {
    ["ttl", "wait", "connect_timeout"].contains(&name) && value.parse::<f64>().is_ok()
}

/// The settings that a list of URLs has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct UrlSettings {
    values: BTreeMap<String, Value>,
}

impl UrlSettings {
    /// Adds the settings of `url`. Returns the URL without them, and whether its server is durable. An
    /// error completes the sentence "its url …".
    pub(super) fn take_from(&mut self, url: &str) -> Result<(String, bool), String> {
        let rest = self.take_written(url)?;
        // Variables are normally expanded later, so that the configuration has none of their secrets.
        let expanded = expand_variables(&rest)?;
        let expanded_rest = self.take_written(&expanded)?;
        let is_durable = self.values.remove(DURABLE).is_some_and(|it| it == true);
        let rest = if expanded_rest == expanded {
            rest
        } else {
            expanded_rest
        };
        Ok((rest, is_durable))
    }

    fn take_written(&mut self, url: &str) -> Result<String, String> {
        let (address, parameters) = query::split(url)?;
        let is_setting = |&(name, value): &(&str, &str)| {
            SETTINGS.contains(&name) && !is_foreign(name, value) && !value.contains("${")
        };
        let (settings, others): (Vec<_>, Vec<_>) = parameters.into_iter().partition(is_setting);
        if settings.is_empty() {
            return Ok(url.into());
        }
        for (name, value) in settings {
            self.insert(name, value)?;
        }
        let others = others.iter().map(|(name, value)| format!("{name}={value}"));
        Ok(match others.collect::<Vec<_>>().join("&") {
            query if query.is_empty() => address.into(),
            query => format!("{address}?{query}"),
        })
    }

    fn insert(&mut self, name: &str, encoded: &str) -> Result<(), String> {
        // The text may be the end of a password that has a `?`, so it is not shown.
        if encoded.contains(['@', '#', '"', '\'']) {
            return Err(format!(
                "has an @, a # or a quote after {name}: write the value without quotes, and percent-encode these characters in a value or password"
            ));
        }
        let invalid = |problem| format!("has an invalid {name}: {problem}");
        let text = percent_decode_str(encoded).decode_utf8();
        let text = text.map_err(|error| invalid(error.to_string()))?;
        let value = match name {
            "replicas" => text
                .parse::<u64>()
                .map(Value::from)
                .map_err(|it| invalid(it.to_string()))?,
            "failover" | "manual_promotion" | SHARED_LEASES | DURABLE => text
                .parse::<bool>()
                .map(Value::from)
                .map_err(|it| invalid(it.to_string()))?,
            _ => Value::from(text),
        };
        let parsed = |value| parse([(name.into(), value)]);
        let before = self.values.insert(name.into(), value.clone());
        let is_same = match name {
            DURABLE => before.is_none_or(|it| it == value),
            _ => {
                let own = parsed(value).map_err(invalid)?;
                before.is_none_or(|it| parsed(it) == Ok(own))
            }
        };
        let problem = || format!("contradicts an earlier {name}: set it once");
        is_same.then_some(()).ok_or_else(problem)
    }

    /// Returns the settings, with defaults for the others.
    pub(super) fn router(&self) -> RouterConfig {
        // Each value was parsed when it was inserted.
        let mut router = parse(self.values.clone()).unwrap_or_default();
        if !self.values.contains_key("ttl") {
            router.ttl = router.ttl.min(router.max_ttl);
        }
        router.stated = Stated::new(|name| self.values.contains_key(name));
        router
    }

    /// Records a `max_ttl` from code, so that it gets the same warning if the cluster overrides it.
    pub(crate) fn set_max_ttl(&mut self, max_ttl: Duration) {
        self.values.insert(
            "max_ttl".into(),
            humantime::format_duration(max_ttl).to_string().into(),
        );
    }

    pub(super) fn replicas(&self) -> Option<usize> {
        self.values.get("replicas")?.as_u64()?.try_into().ok()
    }
}

/// Parses settings like the `[router]` section of a file.
fn parse(values: impl IntoIterator<Item = (String, Value)>) -> Result<RouterConfig, String> {
    let section = Value::Object(values.into_iter().collect());
    serde_json::from_value(section).map_err(|error| error.to_string())
}

/// Returns what to do instead, if a parameter was probably meant to be a setting.
#[cfg(feature = "redis")]
pub(super) fn advice_for_setting(name: &str, value: &str) -> Option<String> {
    const NOT_IN_URLS: [&str; 4] = ["namespace", "label", "on_mismatch", "max_local_handoffs"];
    let plain = |name: &str| name.replace(['_', '-'], "").to_ascii_lowercase();
    let name = plain(name.rsplit(';').next()?);
    let is_meant = |it: &&str| {
        let typos = strsim::damerau_levenshtein(&plain(it), &name);
        typos <= 1 + usize::from(it.len() > 10) && !is_foreign(it, value)
    };
    if let Some(setting) = NOT_IN_URLS.into_iter().find(is_meant) {
        return Some(format!(
            "set {setting} in a file or with the builder, because a URL cannot carry it"
        ));
    }
    let setting = SETTINGS.into_iter().find(is_meant)?;
    Some(format!(
        "in a list of URLs, write {setting}, and with a file or the builder, set it there"
    ))
}

/// Returns `topology` with the value that `source` has for the URL setting `name`, if a cluster stores it.
fn copy_setting(name: &str, source: &Topology, mut topology: Topology) -> Topology {
    match name {
        "replicas" => topology.replicas = source.replicas,
        "failover" => topology = topology.with_failover(source.failover()),
        SHARED_LEASES => topology.shared_leases |= source.shared_leases,
        "max_ttl" => topology.max_ttl_ms = source.max_ttl_ms,
        "view_lease" => topology.view_lease_ms = source.view_lease_ms,
        "on_data_loss" => topology = topology.with_on_data_loss(source.on_data_loss()),
        _ => {}
    }
    topology
}

#[doc(hidden)]
impl Config {
    /// Returns the settings in the URLs that the `served` topology overrides or outdates, with remedies.
    pub fn url_setting_problems(&self, served: &Topology) -> Vec<(String, &'static str)> {
        const REMEDY: &str = "correct the setting, or change the cluster with `ringlock plan`";
        let Some(settings) = &self.url_settings else {
            return Vec::new();
        };
        let has = |name: &str| settings.values.contains_key(name);
        let own = settings.router();
        let pairs: [(&str, &dyn Debug, &dyn Debug); 4] = [
            ("failover", &own.failover, &served.failover()),
            // More replicas than the cluster has are refused.
            (
                "replicas",
                &own.replicas.min(served.replicas),
                &served.replicas,
            ),
            ("max_ttl", &own.max_ttl, &served.max_ttl()),
            ("view_lease", &own.view_lease, &served.view_lease()),
        ];
        let overridden = pairs.into_iter().filter_map(|(name, own, served)| {
            let (own, served) = (format!("{own:?}"), format!("{served:?}"));
            let problem =
                format!("{name} is set to {own}, but the cluster's value {served} applies");
            (has(name) && own != served).then_some((problem, REMEDY))
        });
        let skips_wait = (has("init") && self.router.init == crate::Init::Now).then(|| {
            let problem =
                "with init=now, a key can have two holders after a server has restarted empty";
            (
                problem.into(),
                "remove it from the URL, now that the cluster exists",
            )
        });
        overridden.chain(skips_wait).collect()
    }

    /// Returns `topology` with the settings that the URLs have.
    pub fn with_url_settings(&self, mut topology: Topology) -> Topology {
        let Some(settings) = &self.url_settings else {
            return topology;
        };
        // `self.router` may have adopted the cluster's values since the URLs were read.
        let own = self.clone().router(settings.router()).layout();
        for name in settings.values.keys() {
            topology = copy_setting(name, &own, topology);
        }
        topology
    }

    /// Like [`Self::with_url_settings`]. A setting that differs `after` a change, and that the URLs lack,
    /// has its default.
    pub fn with_url_settings_or_defaults(&self, before: Topology, after: &Topology) -> Topology {
        let (defaults, mut topology) = (Self::default().layout(), before);
        for name in [
            "replicas",
            "failover",
            "max_ttl",
            "view_lease",
            "on_data_loss",
        ] {
            if copy_setting(name, after, topology.clone()) != topology {
                topology = copy_setting(name, &defaults, topology);
            }
        }
        self.with_url_settings(topology)
    }

    /// Returns how to avoid all waits on throwaway servers, in the terms of this configuration's source.
    pub fn throwaway_advice(&self) -> String {
        if self.router.on_data_loss == OnDataLoss::Continue {
            return "An earlier start without on_data_loss=continue has stored this wait: in development or CI, use another database".into();
        }
        let setting = match self.url_settings {
            Some(_) => "the URL parameter on_data_loss=continue",
            None if self.origin.file().is_some() => "on_data_loss = \"continue\" under [router]",
            None => "RouterBuilder::on_data_loss(OnDataLoss::Continue)",
        };
        format!("To avoid such waits in development or CI, use an empty database with {setting}")
    }
}

#[cfg(all(test, feature = "tls"))]
mod tests {
    use crate::config::{Config, IntoConfig, RouterConfig};

    #[test]
    fn settings_mean_the_same_as_in_a_file() {
        let list = "redis://a/1?init=never&replicas=3&key_prefix=a%26b:&ttl=1m&max_ttl=2m&view_lease=3s,\
            unix:///s?wait=0s&db=2&max_hold=2h&retain=1s&node_timeout=80ms,\
            redis://c?connect_timeout=9s&ttl=60s&on_data_loss=continue&shared_leases=true";
        let file = "[router]\ninit='never'\nreplicas=3\nkey_prefix='a&b:'\nttl='1m'\nmax_ttl='2m'\n\
            view_lease='3s'\nwait='0s'\nmax_hold='2h'\nretain='1s'\nnode_timeout='80ms'\n\
            connect_timeout='9s'\non_data_loss='continue'\nshared_leases=true";
        let config = list.into_config().unwrap();
        assert_eq!(config.router, file.parse::<Config>().unwrap().router);
        let urls: Vec<&str> = config.nodes.iter().map(|node| &*node.url).collect();
        assert_eq!(urls, ["redis://a/1", "unix:///s?db=2", "redis://c"]);
    }

    #[test]
    fn a_prefix_may_be_any_text_or_a_variable() {
        for (written, prefix) in [
            ("", ""),
            ("&init=wait", ""),
            ("7", "7"),
            ("my app,a:", "my app,a:"),
            ("lock://", "lock://"),
            ("${CARGO_PKG_NAME}/", "ringlock/"),
        ] {
            let config = format!("redis://a?key_prefix={written}")
                .into_config()
                .unwrap();
            assert_eq!(config.router.key_prefix, prefix);
        }
    }

    #[test]
    fn the_parameters_of_other_clients_are_left_alone() {
        let url = "redis://a?client_name=app&connect_timeout=0.5&ttl=300&pool_size=4";
        let config = url.into_config().unwrap();
        assert_eq!(config.router, RouterConfig::default());
        assert_eq!(config.nodes[0].url, url);
    }

    #[test]
    fn a_list_may_mix_schemes_despite_a_redundant_tls_parameter() {
        "redis://a,rediss://b?ssl=true".into_config().unwrap();
    }

    #[test]
    fn a_time_out_of_range_is_refused_as_in_a_file() {
        for query in ["ttl=60s", "node_timeout=10s"] {
            let config = format!("redis://a?{query}").into_config().unwrap();
            assert!(config.check().is_err(), "{query}");
        }
    }

    #[test]
    fn durable_applies_to_the_server_of_its_url() {
        let list = "redis://a,redis://b?durable=true,redis://c,redis://d?durable=false";
        let nodes = list.into_config().unwrap().nodes;
        let durable: Vec<_> = nodes.iter().map(|it| it.durable).collect();
        assert_eq!(durable, [false, true, false, false]);
    }

    #[test]
    fn a_bad_setting_is_named() {
        for (list, problem) in [
            ("redis://a?on_data_loss=true", "`wait` or `continue`"),
            ("redis://a?on_data_loss", "`wait` or `continue`"),
            (
                "redis://a?on-data-loss=continue",
                "in a list of URLs, write on_data_loss",
            ),
            (
                "redis://a?init=wait,redis://b?init=never",
                "contradicts an earlier init",
            ),
            ("redis://a,redis://b?ssl=true", "TLS"),
            ("redis://a?db=3", "/3"),
            ("redis://a?pool=4;redis://b", "URLs with commas"),
            ("redis://a?pool=4,ssl=true", "parameters with &"),
            ("redis://a?key_prefix=a:;redis://b", "URLs with commas"),
            ("redis://a&init=never", "begin with ?"),
            ("redis://a?replicas=three", "invalid replicas"),
            ("redis://a?max_ttl=600", "invalid max_ttl"),
            ("redis://a?wait=true", "invalid wait"),
            ("redis://a?shared_leases=yes", "`true` or `false`"),
            ("redis://a?durable=1", "`true` or `false`"),
            ("redis://a?key_prefix=\"\"", "without quotes"),
            (
                "redis://a?key_prefix=?replicas=3",
                "separate parameters with &",
            ),
            ("redis://:x?ttl=s3cret@a", "percent-encode"),
        ] {
            let error = list.into_config().unwrap_err().to_string();
            assert!(
                error.contains(problem) && !error.contains("s3cret"),
                "{error}"
            );
        }
    }
}
