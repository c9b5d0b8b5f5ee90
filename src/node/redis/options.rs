//! Connection options of a Redis node.

use std::time::Duration;

use crate::config::credentials::CredentialsFile;
use crate::config::{Config, NodeConfig, OnDataLoss, Password, TlsConfig};
use crate::proto::membership::proof::Times;

/// How acquires and releases are encoded, from what every server supports to
/// what costs the server least.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Encoding {
    /// One script call per batch. From Redis 6.2.
    Script,
    /// Acquires as separate commands, `SET NX GET PX · HINCRBY · GET`, once a
    /// connection has read which view is served. This avoids entering a script,
    /// which costs a server more than the SET itself. From Redis 7.0.
    Pipeline,
    /// Also `MSETEX` for acquires of one ttl whose keys have a single owner,
    /// and `DELIFEQ` or `DELEX` for each release, as far as the server has
    /// these commands and lets the user use them. From Valkey 9.0, with
    /// `MSETEX` from 9.1; from Redis 8.4.
    Command,
}

/// Connection options of a Redis node.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RedisOptions {
    /// The prefix of a key's name on the server.
    pub key_prefix: String,
    /// The namespace of ringlock's own state: its names begin with it and `!`.
    pub namespace: String,
    /// The operator's assurance that the server keeps every write through a
    /// restart.
    pub durable: bool,
    /// The most advanced encoding that acquires and releases may use; `None`
    /// sets no limit to what the server can do.
    pub encoding: Option<Encoding>,
    /// Sends requests in submission order, and skips plausibility checks of the server's state. For
    /// tests against the specification.
    pub literal: bool,
    /// Certificates for `rediss://`.
    pub tls: TlsConfig,
    /// The user of `password`; `None`: the default user.
    pub username: Option<String>,
    /// A password that may change, instead of one in the URL.
    pub password: Option<Password>,
    /// The timeout for connecting, including DNS lookup, TLS, login and handshake. One attempt gets
    /// 90 % of it, and at least two seconds.
    pub connect_timeout: Duration,
    /// Where to reload credentials from.
    pub(crate) later_login: Option<CredentialsFile>,
    /// The configured entry with the same address, whose credentials are tried too.
    pub(crate) entry_at_address: Option<NodeConfig>,
    /// The configured setting, which applies until a view is known.
    pub(crate) on_data_loss: OnDataLoss,
    /// Likewise, the times of the proofs (Y3).
    pub(crate) proof_times: Times,
    /// See [`RouterConfig::manual_promotion`](crate::RouterConfig::manual_promotion).
    pub(crate) manual_promotion: bool,
    /// The usual TTL of the router's leases, which bounds the queueing inside the server.
    pub(crate) ttl: Duration,
    /// See [`RouterConfig::node_timeout`](crate::RouterConfig::node_timeout). A long one raises that bound.
    pub(crate) node_timeout: Option<Duration>,
    /// Whether the router is configured with no other node.
    pub(crate) is_only_node: bool,
}

/// Returns the key prefix of permits. It is inside ringlock's namespace, so no lock key collides
/// with it.
pub(crate) fn permit_names(namespace: &str) -> Vec<u8> {
    format!("{namespace}!p:").into_bytes()
}

impl Default for RedisOptions {
    fn default() -> Self {
        let defaults = crate::config::RouterConfig::default();
        Self {
            key_prefix: defaults.key_prefix,
            namespace: defaults.namespace,
            durable: false,
            encoding: None,
            literal: false,
            tls: TlsConfig::default(),
            username: None,
            password: None,
            connect_timeout: defaults.connect_timeout,
            later_login: None,
            entry_at_address: None,
            on_data_loss: defaults.on_data_loss,
            proof_times: Times::configured(defaults.max_ttl, defaults.view_lease),
            manual_promotion: defaults.manual_promotion,
            ttl: defaults.ttl,
            node_timeout: defaults.node_timeout,
            is_only_node: true,
        }
    }
}

impl RedisOptions {
    pub(crate) fn from_config(config: &Config, node: &NodeConfig) -> Self {
        Self {
            key_prefix: config.router.key_prefix.clone(),
            namespace: config.router.namespace.clone(),
            durable: node.durable,
            encoding: None,
            literal: false,
            tls: config.tls.clone(),
            username: node.username.clone(),
            password: node.password.clone(),
            connect_timeout: config.router.connect_timeout,
            later_login: config.credentials_file(node),
            entry_at_address: config.entry_under_other_name(node).cloned(),
            on_data_loss: config.router.on_data_loss,
            proof_times: Times::configured(config.router.max_ttl, config.router.view_lease),
            manual_promotion: config.router.manual_promotion,
            ttl: config.router.ttl,
            node_timeout: config.router.node_timeout,
            is_only_node: config.nodes.len() == 1,
        }
    }

    /// The namespace of ringlock's own state: its names begin with it and `!`.
    #[must_use]
    pub fn namespace(mut self, namespace: impl Into<String>) -> Self {
        self.namespace = namespace.into();
        self
    }

    /// The prefix of a key's name on the server.
    #[must_use]
    pub fn key_prefix(mut self, prefix: impl Into<String>) -> Self {
        self.key_prefix = prefix.into();
        self
    }

    /// The most advanced encoding that acquires and releases may use. Within
    /// it, each server gets what it supports and what the user may use.
    #[must_use]
    pub fn encoding(mut self, encoding: Encoding) -> Self {
        self.encoding = Some(encoding);
        self
    }

    /// The operator's assurance that the server keeps every write through a
    /// restart (`appendonly yes`, `appendfsync always`).
    #[must_use]
    pub fn durable(mut self, durable: bool) -> Self {
        self.durable = durable;
        self
    }

    /// A password that may change, and its user; `None`: the default user.
    #[must_use]
    pub fn login(mut self, user: Option<&str>, password: Password) -> Self {
        self.username = user.map(Into::into);
        self.password = Some(password);
        self
    }

    /// How long an attempt to connect may take: nine tenths of this, and at least
    /// two seconds.
    #[must_use]
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }
}
