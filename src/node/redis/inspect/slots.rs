//! Locates the servers of nodes that are hash slots of a Redis Cluster.

use super::{Inspector, Server};
use crate::config::node_url::Endpoint;
use crate::proto::node::message::NodeError;

impl Inspector<'_> {
    /// Returns the server's `host:port` if it was discovered through Sentinel or Redis Cluster.
    pub fn place(&self) -> Option<String> {
        let exchange = self.exchange.as_ref()?;
        let server = exchange.server.as_ref()?;
        exchange.is_located().then(|| server.to_string())
    }

    /// Returns the `host:port` of the primary of each of `nodes`, which must be hash tags in this
    /// server's Redis Cluster.
    ///
    /// # Errors
    /// As [`facts`](Self::facts).
    ///
    /// # Cancel safety
    /// A dropped call changes nothing on the server.
    pub async fn primaries(&mut self, nodes: &[Server]) -> Result<Vec<String>, NodeError> {
        let own = self.place().unwrap_or_default();
        let names: Vec<Vec<u8>> = nodes.iter().map(|node| node.state("id")).collect();
        let found = self.with(async |exchange| exchange.locate(&names).await);
        let place =
            |moved: Option<Endpoint>| moved.map_or_else(|| own.clone(), |at| at.to_string());
        Ok(found.await?.into_iter().map(place).collect())
    }
}
