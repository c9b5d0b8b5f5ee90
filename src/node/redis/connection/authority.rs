//! Asks those that would replace a primary whether they still name it (Y6).

use crate::config::node_url::Endpoint;
use crate::node::redis::connection::address::{Address, ConnectTarget};
use crate::node::redis::connection::attempt::Attempt;
use crate::node::redis::connection::exchange::Exchange;
use crate::node::redis::resp::encoder::command;
use crate::node::redis::resp::error_reply::ErrorReply;
use crate::proto::membership::proof::{Authority, Replication};
use crate::proto::node::message::NodeError;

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
            ConnectTarget::Slot(slot) => slot.authority(self, primary, attempt).await,
            _ => None,
        }
    }

    /// Finds out whether a new connection leads to the `primary`, and has that ask a late replica to acknowledge.
    pub(crate) async fn ask_address(&self, primary: Primary<'_>, attempt: &Attempt) -> Authority {
        let Primary { run_id, seen, .. } = primary;
        let found = async {
            let mut exchange = Exchange::open(self, attempt).await?;
            let found = exchange.run_id().await;
            if seen.has_late_replica() {
                let _ = exchange.request_acknowledgments().await;
            }
            found
        };
        match attempt.limit(found).await {
            Some(Ok(found)) if found == run_id => Authority::Address,
            Some(Ok(_)) => Authority::Replaced,
            _ => Authority::NoAnswer,
        }
    }
}

impl Exchange<'_> {
    /// Has the primary ask its replicas to acknowledge. Unasked, a busy one does that only in every tenth turn of its
    /// event loop. Returns false if the server refuses.
    ///
    /// WAIT asks only if it must wait, and blocks its connection for up to 100 ms.
    pub(crate) async fn request_acknowledgments(&mut self) -> Result<bool, NodeError> {
        let wait = |out: &mut Vec<u8>| command(out, &[b"WAIT", b"1000000", b"1"]);
        Ok(ErrorReply::first(&self.ask(wait, 1).await?).is_none())
    }
}
