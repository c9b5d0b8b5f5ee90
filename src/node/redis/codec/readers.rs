//! Parses the members of a shared lock.

use std::time::Duration;

use crate::node::crowd::MAX_LISTED;
use crate::node::redis::codec::ask::INTENT;
use crate::node::redis::resp::error_reply::ErrorReply;
use crate::node::redis::resp::parser::{Replies, Value};
use crate::proto::lease::Holder;
use crate::proto::time::without_slew_margin;

/// The tokens of a key's readers, each with its remaining time. `None` if the key is not a shared lock.
type Readers<'a> = Option<Vec<(&'a [u8], Duration)>>;

/// Parses a TIME reply into milliseconds.
pub(crate) fn time(values: &mut Replies<'_>) -> Option<u64> {
    values.list(2)?;
    let mut number = || {
        std::str::from_utf8(values.bulk()?)
            .ok()?
            .parse::<u64>()
            .ok()
    };
    let (secs, micros) = (number()?, number()?);
    secs.checked_mul(1000)?.checked_add(micros / 1000)
}

/// Parses a `ZRANGE … WITHSCORES` reply into the readers that are live at `now`.
pub(crate) fn live<'a>(values: &mut Replies<'a>, now: u64) -> Option<Readers<'a>> {
    let len = match values.next()? {
        Value::List(len) => len,
        Value::Error(line) if ErrorReply::parse(line).is_wrong_type() => return Some(None),
        _ => return None,
    };
    let pairs = (0..len / 2).map(|_| Some((values.bulk()?, score(values.bulk()?)?)));
    let members: Vec<(&[u8], u64)> = pairs.collect::<Option<_>>()?;
    if members
        .iter()
        .any(|(value, _)| Holder::from_stored(value).is_foreign())
    {
        return Some(None);
    }
    let readers = members
        .into_iter()
        .rev()
        .filter(|&(value, end)| end > now && value != INTENT);
    let remaining = |end| without_slew_margin(Duration::from_millis(end - now));
    Some(Some(
        readers
            .take(MAX_LISTED)
            .map(|(value, end)| (value, remaining(end)))
            .collect(),
    ))
}

/// Parses a score, which is a reader's expiry in milliseconds of the server's clock.
fn score(text: &[u8]) -> Option<u64> {
    let end: f64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    Some(end as u64)
}
