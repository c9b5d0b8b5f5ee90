//! Recognizes a server that was restored from the backup of a node that still runs (C19).

use std::net::SocketAddr;
use std::time::Duration;

use super::Server;
use crate::config::{Config, ConfigError};
use crate::node::redis::connection::attempt::Attempt;
use crate::node::redis::connection::exchange::Exchange;
use crate::node::redis::connection::server_info::Identity;
use crate::node::redis::connection::stream::Stream;
use crate::node::redis::resp::encoder::command;
use crate::node::redis::resp::error_reply::ErrorReply;
use crate::node::redis::resp::parser::{Replies, split_replies};
use crate::proto::membership::identity::original_of;
use crate::proto::membership::view::View;
use crate::proto::node::message::NodeStatus;

/// A stopped server's address may swallow connections, and the connect has more to do.
const TIMEOUT: Duration = Duration::from_secs(2);

impl Server {
    /// Refuses this server if it has a member's state, and another server runs at that member's address. Call it before
    /// any address of a stored `view` is used, if no configured server serves.
    ///
    /// # Errors
    /// [`ConfigError::Conflict`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn check_is_no_copy(
        &self,
        config: &Config,
        view: &View,
        status: &NodeStatus,
    ) -> Result<(), ConfigError> {
        let own = self.address();
        let Some(member) = original_of(view, &own, status) else {
            return Ok(());
        };
        let node = config.reach_at(&member.name, &member.address);
        let is_named = config.entries_at_address(&node).next().is_some();
        let (Ok(Some(original)), false) = (Self::from_config(config, &node), is_named) else {
            return Ok(());
        };
        let attempt = Attempt::until(crate::clock::now() + TIMEOUT);
        if attempt.limit(self.differs_from(&original, &attempt)).await != Some(Some(true)) {
            return Ok(());
        }
        let keys = ["id", "m", "c"].map(|it| String::from_utf8_lossy(&self.state(it)).into_owned());
        Err(ConfigError::Conflict {
            problem: format!(
                "{own} has a copy of the state of node {}, but another server runs at that node's address {}",
                member.name, member.address
            ),
            remedy: format!(
                "if the node has moved, stop the old server; to join the original, use that address; if this server was restored from a backup and is to be a cluster of its own, delete its keys {}",
                keys.join(" ")
            ),
        })
    }

    /// Returns true if `other` is another server, no replica of this one, and may have a member's state. It gets no password: any server
    /// answers an unknown protocol version before the login, and counts that rare error.
    async fn differs_from(&self, other: &Self, attempt: &Attempt) -> Option<bool> {
        let mut own = Exchange::open(&self.address, attempt).await.ok()?;
        let before = protocol_errors(&mut own).await?;
        let replication = info(&mut own, b"replication").await?;
        let located = other.address.locate(attempt).await.ok()?;
        let target = located.as_ref().unwrap_or(&other.address.target);
        let stream = Stream::open(target, &other.address, attempt).await.ok()?;
        // After a switchover, the old primary follows the new one.
        let is_follower = |peer: SocketAddr| {
            let line = format!("ip={},port={},", peer.ip(), peer.port());
            String::from_utf8_lossy(&replication).contains(&line)
        };
        if stream.peer().is_some_and(is_follower) {
            return Some(false);
        }
        let mut anonymous = Exchange::resume(stream, &other.address);
        let (database, state) = (other.address.database.to_string(), other.state("m"));
        let questions = |out: &mut Vec<u8>| {
            command(out, &[b"HELLO", b"0"]);
            command(out, &[b"SELECT", database.as_bytes()]);
            command(out, &[b"EXISTS", &state]);
        };
        let replies = anonymous.ask(questions, 3).await.ok()?;
        let [hello, _, exists] = split_replies(&replies);
        // A loopback address in the view can lead to this machine's own server.
        if Replies::new(exists).int() == Some(0) {
            return Some(false);
        }
        let is_counted = ErrorReply::first(hello)?.code == "NOPROTO";
        Some(is_counted && protocol_errors(&mut own).await? == before)
    }
}

/// Returns the server's count of that error as text, or `None` if it hides such counts.
async fn protocol_errors(exchange: &mut Exchange<'_>) -> Option<String> {
    let section = info(exchange, b"errorstats").await;
    let mut counts = Identity::default();
    counts.parse_section(&section.filter(|it| it.starts_with(b"# Errorstats"))?);
    Some(counts.fact("errorstat_NOPROTO").unwrap_or_default().into())
}

async fn info(exchange: &mut Exchange<'_>, section: &[u8]) -> Option<Vec<u8>> {
    let reply = exchange.ask(|out| command(out, &[b"INFO", section]), 1);
    Some(Replies::new(&reply.await.ok()?).bulk()?.to_vec())
}
