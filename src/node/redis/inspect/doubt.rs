//! Whether routers can prove that a server is still its node's primary (Y1), now and after the next event.

use std::time::Duration;

use super::{Facts, Inspector};
use crate::node::redis::connection::address::ConnectTarget;
use crate::node::redis::connection::attempt::Attempt;
use crate::node::redis::connection::authority::Primary;
use crate::node::redis::connection::clock_monitor;
use crate::node::redis::connection::replication::replication_timeout;
use crate::node::redis::resp::encoder::command;
use crate::node::redis::resp::parser::Replies;
use crate::proto::escape::shell_quote;
use crate::proto::membership::data_loss::OnDataLoss;
use crate::proto::membership::proof::{Authority, Doubt, Replication, Times};
use crate::proto::membership::view::View;
use crate::proto::node::message::NodeError;

/// The shortest `repl-timeout` that outlasts the silence which a router tolerates by default (Y8).
const MIN_REPLICATION_TIMEOUT: Duration = Duration::from_secs(30);

impl Inspector<'_> {
    /// Returns why a router that connects now gets no new proof of this node of `view`, and whether the last one is too
    /// old. Writes nothing.
    pub async fn doubt(
        &mut self,
        facts: &Facts,
        view: &View,
    ) -> Result<Option<(Doubt, bool)>, NodeError> {
        let Some(seen) = self.replication(facts).await?.filter(|it| !it.is_healthy()) else {
            return Ok(None);
        };
        let attempt = Attempt::for_authority(self.server.options.connect_timeout);
        let authority = (self.server.address)
            .ask_peers(self.primary(facts, &seen), &attempt)
            .await;
        let authority = authority.unwrap_or(Authority::Address);
        let is_too_old = authority != Authority::Address || !seen.is_heard_in_time(view);
        Ok(seen
            .doubt(authority, Times::from_view(view))
            .map(|it| (it, is_too_old)))
    }

    /// Returns what would cost this node its proof after an ordinary event, each with its remedy. Writes nothing.
    pub async fn proof_risks(
        &mut self,
        node: &str,
        facts: &Facts,
    ) -> Result<Vec<(String, String)>, NodeError> {
        let (server, mut risks) = (self.server, Vec::new());
        let Some(mut seen) = self.replication(facts).await? else {
            return Ok(risks);
        };
        if let ConnectTarget::Service(service) = &server.address.target {
            // A promoted server needs a majority.
            seen.is_serving = false;
            let (primary, attempt) = (self.primary(facts, &seen), || {
                Attempt::for_authority(server.options.connect_timeout)
            });
            let authority = server.address.ask_peers(primary, &attempt()).await;
            let recount = format!("run `ringlock readmit {} --wait`", shell_quote(node));
            let recorded = seen.record.as_ref().map_or(0, |it| it.sentinels);
            match authority {
                Some(Authority::TooFewSentinels) => risks.push((
                    "no majority of the sentinels answers, so a backup or a restart of a replica can stop all locks".into(),
                    format!("make a majority of them reachable; or, if you have removed sentinels and reset the others, {recount}"),
                )),
                Some(Authority::Sentinels { sentinels, .. }) if sentinels < recorded => risks.push((
                    format!("there are {sentinels} sentinels, but routers still need half of {recorded}"),
                    recount.clone(),
                )),
                _ => {}
            }
            let silent = Vec::from_iter(service.silent_sentinels(primary, &attempt()).await);
            if !silent.is_empty() {
                let detail = format!(
                    "these sentinels do not answer their peers, but count toward a majority: {}",
                    silent.join(", ")
                );
                let reset = format!("SENTINEL RESET {}", shell_quote(&service.name));
                risks.push((detail, format!("start them; or, if they no longer exist, send {reset} to each of the others, 30 s apart, and then {recount}")));
            }
            if authority.is_some() {
                return Ok(risks);
            }
        }
        if seen.replicas.is_empty() {
            return Ok(risks);
        }
        if !self
            .with(async |it| it.request_acknowledgments().await)
            .await?
        {
            let detail = "the server refuses WAIT, so slow queries on a replica can stop all locks";
            risks.push((detail.into(), "allow the user +wait".into()));
        }
        if facts.identity.counts_subcommands()
            && let Some(timeout) = self.with(async |it| replication_timeout(it).await).await?
            && timeout < MIN_REPLICATION_TIMEOUT
        {
            risks.push((
                format!("the server drops a silent replica after {timeout:?}, so a partition can go unnoticed and give a key two holders"),
                "set repl-timeout to 60 or more".into(),
            ));
        }
        Ok(risks)
    }

    /// Returns `None` if the server needs no proof.
    async fn replication(&mut self, facts: &Facts) -> Result<Option<Replication>, NodeError> {
        let (server, identity) = (self.server, &facts.identity);
        let needs_proof = server.options.needs_proof(&server.address, identity);
        if !needs_proof || facts.on_data_loss == OnDataLoss::Continue {
            return Ok(None);
        }
        let question: [&[u8]; 3] = [b"HGET", &server.state("m"), b"proof"];
        let stored = self.ask(|out| command(out, &question), 1).await?;
        let time = clock_monitor::time(&self.ask(|out| command(out, &[b"TIME"]), 1).await?)?;
        let (run_id, stored) = (
            facts.info("run_id").unwrap_or_default(),
            Replies::new(&stored).bulk(),
        );
        Ok(Some(Replication {
            server_time: time.as_millis() as u64,
            ..identity.replication(run_id, stored.unwrap_or_default())
        }))
    }

    fn primary<'a>(&'a self, facts: &'a Facts, seen: &'a Replication) -> Primary<'a> {
        Primary {
            endpoint: self.exchange.as_ref().and_then(|it| it.server.as_ref()),
            run_id: facts.info("run_id").unwrap_or_default(),
            seen,
        }
    }
}
