//! Some servers, and the settings with which every contender uses them.

use std::ops::Range;
use std::time::Duration;

use redis::{Client, ClientTlsConfig, ConnectionAddr, TlsCertificates};
use ringlock::{Config, NodeConfig};

use crate::Fault;
use crate::contenders::client;

/// Some servers, and the settings with which every contender uses them.
#[derive(Clone)]
pub struct Deployment {
    /// ringlock's configuration. Each cluster replaces its namespace and key prefix.
    pub(crate) config: Config,
    /// Each node's URL for other clients, if they can reach it. It includes the password.
    pub(crate) direct_urls: Vec<Option<String>>,
}

impl Deployment {
    /// Returns the servers at `urls` with the default settings.
    pub(crate) fn from_urls(urls: impl IntoIterator<Item = String>) -> Self {
        let mut config = Config::default();
        let mut direct_urls = Vec::new();
        for (index, url) in urls.into_iter().enumerate() {
            config.nodes.push(NodeConfig::new(node_name(index), &url));
            direct_urls.push(Some(url));
        }
        Self {
            config,
            direct_urls,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.config.nodes.len()
    }

    /// Returns the nodes at these positions.
    pub(crate) fn slice(&self, positions: Range<usize>) -> Self {
        let mut config = self.config.clone();
        config.nodes = config.nodes[positions.clone()].to_vec();
        Self {
            config,
            direct_urls: self.direct_urls[positions].to_vec(),
        }
    }

    /// Returns each node as a deployment of its own.
    pub(crate) fn split(&self) -> Vec<Self> {
        (0..self.len())
            .map(|index| self.slice(index..index + 1))
            .collect()
    }

    /// Returns the TTL of every contender's locks.
    pub fn ttl(&self) -> Duration {
        self.config.router.ttl
    }

    /// Returns the nodes' URLs for other clients.
    ///
    /// # Errors
    /// A node is not a standalone server.
    pub fn urls(&self) -> Result<Vec<String>, Fault> {
        let urls: Option<_> = self.direct_urls.iter().cloned().collect();
        Ok(urls.ok_or("other clients can be compared only on standalone servers")?)
    }

    /// Returns a `redis` client for each node, with the configured certificates.
    pub(crate) fn clients(&self) -> Result<Vec<Client>, Fault> {
        self.urls()?.iter().map(|url| self.client(url)).collect()
    }

    fn client(&self, url: &str) -> Result<Client, Fault> {
        let client = client(url)?;
        let connection = client.get_connection_info();
        if !matches!(connection.addr(), ConnectionAddr::TcpTls { .. }) {
            return Ok(client);
        }
        let tls = &self.config.tls;
        let [ca, certificate, key] = [&tls.ca, &tls.certificate, &tls.key]
            .map(|path| path.as_ref().map(std::fs::read).transpose());
        let identity = certificate?.zip(key?);
        let certificates = TlsCertificates {
            client_tls: identity.map(|(client_cert, client_key)| ClientTlsConfig {
                client_cert,
                client_key,
            }),
            root_cert: ca?,
        };
        Ok(Client::build_with_tls(connection.clone(), certificates)?)
    }
}

impl std::fmt::Debug for Deployment {
    /// Shows no password.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.config.fmt(f)
    }
}

/// Returns the name of a node that no configuration file names.
pub(crate) fn node_name(index: usize) -> String {
    format!("node-{}", index + 1)
}
