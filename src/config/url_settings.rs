//! The `[router]` settings in the queries of URLs that stand in for a configuration.

use std::collections::BTreeMap;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use serde_json::Value;

use crate::config::{Config, OnDataLoss, RouterConfig, expand_variables, parse_duration};
use crate::proto::membership::cluster_name::encode_key_prefix;
use crate::proto::membership::topology::Topology;

/// The one setting whose mistakes neither stop a process nor reach the terminal. Only a read lock depends on
/// it, and that fails with the remedy.
const SHARED_LEASES: &str = "shared_leases";

/// The settings that a URL can have, besides the [`TIMES`].
const SETTINGS: [&str; 7] = [
    "init",
    "replicas",
    "failover",
    "manual_promotion",
    "key_prefix",
    "on_data_loss",
    SHARED_LEASES,
];

/// The times that a URL can have. The range of each depends only on earlier ones.
const TIMES: [&str; 8] = [
    "max_ttl",
    "view_lease",
    "ttl",
    "wait",
    "max_hold",
    "retain",
    "node_timeout",
    "connect_timeout",
];

/// Other clients have parameters of these names, whose values are numbers without a unit.
const COMMON_NAMES: [&str; 3] = ["ttl", "wait", "connect_timeout"];

/// The settings that a list of URLs has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct UrlSettings {
    values: BTreeMap<String, Value>,
    /// Each setting that is not used, with the reason.
    ignored: Vec<(String, String)>,
}

/// What is wrong with a setting in the URLs.
pub(crate) struct UrlProblem {
    pub(crate) text: String,
    pub(crate) remedy: &'static str,
    /// Whether a process without a log prints it.
    pub(crate) is_notice: bool,
}

impl UrlProblem {
    fn new(setting: &str, text: String, remedy: &'static str) -> Self {
        Self {
            text,
            remedy,
            is_notice: setting != SHARED_LEASES,
        }
    }
}

impl UrlSettings {
    /// Adds the settings of `url`, and returns the URL without them. An error completes the sentence
    /// "its url …".
    pub(super) fn take_from(&mut self, url: &str) -> Result<String, String> {
        let rest = self.take_written(url)?;
        // Variables are normally expanded later, so that the configuration has none of their secrets.
        let expanded = expand_variables(&rest)?;
        let expanded_rest = self.take_written(&expanded)?;
        Ok(if expanded_rest == expanded {
            rest
        } else {
            expanded_rest
        })
    }

    fn take_written(&mut self, url: &str) -> Result<String, String> {
        let Some((address, query)) = url.split_once('?') else {
            return Ok(url.into());
        };
        let mut others = Vec::new();
        for field in query.split('&') {
            let (name, value) = field.split_once('=').unwrap_or((field, ""));
            let is_foreign = COMMON_NAMES.contains(&name) && value.parse::<f64>().is_ok();
            if (SETTINGS.contains(&name) || TIMES.contains(&name))
                && !is_foreign
                && !value.contains("${")
            {
                self.insert(name, value)?;
            } else {
                others.push(field);
            }
        }
        Ok(match others[..] {
            [] => address.into(),
            _ => format!("{address}?{}", others.join("&")),
        })
    }

    fn insert(&mut self, name: &str, encoded: &str) -> Result<(), String> {
        // The text may be the end of a password that has a `?`, so it is not shown.
        if encoded.contains(['@', '#', '?']) {
            return Err(format!(
                "has an @, # or ? after {name}: separate parameters with &, and percent-encode these characters in a value or password"
            ));
        }
        let invalid = |problem| format!("has an invalid {name}: {problem}");
        let text = percent_decode_str(encoded.trim_matches(['"', '\'']))
            .decode_utf8()
            .map_err(|error| invalid(error.to_string()))?;
        let value = match (name, text.parse::<u64>(), text.parse::<bool>()) {
            ("replicas", Ok(number), _) => Value::from(number),
            ("failover" | "manual_promotion" | SHARED_LEASES, _, Ok(is_on)) => Value::from(is_on),
            _ => Value::from(text),
        };
        let parsed = |value| parse(&BTreeMap::from([(name.into(), value)]));
        let own = parsed(value.clone());
        if let Err(problem) = &own
            && !may_be_invalid(name)
        {
            return Err(invalid(problem.clone()));
        }
        if self
            .values
            .insert(name.into(), value)
            .is_some_and(|before| parsed(before) != own)
            && name != SHARED_LEASES
        {
            return Err(format!(
                "contradicts an earlier {name}: it is one setting for the whole list"
            ));
        }
        Ok(())
    }

    /// Stores the settings in `config`.
    pub(super) fn apply_to(mut self, config: &mut Config) {
        let mut given = std::mem::take(&mut self.values);
        for (name, value) in SETTINGS
            .iter()
            .chain(&TIMES)
            .filter_map(|it| given.remove_entry(*it))
        {
            self.values.insert(name.clone(), value);
            let checked = parse(&self.values).and_then(|router| {
                let candidate = config.clone().router(router);
                match candidate.check_settings() {
                    Err(error) if TIMES.contains(&&*name) => Err(format!("{error:#}")),
                    _ => Ok(candidate),
                }
            });
            match checked {
                Ok(candidate) => *config = candidate,
                Err(problem) => {
                    self.values.remove(&name);
                    self.ignored.push((name, problem));
                }
            }
        }
        config.url_settings = Some(self);
    }

    /// Records a `max_ttl` from code, so that it gets the same warning if the cluster overrides it.
    pub(crate) fn set_max_ttl(&mut self, max_ttl: Duration) {
        self.values.insert(
            "max_ttl".into(),
            humantime::format_duration(max_ttl).to_string().into(),
        );
    }

    pub(super) fn text(&self, name: &str) -> Option<&str> {
        self.values.get(name)?.as_str()
    }

    pub(super) fn replicas(&self) -> Option<usize> {
        self.values.get("replicas")?.as_u64()?.try_into().ok()
    }
}

/// Returns true if an invalid value of the setting only causes a warning. URLs with one work with earlier
/// releases, and the defaults are safe.
fn may_be_invalid(name: &str) -> bool {
    TIMES.contains(&name) || name == SHARED_LEASES
}

/// Parses settings like the `[router]` section of a file.
fn parse(values: &BTreeMap<String, Value>) -> Result<RouterConfig, String> {
    let section = values.clone().into_iter().collect();
    let mut router: RouterConfig =
        serde_json::from_value(section).map_err(|error| error.to_string())?;
    if !values.contains_key("ttl") {
        router.ttl = router.ttl.min(router.max_ttl);
    }
    Ok(router)
}

/// Returns true if an ignored parameter of this name was probably meant as a setting of ringlock.
#[cfg(feature = "redis")]
pub(crate) fn resembles_setting(name: &str) -> bool {
    let plain = |name: &str| name.replace(['_', '-'], "").to_ascii_lowercase();
    let own = SETTINGS
        .iter()
        .chain(&TIMES)
        .filter(|it| !COMMON_NAMES.contains(it) && **it != SHARED_LEASES);
    own.chain(&["prefix"]).any(|it| plain(it) == plain(name))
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
    /// Returns what is wrong with the settings in the URLs for the `served` topology, with remedies.
    pub fn url_setting_problems(&self, served: &Topology) -> Vec<(String, &'static str)> {
        let problems = self.url_problems(served).into_iter();
        problems.map(|it| (it.text, it.remedy)).collect()
    }

    pub(crate) fn url_problems(&self, served: &Topology) -> Vec<UrlProblem> {
        const REMEDY: &str = "correct the setting, or change the cluster with `ringlock plan`";
        let Some(settings) = &self.url_settings else {
            return Vec::new();
        };
        let time = |name| Some(format!("{:?}", parse_duration(settings.text(name)?).ok()?));
        let prefix = settings
            .text("key_prefix")
            .filter(|_| self.adopts_key_prefix())
            .map(|it| format!("\"{}\"", encode_key_prefix(it)));
        let default = RouterConfig::default().key_prefix;
        let served_prefix = format!("\"{}\"", served.key_prefix().unwrap_or(&default));
        let replicas = settings.replicas().map(|it| it.to_string());
        let failover = settings.values.get("failover").map(Value::to_string);
        // A cluster that allows more than the URL asks for is no problem.
        let shared = settings.values.get(SHARED_LEASES).filter(|it| **it == true);
        let pairs = [
            (
                SHARED_LEASES,
                shared.map(Value::to_string),
                served.shared_leases.to_string(),
                "call Router::ensure_shared_leases, or use `ringlock plan shared-leases on`",
            ),
            ("failover", failover, served.failover().to_string(), REMEDY),
            ("key_prefix", prefix, served_prefix, Self::KEY_PREFIX_REMEDY),
            ("replicas", replicas, served.replicas.to_string(), REMEDY),
            (
                "max_ttl",
                time("max_ttl"),
                format!("{:?}", served.max_ttl()),
                REMEDY,
            ),
            (
                "view_lease",
                time("view_lease"),
                format!("{:?}", served.view_lease()),
                REMEDY,
            ),
        ];
        let overridden = pairs.into_iter().filter_map(|(name, own, served, remedy)| {
            let own = own.filter(|own| *own != served)?;
            let mut problem =
                format!("{name} is set to {own}, but the cluster's value {served} applies");
            if name == "key_prefix" {
                problem += &format!(", so clients that lock under {own} are not excluded");
            }
            Some(UrlProblem::new(name, problem, remedy))
        });
        let invalid = settings.ignored.iter().map(|(name, reason)| {
            let problem = format!("the URL's {name} is ignored ({reason})");
            UrlProblem::new(name, problem, "correct or remove it")
        });
        let skips_wait = settings.text("init").is_some() && self.router.init == crate::Init::Now;
        let skips_wait = skips_wait.then(|| {
            let problem =
                "with init=now, a key can have two holders after a server has restarted empty";
            let remedy = "remove it from the URL, now that the cluster exists";
            UrlProblem::new("init", problem.into(), remedy)
        });
        overridden.chain(invalid).chain(skips_wait).collect()
    }

    /// Returns `topology` with the settings that the URLs have.
    pub fn with_url_settings(&self, mut topology: Topology) -> Topology {
        let Some(UrlSettings { values, .. }) = &self.url_settings else {
            return topology;
        };
        // `self.router` may have adopted the cluster's values since the URLs were read.
        let router = parse(values).unwrap_or_else(|_| self.router.clone());
        let own = self.clone().router(router).layout();
        for name in values.keys() {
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
    fn a_prefix_may_be_empty_quoted_numeric_or_a_variable() {
        for (written, prefix) in [
            ("", ""),
            ("\"\"&init=wait", ""),
            ("'a:'", "a:"),
            ("7", "7"),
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
        let url = "redis://a?namespace=app&connect_timeout=0.5&ttl=300&pool_size=4";
        let config = url.into_config().unwrap();
        assert_eq!(config.router, RouterConfig::default());
        assert_eq!(config.nodes[0].url, url);
    }

    #[test]
    fn a_list_may_mix_schemes_despite_a_redundant_tls_parameter() {
        "redis://a,rediss://b?ssl=true".into_config().unwrap();
    }

    #[test]
    fn an_invalid_time_or_shared_leases_is_ignored_with_a_warning() {
        for query in [
            "ttl=60s",
            "max_ttl=600",
            "node_timeout=10s",
            "wait=true",
            "shared_leases=yes",
        ] {
            let config = format!("redis://a?{query}").into_config().unwrap();
            assert_eq!(config.router, RouterConfig::default());
            assert_eq!(config.url_setting_problems(&config.layout()).len(), 1);
        }
    }

    #[test]
    fn a_bad_setting_is_named() {
        for (list, problem) in [
            ("redis://a?on_data_loss=true", "`wait` or `continue`"),
            ("redis://a?on_data_loss", "`wait` or `continue`"),
            (
                "redis://a?on-data-loss=continue",
                "on-data-loss: write on_data_loss",
            ),
            (
                "redis://a?init=wait,redis://b?init=never",
                "contradicts an earlier init",
            ),
            ("redis://a,redis://b?ssl=true", "TLS"),
            ("redis://a?db=3", "/3"),
            ("redis://a?replicas=three", "invalid replicas"),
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
