//! The configuration of one node.

use std::fmt;

use serde::{Deserialize, Serialize, Serializer};

use crate::config::Password;
use crate::proto::redact::{redact, redact_url};

/// The configuration of one node: a `[[node]]` section.
///
/// ```
/// # use ringlock::{NodeConfig, Password};
/// let node = NodeConfig::new("a", "redis://10.0.0.1")
///     .username("ringlock")
///     .password(Password::file("/run/secrets/redis"))
///     .zone("eu-1");
/// ```
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct NodeConfig {
    /// The node's unique name, which determines its position on the ring.
    pub name: String,
    /// The server's URL. The scheme is `redis://`, `rediss://`, `redis+sentinel://`,
    /// `redis+cluster://`, `unix://` or `memory://`, and `valkey` may replace `redis`. `${NAME}`
    /// expands to the environment variable `NAME`.
    #[serde(serialize_with = "shown")]
    pub url: String,
    /// The ACL user for `password`, or `None` for the default user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub username: Option<String>,
    /// A password that can be rotated, as an alternative to one in the URL. In TOML, write
    /// `password_file = "/run/secrets/redis"`.
    #[serde(
        default,
        rename = "password_file",
        skip_serializing_if = "Option::is_none"
    )]
    pub password: Option<Password>,
    /// The node's share of the keys, relative to the other nodes.
    #[serde(default = "one")]
    pub weight: u32,
    /// The node's failure domain. A majority of each key's replicas is outside any single zone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// The node's machine. No two replicas of a key are placed on the same host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// The name of the node that this one replaced, and whose ring position it inherits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub anchor: Option<String>,
    /// The operator's guarantee that the server keeps every write across a restart
    /// (`appendonly yes`, `appendfsync always`) and never fails over to a replica. A promoted
    /// replica may lack the latest writes, and the promotion is undetectable once it has restarted.
    /// So is a restore from a backup: see the guide's Deployment page. The setting has no effect
    /// with a Sentinel or Redis Cluster URL.
    #[serde(default)]
    pub durable: bool,
}

impl NodeConfig {
    /// Creates a node with weight 1 and no zone or host label.
    pub fn new(name: impl Into<String>, url: impl Into<String>) -> Self {
        let (name, url) = (name.into(), url.into());
        Self {
            name,
            url,
            username: None,
            password: None,
            weight: one(),
            zone: None,
            host: None,
            anchor: None,
            durable: false,
        }
    }
}

impl fmt::Debug for NodeConfig {
    /// Redacts passwords.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            name,
            url,
            username,
            password,
            weight,
            zone,
            host,
            anchor,
            durable,
        } = self;
        f.debug_struct("NodeConfig")
            .field("name", &redact(name))
            .field("url", &redact_url(url))
            .field("username", username)
            .field("password", password)
            .field("weight", weight)
            .field("zone", zone)
            .field("host", host)
            .field("anchor", anchor)
            .field("durable", durable)
            .finish()
    }
}

fn one() -> u32 {
    1
}

fn shown<S: Serializer>(url: &str, out: S) -> Result<S::Ok, S::Error> {
    out.serialize_str(&redact_url(url))
}
