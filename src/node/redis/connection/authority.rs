//! Asks those that would replace a primary whether they still name it (Y6).

use crate::config::node_url::Endpoint;
use crate::node::redis::connection::address::{Address, ConnectTarget};
use crate::node::redis::connection::attempt::Attempt;
use crate::node::redis::connection::exchange::Exchange;
use crate::proto::membership::proof::{Authority, Replication};

/// The server in question.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Primary<'a> {
    /// Where the connection to it leads; `None` for a Unix socket.
    pub(crate) endpoint: Option<&'a Endpoint>,
    pub(crate) run_id: &'a str,
    pub(crate) seen: &'a Replication,
}

impl Address {
    /// Asks the sentinels, or the other primaries of a Redis Cluster. Returns `None` if only the address
    /// can tell.
    pub(crate) async fn ask_peers(
        &self,
        primary: Primary<'_>,
        attempt: &Attempt,
    ) -> Option<Authority> {
        match &self.target {
            ConnectTarget::Service(service) => service.authority(primary, attempt).await,
            ConnectTarget::Slot(slot) => slot.authority(self, primary.endpoint?, attempt).await,
            _ => None,
        }
    }

    /// Finds out whether a new connection leads to the server `run_id`.
    pub(crate) async fn ask_address(&self, run_id: &str, attempt: &Attempt) -> Authority {
        let found = async { Exchange::open(self, attempt).await?.run_id().await };
        match attempt.limit(found).await {
            Some(Ok(found)) if found == run_id => Authority::Address,
            Some(Ok(_)) => Authority::Replaced,
            _ => Authority::NoAnswer,
        }
    }
}
