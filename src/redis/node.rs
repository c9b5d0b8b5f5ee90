//! Creates node configurations from clients of the `redis` crate.

use redis::{Client, ConnectionAddr, ConnectionInfo};

use crate::config::node_url::{Endpoint, Login, NodeUrl, ServerLocation};
use crate::config::{Config, ConfigError, IntoConfig, NodeConfig};
use crate::router::RouterBuilder;

const UNREADABLE: &str = "cannot be taken from this client, because the certificates in a client cannot be read: add the node with its rediss:// url, and set `ca`, `certificate` and `key` of TlsConfig";
const INSECURE: &str = "cannot be taken from this client, which accepts any certificate, whereas ringlock verifies certificates: add the node with its rediss:// url, and set `ca` of TlsConfig to the server's CA certificate";

/// Uses the client's server, database and credentials. A client does not keep ringlock's own URL
/// parameters, such as `key_prefix`, so pass the URL itself if it has any.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let client = redis::Client::open("redis://127.0.0.1:6379")?;
/// let router = ringlock::Router::connect(&client).await?;
/// # drop(router); Ok(()) }
/// ```
impl IntoConfig for &Client {
    fn into_config(self) -> Result<Config, ConfigError> {
        let url = url(self.get_connection_info()).map_err(|problem| ConfigError::Url {
            node: "1 of the addresses".into(),
            problem: problem.into(),
        })?;
        Ok(Config {
            url_settings: None,
            ..url.with_logins().into_config()?
        })
    }
}

impl IntoConfig for Client {
    fn into_config(self) -> Result<Config, ConfigError> {
        (&self).into_config()
    }
}

impl RouterBuilder {
    /// Adds a node of weight 1 with the server, database and credentials of `client`. ringlock
    /// opens and verifies its own connections to the server.
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// let client = redis::Client::open("redis://127.0.0.1:6379")?;
    /// let router = ringlock::Router::builder().client("a", &client)?.connect().await?;
    /// # drop(router); Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Like [`NodeConfig::from_connection`].
    pub fn client(self, name: impl Into<String>, client: &Client) -> Result<Self, ConfigError> {
        let node = NodeConfig::from_connection(name, client.get_connection_info())?;
        Ok(self.node_config(node))
    }
}

impl NodeConfig {
    /// Creates a node of weight 1 with the server, database and credentials of `connection`.
    ///
    /// # Errors
    /// [`ConfigError::Url`] if `connection` has custom TLS certificates, which ringlock cannot read
    /// from it, or disables certificate verification.
    pub fn from_connection(
        name: impl Into<String>,
        connection: &ConnectionInfo,
    ) -> Result<Self, ConfigError> {
        let name = name.into();
        match url(connection) {
            Ok(url) => Ok(Self::new(name, url.with_logins())),
            Err(problem) => Err(ConfigError::Url {
                node: name,
                problem: problem.into(),
            }),
        }
    }
}

fn url(connection: &ConnectionInfo) -> Result<NodeUrl, &'static str> {
    let host = |host: &str, port, is_tls| ServerLocation::Host {
        at: Endpoint {
            host: host.to_owned(),
            port,
        },
        is_tls,
    };
    let location = match connection.addr() {
        ConnectionAddr::Tcp(name, port) => host(name, *port, false),
        ConnectionAddr::TcpTls { insecure: true, .. } => return Err(INSECURE),
        ConnectionAddr::TcpTls {
            tls_params: Some(_),
            ..
        } => return Err(UNREADABLE),
        ConnectionAddr::TcpTls {
            host: name, port, ..
        } => host(name, *port, true),
        ConnectionAddr::Unix(path) => ServerLocation::Socket(path.clone()),
        _ => {
            return Err(
                "has an address type that ringlock does not support: add the node with its url",
            );
        }
    };
    let settings = connection.redis_settings();
    // Without a password, a client does not log in.
    let login = settings.password().map(|password| Login {
        user: settings.username().map(ToOwned::to_owned),
        password: password.to_owned(),
    });
    Ok(NodeUrl {
        location,
        login,
        database: u64::try_from(settings.db()).map_err(|_| "has a negative database number")?,
    })
}
