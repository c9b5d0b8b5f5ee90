//! Finds the primary of a hash slot by asking the servers of its Redis Cluster.
//!
//! A node of ringlock is one hash tag there, which is one slot: every script, and
//! every batch of commands, stays within it. A slot that another server takes over,
//! by a failover or a migration, comes with another incarnation: it must be let in
//! again before it grants anything. While it migrates, the server makes no new keys,
//! and thus grants nothing.

use crate::config::node_url::{Endpoint, MAX_LOCATORS};
use crate::node::redis::connection::address::{Address, ConnectTarget, Slot};
use crate::node::redis::connection::attempt::{Attempt, staggered};
use crate::node::redis::connection::authority::Primary;
use crate::node::redis::connection::exchange::Exchange;
use crate::node::redis::resp::encoder::command;
use crate::node::redis::resp::error_reply::{ErrorReply, unexpected};
use crate::node::redis::resp::parser::{Replies, Value};
use crate::proto::membership::proof::Authority;
use crate::proto::node::message::NodeError;

/// How many keys of other slots are read to discover further servers. With nine primaries, each is
/// found with a probability above 90 %.
const NAMES: usize = 32;

impl Slot {
    /// Returns where the primary is now, for the node of this address. If that server has answered itself, this also
    /// returns the connection, because its address may lead to another server the next time.
    ///
    /// The servers have half of the attempt's time: the rest is for the primary.
    pub(crate) async fn primary<'a>(
        &self,
        address: &'a Address,
        attempt: &Attempt,
    ) -> Result<(ConnectTarget, Option<Exchange<'a>>), NodeError> {
        attempt.set_step("the servers of its cluster do not answer");
        let limit = attempt.first_half();
        let learned = self.learned.lock().clone();
        let ask = |server| self.ask(server, address, &limit);
        self.servers
            .first(&learned, &limit, ask)
            .await
            .map_err(|error| {
                let message = format!("cannot locate the hash tag {}: {error}", self.tag);
                NodeError::new(error.kind(), message)
            })
    }

    /// Locates the slot through `server`, and discovers other servers of the cluster.
    async fn ask<'a>(
        &self,
        server: &Endpoint,
        address: &'a Address,
        attempt: &Attempt,
    ) -> Result<(ConnectTarget, Option<Exchange<'a>>), NodeError> {
        let place = ConnectTarget::at(server.clone(), self.is_tls);
        let mut exchange = Exchange::open_at(address, &place, attempt).await?;
        let mut found = exchange.locate_each(&self.names()).await?.into_iter();
        let primary = found.next().transpose()?.flatten();
        // Another slot may be migrating, or be denied to the user.
        let others = found.filter_map(Result::ok).flatten();
        self.learn(others.chain([server.clone()]));
        Ok(match primary {
            Some(moved) => (ConnectTarget::at(moved, self.is_tls), None),
            None => (place, Some(exchange)),
        })
    }

    /// Asks another primary whether `primary` has the slot (Y6). Returns `None` if none answers.
    pub(super) async fn authority(
        &self,
        address: &Address,
        primary: Primary<'_>,
        attempt: &Attempt,
    ) -> Option<Authority> {
        let (learned, names) = (self.learned.lock().clone(), &self.names());
        let others = learned.iter().chain(&self.servers.all);
        let open = async |server: &Endpoint| {
            let place = ConnectTarget::at(server.clone(), self.is_tls);
            Exchange::open_at(address, &place, attempt).await
        };
        let (open, is_primary) = (&open, |it: &Endpoint| Some(it) == primary.endpoint);
        let asked = others.filter(|it| !is_primary(it)).map(|other| async move {
            let mut exchange = open(other).await.map_err(drop)?;
            let found = exchange.locate_each(names).await.map_err(drop)?;
            // Only a primary serves keys itself. The one that serves this slot is no witness.
            let (Some(Ok(Some(owner))), true) = (found.first(), found.contains(&Ok(None))) else {
                return Err(());
            };
            // The URL may reach the server at another address than the one that it announces.
            let run_id = async { open(owner).await?.run_id().await };
            if !is_primary(owner) && !run_id.await.is_ok_and(|it| it == primary.run_id) {
                return Ok(Authority::Replaced);
            }
            // Its own replica may have taken over too, beyond the same partition.
            let identity = exchange.identify().await.map_err(drop)?;
            let is_cut_off = identity.replicas().any(|it| it.is_late());
            (!is_cut_off).then_some(Authority::Peer).ok_or(())
        });
        attempt.limit(staggered(asked.collect())).await?.ok()
    }

    /// Returns a key of this slot, and then keys of many others.
    fn names(&self) -> Vec<String> {
        let own = self.name.trim_start_matches(|char| char != '}');
        let others = (0..NAMES).map(|number| format!("{{{number}{own}"));
        [self.name.clone()].into_iter().chain(others).collect()
    }

    /// The URL may name a single server, and that one may be gone at the next attempt.
    fn learn(&self, found: impl Iterator<Item = Endpoint>) {
        let mut learned: Vec<Endpoint> = Vec::new();
        for server in found {
            if !self.servers.all.contains(&server) && !learned.contains(&server) {
                learned.push(server);
            }
        }
        learned.truncate(MAX_LOCATORS);
        *self.learned.lock() = learned;
    }
}

impl Exchange<'_> {
    /// Returns the server of each key, from the MOVED replies to GET. `None` means this server.
    pub(crate) async fn locate(
        &mut self,
        names: &[impl AsRef<[u8]>],
    ) -> Result<Vec<Option<Endpoint>>, NodeError> {
        self.locate_each(names).await?.into_iter().collect()
    }

    /// Like [`Self::locate`], with a separate result for each key.
    async fn locate_each(
        &mut self,
        names: &[impl AsRef<[u8]>],
    ) -> Result<Vec<Result<Option<Endpoint>, NodeError>>, NodeError> {
        let write = |out: &mut Vec<u8>| {
            for name in names {
                command(out, &[b"GET", name.as_ref()]);
            }
        };
        let answers = self.ask(write, names.len()).await?;
        let host = self
            .server
            .as_ref()
            .map_or("", |server| &server.host)
            .to_owned();
        let mut values = Replies::new(&answers);
        let place = |_| match values.next() {
            Some(Value::Nil | Value::Bulk(_)) => Ok(None),
            Some(Value::Error(line)) => {
                let error = ErrorReply::parse(line);
                let moved = (error.code == "MOVED").then(|| moved_to(error.details, &host));
                moved.flatten().map(Some).ok_or_else(|| error.explain())
            }
            other => Err(unexpected(other, "GET")),
        };
        Ok(names.iter().map(place).collect())
    }
}

/// Parses `SLOT HOST:PORT`. A missing host means `own`, the host of the replying server.
fn moved_to(details: &str, own: &str) -> Option<Endpoint> {
    let (_, place) = details.trim().split_once(' ')?;
    let (host, port) = place.rsplit_once(':')?;
    let host = match host {
        "" | "?" => own,
        host => host,
    };
    Some(Endpoint {
        host: host.into(),
        port: port.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_names_the_one_that_has_the_slot() {
        for (details, expected) in [
            ("3999 127.0.0.1:6381", Some("127.0.0.1:6381")),
            ("3999 ::1:6381", Some("[::1]:6381")),
            ("3999 redis-2.example:6381", Some("redis-2.example:6381")),
            ("3999 :6381", Some("seed:6381")),
            ("3999 ?:6381", Some("seed:6381")),
            ("3999 host", None),
            ("3999 host:port", None),
            ("", None),
        ] {
            let moved = moved_to(details, "seed").map(|at| at.to_string());
            assert_eq!(moved.as_deref(), expected, "{details}");
        }
    }
}
