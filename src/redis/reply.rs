//! Converts the script's reply into the replies that the unfenced commands would have received.

use std::collections::BTreeMap;

use redis::{
    Cmd, ConnectionLike, ErrorKind, RedisError, RedisResult, ServerErrorKind, Value,
    from_redis_value, parse_redis_value,
};

use super::commands::Command;
use super::resp3;
use super::script::Resource;

/// Converts a top-level error reply into `Err`. Errors nested in an array are left in place.
pub(super) fn checked(reply: RedisResult<Value>) -> RedisResult<Value> {
    match reply? {
        Value::ServerError(error) => Err(error.into()),
        value => Ok(value),
    }
}

/// Extracts the script's reply from the replies of a transaction. Returns nil if a watched key has
/// changed.
pub(super) fn from_transaction(replies: RedisResult<Vec<Value>>) -> RedisResult<Value> {
    let reply = match &mut replies?[..] {
        // The ACL denies MULTI, so the script ran outside a transaction.
        [reply] | [Value::ServerError(_), reply, _] => std::mem::take(reply),
        [_, Value::ServerError(error), _] => return Err(not_queued(error.clone().into())),
        [_, _, Value::Array(replies)] => replies.pop().ok_or_else(unexpected)?,
        [_, _, reply] => std::mem::take(reply),
        _ => return Err(unexpected()),
    };
    checked(Ok(reply))
}

/// Returns the error of a transaction whose call the server has refused to queue.
fn not_queued(error: RedisError) -> RedisError {
    if error.is_cluster_error() || error.kind() == ErrorKind::Server(ServerErrorKind::CrossSlot) {
        return error;
    }
    aborted(with_advice(error).to_string())
}

fn aborted(reason: String) -> RedisError {
    let kind = ErrorKind::Server(ServerErrorKind::ExecAbort);
    (kind, "Transaction aborted", reason).into()
}

fn unexpected() -> RedisError {
    let kind = ErrorKind::UnexpectedReturnType;
    (kind, "unexpected reply to a fenced write").into()
}

/// Adds a suggested fix to an error that rejects the whole script.
fn with_advice(error: RedisError) -> RedisError {
    let detail = error.detail().unwrap_or_default().to_owned();
    let advice = match error.kind() {
        ErrorKind::Server(ServerErrorKind::ExecAbort) => return aborted(detail),
        ErrorKind::Server(ServerErrorKind::CrossSlot) => {
            "a fenced write must use a single hash slot in Redis Cluster: give all of its keys the hash tag of the resource"
        }
        // Only the blocking cluster connection turns the reply to MULTI into an error.
        ErrorKind::Server(ServerErrorKind::NoPerm) if detail.contains("'multi'") => {
            "this fenced transaction may have been applied, outside MULTI: its user needs +multi +exec"
        }
        ErrorKind::Server(ServerErrorKind::NoPerm) => {
            "a fenced write is a script: its user needs +eval +get +set +evalsha +ttl +exists +persist +command, and access to all of its keys and to every key that starts with the name of the fence key"
        }
        ErrorKind::Server(ServerErrorKind::NoScript) => {
            "the server lacks the script, so this delivery of a fenced transaction applied nothing; a cluster connection may have delivered it before, so on Redis Cluster check the data before you send it again"
        }
        _ => return error,
    };
    (error.kind(), advice, detail).into()
}

/// A fake connection that replays the commands' replies. Reading them through the `redis` crate
/// applies that crate's own rules for ignored replies and errors.
pub(super) struct Replay {
    /// `None` if a watched key has changed.
    replies: Option<Vec<Value>>,
}

/// Divides the script's `reply` among `resources`.
pub(super) fn divide(
    resources: &[&Resource<'_>],
    reply: RedisResult<Value>,
) -> RedisResult<Vec<RedisResult<Replay>>> {
    let commands: usize = resources.iter().map(|it| it.commands.len()).sum();
    let mut replies = match reply.map_err(with_advice)? {
        Value::Array(replies) if replies.len() == commands + 2 => replies,
        _ => return Err(unexpected()),
    };
    let refused = replies.pop().unwrap_or_default();
    let is_resp3 = matches!(refused, Value::Map(_));
    let mut refused: BTreeMap<usize, Value> = from_redis_value(refused)?;
    let failed: Vec<usize> = from_redis_value(replies.pop().unwrap_or_default())?;
    for number in failed {
        let reply = number.checked_sub(1).and_then(|at| replies.get_mut(at));
        restore_error(reply.ok_or_else(unexpected)?)?;
    }
    let mut replies = replies.into_iter();
    let own = resources.iter().zip(1..).map(|(resource, number)| {
        let pairs = resource.commands.iter().zip(&mut replies);
        let replies = Some(Vec::from_iter(pairs.map(|(command, mut reply)| {
            restore_integer(command, &mut reply);
            if is_resp3 {
                reply = resp3::convert(command, reply);
            }
            reply
        })));
        if let Some(mut refusal) = refused.remove(&number) {
            restore_error(&mut refusal)?;
            checked(Ok(refusal)).map_err(with_advice)?;
        }
        Ok(Replay { replies })
    });
    Ok(own.collect())
}

impl Replay {
    /// Reads the reply to a call or a transaction for one resource.
    pub(super) fn new(resource: &Resource<'_>, reply: RedisResult<Value>) -> RedisResult<Self> {
        if matches!(reply, Ok(Value::Nil)) {
            return Ok(Self { replies: None });
        }
        divide(&[resource], reply)?.pop().ok_or_else(unexpected)?
    }
}

/// Converts a command's error, which the script returns as a string, back into an error reply.
fn restore_error(reply: &mut Value) -> RedisResult<()> {
    let Value::BulkString(text) = reply else {
        return Err(unexpected());
    };
    // An unknown command's name is part of its error, and may contain anything.
    let line = String::from_utf8_lossy(text).replace(['\r', '\n'], " ");
    *reply = parse_redis_value(format!("-{line}\r\n").as_bytes())?;
    Ok(())
}

/// Restores the integer result of an increment, which the script returns as a string if Lua would
/// round it.
fn restore_integer(command: &Command<'_>, reply: &mut Value) {
    if let Value::BulkString(digits) = reply
        && matches!(
            &*command.name,
            "INCR" | "DECR" | "INCRBY" | "DECRBY" | "HINCRBY"
        )
        && let Some(number) = str::from_utf8(digits).ok().and_then(|it| it.parse().ok())
    {
        *reply = Value::Int(number);
    }
}

impl ConnectionLike for Replay {
    fn req_packed_command(&mut self, _: &[u8]) -> RedisResult<Value> {
        let reply = self.replies.as_mut().and_then(Vec::pop);
        reply.ok_or_else(unexpected)
    }

    /// Saves the encoding of the command.
    fn req_command(&mut self, _: &Cmd) -> RedisResult<Value> {
        self.req_packed_command(&[])
    }

    /// For a transaction (`skip > 0`), the caller skips the replies to `MULTI` and the queued
    /// commands, and expects only the reply to `EXEC`.
    fn req_packed_commands(&mut self, _: &[u8], skip: usize, _: usize) -> RedisResult<Vec<Value>> {
        match (skip, self.replies.take()) {
            (0, replies) => replies.ok_or_else(unexpected),
            (_, replies) => Ok(vec![replies.map_or(Value::Nil, Value::Array)]),
        }
    }

    fn get_db(&self) -> i64 {
        0
    }

    fn check_connection(&mut self) -> bool {
        true
    }

    fn is_open(&self) -> bool {
        true
    }
}
