//! Commands of one kind, sent and answered together.

use std::mem::discriminant;
use std::time::Duration;

use smallvec::SmallVec;

use crate::node::redis::codec::capabilities::{Capabilities, DeleteIf};
use crate::node::redis::codec::request::PendingRequest;
use crate::node::redis::codec::scripts::{Script, unpacked};
use crate::node::redis::resp::error_reply::ErrorReply;
use crate::node::redis::resp::parser::{MAX_REPLY, Malformed, reply_len};
use crate::proto::lease::{Holder, Mode, Permit};
use crate::proto::node::message::{FenceCounterId, NodeError, Request, ViewId};
use crate::proto::time::Instant;

/// A connection that owes an answer and has been silent for this long is given up.
const STALL_LIMIT: Duration = Duration::from_secs(3);

/// Commands of one kind, answered together.
#[derive(Debug)]
pub(crate) struct CommandGroup {
    pub(crate) kind: GroupKind,
    pub(crate) requests: Vec<PendingRequest>,
    /// Replies that the server still owes for it.
    pub(crate) replies_due: usize,
    /// One of them was an error.
    pub(crate) is_refused: bool,
    /// Its replies are the last of its batch.
    pub(crate) ends_batch: bool,
    /// It was sent no earlier than this.
    pub(crate) sent_at: Instant,
    /// What scripts repeat in their reply, so that no other reply passes for
    /// it: if one reply goes missing, each that follows matches a wrong
    /// request.
    pub(crate) nonce_echo: u32,
    /// Its script was sent with its text: see `script_reload`.
    pub(crate) has_text: bool,
    due: Instant,
    given_up: Instant,
}

/// How many counts consecutive requests take in which slot: in most groups, all in
/// one.
pub(crate) type SlotCounts = SmallVec<[(FenceCounterId, u64); 1]>;

/// What a group asks, and thus how its reply is read.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum GroupKind {
    /// ACQUIRE as a command for each key, where the view was read on the connection
    /// before (PROTOCOL E1).
    AcquireCommands(ViewId, SlotCounts),
    /// The same with one command that sets all keys or none.
    AcquireTogether(ViewId, SlotCounts),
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
    /// keys of exclusive requests that found no string there (E6).
    Ask(Option<ViewId>),
    /// RELEASE as a script.
    ReleaseScript,
    /// RELEASE as a command for each key.
    ReleaseCommands(DeleteIf),
    /// What is stored instead of the entries that such commands did not find.
    Found,
    /// The remaining time of the entries that such commands found held.
    Remaining(Vec<Holder>),
    /// A single request of another kind.
    Control,
    /// STATUS that the connection requests for itself.
    Recheck,
    /// TIME, likewise.
    Clock,
    /// INFO, likewise: whether it is still the same server and, with the
    /// policy, what it would evict.
    Identity { with_policy: bool },
    /// The loading of a script.
    Load(Script),
}

impl GroupKind {
    /// `served` is the view that was last read on the connection.
    #[inline]
    pub(crate) fn of(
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
            Request::Swap(swap) => Self::Ask(Some(swap.view)),
            Request::Inspect { view, .. } => Self::Ask(Some(*view)),
            // Commands have no form for a floor.
            Request::Acquire { view, floor: 0, .. }
                if capabilities.set_nx_get && served == Some(*view) =>
            {
                Self::AcquireCommands(*view, SlotCounts::new())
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

    /// The view under which alone it is meaningful.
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

    /// Whether an answer counts for something that another incarnation must not
    /// decide: a lock, the confirmation of a view, a vote.
    pub(crate) fn relies_on_identity(&self) -> bool {
        self.view().is_some() || matches!(self, Self::Control)
    }
}

impl CommandGroup {
    pub(crate) fn new(kind: GroupKind, requests: Vec<PendingRequest>, sent_at: Instant) -> Self {
        let deadlines = requests.iter().map(|pending| pending.deadline);
        let given_up = sent_at + STALL_LIMIT;
        Self {
            due: deadlines.fold(given_up, Instant::min),
            kind,
            requests,
            replies_due: 0,
            is_refused: false,
            given_up,
            sent_at,
            ends_batch: false,
            nonce_echo: 0,
            has_text: false,
        }
    }

    /// Whether `request`, which is asked as `kind`, may join it.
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

    /// Whether it asks for locks.
    pub(crate) fn acquires(&self) -> bool {
        let first = self.requests.first();
        first.is_some_and(|pending| pending.request.acquirer().is_some())
    }

    /// Adds a request that is asked in the same way.
    #[inline]
    pub(crate) fn push(&mut self, pending: PendingRequest) {
        self.due = self.due.min(pending.deadline);
        self.requests.push(pending);
    }

    /// The server has answered at `now`, and the answers wait for a check of it.
    pub(crate) fn answered(&mut self, now: Instant) {
        self.due = self.given_up;
        for pending in &mut self.requests {
            pending.await_check(self.sent_at, now);
            self.due = self.due.min(pending.deadline);
        }
    }

    /// Whether it asks if the server is still the same.
    pub(crate) fn is_check(&self) -> bool {
        matches!(self.kind, GroupKind::Identity { .. })
    }

    /// When its first request runs out of time, or its connection.
    pub(crate) fn due(&self) -> Instant {
        self.due
    }

    /// Answers the requests whose time has run out, after a sign of life at `heard_at`; later
    /// replies to them are discarded. True if the connection is stuck.
    pub(crate) fn expire(&mut self, now: Instant, heard_at: Instant) -> bool {
        self.given_up = self.given_up.max(heard_at + STALL_LIMIT);
        if now >= self.due {
            self.due = self.given_up;
            for pending in &mut self.requests {
                if pending.is_awaited(now, heard_at) {
                    self.due = self.due.min(pending.deadline);
                } else if !pending.reply.is_nobody() {
                    pending.expire();
                }
            }
        }
        now >= self.given_up
    }

    /// Whether one command can set all its keys: it carries a single ttl. Where
    /// several nodes count, each must count alike: counts that one of them uses
    /// up without a grant would cost as many grants a second round.
    pub(crate) fn can_be_joined(&self) -> bool {
        let lone = |pending: &PendingRequest| match pending.request {
            Request::Acquire { ttl, slot, .. } if slot.replicas == 1 => Some(ttl),
            _ => None,
        };
        let mut ttls = self.requests.iter().map(lone);
        let first = ttls.next().flatten();
        self.requests.len() > 1 && first.is_some() && ttls.all(|ttl| ttl == first)
    }

    /// The script that it calls.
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
            GroupKind::Control => Script::of(&self.requests.first()?.request),
            _ => None,
        }
    }

    /// The script's own reply, where it was sent with its text.
    pub(crate) fn unpack<'a>(&mut self, replies: &'a [u8]) -> &'a [u8] {
        if self.has_text
            && let Some(reply) = unpacked(replies)
        {
            self.is_refused |= reply.first() == Some(&b'-');
            return reply;
        }
        replies
    }

    /// Whether it was refused because the server does not have its script.
    pub(crate) fn is_unloaded(&self, replies: &[u8]) -> bool {
        self.is_refused
            && self.script().is_some()
            && ErrorReply::first(replies).is_some_and(|error| error.is_unloaded())
    }

    /// The length of its replies at the beginning of `bytes`; `None`: they are
    /// incomplete. What has been scanned is not scanned again.
    pub(crate) fn whole(
        &mut self,
        bytes: &[u8],
        scanned: &mut usize,
    ) -> Result<Option<usize>, Malformed> {
        while self.replies_due > 0 {
            // A push is no reply to it.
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

    /// Answers all its requests that have no answer: the connection broke.
    pub(crate) fn fail(self, error: &NodeError) {
        for pending in self.requests {
            pending.reply.send(Err(error.clone()));
        }
    }
}
