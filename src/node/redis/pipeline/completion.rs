//! Turns the replies to a group into answers and follow-up requests.
//!
//! Each request of the group ends in one of three ways:
//!
//! - It is answered, possibly with a cleanup request of the node's own (E1, E2).
//! - It moves to a follow-up group, which asks for a detail that the reply lacks (E6).
//! - It is queued again, because the server did not carry it out (E3, E4, E5).
//!
//! # Invariants
//!
//! - A request is resent only if the reply proves that it changed no entry (B1).
//! - A reply that does not fit its request ends the connection (B10).
//! - No grant is passed on during the hold after a clock step (B11), or with a count that went
//!   backward (C6).
//!
//! # Locking
//!
//! Nothing here takes the pipeline's mutex. Effects are collected in a [`Completion`], which the
//! pipeline applies in one step.

use std::collections::VecDeque;

use smallvec::SmallVec;

use crate::clock;
use crate::node::ReplyTo;
use crate::node::redis::codec::capabilities::Dialect;
use crate::node::redis::codec::command_group::{CommandGroup, GroupKind};
use crate::node::redis::codec::decode::ReplyAction;
use crate::node::redis::codec::request::{Completions, PendingRequest};
use crate::node::redis::codec::{control, decode, key_replies};
use crate::node::redis::connection::clock_monitor::{ClockHold, ClockMonitor};
use crate::node::redis::pipeline::evictions::Evictions;
use crate::node::redis::pipeline::identity_check;
use crate::node::redis::pipeline::identity_check::Count;
use crate::node::redis::pipeline::script_reload::{is_released, makes_entries, overtaken};
use crate::node::redis::resp::error_reply::{ErrorReply, malformed_reply};
use crate::node::redis::resp::parser::{Replies, Value};
use crate::proto::lease::Holder;
use crate::proto::membership::seal::is_sealed;
use crate::proto::node::message::{
    Answer, CurrentHolder, IfMissing, Incarnation, NodeError, NodeErrorKind, NodeState, NodeStatus,
    Reply, Request, ViewId,
};

/// The effects of replies on the pipeline, apart from answers.
#[derive(Debug, Default)]
pub(crate) struct Completion {
    /// The number of completed batches.
    pub(crate) batches: usize,
    /// Their emptied vectors, which the next batches use.
    pub(crate) spent: SmallVec<Vec<PendingRequest>, 4>,
    /// Requests that are queued ahead of all others.
    pub(crate) again: Vec<PendingRequest>,
    /// Groups that are sent at once, regardless of the window.
    pub(crate) follow_ups: Vec<CommandGroup>,
    /// The server's latest status.
    pub(crate) status: Option<NodeStatus>,
    /// The view that the server was last seen to serve. `Some(None)` means none or unknown.
    pub(crate) served: Option<Option<ViewId>>,
    /// Whether the last MSETEX succeeded.
    pub(crate) joined: Option<bool>,
    /// The server's clock was stepped.
    pub(crate) clock_hold: Option<ClockHold>,
    /// The last count that the server returned.
    pub(crate) count: Count,
    /// The server has denied an optional command.
    pub(crate) is_denied: bool,
    /// A shared identity check has confirmed nothing.
    pub(crate) shared_check_failed: bool,
    /// The server has lost its scripts.
    pub(crate) is_unloaded: bool,
}

/// The context in which a group is completed.
pub(crate) struct Server<'a> {
    pub(crate) dialect: &'a Dialect,
    pub(crate) status: &'a NodeStatus,
    pub(crate) clock: &'a ClockMonitor,
    pub(crate) evictions: &'a Evictions,
    /// Later groups whose replies wait for an identity check.
    pub(crate) held: &'a VecDeque<(CommandGroup, Vec<u8>)>,
    /// Later groups that have no reply yet.
    pub(crate) in_flight: &'a VecDeque<CommandGroup>,
}

impl<'a> Server<'a> {
    /// Returns all groups that were sent after the one being completed.
    fn later(&self) -> impl Iterator<Item = &'a CommandGroup> + Clone {
        let held = self.held.iter().map(|(group, _)| group);
        held.chain(self.in_flight)
    }
}

/// Answers the requests of a group.
///
/// # Errors
/// The server must be verified again: the connection is of no further use.
pub(crate) fn complete(
    mut group: CommandGroup,
    replies: &[u8],
    server: &Server<'_>,
    completion: &mut Completion,
    answers: &mut Completions,
) -> Result<(), NodeError> {
    let dialect = server.dialect;
    completion.batches += usize::from(group.ends_batch);
    let replies = group.unpack(replies);
    if group.is_unloaded(replies) {
        group.send_again(server.later(), completion, answers);
        return Ok(());
    }
    let is_optional = matches!(
        group.kind,
        GroupKind::AcquireTogether(..) | GroupKind::ReleaseCommands(_)
    );
    // Refusals that concern single keys do not affect the connection.
    let refusal = if group.is_refused {
        ErrorReply::all(replies).find(|error| !error.is_wrong_type())
    } else {
        None
    };
    // B10: a reply that does not fit may belong to another request, and so may all that follow.
    let fits = match group.kind {
        GroupKind::Remaining(_) => remaining(group, replies, answers),
        GroupKind::Found => not_released(group, replies, answers),
        GroupKind::Recheck => {
            let status = control::asked_status(replies, group.reply_mark, &dialect.incarnation)?;
            if !dialect.literal && has_foreign_stamp(&status, server.status) {
                return Err(another_server());
            }
            completion.served = Some(status.serving);
            completion.status = Some(status);
            Ok(())
        }
        GroupKind::Identity { with_policy } => {
            identity_check::verify(replies, with_policy, &dialect.incarnation, server.evictions)
        }
        GroupKind::Load(script) => {
            if Replies::new(replies).bulk() != Some(dialect.scripts.sha(script)) {
                return Err(malformed_reply("SCRIPT LOAD"));
            }
            Ok(())
        }
        GroupKind::Control => control(group, replies, server, completion, answers),
        _ => batch(group, replies, server, completion, answers),
    };
    fits?;
    match refusal {
        Some(refusal) if refusal.is_denial() => {
            completion.is_denied |= is_optional;
            Ok(())
        }
        Some(refusal) if refusal.is_fatal() => Err(refusal.explain()),
        _ => Ok(()),
    }
}

fn control(
    group: CommandGroup,
    replies: &[u8],
    server: &Server<'_>,
    completion: &mut Completion,
    answers: &mut Completions,
) -> Result<(), NodeError> {
    let (status, is_literal) = (server.status, server.dialect.literal);
    let incarnation = status.incarnation.as_bytes();
    let mut fits = Ok(());
    for pending in group.requests {
        let answer = control::control(&pending.request, replies, group.reply_mark, incarnation);
        let answer = answer.and_then(|answer| match &answer {
            Ok(Reply::Status(now) | Reply::Refused(now))
                if !is_literal && has_foreign_stamp(now, status) =>
            {
                Err(another_server())
            }
            _ => Ok(answer),
        });
        let answer = answer.unwrap_or_else(|error| {
            fits = Err(error.clone());
            Err(error)
        });
        if let Ok(Reply::Status(status) | Reply::Refused(status)) = &answer {
            completion.served = Some(status.serving);
            completion.status = Some((**status).clone());
        }
        let stamps = matches!(
            pending.request,
            Request::Quarantine { .. }
                | Request::QuarantineWithView { .. }
                | Request::Seal { .. }
                | Request::Adopt { .. }
                | Request::Restamp { .. }
        );
        if stamps && answer == Ok(Reply::Done) {
            // E1: the view must be read again before an acquire may use plain commands.
            completion.served = Some(None);
            // The request stamps the state with the server's current
            // incarnation.
            completion.status = Some(NodeStatus {
                stamped: Some(status.incarnation.clone()),
                ..status.clone()
            });
        }
        answers.push((pending.reply, answer));
    }
    fits
}

/// Returns true if the state has been stamped by another incarnation since the status `before`.
///
/// Either another server answers, or this one has a new replication id (C13), and only a new
/// connection can tell. Reporting the node as absent would get it quarantined for no reason.
fn has_foreign_stamp(now: &NodeStatus, before: &NodeStatus) -> bool {
    let is_own = |stamped: &Incarnation| *stamped == before.incarnation;
    now.stamped != before.stamped && !now.stamped.as_ref().is_none_or(is_own)
}

fn another_server() -> NodeError {
    NodeError::new(
        NodeErrorKind::Unreachable,
        "another server answers, or the server has changed its identity: checking it again",
    )
}

fn batch(
    group: CommandGroup,
    replies: &[u8],
    server: &Server<'_>,
    completion: &mut Completion,
    answers: &mut Completions,
) -> Result<(), NodeError> {
    let refusal = server.clock.refusal();
    let mut actions = decode::Actions::new();
    let mut decoded = decode::decode(&group, replies, &mut actions);
    if decoded.is_ok() && !server.dialect.literal {
        decoded = count(&group, &actions, server.dialect, &mut completion.count);
    }
    if let Err(error) = decoded {
        let replies = group.requests.into_iter().map(|pending| pending.reply);
        answers.extend(replies.map(|reply| (reply, Err(error.clone()))));
        return Err(error);
    }
    completion.served = served(&group.kind, &actions).or(completion.served);
    let mut shared = Vec::new();
    let are_together = matches!(group.kind, GroupKind::AcquireTogether(..));
    if are_together {
        completion.joined = Some(!actions.contains(&ReplyAction::Retry));
    }
    let mut absent = Vec::new();
    let mut held = Vec::new();
    let mut holders = Vec::new();
    let mut requests = group.requests;
    debug_assert_eq!(requests.len(), actions.len());
    for (pending, action) in requests.iter_mut().zip(actions.drain(..)) {
        let answer = match action {
            // E6: WRONGTYPE means either a set of readers or foreign data.
            ReplyAction::AskReaders => {
                shared.push(std::mem::take(pending));
                continue;
            }
            ReplyAction::Answer(answer) => without_grant(answer, refusal.as_ref()),
            // A recall frees an idle lease sooner than PTTL would be answered.
            ReplyAction::AskRemaining(holder) if holder.may_be_idle() => busy(holder),
            ReplyAction::AskRemaining(holder) => {
                holders.push(holder);
                held.push(std::mem::take(pending));
                continue;
            }
            // E2: SET NX has left the old ttl, which may be shorter than the lease.
            ReplyAction::Raise(counter) => {
                completion.again.extend(raise(pending));
                let granted = Ok(Reply::Granted { counter });
                refusal.clone().map_or(granted, Err)
            }
            // E1: SET ran before the view was checked. The entry would block the key for its ttl.
            ReplyAction::Undo(serving) => {
                completion.again.extend(undo(pending));
                Ok(Reply::Stale(serving))
            }
            ReplyAction::AskFound => {
                absent.push(std::mem::take(pending));
                continue;
            }
            // Its caller has already received a timeout.
            ReplyAction::Retry if are_together && pending.reply.is_nobody() => continue,
            ReplyAction::Retry => {
                completion.again.push(std::mem::take(pending));
                continue;
            }
        };
        answers.push((pending.take_reply(), answer));
    }
    requests.clear();
    completion.spent.push(requests);
    if !(absent.is_empty() && shared.is_empty() && held.is_empty()) {
        completion.ask(GroupKind::Found, absent);
        completion.ask(GroupKind::Ask(None), shared);
        completion.ask(GroupKind::Remaining(holders), held);
    }
    Ok(())
}

/// Marks the answers to releases if the server is sealed. Its replica is then about to be promoted, and
/// keeps its entries without a quarantine (M7).
pub(crate) fn mark_unreplicated(status: &NodeStatus, answers: &mut Completions) {
    if status.standing() != NodeState::Quarantined
        || !status.nonce.as_deref().is_some_and(is_sealed)
    {
        return;
    }
    for (_, answer) in answers {
        if let Ok(reply @ (Reply::Released | Reply::Missing | Reply::Foreign)) = answer {
            let was_held = *reply == Reply::Released;
            *reply = Reply::Unreplicated { was_held };
        }
    }
}

/// Returns a BUSY reply without a remaining time.
#[inline]
fn busy(holder: Holder) -> Answer {
    Ok(Reply::Busy(CurrentHolder {
        holder: Some(holder),
        remaining: None,
    }))
}

/// Turns a grant into `refusal`, for a request that was sent before a clock step was detected
/// (B11). The entry is released later, with the failed attempt or with its lease.
#[inline]
fn without_grant(answer: Answer, refusal: Option<&NodeError>) -> Answer {
    match (&answer, refusal) {
        (Ok(Reply::Granted { .. } | Reply::Permits { .. }), Some(refusal)) => Err(refusal.clone()),
        (Ok(Reply::Made { .. }), Some(_)) => Ok(Reply::Lost(None)),
        _ => answer,
    }
}

impl Completion {
    /// Adds a follow-up group for `requests`, unless there are none.
    fn ask(&mut self, kind: GroupKind, requests: Vec<PendingRequest>) {
        if !requests.is_empty() {
            let question = CommandGroup::new(kind, requests, clock::now());
            self.follow_ups.push(question);
        }
    }
}

/// Returns the view that was served when the group ran, if its replies show that.
fn served(kind: &GroupKind, actions: &[ReplyAction]) -> Option<Option<ViewId>> {
    let view = kind.view()?;
    actions.iter().find_map(|action| match action {
        ReplyAction::Answer(Ok(Reply::Stale(serving))) | ReplyAction::Undo(serving) => {
            Some(*serving)
        }
        ReplyAction::Answer(Ok(_))
        | ReplyAction::AskRemaining(_)
        | ReplyAction::AskReaders
        | ReplyAction::Raise(_) => Some(Some(view)),
        ReplyAction::Answer(Err(_)) | ReplyAction::AskFound | ReplyAction::Retry => None,
    })
}

/// Checks and records the counts of the grants (C6).
///
/// # Errors
/// A count went backward, so the server has lost data. No reply of the group is trusted.
fn count(
    group: &CommandGroup,
    actions: &[ReplyAction],
    dialect: &Dialect,
    count: &mut Count,
) -> Result<(), NodeError> {
    for (pending, action) in group.requests.iter().zip(actions) {
        match action {
            ReplyAction::Answer(Ok(
                Reply::Granted { counter } | Reply::Permits { counter, .. },
            ))
            | ReplyAction::Raise(counter) => {
                count.grow(&pending.request, *counter, dialect.checks_counter())?;
            }
            _ => {}
        }
    }
    Ok(())
}

/// Answers busy acquires from the replies to PTTL.
fn remaining(
    group: CommandGroup,
    replies: &[u8],
    answers: &mut Completions,
) -> Result<(), NodeError> {
    let GroupKind::Remaining(holders) = group.kind else {
        return Ok(());
    };
    let mut values = Replies::new(replies);
    let mut fits = Ok(());
    for (pending, holder) in group.requests.into_iter().zip(holders) {
        let answer = match values.next() {
            Some(Value::Int(left)) => Ok(Reply::Busy(key_replies::held(holder, left))),
            Some(Value::Error(line)) => Err(ErrorReply::parse(line).explain()),
            _ => {
                fits = Err(malformed_reply("PTTL"));
                Err(malformed_reply("PTTL"))
            }
        };
        answers.push((pending.reply, answer));
    }
    fits
}

/// Answers releases that found no entry of their own, from the replies to GET.
///
/// The value may have been written after the release. That is harmless: it only decides between
/// `Missing` and `Foreign`.
fn not_released(
    group: CommandGroup,
    replies: &[u8],
    answers: &mut Completions,
) -> Result<(), NodeError> {
    let mut values = Replies::new(replies);
    let mut fits = Ok(());
    for pending in group.requests {
        let found = values.next();
        if !matches!(found, Some(Value::Nil | Value::Bulk(_) | Value::Error(_))) {
            fits = Err(malformed_reply("GET"));
        }
        let answer = match &pending.request {
            Request::Release { token, .. } => decode::not_released(token, found),
            _ => Err(malformed_reply("GET")),
        };
        answers.push((pending.reply, answer));
    }
    fits
}

/// Returns the release of an entry that was created under a stale view (E1).
fn undo(pending: &PendingRequest) -> Option<PendingRequest> {
    let Request::Acquire { key, token, .. } = &pending.request else {
        return None;
    };
    let (key, token) = (key.clone(), token.clone());
    Some(follow_up(pending, Request::Release { key, token }))
}

/// Returns the extend for an acquire that found its own entry (E2). It must not recreate the entry,
/// because a release may be in flight.
fn raise(pending: &PendingRequest) -> Option<PendingRequest> {
    let Request::Acquire {
        view,
        key,
        token,
        ttl,
        slot,
        ..
    } = pending.request.clone()
    else {
        return None;
    };
    let request = Request::Extend {
        view,
        key,
        token,
        ttl,
        slot,
        floor: 0,
        if_missing: IfMissing::Report,
    };
    Some(follow_up(pending, request))
}

/// Returns a request of the node's own, with the deadline of `pending` and no caller.
fn follow_up(pending: &PendingRequest, request: Request) -> PendingRequest {
    PendingRequest {
        request,
        deadline: pending.deadline,
        reply: ReplyTo::nobody(),
    }
}

impl CommandGroup {
    /// Queues the group's requests again after NOSCRIPT (E4). `later` are the groups sent since.
    fn send_again<'a>(
        self,
        later: impl Iterator<Item = &'a Self> + Clone,
        completion: &mut Completion,
        answers: &mut Completions,
    ) {
        completion.is_unloaded = true;
        if self.kind == GroupKind::Recheck {
            let again = Self::new(GroupKind::Recheck, Vec::new(), clock::now());
            completion.follow_ups.push(again);
        }
        for pending in self.requests {
            // No caller waits for the entry that it would make.
            let is_idle = pending.reply.is_nobody() && makes_entries(&pending.request);
            // C8: resent after its release, the request would leave an orphaned entry.
            if is_released(&pending.request, later.clone()) {
                answers.push((pending.reply, Err(overtaken())));
            } else if !is_idle {
                completion.again.push(pending);
            }
        }
    }
}
