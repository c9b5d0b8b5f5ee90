//! Whether routers can prove that a server is still its node's primary (Y1).

use super::{Facts, Inspector};
use crate::node::redis::connection::attempt::Attempt;
use crate::node::redis::connection::authority::Primary;
use crate::node::redis::resp::encoder::command;
use crate::node::redis::resp::parser::Replies;
use crate::proto::membership::data_loss::OnDataLoss;
use crate::proto::membership::proof::{Authority, Doubt, Times};
use crate::proto::node::message::NodeError;

impl Inspector<'_> {
    /// Returns why a router that connects now gets no proof of this serving node. Writes nothing.
    pub async fn doubt(&mut self, facts: &Facts, times: Times) -> Result<Option<Doubt>, NodeError> {
        let (server, identity) = (self.server, &facts.identity);
        let needs_proof = server.options.needs_proof(&server.address, identity);
        if !needs_proof || facts.on_data_loss == OnDataLoss::Continue {
            return Ok(None);
        }
        let question: [&[u8]; 3] = [b"HGET", &server.state("m"), b"proof"];
        let stored = self.ask(|out| command(out, &question), 1).await?;
        let run_id = facts.info("run_id").unwrap_or_default();
        let seen = identity.replication(run_id, Replies::new(&stored).bulk().unwrap_or_default());
        if seen.is_healthy() {
            return Ok(None);
        }
        let primary = Primary {
            endpoint: self.exchange.as_ref().and_then(|it| it.server.as_ref()),
            run_id,
            seen: &seen,
        };
        let attempt = Attempt::for_authority(server.options.connect_timeout);
        let authority = server.address.ask_peers(primary, &attempt).await;
        Ok(seen.doubt(authority.unwrap_or(Authority::Address), times))
    }
}
