//! Reads a primary's replicas and its record of them, and replaces that record (Y4).

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::clock;
use crate::node::redis::codec::capabilities::Dialect;
use crate::node::redis::codec::scripts::Script;
use crate::node::redis::codec::stamp;
use crate::node::redis::connection::address::Address;
use crate::node::redis::connection::exchange::Exchange;
use crate::node::redis::connection::server_info::Identity;
use crate::node::redis::resp::encoder::command;
use crate::node::redis::resp::error_reply::{ErrorReply, malformed_reply, unexpected};
use crate::node::redis::resp::parser::{Replies, Value, read_text};
use crate::proto::membership::data_loss::OnDataLoss;
use crate::proto::membership::proof::{Record, Replica, Replication, Update};
use crate::proto::node::message::NodeError;
use crate::telemetry::events;

/// Carries commands to a node's server.
pub(crate) trait Link {
    /// Sends `commands`, and returns that many `replies`.
    async fn send(&mut self, commands: Vec<u8>, replies: usize) -> Result<Vec<u8>, NodeError>;
}

impl Link for Exchange<'_> {
    async fn send(&mut self, commands: Vec<u8>, replies: usize) -> Result<Vec<u8>, NodeError> {
        self.ask(|out| *out = commands, replies).await
    }
}

impl Exchange<'_> {
    /// Returns true if the hash `member` has a view with `on_data_loss = "wait"`.
    pub(crate) async fn has_waiting_view(&mut self, member: &[u8]) -> Result<bool, NodeError> {
        let answer = self
            .ask(|out| command(out, &[b"HGET", member, b"doc"]), 1)
            .await?;
        Ok(Replies::new(&answer).bulk().map(stamp::stored_setting) == Some(OnDataLoss::Wait))
    }
}

/// The field `proof` of `ns!m`. Replicas and snapshots get a copy, which says nothing about them.
#[derive(Serialize, Deserialize)]
struct StoredRecord {
    run_id: String,
    record: Record,
}

/// Checks one run of a server.
#[derive(Debug)]
pub(crate) struct ReplicationCheck {
    pub(crate) run_id: String,
    address: String,
    dialect: Dialect,
    /// The record's text at the last check.
    stored: Vec<u8>,
    /// Whether the server had a nonce at the last check.
    pub(crate) has_state: bool,
    may_read_settings: bool,
}

impl ReplicationCheck {
    pub(crate) fn new(address: &Address, identity: &Identity, dialect: Dialect) -> Self {
        Self {
            run_id: identity.fact("run_id").unwrap_or_default().into(),
            address: address.to_string(),
            dialect,
            stored: Vec::new(),
            has_state: false,
            may_read_settings: identity.counts_subcommands(),
        }
    }

    /// Checks the server, and applies `update` unless another process has changed the record since the
    /// last check.
    ///
    /// # Errors
    /// Also fails if the server has stopped being a primary, even briefly.
    pub(crate) async fn run(
        &mut self,
        link: &mut impl Link,
        update: Option<&Update>,
    ) -> Result<Replication, NodeError> {
        let (asked_at, commands) = (clock::now(), self.encode(update));
        let mut answers = link.send(commands.clone(), 3).await?;
        if ErrorReply::first(&answers).is_some_and(|it| it.is_unloaded()) {
            let mut load = Vec::new();
            Script::Proof.load(&mut load);
            link.send(load, 1).await?;
            answers = link.send(commands, 3).await?;
        }
        let (mut values, mut identity) = (Replies::new(&answers), Identity::default());
        for _ in 0..2 {
            match values.next() {
                Some(Value::Bulk(section)) => identity.parse_section(section),
                other => return Err(unexpected(other, "INFO")),
            }
        }
        identity.check_role()?;
        identity.check_same(&self.dialect.incarnation, true)?;
        match values.next() {
            Some(Value::List(4)) => {}
            other => return Err(unexpected(other, "EVALSHA")),
        }
        let (Some(stored), Some(time), Some(has_state), Some(is_serving)) =
            (values.bulk(), values.int(), values.int(), values.int())
        else {
            return Err(malformed_reply("EVALSHA"));
        };
        (self.stored, self.has_state) = (stored.into(), has_state == 1);
        let mut seen = Replication {
            asked_at,
            server_time: time.unsigned_abs(),
            is_serving: is_serving == 1,
            ..identity.replication(&self.run_id, stored)
        };
        if seen.needs_details() {
            seen.link_ages = link_ages(link).await?;
            if self.may_read_settings {
                seen.timeout = replication_timeout(link).await?;
            }
        }
        if update.is_some_and(|it| it.is_data_loss && seen.record.as_ref() == Some(&it.record)) {
            events::primary_returned(&self.address);
        }
        Ok(seen)
    }

    /// INFO goes first, so that the script's write lies beyond the offset that it reports.
    fn encode(&self, update: Option<&Update>) -> Vec<u8> {
        let Dialect {
            id,
            member,
            scripts,
            incarnation,
            ..
        } = &self.dialect;
        let text = update.and_then(|it| {
            let (run_id, record) = (self.run_id.clone(), it.record.clone());
            serde_json::to_vec(&StoredRecord { run_id, record }).ok()
        });
        let is_data_loss = update.is_some_and(|it| it.is_data_loss);
        let mut out = Vec::new();
        command(&mut out, &[b"INFO", b"replication"]);
        command(&mut out, &[b"INFO", b"stats"]);
        let call: [&[u8]; 9] = [
            b"EVALSHA",
            scripts.sha(Script::Proof),
            b"2",
            id,
            member,
            stamp::text(incarnation),
            &self.stored,
            &text.unwrap_or_default(),
            if is_data_loss { b"1" } else { b"0" },
        ];
        command(&mut out, &call);
        out
    }
}

impl Identity {
    /// Returns false for a server that has never had a replica. Its first one changes its replication ID, and
    /// so ends every connection (B13).
    pub(crate) fn is_replicated(&self) -> bool {
        self.number("repl_backlog_active") > 0 || self.syncs() > 0
    }

    /// Returns what INFO says about the replicas of the server `run_id`, whose field `proof` is `stored`.
    pub(crate) fn replication(&self, run_id: &str, stored: &[u8]) -> Replication {
        let stored = serde_json::from_slice::<StoredRecord>(stored).ok();
        Replication {
            asked_at: clock::now(),
            server_time: 0,
            is_serving: true,
            offset: self.number("master_repl_offset"),
            syncs: self.syncs(),
            replicas: self.replicas().collect(),
            link_ages: None,
            timeout: None,
            record: stored.filter(|it| it.run_id == run_id).map(|it| it.record),
        }
    }

    pub(super) fn replicas(&self) -> impl Iterator<Item = Replica> {
        let lines = (0..).map_while(|index| self.fact(&format!("slave{index}")));
        lines.filter_map(parse_replica)
    }

    fn syncs(&self) -> u64 {
        (self.number("sync_full")).saturating_add(self.number("sync_partial_ok"))
    }
}

/// Returns [`Replication::link_ages`].
async fn link_ages(link: &mut impl Link) -> Result<Option<Vec<u64>>, NodeError> {
    let mut question = Vec::new();
    command(&mut question, &[b"CLIENT", b"LIST", b"TYPE", b"replica"]);
    let answer = link.send(question, 1).await?;
    Ok(Replies::new(&answer).bulk().map(|list| {
        let list = String::from_utf8_lossy(list);
        let ages = list.split(' ').filter_map(|it| it.strip_prefix("age="));
        ages.filter_map(|it| it.parse().ok()).collect()
    }))
}

/// Returns [`Replication::timeout`].
pub(crate) async fn replication_timeout(
    link: &mut impl Link,
) -> Result<Option<Duration>, NodeError> {
    let mut question = Vec::new();
    command(&mut question, &[b"CONFIG", b"GET", b"repl-timeout"]);
    let answer = link.send(question, 1).await?;
    let mut values = Replies::new(&answer);
    let (_list, _name) = (values.next(), values.bulk());
    Ok(values.bulk().and_then(read_text).map(Duration::from_secs))
}

/// Parses a replica's line of INFO. Returns `None` for a backup tool, which announces no port.
fn parse_replica(line: &str) -> Option<Replica> {
    let field = |name| line.split(',').find_map(|it| it.strip_prefix(name));
    let number = |name| field(name).and_then(|it| it.parse().ok()).unwrap_or(0);
    let port = field("port=").filter(|&it| it != "0")?;
    Some(Replica {
        address: format!("{}:{port}", field("ip=").unwrap_or_default()),
        offset: number("offset="),
        lag: number("lag="),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backups_and_the_record_of_another_run_do_not_count() {
        let mut identity = Identity::default();
        identity.parse_section(
            b"slave0:ip=127.0.0.1,port=0,state=online,offset=0,lag=9\r\n\
              slave1:ip=127.0.0.1,port=6380,state=online,offset=70,lag=1,type=replica\r\n\
              master_repl_offset:75\r\nsync_full:2\r\nsync_partial_ok:1\r\n",
        );
        let stored = br#"{"run_id":"a","record":{"config_epoch":4,"sentinels":3,"replicas":1,"syncs":3,"left_at":null,"silence":null,"dismissed_below":0}}"#;
        let seen = identity.replication("a", stored);
        let replica = Replica {
            address: "127.0.0.1:6380".into(),
            offset: 70,
            lag: 1,
        };
        assert_eq!((seen.offset, &seen.replicas), (75, &vec![replica]));
        assert!(seen.is_healthy());
        assert_eq!(identity.replication("b", stored).record, None);
    }
}
