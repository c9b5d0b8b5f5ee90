//! Decodes a script's reply for one key. The decoders return `None` for a malformed reply.

use std::time::Duration;

use crate::node::redis::resp::error_reply::ErrorReply;
use crate::node::redis::resp::parser::{Replies, Value};
use crate::proto::lease::{Holder, MAX_PERMITS};
use crate::proto::node::message::{Answer, CurrentHolder, InUse, Reply, Request};
use crate::proto::time::without_slew_margin;

/// Decodes a reply of `ask.lua` to a request with a view.
pub(super) fn asked(request: &Request, values: &mut Replies<'_>) -> Option<Answer> {
    match request {
        Request::Acquire { .. } => acquired(values),
        Request::Swap(_) => swapped(values),
        Request::Extend { .. } => extended(values),
        Request::Inspect { .. } => inspected(values),
        _ => None,
    }
}

/// Decodes a reply of `ask.lua` to a request without a view.
pub(super) fn asked_in_any_view(request: &Request, values: &mut Replies<'_>) -> Option<Answer> {
    match request {
        Request::Swap(_) => swapped(values),
        _ => blocked_by_readers(request, values),
    }
}

/// Decodes how long readers block `request` (E6).
fn blocked_by_readers(request: &Request, values: &mut Replies<'_>) -> Option<Answer> {
    match (values.next()?, request) {
        (Value::List(parts), Request::Extend { .. }) => {
            Some(Ok(Reply::Lost(Some(current_holder(values, parts)?))))
        }
        (Value::List(parts), _) => Some(Ok(Reply::Busy(current_holder(values, parts)?))),
        (other, _) => wrong_type(other),
    }
}

pub(super) fn acquired(values: &mut Replies<'_>) -> Option<Answer> {
    match values.next()? {
        Value::Int(count) => Some(Ok(Reply::Granted {
            counter: u64::try_from(count).ok()?,
        })),
        Value::List(parts) => Some(Ok(Reply::Busy(current_holder(values, parts)?))),
        other => wrong_type(other),
    }
}

pub(super) fn acquired_any(values: &mut Replies<'_>) -> Option<Answer> {
    let Value::List(parts @ 2..) = values.next()? else {
        return None;
    };
    Some(Ok(match values.next()? {
        Value::Int(count) => {
            let number = |_| u16::try_from(values.int()?).ok();
            Reply::Permits {
                numbers: (1..parts).map(number).collect::<Option<_>>()?,
                counter: u64::try_from(count).ok()?,
            }
        }
        Value::Bulk(states) if parts == 3 && states.len() <= MAX_PERMITS.into() => {
            let free = (0..).zip(states).filter(|(_, state)| **state == b'1');
            let left = values.int()?;
            let rival = match values.bulk()? {
                b"" => CurrentHolder::UNKNOWN,
                holder => held(Holder::from_stored(holder), left),
            };
            Reply::Full(Box::new(InUse {
                free: free.map(|(number, _)| number).collect(),
                rival,
            }))
        }
        _ => return None,
    }))
}

fn swapped(values: &mut Replies<'_>) -> Option<Answer> {
    let mut first = *values;
    let Some(Value::Int(count)) = first.next() else {
        let lost = extended(values)?;
        let is_fitting = matches!(lost, Ok(Reply::Lost(_)) | Err(_));
        return is_fitting.then_some(lost);
    };
    *values = first;
    let counter = u64::try_from(count).ok()?;
    Some(Ok(Reply::Granted { counter }))
}

pub(super) fn extended(values: &mut Replies<'_>) -> Option<Answer> {
    let parts = match values.next()? {
        Value::List(parts) => parts,
        Value::Int(count) => {
            let counter = u64::try_from(count).ok()?;
            return Some(Ok(Reply::Kept { counter }));
        }
        other => return wrong_type(other),
    };
    let counter = |values: &mut Replies<'_>| u64::try_from(values.int()?).ok();
    let reply = match (values.bulk()?, parts) {
        (b"kept", 2) => Reply::Kept {
            counter: counter(values)?,
        },
        (b"made", 2) => Reply::Made {
            counter: counter(values)?,
        },
        (b"lost", 1) => Reply::Lost(None),
        (b"lost", parts) => Reply::Lost(Some(current_holder(values, parts - 1)?)),
        _ => return None,
    };
    Some(Ok(reply))
}

pub(super) fn released(values: &mut Replies<'_>) -> Option<Answer> {
    match values.int()? {
        1 => Some(Ok(Reply::Released)),
        0 => Some(Ok(Reply::Missing)),
        -1 => Some(Ok(Reply::Foreign)),
        _ => None,
    }
}

fn inspected(values: &mut Replies<'_>) -> Option<Answer> {
    match values.next()? {
        Value::List(0) => Some(Ok(Reply::Holder(None))),
        Value::List(parts) => Some(Ok(Reply::Holder(Some(current_holder(values, parts)?)))),
        other => wrong_type(other),
    }
}

/// Decodes the remaining ttl of a held key and, for an exclusive lock, its holder.
fn current_holder(values: &mut Replies<'_>, parts: usize) -> Option<CurrentHolder> {
    let left = values.int()?;
    let holder = match parts {
        1 => Holder::readers(),
        2 => Holder::from_stored(values.bulk()?),
        _ => return None,
    };
    Some(held(holder, left))
}

/// Combines a holder with `left`, a reply of PTTL: −1 means no expiry, and −2 no key.
pub(crate) fn held(holder: Holder, left: i64) -> CurrentHolder {
    let kept = Duration::from_millis(u64::try_from(left).unwrap_or(0));
    let left = (left != -1).then(|| lease_remaining(&holder, kept));
    CurrentHolder::new(holder, left)
}

/// Converts the remaining time of an entry to that of its lease, which is shorter (N18).
pub(crate) fn lease_remaining(holder: &Holder, kept: Duration) -> Duration {
    if holder.is_foreign() {
        // Other clients add no margin to their ttl.
        kept
    } else {
        without_slew_margin(kept)
    }
}

fn wrong_type(value: Value<'_>) -> Option<Answer> {
    (value == Value::Bulk(b"WRONGTYPE")).then(|| Err(ErrorReply::parse(b"WRONGTYPE").explain()))
}
