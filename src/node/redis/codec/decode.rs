//! Decodes the replies to lock requests. A reply that does not fit its request is a
//! [`Protocol`](crate::NodeErrorKind::Protocol) error. It is never trusted, and never causes a
//! panic.

use core::fmt::NumBuffer;
use smallvec::SmallVec;

use crate::node::redis::codec::command_group::{CommandGroup, GroupKind};
use crate::node::redis::codec::key_replies::{
    acquired, acquired_any, asked, asked_in_any_view, extended, released,
};
use crate::node::redis::codec::request::PendingRequest;
use crate::node::redis::resp::error_reply::{ErrorReply, malformed_reply, unexpected};
use crate::node::redis::resp::parser::{Replies, Value, read_text};
use crate::proto::lease::{Holder, Token};
use crate::proto::node::message::{
    Answer, FenceCounterId, NodeError, NodeErrorKind, Reply, Request, ViewId,
};

/// What a reply means for one request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ReplyAction {
    /// The request is complete.
    Answer(Answer),
    /// Held by another client: ask for how long.
    AskRemaining(Holder),
    /// The key is not a string: ask whether readers hold it.
    AskReaders,
    /// The key already held the request's own token: raise the remaining time.
    Raise(u64),
    /// Answered as stale, but an entry was made: delete it at once.
    Undo(Option<ViewId>),
    /// The release deleted nothing: ask what the key holds.
    AskFound,
    /// Nothing was done: send it again in another form.
    Retry,
}

use ReplyAction::Answer as Is;

/// Decodes a script's reply for one key.
type ReadKey = fn(&Request, &mut Replies<'_>) -> Option<Answer>;

/// One action per request of a group, in order. It is too large to move, so decoders fill it in place.
pub(crate) type Actions = SmallVec<ReplyAction, 16>;

/// Checks that a script's reply is a list of `len` that starts with the mark, and returns the rest.
/// Returns `None` for any other reply.
pub(crate) fn marked(replies: &[u8], len: usize, reply_mark: u32) -> Option<&[u8]> {
    let mut values = Replies::new(replies);
    values.list(len)?;
    let is_ours = is_mark(values.next()?, reply_mark);
    is_ours.then(|| values.rest())
}

fn is_mark(value: Value<'_>, reply_mark: u32) -> bool {
    value == Value::Bulk(reply_mark.format_into(&mut NumBuffer::new()).as_bytes())
}

/// Decodes one action per request.
#[inline]
fn for_each(
    requests: &[PendingRequest],
    actions: &mut Actions,
    mut read: impl FnMut(&PendingRequest) -> Option<ReplyAction>,
) -> Option<()> {
    actions.reserve_exact(requests.len());
    for pending in requests {
        actions.push(read(pending)?);
    }
    Some(())
}

/// The same error for all requests.
fn for_all(requests: &[PendingRequest], error: &NodeError) -> Actions {
    let refused = requests.iter().map(|_| Is(Err(error.clone())));
    refused.collect()
}

/// Decodes the replies to a group into `actions`, which must be empty.
///
/// # Errors
/// The replies do not fit the requests, so later ones cannot be trusted either (B10).
pub(crate) fn decode(
    group: &CommandGroup,
    replies: &[u8],
    actions: &mut Actions,
) -> Result<(), NodeError> {
    let requests = &group.requests;
    // Separate commands are refused one by one.
    let is_whole = !matches!(
        group.kind,
        GroupKind::AcquireCommands(..)
            | GroupKind::AcquireTogether(..)
            | GroupKind::ReleaseCommands(_)
    );
    if group.is_refused
        && is_whole
        && let Some(error) = ErrorReply::first(replies)
    {
        *actions = for_all(requests, &error.explain_state());
        return Ok(());
    }
    let values = Replies::new(replies);
    let asks_readers = matches!(
        group.kind,
        GroupKind::AcquireScript(_) | GroupKind::Extend(_)
    );
    let scripted = |actions: &mut Actions, read: ReadKey| {
        let answers = marked(replies, 2, group.reply_mark)?;
        batch(requests, Replies::new(answers), asks_readers, read, actions)
    };
    let (what, read) = match &group.kind {
        GroupKind::AcquireCommands(view, slots) => (
            "ACQUIRE",
            set(requests, *view, slots, false, values, actions),
        ),
        GroupKind::AcquireTogether(view, slots) => (
            "ACQUIRE",
            set(requests, *view, slots, true, values, actions),
        ),
        GroupKind::AcquireScript(_) | GroupKind::AcquireShared(_) => {
            ("ACQUIRE", scripted(actions, |_, values| acquired(values)))
        }
        GroupKind::AcquireAny(_) => (
            "ACQUIRE_ANY",
            scripted(actions, |_, values| acquired_any(values)),
        ),
        GroupKind::Extend(_) => (
            "EXTEND",
            all_kept(group, replies, actions)
                .or_else(|| scripted(actions, |_, values| extended(values))),
        ),
        GroupKind::Ask(Some(_)) => ("a request", scripted(actions, asked)),
        GroupKind::Ask(None) => ("a request", scripted(actions, asked_in_any_view)),
        GroupKind::ReleaseScript | GroupKind::ReleaseShared => {
            ("RELEASE", releases(group, replies, actions))
        }
        GroupKind::ReleaseCommands(_) => ("RELEASE", deleted(requests, values, actions)),
        GroupKind::Control
        | GroupKind::Found
        | GroupKind::Remaining(_)
        | GroupKind::Recheck
        | GroupKind::Clock
        | GroupKind::Identity { .. }
        | GroupKind::SharedIdentity
        | GroupKind::Replication(_)
        | GroupKind::Load(_) => ("a request", None),
    };
    read.ok_or_else(|| malformed_reply(what))
}

/// Decodes a script's answer: one item per request, or the id of another view that is served.
fn batch(
    requests: &[PendingRequest],
    mut values: Replies<'_>,
    asks_readers: bool,
    read: ReadKey,
    actions: &mut Actions,
) -> Option<()> {
    let action = |answer: Answer| match answer {
        Err(error) if asks_readers && error.kind() == NodeErrorKind::WrongType => {
            ReplyAction::AskReaders
        }
        answer => Is(answer),
    };
    match values.next()? {
        Value::List(len) if len == requests.len() => for_each(requests, actions, |pending| {
            read(&pending.request, &mut values).map(action)
        }),
        Value::Bulk(serving) => {
            let serving = served(serving)?;
            for_each(requests, actions, |_| Some(Is(Ok(Reply::Stale(serving)))))
        }
        _ => None,
    }
}

/// Decodes an acquire by plain commands: the SETs or the MSETEX, one HINCRBY per counter, and the
/// view id. The id decides whether the others count (E1).
fn set(
    requests: &[PendingRequest],
    view: ViewId,
    slots: &[(FenceCounterId, u64)],
    are_together: bool,
    mut values: Replies<'_>,
    actions: &mut Actions,
) -> Option<()> {
    let found = values;
    let sets = if are_together { 1 } else { requests.len() };
    for _ in 0..sets {
        values.next()?;
    }
    // The counts before and after each slot's requests.
    let mut counts: SmallVec<(u64, u64), 16> = SmallVec::with_capacity(slots.len());
    for (_, taken) in slots {
        let last = match values.next()? {
            Value::Int(last) => u64::try_from(last).ok()?,
            Value::Error(line) => return damaged(requests, line, actions),
            _ => return None,
        };
        counts.push((last.checked_sub(*taken)?, last));
    }
    let serving = match values.next()? {
        Value::Bulk(id) if view.is(id) => Some(view),
        Value::Bulk(id) => served(id)?,
        Value::Nil => None,
        Value::Error(line) => return damaged(requests, line, actions),
        _ => return None,
    };
    let is_served = serving == Some(view);
    let mut values = found;
    let together = if are_together {
        Some(values.next()?)
    } else {
        None
    };
    let mut counts = counts.iter().copied();
    let (mut counter, mut last) = (0, 0);
    for_each(requests, actions, |pending| {
        let Request::Acquire { token, count, .. } = &pending.request else {
            return None;
        };
        if counter == last {
            (counter, last) = counts.next()?;
        }
        counter += u64::from(*count);
        let found = match together {
            None => values.next()?,
            // As if each SET had found nothing.
            Some(Value::Int(1)) => Value::Nil,
            Some(Value::Int(0)) if is_served => return Some(ReplyAction::Retry),
            Some(Value::Int(0)) => return Some(Is(Ok(Reply::Stale(serving)))),
            Some(Value::Error(line)) if ErrorReply::parse(line).is_denial() => {
                return Some(ReplyAction::Retry);
            }
            Some(error @ Value::Error(_)) => error,
            Some(_) => return None,
        };
        resolve(token, counter, is_served, serving, found)
    })
}

/// Fails all requests because a command on ringlock's own state has failed.
fn damaged(requests: &[PendingRequest], line: &[u8], actions: &mut Actions) -> Option<()> {
    *actions = for_all(requests, &ErrorReply::parse(line).explain_state());
    Some(())
}

fn resolve(
    token: &Token,
    counter: u64,
    is_served: bool,
    serving: Option<ViewId>,
    found: Value<'_>,
) -> Option<ReplyAction> {
    Some(match found {
        Value::Nil if is_served => Is(Ok(Reply::Granted { counter })),
        Value::Nil => ReplyAction::Undo(serving),
        Value::Bulk(_) | Value::Error(_) if !is_served => Is(Ok(Reply::Stale(serving))),
        Value::Bulk(holder) if *holder == *token.stored() => ReplyAction::Raise(counter),
        Value::Bulk(holder) => ReplyAction::AskRemaining(Holder::from_stored(holder)),
        Value::Error(line) if ErrorReply::parse(line).is_wrong_type() => ReplyAction::AskReaders,
        Value::Error(line) => Is(Err(ErrorReply::parse(line).explain())),
        _ => return None,
    })
}

/// Decodes the single count by which `extend.lua` reports that it kept all keys.
fn all_kept(group: &CommandGroup, replies: &[u8], actions: &mut Actions) -> Option<()> {
    let count = Replies::new(marked(replies, 2, group.reply_mark)?).int()?;
    let counter = u64::try_from(count).ok()?;
    for_each(&group.requests, actions, |_| {
        Some(Is(Ok(Reply::Kept { counter })))
    })
}

/// Decodes the reply of a release script.
fn releases(group: &CommandGroup, replies: &[u8], actions: &mut Actions) -> Option<()> {
    let requests = &group.requests;
    if is_mark_alone(replies, group.reply_mark) {
        return for_each(requests, actions, |_| Some(Is(Ok(Reply::Released))));
    }
    let answers = Replies::new(marked(replies, 2, group.reply_mark)?);
    batch(
        requests,
        answers,
        false,
        |_, values| released(values),
        actions,
    )
}

/// Returns true for the bare mark, by which a script reports that it released all keys.
fn is_mark_alone(replies: &[u8], reply_mark: u32) -> bool {
    let value = Replies::new(replies).next();
    value.is_some_and(|value| is_mark(value, reply_mark))
}

/// Decodes a release script's reply for one key. Returns `None` for any other reply.
pub(crate) fn release(replies: &[u8], reply_mark: u32) -> Option<Answer> {
    if is_mark_alone(replies, reply_mark) {
        return Some(Ok(Reply::Released));
    }
    let mut values = Replies::new(marked(replies, 2, reply_mark)?);
    values.list(1)?;
    released(&mut values)
}

/// Decodes the replies to DELIFEQ or DELEX.
fn deleted(
    requests: &[PendingRequest],
    mut values: Replies<'_>,
    actions: &mut Actions,
) -> Option<()> {
    let read = |pending: &PendingRequest| {
        Some(match values.next()? {
            Value::Int(1) => Is(Ok(Reply::Released)),
            Value::Int(0) if pending.reply.is_nobody() => Is(Ok(Reply::Missing)),
            Value::Int(0) => ReplyAction::AskFound,
            Value::Error(line) => match ErrorReply::parse(line) {
                error if error.is_denial() => ReplyAction::Retry,
                error if error.is_wrong_type() => Is(Ok(Reply::Missing)),
                error => Is(Err(error.explain())),
            },
            _ => return None,
        })
    };
    for_each(requests, actions, read)
}

/// The answer to a release that found no entry of its own, by a GET that
/// followed. An entry with the request's own token was made by a later request.
pub(crate) fn not_released(token: &Token, found: Option<Value<'_>>) -> Answer {
    match found {
        Some(Value::Nil) => Ok(Reply::Missing),
        Some(Value::Bulk(holder)) if *holder == *token.stored() => Ok(Reply::Missing),
        Some(Value::Bulk(_)) => Ok(Reply::Foreign),
        Some(Value::Error(line)) if ErrorReply::parse(line).is_wrong_type() => Ok(Reply::Missing),
        other => Err(unexpected(other, "GET")),
    }
}

/// Parses a view id, which is empty if no view is served. The outer `None` means a malformed id.
pub(super) fn served(text: &[u8]) -> Option<Option<ViewId>> {
    if text.is_empty() {
        return Some(None);
    }
    read_text(text).map(Some)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::node::redis::codec::capabilities::DeleteIf;
    use crate::node::redis::codec::command_group::CounterIncrements;
    use crate::proto::lease::{Key, Ttl};
    use crate::proto::node::message::NodeErrorKind;
    use crate::proto::time::Instant;

    const VIEW: ViewId = ViewId {
        epoch: 1,
        digest: 7,
    };

    fn decoded(
        kind: GroupKind,
        request: impl Fn(Key) -> Request,
        replies: &str,
    ) -> Vec<ReplyAction> {
        let requests = ["a", "b"].map(|name| PendingRequest {
            request: request(Key::new(name).unwrap()),
            ..PendingRequest::default()
        });
        let group = CommandGroup::new(kind, requests.into(), Instant::default());
        let refused = |error| for_all(&group.requests, &error);
        let mut actions = Actions::new();
        decode(&group, replies.as_bytes(), &mut actions)
            .map(|()| actions)
            .unwrap_or_else(refused)
            .into_vec()
    }

    /// Two keys set together, and the replies to that.
    fn set_together(replies: &str) -> Vec<ReplyAction> {
        let ttl = Ttl::new(Duration::from_secs(1), Duration::from_secs(1)).unwrap();
        let request = |key| Request::Acquire {
            view: VIEW,
            key,
            token: Token::new(1, None),
            ttl,
            slot: FenceCounterId::SINGLE,
            floor: 0,
            count: 1,
        };
        let kind = GroupKind::AcquireTogether(VIEW, [(FenceCounterId::SINGLE, 2)].into());
        decoded(kind, request, replies)
    }

    fn deleted(replies: &str) -> Vec<ReplyAction> {
        let request = |key| Request::Release {
            key,
            token: Token::new(1, None),
        };
        let kind = GroupKind::ReleaseCommands(DeleteIf::Delifeq);
        decoded(kind, request, replies)
    }

    fn are_protocol_errors(actions: &[ReplyAction]) -> bool {
        let is_protocol_error = |action: &ReplyAction| matches!(action, Is(Err(error)) if error.kind() == NodeErrorKind::Protocol);
        actions.len() == 2 && actions.iter().all(is_protocol_error)
    }

    #[test]
    fn keys_set_together_share_their_fate() {
        let serving = format!("$34\r\n{VIEW}\r\n");
        let replies = |set: &str, id: &str| set_together(&format!("{set}:9\r\n{id}"));
        let counts = [8, 9].map(|counter| Is(Ok(Reply::Granted { counter })));
        assert_eq!(replies(":1\r\n", &serving), counts);
        let again = || ReplyAction::Retry;
        assert_eq!(replies(":0\r\n", &serving), [again(), again()]);
        let undo = || ReplyAction::Undo(None);
        assert_eq!(replies(":1\r\n", "$-1\r\n"), [undo(), undo()]);
        let stale = || Is(Ok(Reply::Stale(None)));
        assert_eq!(replies(":0\r\n", "$-1\r\n"), [stale(), stale()]);
    }

    #[test]
    fn each_request_gets_the_highest_of_its_counts() {
        let ttl = Ttl::new(Duration::from_secs(1), Duration::from_secs(1)).unwrap();
        let second = FenceCounterId {
            part: 1,
            ..FenceCounterId::SINGLE
        };
        let granted = |slots: [FenceCounterId; 2], taken: CounterIncrements, replies: &str| {
            let request = |key: Key| {
                let is_first = key.as_bytes() == b"a";
                Request::Acquire {
                    view: VIEW,
                    key,
                    token: Token::new(1, None),
                    ttl,
                    slot: slots[usize::from(!is_first)],
                    floor: 0,
                    count: if is_first { 3 } else { 4 },
                }
            };
            let replies = format!("$-1\r\n$-1\r\n{replies}$34\r\n{VIEW}\r\n");
            decoded(GroupKind::AcquireCommands(VIEW, taken), request, &replies)
        };
        let counts = |counts: [u64; 2]| counts.map(|counter| Is(Ok(Reply::Granted { counter })));
        let (one, two) = (FenceCounterId::SINGLE, second);
        let shared = granted([one, one], [(one, 7)].into(), ":20\r\n");
        assert_eq!(shared, counts([16, 20]));
        let apart = granted([one, two], [(one, 3), (two, 4)].into(), ":20\r\n:9\r\n");
        assert_eq!(apart, counts([20, 9]));
    }

    #[test]
    fn replies_to_keys_set_together_that_do_not_fit() {
        for replies in [
            ":2\r\n:9\r\n",
            ":-1\r\n:9\r\n",
            "$-1\r\n:9\r\n",
            "+OK\r\n:9\r\n",
            // A lower count than the requests took.
            ":1\r\n:1\r\n",
            ":0\r\n$1\r\nx\r\n",
            // A reply is missing, or there is one too many.
            ":1\r\n",
            ":1\r\n:1\r\n:9\r\n",
            "*-1\r\n",
        ] {
            let actions = set_together(&format!("{replies}$34\r\n{VIEW}\r\n"));
            assert!(are_protocol_errors(&actions), "{replies:?}: {actions:?}");
        }
        // A refusal of the user is no refusal of the keys.
        let denied = format!("-NOPERM not you\r\n:9\r\n$34\r\n{VIEW}\r\n");
        let again = || ReplyAction::Retry;
        assert_eq!(set_together(&denied), [again(), again()]);
    }

    /// Whatever precedes it: without the counts nothing is granted.
    #[test]
    fn an_uncounted_acquire_is_not_granted() {
        for error in ["OOM used memory", "WRONGTYPE no hash", "NOPERM not you"] {
            let replies = format!(":1\r\n-{error}\r\n$34\r\n{VIEW}\r\n");
            let is_error = |action: &ReplyAction| matches!(action, Is(Err(_)));
            assert!(set_together(&replies).iter().all(is_error), "{error}");
        }
    }

    #[test]
    fn a_release_of_what_is_there_is_answered_by_its_mark() {
        let replies = |replies: &str| {
            let token = Token::new(1, None);
            let request = |key| Request::Release {
                key,
                token: token.clone(),
            };
            decoded(GroupKind::ReleaseScript, request, replies)
        };
        let [all, some] = ["$1\r\n0\r\n", "*2\r\n$1\r\n0\r\n*2\r\n:1\r\n:-1\r\n"];
        let released = || Is(Ok(Reply::Released));
        assert_eq!(replies(all), [released(), released()]);
        assert_eq!(replies(some), [released(), Is(Ok(Reply::Foreign))]);
        for malformed in ["$1\r\n1\r\n", ":0\r\n", "$-1\r\n", "*1\r\n$1\r\n0\r\n"] {
            assert!(are_protocol_errors(&replies(malformed)), "{malformed:?}");
        }
        assert!(are_protocol_errors(&replies("*2\r\n$1\r\n0\r\n*0\r\n")));
    }

    #[test]
    fn deleting_commands_are_answered_one_by_one() {
        // No caller waits for these, so the node does not ask what is stored
        // instead.
        let missing = || Is(Ok(Reply::Missing));
        let answers = deleted(":1\r\n-WRONGTYPE no string\r\n");
        assert_eq!(answers, [Is(Ok(Reply::Released)), missing()]);
        let answers = deleted("-NOPERM not you\r\n:0\r\n");
        assert_eq!(answers, [ReplyAction::Retry, missing()]);
        assert!(matches!(
            &deleted("-READONLY replica\r\n:1\r\n")[..],
            [Is(Err(error)), Is(Ok(Reply::Released))] if error.kind() == NodeErrorKind::Unsuitable
        ));
        for replies in [
            ":2\r\n:1\r\n",
            "+OK\r\n:1\r\n",
            ":1\r\n*1\r\n:1\r\n",
            "$-1\r\n:0\r\n",
        ] {
            let actions = deleted(replies);
            assert!(are_protocol_errors(&actions), "{replies:?}: {actions:?}");
        }
    }

    #[test]
    fn what_was_found_instead() {
        let (token, other) = (Token::new(1, None), Token::new(2, None));
        let found = |value| not_released(&token, value);
        assert_eq!(found(Some(Value::Nil)), Ok(Reply::Missing));
        // A later request made it: when the release arrived, nothing was there.
        let (stored, others) = (token.stored(), other.stored());
        let own = Value::Bulk(&stored);
        assert_eq!(found(Some(own)), Ok(Reply::Missing));
        let foreign = Value::Bulk(&others);
        assert_eq!(found(Some(foreign)), Ok(Reply::Foreign));
        let list = Value::Error(b"WRONGTYPE no string");
        assert_eq!(found(Some(list)), Ok(Reply::Missing));
        for malformed in [None, Some(Value::Int(1)), Some(Value::List(0))] {
            assert_eq!(
                found(malformed).unwrap_err().kind(),
                NodeErrorKind::Protocol
            );
        }
    }
}
