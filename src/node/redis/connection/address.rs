//! A server's address, and the credentials for it.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use parking_lot::Mutex;

use crate::config::credentials::CredentialsFile;
use crate::config::node_url::{self, Endpoint, Login, NodeUrl};
use crate::config::{NodeConfig, Password, TlsConfig};
use crate::node::redis::connection::reread::{MAX_FILE_READS, Reread};
use crate::node::redis::options::RedisOptions;

/// What every connection to a node reads anew, with the last answers.
pub(super) struct Sources {
    /// The node's entry in the configuration file, if that has changed.
    pub(super) entry: Reread<Option<NodeConfig>>,
    /// The node's own password, and those that edits of the file have added.
    pub(super) passwords: Mutex<Vec<(Password, Reread<String>)>>,
    #[cfg(feature = "tls-no-provider")]
    pub(super) tls: Reread<tokio_rustls::TlsConnector>,
}

/// A server, as a node's URL and options name it.
pub(crate) struct Address {
    pub(crate) target: ConnectTarget,
    pub(crate) username: Option<String>,
    pub(crate) password: Option<Password>,
    pub(super) sources: Arc<Sources>,
    /// Where to reload the credentials from.
    pub(super) later_login: Option<CredentialsFile>,
    /// The configured entry with the same address, whose credentials are tried too.
    pub(super) entry_at_address: Option<NodeConfig>,
    /// Whether this is one of the node's sentinels, which have their own credentials.
    pub(super) is_sentinel: bool,
    pub(crate) database: u64,
    #[cfg_attr(
        not(feature = "tls-no-provider"),
        expect(dead_code, reason = "only TLS needs it")
    )]
    pub(crate) tls: TlsConfig,
    /// The hosts of a Sentinel or Redis Cluster URL. Those servers report IP addresses, while
    /// certificates are issued for names.
    #[cfg_attr(
        not(feature = "tls-no-provider"),
        expect(dead_code, reason = "only TLS needs it")
    )]
    pub(crate) names: Vec<String>,
    /// The URL without credentials.
    shown: String,
}

/// Where to connect to.
pub(crate) enum ConnectTarget {
    Tcp {
        host: String,
        port: u16,
    },
    Tls {
        host: String,
        port: u16,
    },
    Unix(PathBuf),
    /// The primary of a service.
    Service(Service),
    /// The primary of a slot.
    Slot(Slot),
}

/// A primary that is known to sentinels by name.
pub(crate) struct Service {
    pub(crate) name: String,
    pub(super) sentinels: Locators<Address>,
    /// The other sentinels that one of these has last listed.
    pub(super) learned: Mutex<Vec<Endpoint>>,
    pub(crate) is_tls: bool,
}

/// The hash slot of a tag in a Redis Cluster.
pub(crate) struct Slot {
    pub(super) tag: String,
    /// A key in the slot that the node's user may read.
    pub(super) name: String,
    pub(super) servers: Locators<Endpoint>,
    /// Further servers of the cluster, as it was when the slot was last located.
    pub(super) learned: Mutex<Vec<Endpoint>>,
    pub(super) is_tls: bool,
}

/// Sentinels or Redis Cluster servers, which can locate a primary.
pub(crate) struct Locators<T> {
    pub(super) all: Vec<T>,
    /// The index of the server that answered last, which is asked first.
    pub(super) last: AtomicUsize,
}

impl Address {
    /// Parses the URL of a node that has these options.
    pub(crate) fn from_node(url: &str, options: &RedisOptions) -> Result<Self, String> {
        let mut address = Self::parse(url, options)?;
        let user = options.username.as_ref().filter(|user| !user.is_empty());
        match (user, &options.password) {
            (None, None) => return Ok(address),
            (Some(_), None) => {
                return Err("has a username but no password_file: set both".into());
            }
            _ => {}
        }
        if address.username.is_some() || address.password.is_some() {
            return Err(
                "includes a user, but the node also has a password_file: use only one of them"
                    .into(),
            );
        }
        address.username = user.cloned();
        address.password.clone_from(&options.password);
        Ok(address)
    }

    /// Parses a URL of one of the schemes that a node may have.
    pub(crate) fn parse(url: &str, options: &RedisOptions) -> Result<Self, String> {
        Ok(Self::from_url(NodeUrl::parse(url)?, options))
    }

    /// Returns true if the server is found through Sentinel or Redis Cluster.
    pub(crate) fn is_located(&self) -> bool {
        matches!(
            self.target,
            ConnectTarget::Service(_) | ConnectTarget::Slot(_)
        )
    }

    /// The hash tag that all names of the node begin with.
    pub(crate) fn tag(&self) -> Option<&str> {
        match &self.target {
            ConnectTarget::Slot(slot) => Some(&slot.tag),
            _ => None,
        }
    }

    fn from_url(url: NodeUrl, options: &RedisOptions) -> Self {
        let shown = url.to_string();
        let names: Vec<_> = match &url.location {
            node_url::ServerLocation::Service { sentinels: at, .. }
            | node_url::ServerLocation::Slot { seeds: at, .. } => {
                at.iter().map(|server| server.host.clone()).collect()
            }
            node_url::ServerLocation::Host { .. } | node_url::ServerLocation::Socket(_) => {
                Vec::new()
            }
        };
        let target = match url.location {
            node_url::ServerLocation::Host { at, is_tls } => ConnectTarget::at(at, is_tls),
            node_url::ServerLocation::Socket(path) => ConnectTarget::Unix(path),
            node_url::ServerLocation::Service {
                name,
                sentinels,
                login,
                is_tls,
            } => {
                let sentinel = |at| {
                    let url = NodeUrl {
                        location: node_url::ServerLocation::Host { at, is_tls },
                        login: login.clone(),
                        database: 0,
                    };
                    Self {
                        is_sentinel: true,
                        names: Vec::clone(&names),
                        ..Self::from_url(url, options)
                    }
                };
                let sentinels = sentinels.into_iter().map(sentinel).collect();
                ConnectTarget::Service(Service {
                    name,
                    sentinels: Locators::new(sentinels),
                    learned: Mutex::default(),
                    is_tls,
                })
            }
            node_url::ServerLocation::Slot { tag, seeds, is_tls } => ConnectTarget::Slot(Slot {
                name: format!("{}!id", tagged(Some(&tag), &options.namespace)),
                tag,
                servers: Locators::new(seeds),
                learned: Mutex::default(),
                is_tls,
            }),
        };
        let (username, password) = match url.login {
            Some(Login { user, password }) => (user, Some(Password::written(password))),
            None => (None, None),
        };
        Self {
            target,
            username,
            password,
            sources: Arc::new(Sources {
                entry: Reread::new(MAX_FILE_READS).with_answer(None),
                passwords: Mutex::default(),
                #[cfg(feature = "tls-no-provider")]
                tls: Reread::new(MAX_FILE_READS),
            }),
            later_login: options.later_login.clone(),
            entry_at_address: options.entry_at_address.clone(),
            is_sentinel: false,
            database: url.database,
            tls: options.tls.clone(),
            names,
            shown,
        }
    }
}

impl ConnectTarget {
    pub(crate) fn at(Endpoint { host, port }: Endpoint, is_tls: bool) -> Self {
        if is_tls {
            Self::Tls { host, port }
        } else {
            Self::Tcp { host, port }
        }
    }

    /// Returns the host and port, if this is a TCP or TLS address.
    pub(crate) fn endpoint(&self) -> Option<Endpoint> {
        match self {
            Self::Tcp { host, port } | Self::Tls { host, port } => {
                let (host, port) = (host.clone(), *port);
                Some(Endpoint { host, port })
            }
            _ => None,
        }
    }
}

impl<T> Locators<T> {
    fn new(all: Vec<T>) -> Self {
        let last = AtomicUsize::new(0);
        Self { all, last }
    }
}

/// Prefixes `name` with the hash tag, which puts all of a node's keys into one Redis Cluster slot.
fn tagged(tag: Option<&str>, name: &str) -> String {
    tag.map_or_else(|| name.into(), |tag| format!("{{{tag}}}{name}"))
}

impl RedisOptions {
    /// Adds the hash tag of `address` to the key prefix and the namespace.
    pub(crate) fn named_at(mut self, address: &Address) -> Self {
        self.key_prefix = tagged(address.tag(), &self.key_prefix);
        self.namespace = tagged(address.tag(), &self.namespace);
        self
    }
}

impl fmt::Display for Address {
    /// Leaves user and password out; otherwise the result can be parsed again.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.shown)
    }
}

impl fmt::Display for ConnectTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self, self.endpoint()) {
            (Self::Unix(path), _) => write!(f, "unix://{}", path.display()),
            (Self::Tls { .. }, Some(server)) => write!(f, "rediss://{server}"),
            (_, Some(server)) => write!(f, "redis://{server}"),
            (_, None) => f.write_str("its primary"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(url: &str) -> Result<Address, String> {
        Address::parse(url, &RedisOptions::default())
    }

    #[test]
    fn credentials_are_read_and_not_shown() {
        let address = parse("redis://me:s3cret@example:7001/2").unwrap();
        assert_eq!(address.to_string(), "redis://example:7001/2");
        assert_eq!(address.username.as_deref(), Some("me"));
        assert_eq!(address.password, Some(Password::written("s3cret")));
        let address = parse("redis+sentinel://me@h,i/m?sentinel_user=you&sentinel_password=a@b");
        let address = address.unwrap();
        assert_eq!(address.username.as_deref(), Some("me"));
        assert_eq!(address.password, Some(Password::written("")));
        let ConnectTarget::Service(service) = &address.target else {
            panic!("{address}");
        };
        for sentinel in &service.sentinels.all {
            assert_eq!(sentinel.username.as_deref(), Some("you"));
            assert_eq!(sentinel.password, Some(Password::written("a@b")));
        }
    }

    #[test]
    fn the_names_of_a_slot_begin_with_its_tag() {
        let named = |url| {
            let options = RedisOptions::default().key_prefix("locks:");
            let address = parse(url).unwrap();
            let options = options.named_at(&address);
            (options.key_prefix, options.namespace)
        };
        let plain = ("locks:".to_owned(), "ringlock".to_owned());
        assert_eq!(named("redis://h"), plain);
        let tagged = ("{a}locks:".to_owned(), "{a}ringlock".to_owned());
        assert_eq!(named("redis+cluster://h?tag=a"), tagged);
    }

    #[test]
    fn one_login_per_node() {
        let file = || Password::file("/run/secrets/redis");
        let of = |url, options: RedisOptions| Address::from_node(url, &options);
        let with_file = || RedisOptions::default().login(Some("me"), file());
        let address = of("redis://h", with_file()).unwrap();
        assert_eq!(address.username.as_deref(), Some("me"));
        assert_eq!(address.password, Some(file()));
        for url in [
            "redis://:s3cret@h",
            "redis://s3cret@h",
            "unix:///s?user=s3cret",
        ] {
            let twice = of(url, with_file()).err().unwrap();
            assert!(
                twice.contains("use only one") && !twice.contains("s3cret"),
                "{url}"
            );
        }
        let mut half = with_file();
        half.password = None;
        assert!(
            of("redis://h", half)
                .err()
                .unwrap()
                .contains("password_file")
        );
    }
}
