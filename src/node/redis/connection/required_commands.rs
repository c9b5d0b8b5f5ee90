//! Names the command that a server lacks, so that a user does not look for a network fault (C3).

use sha1_smol::Sha1;

use crate::node::redis::connection::address::Address;
use crate::node::redis::connection::attempt::Attempt;
use crate::node::redis::connection::exchange::Exchange;
use crate::node::redis::resp::encoder::command;
use crate::node::redis::resp::error_reply::required;
use crate::node::redis::resp::parser::{Replies, Value};
use crate::proto::node::message::{NodeError, NodeErrorKind};

/// Some services let scripts call only the commands that have keys.
const TIME_IN_SCRIPT: &str = "return redis.call('TIME')";

impl Exchange<'_> {
    /// Fails if scripts may not call TIME. The script is routed by `key`, which it does not touch.
    pub(crate) async fn check_time_in_scripts(&mut self, key: &[u8]) -> Result<(), NodeError> {
        let sha = Sha1::from(TIME_IN_SCRIPT).digest().to_string();
        let write = |out: &mut Vec<u8>| {
            command(out, &[b"SCRIPT", b"LOAD", TIME_IN_SCRIPT.as_bytes()]);
            command(out, &[b"EVALSHA", sha.as_bytes(), b"1", key]);
        };
        let answers = self.ask(write, 2).await?;
        let mut replies = Replies::new(&answers);
        match (replies.next(), replies.next()) {
            (Some(Value::Bulk(_)), Some(Value::List(_))) => Ok(()),
            (Some(Value::Bulk(_)), other @ Some(Value::Error(line))) if names_evalsha(line) => {
                Err(required(other, "EVALSHA"))
            }
            (Some(Value::Bulk(_)), other) => Err(required(other, "TIME in scripts")),
            (other, _) => Err(required(other, "SCRIPT LOAD")),
        }
    }
}

fn names_evalsha(error: &[u8]) -> bool {
    memchr::memmem::find(&error.to_ascii_uppercase(), b"EVALSHA").is_some()
}

/// Returns a better error for a connection that broke before its INFO was answered, if there is one.
///
/// Some proxies hang up on a command that they do not know. A server that is stopping does that too, so
/// the same must happen twice more, each time right after a reply to PING.
pub(crate) async fn explain_hang_up(
    error: NodeError,
    address: &Address,
    attempt: &Attempt,
) -> NodeError {
    let attempt = attempt.first_half();
    let hangs_up = async {
        for _ in 0..2 {
            let mut exchange = Exchange::open(address, &attempt).await.ok()?;
            let mut ask = async |words: &[&[u8]]| exchange.ask(|out| command(out, words), 1).await;
            ask(&[b"PING"]).await.ok().filter(|it| it == b"+PONG\r\n")?;
            ask(&[b"INFO", b"server"]).await.err()?;
        }
        Some(())
    };
    // Sentinel and Redis Cluster lead to real servers.
    let is_possible = error.kind() == NodeErrorKind::Unreachable && !address.is_located();
    if is_possible && attempt.limit(hangs_up).await.flatten().is_some() {
        let message = "the server answers PING, but closes the connection at INFO, which ringlock needs: if it is a proxy, connect to the servers behind it";
        return NodeError::new(NodeErrorKind::Unsuitable, message);
    }
    error
}
