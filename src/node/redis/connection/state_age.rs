//! For how long a node has served or has been quarantined, by its server's clock.

use std::time::Duration;

use crate::node::redis::connection::clock_monitor;
use crate::node::redis::connection::exchange::Exchange;
use crate::node::redis::resp::encoder::command;
use crate::node::redis::resp::error_reply::unexpected;
use crate::node::redis::resp::parser::{Replies, Value, read_text};
use crate::proto::node::message::NodeError;

/// A time that a node stores.
#[derive(Clone, Copy, Debug)]
pub(crate) enum StoredTime {
    /// The start of its service.
    Admission,
    /// The start of its quarantine or seal.
    Quarantine,
}

impl Exchange<'_> {
    /// Returns how long ago a time of the node was whose state is the hash `member`. `None` if
    /// that time is not stored.
    pub(crate) async fn age_of(
        &mut self,
        member: &[u8],
        time: StoredTime,
    ) -> Result<Option<Duration>, NodeError> {
        let field: &[u8] = match time {
            StoredTime::Admission => b"admitted",
            StoredTime::Quarantine => b"since",
        };
        let read = |out: &mut Vec<u8>| command(out, &[b"HGET", member, field]);
        let answer = self.ask(read, 1).await?;
        let then = match Replies::new(&answer).next() {
            Some(Value::Nil) => return Ok(None),
            Some(Value::Bulk(millis)) => read_text(millis).map(Duration::from_millis),
            other => return Err(unexpected(other, "HGET")),
        };
        let answer = self.ask(|out| command(out, &[b"TIME"]), 1).await?;
        let now = clock_monitor::time(&answer)?;
        // A clock that was set back by an hour does not make the node new for an hour.
        Ok(then.map(|then| now.abs_diff(then)))
    }
}
