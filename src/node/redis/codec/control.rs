//! Decodes the replies to status and membership requests.

use std::sync::Arc;
use std::time::Duration;

use crate::node::redis::codec::decode::{marked, served};
use crate::node::redis::codec::key_replies::released;
use crate::node::redis::codec::stamp;
use crate::node::redis::resp::error_reply::{ErrorReply, malformed_reply};
use crate::node::redis::resp::parser::{Replies, Value, read_text};
use crate::proto::node::message::{
    Accepted, Answer, NodeError, NodeStatus, PriorState, Reply, Request,
};
use crate::proto::node::timer_table::{TimerReport, parse_ages};

/// The maximum length of a nonce or an incarnation, about twice the real one.
const MAX_STAMP: usize = 256;

/// The answer to a request that is in a group by itself.
///
/// # Errors
/// As [`decode`].
pub(crate) fn control(
    request: &Request,
    replies: &[u8],
    reply_mark: u32,
    incarnation: &[u8],
) -> Result<Answer, NodeError> {
    if let Some(Value::Error(line)) = Replies::new(replies).next() {
        return Ok(Err(ErrorReply::parse(line).explain_state()));
    }
    if *request == Request::Document {
        return document(replies).map(Ok);
    }
    let reply = marked(replies, 2, reply_mark).ok_or_else(|| malformed_reply("a request"))?;
    let answer = match request {
        Request::Status => status(reply, incarnation).map(Reply::Status),
        Request::Timers { .. } => timers(reply, incarnation)
            .map(|it| Reply::Timers(Box::new(it)))
            .ok_or_else(|| malformed_reply("TIMERS")),
        Request::PriorState => past(reply)
            .map(Reply::PriorState)
            .ok_or_else(|| malformed_reply("PAST")),
        Request::Prepare { .. } => prepared(reply, incarnation),
        Request::Accept { .. } => accepted(reply, incarnation),
        Request::Release { .. } | Request::Expire { .. } => {
            released(&mut Replies::new(reply)).unwrap_or_else(|| Err(malformed_reply("RELEASE")))
        }
        _ => compared_and_set(reply, incarnation),
    };
    answer.map(Ok)
}

/// The answer to STATUS.
pub(crate) fn asked_status(
    replies: &[u8],
    reply_mark: u32,
    incarnation: &[u8],
) -> Result<NodeStatus, NodeError> {
    match control(&Request::Status, replies, reply_mark, incarnation)?? {
        Reply::Status(status) => Ok(*status),
        _ => Err(malformed_reply("STATUS")),
    }
}

/// The reply of STATUS.
fn status(reply: &[u8], incarnation: &[u8]) -> Result<Box<NodeStatus>, NodeError> {
    let read = || {
        let mut values = Replies::new(reply);
        values.list(3)?;
        let serving = served(values.bulk()?)?;
        let mut text = || {
            let text = std::str::from_utf8(values.bulk()?).ok()?;
            if text.len() > MAX_STAMP {
                return None;
            }
            Some((!text.is_empty()).then(|| Arc::<str>::from(text)))
        };
        Some(Box::new(NodeStatus {
            serving,
            nonce: text()?,
            stamped: text()?,
            incarnation: String::from_utf8_lossy(stamp::text(incarnation)).into(),
        }))
    };
    read().ok_or_else(|| malformed_reply("STATUS"))
}

/// The reply of PAST.
fn past(reply: &[u8]) -> Option<PriorState> {
    let mut values = Replies::new(reply);
    values.list(2)?;
    let (Value::Int(epoch), Value::Int(millis)) = (values.next()?, values.next()?) else {
        return None;
    };
    Some(PriorState {
        epoch: u32::try_from(epoch).ok()?,
        quarantined_for: match millis {
            -1 => None,
            millis => Some(Duration::from_millis(u64::try_from(millis).ok()?)),
        },
    })
}

/// The reply of TIMERS.
fn timers(reply: &[u8], incarnation: &[u8]) -> Option<TimerReport> {
    let mut values = Replies::new(reply);
    values.list(3)?;
    let accepts_writes = values.int()? == 1;
    let now = Duration::from_millis(values.int()?.try_into().ok()?);
    let text = String::from_utf8_lossy(values.bulk()?);
    let incarnation = String::from_utf8_lossy(stamp::text(incarnation));
    Some(TimerReport {
        accepts_writes,
        ages: (!text.is_empty()).then(|| parse_ages(&text, &incarnation, now)),
    })
}

/// The reply of QUARANTINE, ADOPT and RESTAMP.
fn compared_and_set(reply: &[u8], incarnation: &[u8]) -> Answer {
    match Replies::new(reply).next() {
        Some(Value::Int(1)) => Ok(Reply::Done),
        _ => status(reply, incarnation).map(Reply::Refused),
    }
}

/// The reply of PREPARE.
fn prepared(reply: &[u8], incarnation: &[u8]) -> Answer {
    match Replies::new(reply).next() {
        Some(Value::List(4)) => promised(reply)
            .map(|accepted| Reply::Promised(accepted.map(Box::new)))
            .ok_or_else(|| malformed_reply("PREPARE")),
        Some(Value::Bulk(ballot)) => outbid(ballot, "PREPARE"),
        _ => status(reply, incarnation).map(Reply::Refused),
    }
}

/// The reply of ACCEPT.
fn accepted(reply: &[u8], incarnation: &[u8]) -> Answer {
    match Replies::new(reply).next() {
        Some(Value::Bulk(ballot)) => outbid(ballot, "ACCEPT"),
        _ => compared_and_set(reply, incarnation),
    }
}

fn outbid(ballot: &[u8], what: &str) -> Answer {
    let ballot = read_text(ballot).ok_or_else(|| malformed_reply(what))?;
    Ok(Reply::Preempted(ballot))
}

/// Decodes the proposal that a Paxos acceptor has accepted. The outer `None` means a malformed
/// reply.
fn promised(reply: &[u8]) -> Option<Option<Accepted>> {
    let mut values = Replies::new(reply);
    values.list(4)?;
    let (ballot, view, document) = (values.bulk()?, values.bulk()?, values.bulk()?);
    if values.bulk()? != b"accepted" {
        return None;
    }
    if ballot.is_empty() && view.is_empty() && document.is_empty() {
        return Some(None);
    }
    Some(Some(Accepted {
        ballot: read_text(ballot)?,
        view: read_text(view)?,
        document: std::str::from_utf8(document).ok()?.into(),
    }))
}

/// The reply of DOCUMENT.
fn document(reply: &[u8]) -> Answer {
    match Replies::new(reply).next() {
        Some(Value::Nil) => Ok(Reply::Document(None)),
        Some(Value::Bulk(bytes)) => match std::str::from_utf8(bytes) {
            Ok(text) => Ok(Reply::Document(Some(text.into()))),
            Err(_) => Err(malformed_reply("DOCUMENT")),
        },
        _ => Err(malformed_reply("DOCUMENT")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::node::message::{Ballot, NodeErrorKind, ViewId};

    const VIEW: ViewId = ViewId {
        epoch: 1,
        digest: 7,
    };

    fn bulks(texts: &[&str]) -> String {
        let bulk = |text: &&str| format!("${}\r\n{text}\r\n", text.len());
        texts.iter().map(bulk).collect()
    }

    fn list(texts: &[&str]) -> String {
        format!("*{}\r\n{}", texts.len(), bulks(texts))
    }

    fn after_prepare(reply: &str) -> Answer {
        prepared(reply.as_bytes(), b"run-1")
    }

    fn after_accept(reply: &str) -> Answer {
        accepted(reply.as_bytes(), b"run-1")
    }

    const BALLOT: Ballot = Ballot {
        round: 2,
        proposer: 9,
    };

    #[test]
    fn a_promise_reports_what_was_accepted() {
        let (ballot, view) = (BALLOT.to_string(), VIEW.to_string());
        let before = Accepted {
            ballot: BALLOT,
            view: VIEW,
            document: "a\r\nb".into(),
        };
        let nothing = list(&["", "", "", "accepted"]);
        assert_eq!(after_prepare(&nothing), Ok(Reply::Promised(None)));
        let something = list(&[&ballot, &view, "a\r\nb", "accepted"]);
        assert_eq!(
            after_prepare(&something),
            Ok(Reply::Promised(Some(Box::new(before))))
        );
        assert_eq!(after_accept(":1\r\n"), Ok(Reply::Done));
    }

    #[test]
    fn both_votes_are_refused_alike() {
        let refused = Ok(Reply::Refused(Box::new(NodeStatus {
            serving: Some(VIEW),
            nonce: Some("n".into()),
            stamped: None,
            incarnation: "run-1".into(),
        })));
        let (outbid, status) = (bulks(&[&BALLOT.to_string()]), VIEW.to_string());
        let status = list(&[&status, "n", ""]);
        for answered in [after_prepare, after_accept] {
            assert_eq!(answered(&outbid), Ok(Reply::Preempted(BALLOT)));
            assert_eq!(answered(&status), refused);
        }
    }

    #[test]
    fn malformed_votes() {
        let (ballot, view) = (BALLOT.to_string(), VIEW.to_string());
        let (ballot, view) = (ballot.as_str(), view.as_str());
        let of_neither = [
            String::new(),
            "$-1\r\n".into(),
            "*-1\r\n".into(),
            "*0\r\n".into(),
            ":0\r\n".into(),
            ":2\r\n".into(),
            "+OK\r\n".into(),
            // No ballots.
            bulks(&[""]),
            bulks(&["2.9"]),
            bulks(&[&format!("{ballot}0")]),
            bulks(&[view]),
            // A different number of parts, or different parts.
            list(&[ballot, view, "document"]),
            list(&[ballot, view, "document", "accepted", ""]),
            list(&[ballot, view, "document", ""]),
            list(&["2.9", view, "document", "accepted"]),
            list(&[ballot, "1:7", "document", "accepted"]),
            list(&["", view, "document", "accepted"]),
            list(&[ballot, "", "document", "accepted"]),
            list(&["", "", "document", "accepted"]),
            "*4\r\n$-1\r\n$-1\r\n$-1\r\n$8\r\naccepted\r\n".into(),
            "*4\r\n:1\r\n:2\r\n:3\r\n:4\r\n".into(),
            "*4\r\n*0\r\n*0\r\n*0\r\n*0\r\n".into(),
        ];
        // Valid answers to the other request.
        let of_accept = [":1\r\n".into()];
        let of_prepare = [list(&["", "", "", "accepted"])];
        let to_prepare = of_neither.iter().chain(&of_accept);
        let to_accept = of_neither.iter().chain(&of_prepare);
        let answers = to_prepare
            .map(|reply| (reply, after_prepare(reply)))
            .chain(to_accept.map(|reply| (reply, after_accept(reply))));
        for (reply, answer) in answers {
            let kind = answer.as_ref().map_err(NodeError::kind);
            assert_eq!(kind, Err(NodeErrorKind::Protocol), "{reply:?}: {answer:?}");
        }
    }

    #[test]
    fn a_document_that_is_no_text_was_not_accepted() {
        let (ballot, view) = (BALLOT.to_string(), VIEW.to_string());
        let reply = list(&[&ballot, &view, "?", "accepted"]).into_bytes();
        let reply: Vec<u8> = reply
            .into_iter()
            .map(|byte| if byte == b'?' { 0xff } else { byte })
            .collect();
        let error = prepared(&reply, b"run-1").unwrap_err();
        assert_eq!(error.kind(), NodeErrorKind::Protocol);
    }
}
