//! Commands of one kind, sent and answered together.

use std::mem::discriminant;

use smallvec::SmallVec;

use crate::node::redis::codec::capabilities::{Capabilities, DeleteIf};
use crate::node::redis::codec::request::PendingRequest;
use crate::node::redis::codec::scripts::{Script, unpacked};
use crate::node::redis::codec::silence::{SILENCE_TIMEOUT, Silence};
use crate::node::redis::resp::error_reply::ErrorReply;
use crate::node::redis::resp::parser::{MAX_REPLY, Malformed, reply_len};
use crate::proto::lease::{Holder, Mode, Permit};
use crate::proto::node::message::{FenceCounterId, NodeError, Request, ViewId};
use crate::proto::time::Instant;

/// Commands of one kind, answered together.
#[derive(Debug)]
pub(crate) struct CommandGroup {
    pub(crate) kind: GroupKind,
    pub(crate) requests: Vec<PendingRequest>,
    /// The number of outstanding replies.
    pub(crate) replies_due: usize,
    /// One of the replies was an error.
    pub(crate) is_refused: bool,
    /// This is the last group of its batch.
    pub(crate) ends_batch: bool,
    /// A lower bound of when the group was sent.
    pub(crate) sent_at: Instant,
    /// The *mark*: a sequence number that scripts echo. It exposes a lost or extra reply, which
    /// would shift all later replies to the wrong requests (B10).
    pub(crate) reply_mark: u32,
    /// The call includes the script's source. See `script_reload`.
    pub(crate) has_text: bool,
    due: Instant,
    given_up: Instant,
}

/// The fence counter increments of a group, one per run of requests with the same counter.
pub(crate) type CounterIncrements = SmallVec<(FenceCounterId, u64), 1>;

/// The kind of a group, which determines its encoding and decoding.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum GroupKind {
    /// ACQUIRE as a command for each key, where the view was read on the connection
    /// before (PROTOCOL E1).
    AcquireCommands(ViewId, CounterIncrements),
    /// Like `AcquireCommands`, with one MSETEX that sets all keys or none (E3).
    AcquireTogether(ViewId, CounterIncrements),
    /// ACQUIRE as a script.
    AcquireScript(ViewId),
    /// ACQUIRE_ANY as a script.
    AcquireAny(ViewId),
    /// EXTEND as a script.
    Extend(ViewId),
    /// ACQUIRE by readers, as a script.
    AcquireShared(ViewId),
    /// RELEASE by readers, as a script.
    ReleaseShared,
    /// Rare requests, which share one script. Without a view, it asks how long readers hold the
    /// keys of exclusive requests that found no string there (E6), or undoes swaps (H5).
    Ask(Option<ViewId>),
    /// RELEASE as a script.
    ReleaseScript,
    /// RELEASE as a command for each key.
    ReleaseCommands(DeleteIf),
    /// GET for each key whose release command deleted nothing.
    Found,
    /// PTTL for each key that an acquire command found held.
    Remaining(Vec<Holder>),
    /// A single request of another kind.
    Control,
    /// STATUS that the connection requests for itself.
    Recheck,
    /// TIME, to detect clock steps (B11).
    Clock,
    /// INFO, to check the server's identity and optionally its eviction policy (B13).
    Identity { with_policy: bool },
    /// An identity check that may return another client's recent result (C17).
    SharedIdentity,
    /// The encoded commands of a check of the server's replicas, and the number of their replies (Y3).
    Replication(Box<(Vec<u8>, usize)>),
    /// SCRIPT LOAD.
    Load(Script),
}

impl GroupKind {
    /// Selects the encoding of `request`. `served` is the view last read on the connection.
    #[inline]
    pub(crate) fn from_request(
        request: &Request,
        capabilities: Capabilities,
        served: Option<ViewId>,
    ) -> Self {
        match request {
            Request::Acquire { view, token, .. } if token.mode().is_shared() => {
                Self::AcquireShared(*view)
            }
            Request::Acquire { view, token, .. } if token.mode() != Mode::Exclusive => {
                Self::Ask(Some(*view))
            }
            Request::Extend { view, token, .. } if token.mode().is_shared() => {
                Self::Ask(Some(*view))
            }
            Request::Release { token, .. } if token.mode().is_shared() => Self::ReleaseShared,
            Request::Swap(swap) => Self::Ask((!swap.is_restore()).then_some(swap.view)),
            Request::Inspect { view, .. } => Self::Ask(Some(*view)),
            // Plain commands cannot apply a floor.
            Request::Acquire { view, floor: 0, .. }
                if capabilities.set_nx_get && served == Some(*view) =>
            {
                Self::AcquireCommands(*view, CounterIncrements::new())
            }
            Request::Acquire { view, .. } => Self::AcquireScript(*view),
            Request::AcquireAny(any) => Self::AcquireAny(any.view),
            Request::Extend { view, .. } => Self::Extend(*view),
            // Rare: a call that was given up, or a node that did not answer in time.
            Request::Release { key, .. } if key.as_permit() == Some(Permit::Any) => Self::Control,
            Request::Release { .. } => match capabilities.delete_if {
                Some(delete_if) => Self::ReleaseCommands(delete_if),
                None => Self::ReleaseScript,
            },
            _ => Self::Control,
        }
    }

    /// Returns the view that the server must serve for this group.
    pub(crate) fn view(&self) -> Option<ViewId> {
        match self {
            Self::AcquireCommands(view, _)
            | Self::AcquireTogether(view, _)
            | Self::AcquireScript(view)
            | Self::AcquireShared(view)
            | Self::AcquireAny(view)
            | Self::Extend(view) => Some(*view),
            Self::Ask(view) => *view,
            _ => None,
        }
    }

    /// Returns true if the reply must come from the verified incarnation: it grants a lock,
    /// confirms a view, or votes (B13).
    pub(crate) fn relies_on_identity(&self) -> bool {
        self.view().is_some() || matches!(self, Self::Control)
    }
}

impl CommandGroup {
    pub(crate) fn new(kind: GroupKind, requests: Vec<PendingRequest>, sent_at: Instant) -> Self {
        let deadlines = requests.iter().map(|pending| pending.deadline);
        let given_up = sent_at + SILENCE_TIMEOUT;
        Self {
            due: deadlines.fold(given_up, Instant::min),
            kind,
            requests,
            replies_due: 0,
            is_refused: false,
            given_up,
            sent_at,
            ends_batch: false,
            reply_mark: 0,
            has_text: false,
        }
    }

    /// Returns true if `request`, encoded as `kind`, may join this group.
    #[inline]
    pub(crate) fn takes(&self, kind: &GroupKind, request: &Request) -> bool {
        // An error ends a script for all its keys: a server that has no memory for an acquire
        // must still extend.
        let is_alike = |own: &PendingRequest| discriminant(&own.request) == discriminant(request);
        match (&self.kind, kind) {
            // The counts are filled in when a group is encoded, and need no comparison.
            (GroupKind::AcquireCommands(own, _), GroupKind::AcquireCommands(view, _)) => {
                own == view
            }
            (GroupKind::ReleaseScript, GroupKind::ReleaseScript) => true,
            (_, GroupKind::Control) => false,
            (_, GroupKind::Ask(_)) => {
                self.kind == *kind && self.requests.first().is_some_and(is_alike)
            }
            _ => self.kind == *kind,
        }
    }

    /// Returns true if the group acquires locks.
    pub(crate) fn acquires(&self) -> bool {
        let first = self.requests.first();
        first.is_some_and(|pending| pending.request.acquirer().is_some())
    }

    /// Adds a request of the group's kind.
    #[inline]
    pub(crate) fn push(&mut self, pending: PendingRequest) {
        self.due = self.due.min(pending.deadline);
        self.requests.push(pending);
    }

    /// Extends the deadlines of a group whose replies arrived at `now` and wait for a check (C5).
    pub(crate) fn answered(&mut self, now: Instant) {
        self.due = self.given_up;
        for pending in &mut self.requests {
            pending.await_check(self.sent_at, now);
            self.due = self.due.min(pending.deadline);
        }
    }

    /// Returns true if the group is the connection's own identity check.
    pub(crate) fn is_check(&self) -> bool {
        matches!(self.kind, GroupKind::Identity { .. })
    }

    /// Returns when the first request, or the connection, times out.
    pub(crate) fn due(&self) -> Instant {
        self.due
    }

    /// Fails the requests that have timed out; their replies will be discarded. Returns true if the
    /// connection is stuck.
    pub(crate) fn expire(&mut self, now: Instant, silence: Silence) -> bool {
        // Not sooner, because a renewal that is sent meanwhile may shorten the silence.
        if now >= self.given_up {
            self.given_up = self.given_up.max(silence.closes_at());
        }
        if now >= self.due {
            self.due = self.given_up;
            for pending in &mut self.requests {
                if pending.is_awaited(now, silence.heard_at()) {
                    self.due = self.due.min(pending.deadline);
                } else if !pending.reply.is_nobody() {
                    pending.expire();
                }
            }
        }
        now >= self.given_up
    }

    /// Returns true if one MSETEX can set all keys. That needs a common ttl and single owners: in a
    /// quorum, the counts wasted by a failed MSETEX would force write-backs (E3).
    pub(crate) fn can_be_joined(&self) -> bool {
        let lone = |pending: &PendingRequest| match pending.request {
            Request::Acquire { ttl, slot, .. } if slot.replicas == 1 => Some(ttl),
            _ => None,
        };
        let mut ttls = self.requests.iter().map(lone);
        let first = ttls.next().flatten();
        self.requests.len() > 1 && first.is_some() && ttls.all(|ttl| ttl == first)
    }

    /// Returns the script that the group calls.
    pub(crate) fn script(&self) -> Option<Script> {
        match &self.kind {
            GroupKind::AcquireScript(_) => Some(Script::Acquire),
            GroupKind::AcquireAny(_) => Some(Script::AcquireAny),
            GroupKind::Extend(_) => Some(Script::Extend),
            GroupKind::AcquireShared(_) => Some(Script::AcquireShared),
            GroupKind::ReleaseShared => Some(Script::ReleaseShared),
            GroupKind::Ask(_) => Some(Script::Ask),
            GroupKind::ReleaseScript => Some(Script::Release),
            GroupKind::Recheck => Some(Script::Status),
            GroupKind::SharedIdentity => Some(Script::Identity),
            GroupKind::Control => Script::from_request(&self.requests.first()?.request),
            _ => None,
        }
    }

    /// Extracts the script's reply if the call was wrapped in a transaction with its source.
    pub(crate) fn unpack<'a>(&mut self, replies: &'a [u8]) -> &'a [u8] {
        if self.has_text
            && let Some(reply) = unpacked(replies)
        {
            self.is_refused |= reply.first() == Some(&b'-');
            return reply;
        }
        replies
    }

    /// Returns true if the reply is NOSCRIPT.
    pub(crate) fn is_unloaded(&self, replies: &[u8]) -> bool {
        self.is_refused
            && self.script().is_some()
            && ErrorReply::first(replies).is_some_and(|error| error.is_unloaded())
    }

    /// Returns the length of the group's replies at the start of `bytes`, or `None` if they are
    /// incomplete. `scanned` keeps the progress between calls.
    pub(crate) fn complete_reply_len(
        &mut self,
        bytes: &[u8],
        scanned: &mut usize,
    ) -> Result<Option<usize>, Malformed> {
        while self.replies_due > 0 {
            // The caller removes the push.
            if bytes.get(*scanned) == Some(&b'>') {
                return Ok(None);
            }
            match reply_len(&bytes[*scanned..])? {
                Some(len) => {
                    self.is_refused |= bytes[*scanned] == b'-';
                    *scanned += len;
                    self.replies_due -= 1;
                }
                None if bytes.len() > MAX_REPLY => return Err(Malformed),
                None => return Ok(None),
            }
        }
        Ok(Some(std::mem::take(scanned)))
    }

    /// Fails all unanswered requests.
    pub(crate) fn fail(self, error: &NodeError) {
        for pending in self.requests {
            pending.reply.send(Err(error.clone()));
        }
    }
}
