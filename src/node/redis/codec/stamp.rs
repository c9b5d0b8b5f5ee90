//! The *stamp* records which data set of a server a node's state belongs to.
//!
//! Its format is `run_id/master_replid`. The eviction count at the time of stamping is a separate
//! field. A stored stamp may also lack that field, or read `run_id/master_replid/evicted_keys`. It is
//! left unchanged while it is valid.
//!
//! A connection's incarnation is the stamp, followed by `#` and the eviction count at connect if
//! the stamp does not imply that count.

use crate::node::redis::resp::parser::{Replies, Value, read_text};
use crate::proto::membership::data_loss::OnDataLoss;
use crate::proto::membership::identity::stored_view;

/// Returns the stamp: the part of `incarnation` before `#`.
pub(crate) fn text(incarnation: &[u8]) -> &[u8] {
    let mut parts = incarnation.split(|&byte| byte == b'#');
    parts.next().unwrap_or_default()
}

/// Returns the eviction count after `#`, or an empty slice.
pub(crate) fn evicted(incarnation: &[u8]) -> &[u8] {
    let mut parts = incarnation.split(|&byte| byte == b'#').skip(1);
    parts.next().unwrap_or_default()
}

/// Splits an incarnation into the data set and the eviction count, if it has one.
pub(crate) fn parts(incarnation: &str) -> (&str, Option<u64>) {
    let (text, later) = incarnation.split_once('#').unwrap_or((incarnation, ""));
    let history = text.find('/').map_or(0, |slash| slash + 1);
    let (data, count) = match text[history..].find('/') {
        None => (text, None),
        Some(end) => (
            &text[..history + end],
            text[history + end + 1..].parse().ok(),
        ),
    };
    (data, later.parse().ok().or(count))
}

/// Returns the incarnation for a connection to a server that reports `own`.
///
/// If the server has evicted more keys than are `allowed`, the result does not match `stamped`.
pub(crate) fn known_as(own: &str, stamped: Option<&str>, allowed: AllowedEvictions) -> String {
    let (data, evicted) = parts(own);
    let evicted = evicted.unwrap_or(0);
    let holds = |stamped: &&str| {
        let (of, count) = parts(stamped);
        let limit = match allowed {
            AllowedEvictions::Any => None,
            AllowedEvictions::Unknown => count,
            AllowedEvictions::Before(before) => count.or(Some(before)),
        };
        // A lower count means that the statistics were reset, so all of those evictions are new.
        of == data && limit.is_none_or(|limit| evicted == limit || evicted == 0)
    };
    let stamp = match stamped.filter(holds) {
        Some(stamped) => stamped,
        None if stamped == Some(data) => own,
        None => data,
    };
    if parts(stamp).1.unwrap_or(0) == evicted {
        stamp.into()
    } else {
        format!("{stamp}#{evicted}")
    }
}

/// The fields of the state that tell which evictions its stamp allows.
pub(crate) const FIELDS: [&[u8]; 4] = [b"evicted", b"since", b"admitted", b"doc"];

/// How many keys a server may have evicted while its stamp holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AllowedEvictions {
    /// The state does not say. A count in the stamp applies, if there is one.
    Unknown,
    /// The eviction count at the time of stamping.
    Before(u64),
    /// The cluster ignores evictions (A2).
    Any,
}

impl AllowedEvictions {
    /// Reads the list of [`FIELDS`]. `configured` applies to a server that has stored no view, so
    /// that every process judges a member of a cluster alike.
    pub(crate) fn read(fields: &mut Replies<'_>, configured: OnDataLoss) -> Self {
        let mut read = || {
            fields.list(FIELDS.len())?;
            // A version that writes `since` or `admitted`, and not `evicted`, has stamped a server
            // without evictions.
            let before = match [fields.next()?, fields.next()?, fields.next()?] {
                [Value::Bulk(evicted), ..] => read_text(evicted),
                [_, Value::Nil, Value::Nil] => None,
                _ => Some(0),
            };
            let setting = match fields.next()? {
                Value::Bulk(document) => stored_setting(document),
                _ => configured,
            };
            match setting {
                OnDataLoss::Continue => Some(Self::Any),
                OnDataLoss::Wait => before.map(Self::Before),
            }
        };
        read().unwrap_or(Self::Unknown)
    }
}

/// Returns the setting of the view with this `document`.
pub(crate) fn stored_setting(document: &[u8]) -> OnDataLoss {
    let view = str::from_utf8(document)
        .ok()
        .and_then(|it| stored_view(it).ok());
    view.map(|view| view.on_data_loss()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allowed(before: Option<u64>) -> AllowedEvictions {
        before.map_or(AllowedEvictions::Unknown, AllowedEvictions::Before)
    }

    #[test]
    fn a_stamp_holds_until_keys_are_evicted() {
        for (own, stamped, before, expected) in [
            // New to the server.
            ("r/h", None, None, "r/h"),
            ("r/h/7", None, None, "r/h#7"),
            ("r/h/7", Some("q/h"), None, "r/h#7"),
            ("r/h/7", Some("r/g/7"), None, "r/h#7"),
            // Stamped with a field of its own.
            ("r/h", Some("r/h"), Some(0), "r/h"),
            ("r/h/7", Some("r/h"), Some(7), "r/h#7"),
            // The older forms, without a count and with one.
            ("r/h/7", Some("r/h"), None, "r/h#7"),
            ("r/h/7", Some("r/h/7"), None, "r/h/7"),
            ("r/h", Some("r/h/7"), None, "r/h/7#0"),
        ] {
            let known = known_as(own, stamped, allowed(before));
            assert_eq!(known, expected, "{own} {stamped:?}");
            let is_same = stamped.is_some_and(|stamped| parts(stamped).0 == parts(own).0);
            assert_eq!(
                Some(text(known.as_bytes())) == stamped.map(str::as_bytes),
                is_same
            );
        }
        // Keys were evicted since: whatever is stamped next is another text.
        for (own, stamped, before) in [
            ("r/h/8", "r/h", Some(7)),
            ("r/h/8", "r/h", Some(0)),
            // The statistics were reset in between.
            ("r/h/8", "r/h", Some(9)),
            ("r/h/8", "r/h/7", None),
        ] {
            let known = known_as(own, Some(stamped), allowed(before));
            let ignored = known_as(own, Some(stamped), AllowedEvictions::Any);
            assert_eq!(ignored, format!("{stamped}#8"));
            assert_ne!(
                text(known.as_bytes()),
                stamped.as_bytes(),
                "{own} {stamped}"
            );
            assert_eq!(parts(&known), ("r/h", Some(8)));
        }
    }

    #[test]
    fn a_legacy_stamp_is_known_by_its_fields() {
        for (fields, expected) in [
            ("$-1\r\n$-1\r\n$-1\r\n", None),
            ("$-1\r\n$1\r\n5\r\n$-1\r\n", Some(0)),
            ("$-1\r\n$-1\r\n$1\r\n5\r\n", Some(0)),
            ("$1\r\n7\r\n$-1\r\n$1\r\n5\r\n", Some(7)),
        ] {
            let reply = format!("*4\r\n{fields}$-1\r\n");
            let read =
                |setting| AllowedEvictions::read(&mut Replies::new(reply.as_bytes()), setting);
            assert_eq!(read(OnDataLoss::Wait), allowed(expected));
            assert_eq!(read(OnDataLoss::Continue), AllowedEvictions::Any);
        }
    }
}
