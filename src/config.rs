//! Router configuration, loaded from a TOML file or built in code.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use ringlock_ring::{DEFAULT_VNODES, Format};
use serde::{Deserialize, Serialize, Serializer};

use self::origin::Origin;
use self::retain::RetainRules;
use self::url_settings::UrlSettings;
use crate::proto::confusables::trimmed;
use crate::proto::lease::Ttl;
use crate::proto::membership::cluster_name::DEFAULT_KEY_PREFIX;
use crate::proto::membership::identity::names_redis_cluster;
use crate::proto::membership::topology::{MAX_DURATION, Node, Override, PermitLimit, Topology};
use crate::proto::membership::view::View;
use crate::proto::operation::passing::DEFAULT_WAIT;

mod addresses;
pub(crate) mod credentials;
mod duration;
pub(crate) mod environment;
mod error;
mod file;
pub(crate) mod limits;
mod node;
#[cfg(feature = "redis")]
pub(crate) mod node_url;
pub(crate) mod origin;
mod password;
mod query;
pub(crate) mod retain;
pub(crate) mod source_text;
pub(crate) mod text_file;
pub(crate) mod timeouts;
pub(crate) mod topology_diff;
pub(crate) mod url_settings;

pub use self::addresses::IntoConfig;
pub use self::duration::parse_duration;
pub(crate) use self::environment::expand_variables;
pub use self::error::ConfigError;
pub use self::node::NodeConfig;
pub use self::password::Password;
pub use self::retain::RetainConfig;
#[doc(inline)]
pub use crate::proto::membership::data_loss::OnDataLoss;

/// All settings of a router.
///
/// A `Config` serializes to the format that it is parsed from, with passwords redacted: a password
/// in a URL or from code becomes `***`. Environment variable names and the `password_file` path are
/// kept. A configuration parsed from redacted output therefore fails to authenticate.
///
/// ```
/// let config: ringlock::Config = r#"
///     [router]
///     replicas = 1
///     ttl = "10s"
///
///     [[node]]
///     name = "a"
///     url = "redis://127.0.0.1:6379"
///
///     [[override]]
///     prefix = "billing/"
///     replicas = 1
/// "#.parse()?;
/// assert_eq!(config.nodes[0].name, "a");
/// # Ok::<(), ringlock::ConfigError>(())
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Config {
    /// The settings for locking and connecting.
    #[serde(default)]
    pub router: RouterConfig,
    /// The settings of the consistent-hash ring.
    #[serde(default)]
    pub ring: RingConfig,
    /// The nodes.
    #[serde(default, rename = "node")]
    pub nodes: Vec<NodeConfig>,
    /// Replica counts for specific key prefixes.
    #[serde(default, rename = "override")]
    pub overrides: Vec<Override>,
    /// The permit limits of semaphores, by key prefix. This is a cluster-wide setting. A router that
    /// finds a higher limit for the same or a shorter prefix keeps to its own.
    #[serde(default)]
    pub permits: Vec<PermitLimit>,
    /// Lease retention times for specific key prefixes.
    #[serde(default)]
    pub retain: Vec<RetainConfig>,
    /// Certificates for `rediss://` nodes.
    #[serde(default)]
    pub tls: TlsConfig,
    /// Whether `nodes` are only seed addresses, and any topology of their cluster is accepted.
    #[serde(skip)]
    pub(crate) only_seeds: bool,
    /// The settings in the URLs, if the configuration is a list of URLs.
    #[serde(skip)]
    pub(crate) url_settings: Option<UrlSettings>,
    /// Set by [`for_force`](Self::for_force) to the configured `on_data_loss`, which the force
    /// applies even if the router is then made to accept either setting.
    #[serde(skip)]
    pub(crate) force_on_data_loss: Option<OnDataLoss>,
    /// The file that the configuration was loaded from.
    #[serde(skip)]
    pub(crate) origin: Origin,
}

/// The settings for locking and connecting: the `[router]` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct RouterConfig {
    /// The number of nodes that store each lock: 1 for sharded mode, or an odd number from 3 to 9
    /// for quorum mode.
    pub replicas: usize,
    /// The default TTL of a lease.
    #[serde(with = "duration")]
    pub ttl: Duration,
    /// The maximum TTL of a lease. This is a cluster-wide setting, and a membership change waits
    /// this long for existing leases.
    #[serde(with = "duration")]
    pub max_ttl: Duration,
    /// How long a router may rely on its view of the membership after at least half of the nodes
    /// have confirmed it. This is a cluster-wide setting.
    #[serde(with = "duration")]
    pub view_lease: Duration,
    /// How long an acquire keeps retrying by default. `0s` means a single attempt.
    #[serde(with = "duration")]
    pub wait: Duration,
    /// The maximum time for which a lease is renewed. The default, [`Duration::MAX`], is no limit.
    #[serde(with = "duration", skip_serializing_if = "is_unlimited")]
    pub max_hold: Duration,
    /// How many times in a row this router's callers may acquire a key while other processes wait
    /// for it. A router that knows of a wait queue normally rejoins it after each release. The
    /// maximum is 16, and 0 is treated as 1.
    #[serde(alias = "hand_overs")]
    pub max_local_handoffs: u32,
    /// How long the process may keep a released lease, so that its next caller can reuse the lease
    /// without a round trip. `0s` disables retention. `retain + ttl` must not exceed `max_ttl`. See
    /// the guide's section on [retained leases](crate::guide::performance#retained-leases).
    #[serde(with = "duration")]
    pub retain: Duration,
    /// Whether shared (read) leases are enabled. This is a cluster-wide setting.
    pub shared_leases: bool,
    /// Whether the keys of a dead node move to its ring successors automatically. This cluster-wide
    /// setting needs three or more nodes. See the
    /// guide's section on [automatic failover](crate::guide::operations#automatic-failover).
    pub failover: bool,
    /// The operator's guarantee that no replica is promoted while its primary may still run. A primary
    /// then goes on granting locks when its replica falls silent. Set it in every process; see the
    /// guide's section on [promotion](crate::guide::deployment#replica-promotion).
    pub manual_promotion: bool,
    /// How long a node with pending lock requests may go without replying. Must be between 1 ms and
    /// half of `ttl`, and is also capped at half of each lease's own TTL. The default is 5% of the
    /// lease's TTL, clamped to between 50 ms and 1 s.
    ///
    /// A node that is still replying to other requests counts as busy. Callers with a `wait` keep
    /// waiting for a busy node, for up to half the TTL. A node that has lately been slow gets that
    /// delay on top of the timeout.
    #[serde(with = "duration::option", skip_serializing_if = "Option::is_none")]
    pub node_timeout: Option<Duration>,
    /// How long [`connect`](crate::Router::connect) waits for enough nodes to respond. This
    /// excludes the wait to initialize a cluster, and any time in which this process is stalled. A
    /// connection attempt to one node gets 90% of this timeout, and at least two seconds. A
    /// membership request gets a fifth of it, from one to three seconds.
    #[serde(with = "duration")]
    pub connect_timeout: Duration,
    /// The prefix added to each lock's Redis key. Use `""` to share locks with other Redlock
    /// clients.
    ///
    /// A cluster keeps the prefix that it was created with. A router that sets none adopts the
    /// cluster's, and one that sets another is refused. See the guide's section on
    /// [migration](crate::guide::migration).
    pub key_prefix: String,
    /// The prefix of the Redis keys that hold ringlock's internal state, followed by `!`. Clusters
    /// that share servers need different namespaces.
    pub namespace: String,
    /// Whether and how to initialize a cluster whose nodes have no ringlock state.
    pub init: Init,
    /// Whether a server that may have lost locks waits for them to expire, which is the default.
    /// A cluster keeps the setting that it was created with. A router with the other one is refused,
    /// unless it has `continue` and [`Init::Never`]. See the guide's section on [skipping the
    /// quarantine](crate::guide::guarantees#skipping-the-quarantine).
    pub on_data_loss: OnDataLoss,
    /// What to do if the cluster's topology differs from the one configured here.
    pub on_mismatch: OnMismatch,
    /// The label that other clients see for this holder; the default is `host:pid`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    #[serde(skip)]
    pub(crate) stated: Stated,
}

/// The settings that the user has stated, and which therefore count even if they equal the default.
/// All values compare equal, so that a configuration equals its serialized form.
#[derive(Clone, Copy, Debug, Default, Eq)]
pub(crate) struct Stated {
    replicas: bool,
    key_prefix: bool,
    wait: bool,
}

impl Stated {
    /// `has` tells whether the user has stated the setting with a given name.
    fn new(has: impl Fn(&str) -> bool) -> Self {
        Self {
            replicas: has("replicas"),
            key_prefix: has("key_prefix"),
            wait: has("wait"),
        }
    }
}

impl PartialEq for Stated {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Default for RouterConfig {
    fn default() -> Self {
        Self {
            replicas: 1,
            ttl: Duration::from_secs(10),
            max_ttl: Duration::from_secs(30),
            view_lease: Duration::from_secs(10),
            // Outlasts the entry of a crashed holder: 11 s, 13.75 s for a reader, or 14.3 s for `exec`.
            wait: DEFAULT_WAIT,
            max_hold: Duration::MAX,
            max_local_handoffs: MAX_LOCAL_HANDOFFS,
            retain: Duration::ZERO,
            shared_leases: false,
            failover: false,
            manual_promotion: false,
            node_timeout: None,
            connect_timeout: Duration::from_secs(5),
            key_prefix: DEFAULT_KEY_PREFIX.into(),
            namespace: "ringlock".into(),
            init: Init::default(),
            on_data_loss: OnDataLoss::default(),
            on_mismatch: OnMismatch::default(),
            label: None,
            stated: Stated::default(),
        }
    }
}

/// The upper limit of `max_local_handoffs`. More handoffs would gain little, and make other
/// processes wait longer.
const MAX_LOCAL_HANDOFFS: u32 = 16;

/// The minimum `max_hold`. A shorter lease would end before its caller could use it.
pub(crate) const MIN_HOLD: Duration = Duration::from_millis(10);

/// The shortest node timeout.
const MIN_NODE_TIMEOUT: Duration = Duration::from_millis(1);

impl RouterConfig {
    /// Sets the field `replicas`. Unlike an assignment, this also states a value of 1, as a cluster of several
    /// nodes with an empty `key_prefix` requires.
    #[must_use]
    pub fn replicas(mut self, replicas: usize) -> Self {
        (self.replicas, self.stated.replicas) = (replicas, true);
        self
    }

    /// Sets the field `key_prefix`.
    #[must_use]
    pub fn key_prefix(mut self, key_prefix: impl Into<String>) -> Self {
        (self.key_prefix, self.stated.key_prefix) = (key_prefix.into(), true);
        self
    }

    /// Returns true if `wait` is only the default, which `ringlock exec` may lengthen.
    #[doc(hidden)]
    pub fn has_default_wait(&self) -> bool {
        !self.stated.wait && self.wait == DEFAULT_WAIT
    }

    /// Returns the number of replicas, unless it is only the default.
    pub(crate) fn stated_replicas(&self) -> Option<usize> {
        (self.stated.replicas || self.replicas != 1).then_some(self.replicas)
    }

    /// Returns the prefix of ringlock's internal Redis keys.
    pub(crate) fn state_prefix(&self) -> String {
        format!("{}!", self.namespace)
    }

    /// Returns the prefix of the lock keys that would collide with ringlock's internal keys, or
    /// `None` if `key_prefix` makes a collision impossible.
    pub(crate) fn reserved_keys(&self) -> Option<String> {
        let own = self.state_prefix();
        own.strip_prefix(&self.key_prefix).map(Into::into)
    }
}

/// The policy for a cluster without any state, because it is new or all nodes lost their data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Init {
    /// Initialize the cluster once any locks that its servers may have lost have expired. This
    /// takes up to `max_ttl`, plus `view_lease` if there are several nodes.
    #[default]
    Wait,
    /// Initialize the cluster immediately. The operator guarantees that this cluster has never
    /// granted a lock.
    Now,
    /// Refuse to connect.
    Never,
}

/// The policy for a cluster whose topology differs from the router's configuration. Such a mismatch
/// is normal after a membership change, until the configuration is updated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OnMismatch {
    /// Use the cluster's topology and log the difference. The configured nodes only serve as seeds.
    #[default]
    Follow,
    /// Refuse to connect.
    Refuse,
}

/// The settings of the consistent-hash ring that assigns keys to nodes: the `[ring]` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct RingConfig {
    /// The ring's format: `xxh3`, `md5`, `crc32`, `ketama` or `nginx`.
    #[serde(deserialize_with = "format", serialize_with = "format_name")]
    pub format: Format,
    /// The number of virtual nodes (points on the ring) per unit of weight.
    pub vnodes: u32,
}

impl Default for RingConfig {
    fn default() -> Self {
        Self {
            format: Format::default(),
            vnodes: DEFAULT_VNODES,
        }
    }
}

/// The TLS settings for `rediss://` nodes. Certificates and keys are PEM files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct TlsConfig {
    /// CA certificates that servers are checked against, instead of the system's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca: Option<PathBuf>,
    /// The client's own certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate: Option<PathBuf>,
    /// The private key of the client's certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<PathBuf>,
    /// A server name to accept in certificates, as an alternative to the host in the URL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
}

impl Config {
    /// Treats the configured nodes as seeds only, and accepts the cluster's stored topology. A
    /// difference from the configured topology then causes no mismatch error or warning.
    #[must_use]
    pub fn as_served(mut self) -> Self {
        self.only_seeds = true;
        self
    }

    /// Returns true if the nodes are only seeds, as in a list of URLs.
    #[doc(hidden)]
    pub fn has_only_seeds(&self) -> bool {
        self.only_seeds
    }

    /// Lets a router connect although no node serves a view, if the servers have stored one.
    /// Otherwise its first start also waits for the leases of abandoned nodes (F1). Such a router
    /// locks nothing; `ringlock force` uses it.
    #[doc(hidden)]
    #[must_use]
    pub fn for_force(mut self) -> Self {
        self.force_on_data_loss = Some(self.router.on_data_loss);
        self
    }

    /// Returns the topology that the configuration describes.
    pub(crate) fn topology(&self, address: impl Fn(&NodeConfig) -> String) -> Topology {
        let nodes = self.nodes.iter().map(|node| Node {
            name: node.name.clone(),
            address: address(node),
            weight: node.weight,
            zone: trimmed(node.zone.as_deref()),
            host: trimmed(node.host.as_deref()),
            anchor: node.anchor.clone(),
        });
        let mut topology = Topology::new(nodes.collect());
        topology.on_data_loss = self.router.on_data_loss;
        topology.failover = self.router.failover;
        topology.format = self.ring.format;
        topology.vnodes = self.ring.vnodes;
        topology.replicas = self.router.replicas;
        topology.overrides.clone_from(&self.overrides);
        topology.permits.clone_from(&self.permits);
        topology.shared_leases = self.router.shared_leases;
        topology.max_ttl_ms = millis(self.router.max_ttl);
        topology.view_lease_ms = millis(self.router.view_lease);
        topology
            .with_key_prefix(&self.router.key_prefix)
            .canonical()
    }

    /// Validates the configuration without contacting any server.
    ///
    /// # Errors
    /// Returns a [`ConfigError`] for the first problem found.
    pub fn check(&self) -> Result<(), ConfigError> {
        self.checked_view().map(drop)
    }

    fn check_settings(&self) -> Result<(), ConfigError> {
        let RouterConfig {
            ttl,
            max_ttl,
            view_lease,
            namespace,
            ..
        } = &self.router;
        check_duration_range("router.max_ttl", *max_ttl)?;
        check_duration_range("router.view_lease", *view_lease)?;
        Ttl::new(*ttl, *max_ttl).map_err(ConfigError::Ttl)?;
        RetainRules::from_config(self)?;
        if self.router.max_local_handoffs > MAX_LOCAL_HANDOFFS {
            return Err(ConfigError::Setting {
                setting: "router.max_local_handoffs",
                value: self.router.max_local_handoffs.to_string(),
                remedy: "must be at most 16: other processes wait for that many handoffs",
            });
        }
        if self.router.max_hold < MIN_HOLD {
            return Err(ConfigError::Setting {
                setting: "router.max_hold",
                value: format!("{:?}", self.router.max_hold),
                remedy: "must be at least 10ms: a shorter one ends a lease before it can be used",
            });
        }
        let node_timeouts = MIN_NODE_TIMEOUT..=*ttl / 2;
        if let Some(value) = self.router.node_timeout
            && !node_timeouts.contains(&value)
        {
            return Err(ConfigError::Setting {
                setting: "router.node_timeout",
                value: format!("{value:?}"),
                remedy: "must be between 1ms and half of router.ttl",
            });
        }
        if self.nodes.is_empty() {
            return Err(ConfigError::Setting {
                setting: "node",
                value: "[]".into(),
                remedy: "at least one is required: add [[node]] with name and url",
            });
        }
        if namespace.is_empty() || namespace.contains(|char: char| char.is_whitespace()) {
            return Err(ConfigError::Setting {
                setting: "router.namespace",
                value: format!("{namespace:?}"),
                remedy: "must be a word without spaces: it is the prefix of ringlock's metadata keys",
            });
        }
        if self
            .router
            .key_prefix
            .starts_with(&self.router.state_prefix())
        {
            return Err(ConfigError::Setting {
                setting: "router.key_prefix",
                value: format!("{:?}", self.router.key_prefix),
                remedy: "must not begin with the namespace followed by !: those keys are ringlock's metadata",
            });
        }
        Ok(())
    }

    /// Validates the configuration, and returns a view of its nodes that no server serves.
    pub(crate) fn checked_view(&self) -> Result<View, ConfigError> {
        limits::check_config(self)?;
        self.check_settings()?;
        // Labels are left untrimmed, so that a cluster that was created with such labels keeps working.
        let mut topology = self.topology(|_| String::new());
        for node in &mut topology.nodes {
            if let Some(written) = self.named(&node.name) {
                (node.zone, node.host) = (written.zone.clone(), written.host.clone());
            }
        }
        // An existing cluster overrides the replicas in a URL. They are checked before one is created.
        if self.url_settings.as_ref().and_then(UrlSettings::replicas) == Some(topology.replicas)
            && topology.replicas > self.nodes.len()
        {
            topology.replicas = 1;
        }
        // URLs may name only some nodes.
        if self.only_seeds {
            topology = topology.without_unusable_failover();
        }
        topology.check_failover()?;
        let nonce = |node: &Node| (node.name.clone(), "trial".into());
        let nonces = topology.nodes.iter().map(nonce).collect();
        Ok(View::stable(1, topology, &nonces)?)
    }

    /// Adds a node.
    #[must_use]
    pub fn node(mut self, node: NodeConfig) -> Self {
        self.nodes.push(node);
        self
    }

    /// Sets the number of replicas for the keys that begin with `prefix`; the longest
    /// match applies.
    #[must_use]
    pub fn override_replicas(mut self, prefix: impl Into<String>, replicas: usize) -> Self {
        let prefix = prefix.into();
        self.overrides.push(Override { prefix, replicas });
        self
    }

    /// Sets the number of permits for each semaphore whose key starts with `prefix`. The longest
    /// matching prefix applies.
    #[must_use]
    pub fn permits(mut self, prefix: impl Into<String>, permits: u16) -> Self {
        let prefix = prefix.into();
        self.permits.push(PermitLimit { prefix, permits });
        self
    }
}

/// Checks that a `max_ttl` or `view_lease` is between 100 ms and 24 hours.
pub(crate) fn check_duration_range(
    setting: &'static str,
    value: Duration,
) -> Result<(), ConfigError> {
    if (Duration::from_millis(100)..=MAX_DURATION).contains(&value) {
        return Ok(());
    }
    Err(ConfigError::Setting {
        setting,
        value: format!("{value:?}"),
        remedy: "must be between 100ms and 24h",
    })
}

/// Returns the first duplicate name. Duplicates are checked first, because they give the clearest
/// error.
pub(crate) fn first_duplicate<'a>(names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let mut seen = BTreeMap::new();
    names
        .into_iter()
        .find(|name| seen.insert(*name, ()).is_some())
}

fn is_unlimited(limit: &Duration) -> bool {
    *limit == Duration::MAX
}

fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

fn format<'de, D: serde::Deserializer<'de>>(input: D) -> Result<Format, D::Error> {
    String::deserialize(input)?
        .parse()
        .map_err(serde::de::Error::custom)
}

fn format_name<S: Serializer>(format: &Format, out: S) -> Result<S::Ok, S::Error> {
    out.collect_str(format)
}

/// Defines methods that set one field and return `self`.
macro_rules! setters {
    ($($owner:ident { $($field:ident: $type:ty = $value:expr;)* })*) => {$(
        impl $owner {$(
            #[doc = concat!("Sets the field `", stringify!($field), "`.")]
            #[must_use]
            pub fn $field(mut self, $field: $type) -> Self {
                self.$field = $value;
                self
            }
        )*}
    )*};
}

setters! {
    Config {
        router: RouterConfig = router;
        ring: RingConfig = ring;
        tls: TlsConfig = tls;
    }
    RouterConfig {
        ttl: Duration = ttl;
        max_ttl: Duration = max_ttl;
        view_lease: Duration = view_lease;
        wait: Duration = wait;
        max_hold: Duration = max_hold;
        retain: Duration = retain;
        max_local_handoffs: u32 = max_local_handoffs;
        shared_leases: bool = shared_leases;
        failover: bool = failover;
        manual_promotion: bool = manual_promotion;
        node_timeout: Duration = Some(node_timeout);
        connect_timeout: Duration = connect_timeout;
        namespace: impl Into<String> = namespace.into();
        init: Init = init;
        on_data_loss: OnDataLoss = on_data_loss;
        on_mismatch: OnMismatch = on_mismatch;
        label: impl Into<String> = Some(label.into());
    }
    RingConfig {
        format: Format = format;
        vnodes: u32 = vnodes;
    }
    NodeConfig {
        username: impl Into<String> = Some(username.into());
        password: Password = Some(password);
        weight: u32 = weight;
        zone: impl Into<String> = Some(zone.into());
        host: impl Into<String> = Some(host.into());
        anchor: impl Into<String> = Some(anchor.into());
        durable: bool = durable;
    }
    TlsConfig {
        ca: impl Into<PathBuf> = Some(ca.into());
        certificate: impl Into<PathBuf> = Some(certificate.into());
        key: impl Into<PathBuf> = Some(key.into());
        name: impl Into<String> = Some(name.into());
    }
}

#[doc(hidden)]
impl Config {
    /// Returns true if the cluster's key prefix applies, because none is configured (C12).
    pub fn adopts_key_prefix(&self) -> bool {
        !self.router.stated.key_prefix && self.router.key_prefix == DEFAULT_KEY_PREFIX
    }

    /// Returns why an empty key prefix does not exclude other lock clients in `topology`, and the
    /// remedy.
    pub fn key_sharing_problem(topology: &Topology) -> Option<(String, String)> {
        const PROBLEM: &str =
            "key_prefix is empty, but ringlock and other lock clients do not exclude each other";
        if topology
            .nodes
            .iter()
            .any(|it| names_redis_cluster(&it.address))
        {
            return Some((
                format!(
                    "{PROBLEM}, because ringlock adds a hash tag to each key in a Redis Cluster"
                ),
                "while such clients run, take their lock too: see the guide's Migration page"
                    .into(),
            ));
        }
        let nodes = topology.nodes.len();
        let overrides = topology.overrides.iter().map(|it| it.replicas);
        let fewest = overrides.fold(topology.replicas, usize::min);
        (fewest < nodes).then(|| (
            format!("{PROBLEM}, because a key is locked on only {fewest} of the {nodes} nodes"),
            "while such clients run, use only their servers, and set replicas to the number of nodes (in a running cluster, with `ringlock plan`); if none is left, state replicas in every process, even if it is 1, because only such a process can recreate the cluster".into(),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(text: &str) -> String {
        match text.parse::<Config>().and_then(|config| config.check()) {
            Ok(()) => panic!("accepted: {text}"),
            Err(error) => format!("{error:#}"),
        }
    }

    /// Returns the sample file from the guide, including its documented defaults.
    fn documented() -> String {
        let chapter = include_str!("../docs/guide/reference.md");
        let file = chapter
            .lines()
            .skip_while(|line| *line != "```toml")
            .skip(1);
        let file: Vec<&str> = file.take_while(|line| *line != "```").collect();
        file.join("\n")
    }

    #[test]
    fn the_defaults_are_the_documented_ones() {
        let text = documented();
        // The remaining sections have no defaults.
        let (text, _) = text.split_once("[[override]]").unwrap();
        let mut config: Config = text.parse().unwrap();
        let bare: Config = "[[node]]\nname = \"a\"\nurl = \"memory://a\""
            .parse()
            .unwrap();
        bare.check().unwrap();
        config.nodes[0].url.clone_from(&bare.nodes[0].url);
        assert_eq!(config, bare);
    }

    #[test]
    fn every_setting_is_documented() {
        let text = documented();
        let absent = text.lines().map(|line| match line.strip_prefix("# ") {
            Some(setting) if setting.contains(" = ") => setting,
            _ => line,
        });
        let all: Config = absent.collect::<Vec<_>>().join("\n").parse().unwrap();
        let serde_json::Value::Object(sections) = serde_json::to_value(&all).unwrap() else {
            panic!("a configuration has sections");
        };
        let section = |name: &str| match &sections[name] {
            serde_json::Value::Array(all) => all[0].clone(),
            one => one.clone(),
        };
        for name in [
            "router", "ring", "tls", "node", "override", "permits", "retain",
        ] {
            for setting in section(name).as_object().unwrap().keys() {
                assert!(text.contains(&format!("{setting} = ")), "{name}.{setting}");
            }
        }
    }

    #[test]
    fn contradictions_are_found_before_connecting() {
        let nodes = "[[node]]\nname = \"a\"\nurl = \"x\"\n[[node]]\nname = \"b\"\nurl = \"x\"\n";
        assert!(error("").contains("node"));
        assert!(error(&format!("{nodes}{nodes}")).contains("\"a\""));
        assert!(error(&format!("[router]\nreplicas = 2\n{nodes}")).contains("odd"));
        assert!(error(&format!("[router]\nreplicas = 3\n{nodes}")).contains('3'));
        assert!(error(&format!("[router]\nttl = \"31s\"\n{nodes}")).contains("max_ttl"));
        assert!(error(&format!("[router]\nttl = \"0s\"\n{nodes}")).contains("too short"));
        assert!(error(&format!("[router]\nmax_ttl = \"9ms\"\n{nodes}")).contains("100ms"));
        assert!(error(&format!("[router]\nhand_overs = 17\n{nodes}")).contains("at most 16"));
        let node_timeout = |value| format!("[router]\nnode_timeout = \"{value}\"\n{nodes}");
        for value in ["0s", "999us", "5001ms", "500000000years"] {
            assert!(error(&node_timeout(value)).contains("node_timeout"));
        }
        for value in ["1ms", "5s"] {
            let config: Config = node_timeout(value).parse().unwrap();
            config.check().unwrap();
            assert!(config.router.node_timeout.is_some());
        }
        assert!(error(&format!("[router]\nmax_hold = \"9ms\"\n{nodes}")).contains("max_hold"));
        assert!(error(&format!("[router]\nnamespace = \"\"\n{nodes}")).contains("namespace"));
        let own = "[router]\nkey_prefix = \"ringlock!m\"\n";
        assert!(error(&format!("{own}{nodes}")).contains("key_prefix"));
        assert!(error(&format!("{nodes}weight = 0")).contains("weight"));
    }

    /// An existing cluster with untrimmed labels is still accepted: see `Topology::check_labels`.
    #[test]
    fn labels_have_no_spaces_around_them() {
        let text = "[[node]]\nname = \"a\"\nurl = \"memory://\"\nhost = \"rack7 \"\nzone = \" \"\n";
        let node = &text.parse::<Config>().unwrap().layout().nodes[0];
        assert_eq!((node.host.as_deref(), &node.zone), (Some("rack7"), &None));
    }

    #[test]
    fn secrets_come_from_the_environment_and_stay_unseen() {
        let lookup = |name: &str| (name == "PW").then(|| "s3cret".to_owned());
        assert_eq!(
            environment::substitute("redis://:${PW}@h", lookup).unwrap(),
            "redis://:s3cret@h"
        );
        assert!(
            environment::substitute("${NO}", lookup)
                .unwrap_err()
                .contains("NO")
        );
        assert!(environment::substitute("${PW", lookup).is_err());
        let node = NodeConfig::new("a", "redis://:s3cret@h");
        let node = node.password(Password::from_fn(|| Ok("s3cret".into())));
        let config = Config::default().node(node);
        let written = serde_json::to_value(&config).unwrap();
        assert!(!format!("{config:?}{written}").contains("s3cret"));
        assert_eq!(written["node"][0]["url"], "redis://:***@h");
        assert_eq!(written["node"][0]["password_file"], "***");
    }
}
