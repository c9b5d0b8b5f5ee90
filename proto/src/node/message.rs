//! The requests to a node and its replies, as data.
//!
//! Every request is one atomic step at the node. Its effect is defined once, in
//! [`LockTable::apply`](crate::node::lock_table::LockTable::apply).

mod error;

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use serde::{Serialize, Serializer};

use crate::hex;
use crate::lease::{Holder, Key, Permit, Token, Ttl};
use crate::node::timer_table::{TimerReport, TimerUpdate};

pub use self::error::{NodeError, NodeErrorKind};

/// Identifies a view by its epoch and the digest of its canonical document.
///
/// Packed to 8-byte alignment. Requests and replies are moved often, and would otherwise inherit
/// the digest's 16-byte alignment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(Rust, packed(8))]
pub struct ViewId {
    /// Number of the view; below [`EPOCH_LIMIT`](crate::membership::numbering::EPOCH_LIMIT).
    pub epoch: u32,
    /// XXH3-128 of the canonical document.
    pub digest: u128,
}

impl fmt::Display for ViewId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { epoch, digest } = *self;
        write!(f, "{epoch}:{digest:032x}")
    }
}

/// The text is not a view id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a view id of the form epoch:digest")]
pub struct ViewIdError;

impl FromStr for ViewId {
    type Err = ViewIdError;

    fn from_str(text: &str) -> Result<Self, ViewIdError> {
        let (epoch, digest) = text.split_once(':').ok_or(ViewIdError)?;
        let id = Self {
            epoch: epoch.parse().map_err(|_| ViewIdError)?,
            digest: u128::from_str_radix(digest, 16).map_err(|_| ViewIdError)?,
        };
        // Exactly one spelling is valid: servers compare ids as text.
        id.is(text.as_bytes()).then_some(id).ok_or(ViewIdError)
    }
}

impl ViewId {
    /// Returns true if `text` equals the `Display` form of this ID.
    pub fn is(self, text: &[u8]) -> bool {
        let Some((head, digest)) = text.split_last_chunk() else {
            return false;
        };
        let Some((b':', epoch)) = head.split_last() else {
            return false;
        };
        *digest == hex::digits(self.digest) && is_decimal(self.epoch, epoch)
    }
}

/// Serializes the ID in its `Display` form.
impl Serialize for ViewId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// Returns true if `text` is `number` in decimal digits.
fn is_decimal(number: u32, text: &[u8]) -> bool {
    let mut rest = number;
    let are_digits = text.iter().rev().all(|&digit| {
        let is_next = u32::from(digit) == u32::from(b'0') + rest % 10;
        rest /= 10;
        is_next
    });
    let has_leading_zero = text.len() > 1 && text[0] == b'0';
    are_digits && rest == 0 && !text.is_empty() && !has_leading_zero
}

/// A Paxos ballot number, ordered by round and then by proposer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ballot {
    /// The round, chosen higher than every round that the proposer has seen.
    pub round: u32,
    /// A random proposer ID, so that no two proposers share a ballot.
    pub proposer: u64,
}

impl fmt::Display for Ballot {
    /// Formats the ballot with a fixed width, because servers compare ballots as strings. It uses
    /// decimal digits, which sort the same in every locale. Hex would not: a server may inherit a
    /// Danish collation, in which `aa` sorts after `z`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:010}.{:020}", self.round, self.proposer)
    }
}

/// The text is not a ballot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a ballot of the form round.proposer")]
pub struct BallotError;

impl FromStr for Ballot {
    type Err = BallotError;

    fn from_str(text: &str) -> Result<Self, BallotError> {
        let (round, proposer) = text.split_once('.').ok_or(BallotError)?;
        let ballot = Self {
            round: round.parse().map_err(|_| BallotError)?,
            proposer: proposer.parse().map_err(|_| BallotError)?,
        };
        (ballot.to_string() == text)
            .then_some(ballot)
            .ok_or(BallotError)
    }
}

/// A view that a node accepted as the next one. It may or may not be decided.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Accepted {
    /// The ballot under which the node accepted it.
    pub ballot: Ballot,
    /// The view.
    pub view: ViewId,
    /// The view's canonical document.
    pub document: Arc<str>,
}

/// Identifies the fence counter that a node uses for a key (O6).
///
/// Keys that share a counter also share a replica set, so the replicas' counters stay in step and a
/// quorum usually agrees on a fence without a write-back. Keys with a single replica need no
/// agreement, and all use [`FenceCounterId::SINGLE`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FenceCounterId {
    /// The keys' replica count. In a joint view, the high four bits hold the old count and the low
    /// four bits the new one.
    pub replicas: u8,
    /// Arc of the ring that the keys lie on.
    pub arc: u32,
    /// Part of that arc.
    pub part: u16,
}

impl FenceCounterId {
    /// The counter shared by all keys with a single replica.
    pub const SINGLE: Self = Self {
        replicas: 1,
        arc: 0,
        part: 0,
    };
}

impl fmt::Display for FenceCounterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.replicas, self.arc, self.part)
    }
}

/// The behavior of EXTEND and SWAP if the entry is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum IfMissing {
    /// Create the entry, which heals a replica that lacks it.
    Recreate,
    /// Reply LOST, because nothing proves yet that no other client held the key in between.
    Report,
}

/// A random identifier for one period of a node's membership. A node gets a new nonce whenever it
/// may have lost data, and the view that admits the node lists that nonce.
pub type Nonce = Arc<str>;

/// Identifies a server's data set by its `run_id`, its `master_replid` and its number of evicted
/// keys, if any. A change of incarnation means that entries may have been lost.
pub type Incarnation = Arc<str>;

/// A request that a node executes atomically.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Request {
    /// Take `key` if it is free, under exactly this view.
    Acquire {
        /// The view by which the client chose this node.
        view: ViewId,
        /// The key to lock.
        key: Key,
        /// The holder's token.
        token: Token,
        /// The TTL of the entry.
        ttl: Ttl,
        /// The key's fence counter.
        slot: FenceCounterId,
        /// The minimum counter value to return.
        floor: u64,
        /// The amount to add to the counter, at least 1. The reply has the new value.
        count: u16,
    },
    /// Take permits of a semaphore that are free, under exactly this view.
    AcquireAny(Box<AcquireAny>),
    /// Replace the token of an entry that its holder has handed over.
    Swap(Box<Swap>),
    /// Raise the TTL of the entry of `token`. Never shortens it.
    Extend {
        /// The view by which the client chose this node.
        view: ViewId,
        /// The locked key.
        key: Key,
        /// The holder's token.
        token: Token,
        /// The entry's minimum remaining TTL after the request.
        ttl: Ttl,
        /// The key's fence counter.
        slot: FenceCounterId,
        /// The counter's minimum value after the request. With [`IfMissing::Report`], this
        /// implements the fence write-back.
        floor: u64,
        /// The behavior if the entry is missing.
        if_missing: IfMissing,
    },
    /// Delete `key` if `token` holds it, whatever view is served. For
    /// [`Permit::Any`]: every permit that `token` holds.
    Release {
        /// The locked key.
        key: Key,
        /// The holder's token.
        token: Token,
    },
    /// Like `Release`, but the entry ends only `after` this time, whatever its expiry was.
    Expire {
        /// The locked key.
        key: Key,
        /// The holder's token.
        token: Token,
        /// The entry's new TTL.
        after: Duration,
    },
    /// Report who holds `key`, under exactly this view.
    Inspect {
        /// The view by which the client chose this node.
        view: ViewId,
        /// The key to inspect.
        key: Key,
    },
    /// Report the node's status and the view that it serves.
    Status,
    /// Return the document of the view that the node serves, or has stored in quarantine.
    Document,
    /// Return what the node remembers from before it was quarantined.
    PriorState,
    /// Change and report the node's timers, and report whether it accepts writes (N20).
    Timers {
        /// The view that must be served, or the timers are left alone.
        view: ViewId,
        /// The change.
        update: Box<TimerUpdate>,
    },
    /// Stop serving and take a new nonce, if nonce and view are as expected.
    Quarantine {
        /// The expected current nonce, or `None` if the node must have no state.
        expected_nonce: Option<Nonce>,
        /// The expected current view, or `None` if the node must serve none.
        expected_view: Option<ViewId>,
        /// The new nonce.
        nonce: Nonce,
    },
    /// [`Quarantine`](Self::Quarantine), and store this view's document unless the node has
    /// that of a later view. The node then leads other processes to its cluster.
    QuarantineWithView {
        /// The expected current nonce, or `None` if the node must have no state.
        expected_nonce: Option<Nonce>,
        /// The expected current view, or `None` if the node must serve none.
        expected_view: Option<ViewId>,
        /// The new nonce.
        nonce: Nonce,
        /// The epoch of the view to store.
        epoch: u32,
        /// The view's document.
        document: Arc<str>,
    },
    /// Stop serving before a planned restart, and store a nonce that embeds the previous one. The
    /// node must serve `view` under the nonce `expected` in its current incarnation. If `nonce`
    /// [has a ballot](crate::membership::planned_restart::seal::seal_ballot), that must be the last ballot promised.
    Seal {
        /// The view that must be served.
        view: ViewId,
        /// The expected current nonce.
        expected: Nonce,
        /// The new nonce.
        nonce: Nonce,
    },
    /// Paxos phase 1: promise to reject lower ballots for the successor of `view`. The node must
    /// serve `view`.
    Prepare {
        /// The view that must be served.
        view: ViewId,
        /// The ballot to promise.
        ballot: Ballot,
    },
    /// Accept a view as the one that follows `view`, unless a higher ballot was
    /// promised (phase 2 of Paxos).
    Accept {
        /// The view that must be served.
        view: ViewId,
        /// The ballot that it is proposed under.
        ballot: Ballot,
        /// The view to accept.
        next: ViewId,
        /// The view's canonical document.
        document: Arc<str>,
    },
    /// Serve a decided view, if the node is still under this nonce.
    Adopt {
        /// The view to serve.
        view: ViewId,
        /// The view's canonical document.
        document: Arc<str>,
        /// The nonce that the document lists for this node.
        nonce: Nonce,
    },
    /// Stamp the state with the server's new incarnation. Sent only if the data is known to be
    /// intact: the operator has declared the node durable (C9), or only its replication ID changed
    /// (C13).
    Restamp {
        /// The incarnation that is stamped now.
        expected: Incarnation,
    },
}

impl Request {
    /// Returns the lock key of the request, if it has one.
    pub fn key(&self) -> Option<&Key> {
        match self {
            Self::Acquire { key, .. }
            | Self::Extend { key, .. }
            | Self::Release { key, .. }
            | Self::Expire { key, .. }
            | Self::Inspect { key, .. } => Some(key),
            Self::AcquireAny(any) => Some(&any.key),
            Self::Swap(swap) => Some(&swap.key),
            _ => None,
        }
    }

    /// Returns the token, if the request acquires a lock or permits.
    #[inline]
    pub fn acquirer(&self) -> Option<&Token> {
        match self {
            Self::Acquire { token, .. } => Some(token),
            Self::AcquireAny(any) => Some(&any.token),
            Self::Swap(swap) => Some(&swap.token),
            _ => None,
        }
    }
}

/// Another holder of the key, and how long its entry lasts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CurrentHolder {
    /// Holder of the key, if the node reported it.
    pub holder: Option<Holder>,
    /// The entry's remaining TTL. `None` if the node did not report it, or if the entry never
    /// expires (see [`Holder::never_expires`]; this crate creates no such entry).
    pub remaining: Option<Duration>,
}

impl CurrentHolder {
    /// A holder about which nothing is known.
    pub const UNKNOWN: Self = Self {
        holder: None,
        remaining: None,
    };

    /// Creates a holder whose entry expires after `remaining`, or never if that is `None`.
    pub fn new(holder: Holder, remaining: Option<Duration>) -> Self {
        let holder = match remaining {
            Some(_) => holder,
            None => holder.for_ever(),
        };
        Self {
            holder: Some(holder),
            remaining,
        }
    }
}

/// A node's reply to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Reply {
    /// ACQUIRE, SWAP: granted.
    Granted {
        /// The highest counter value allocated to this grant.
        counter: u64,
    },
    /// ACQUIRE: held by another client.
    Busy(CurrentHolder),
    /// ACQUIRE_ANY: granted.
    Permits {
        /// The numbers of the permits, ascending.
        numbers: Arc<[u16]>,
        /// The counter value allocated to this grant.
        counter: u64,
    },
    /// ACQUIRE_ANY: other clients hold too many of the permits that were asked for.
    Full(Box<InUse>),
    /// EXTEND: the token still holds the entry.
    Kept {
        /// The current value of the fence counter.
        counter: u64,
    },
    /// EXTEND: the entry was gone and is created again.
    Made {
        /// The current value of the fence counter.
        counter: u64,
    },
    /// SWAP, EXTEND: gone, or held by another client.
    Lost(Option<CurrentHolder>),
    /// RELEASE: deleted.
    Released,
    /// A sealed server has answered a RELEASE, but its replica may have been promoted with the entry (M7).
    Unreplicated {
        /// Whether the sealed server had the entry.
        was_held: bool,
    },
    /// RELEASE: there was no entry.
    Missing,
    /// RELEASE: held by another client, and left unchanged.
    Foreign,
    /// INSPECT: the key's holder, or `None` if the key is free.
    Holder(Option<CurrentHolder>),
    /// The node serves another view, or none; nothing was done.
    Stale(Option<ViewId>),
    /// STATUS.
    Status(Box<NodeStatus>),
    /// DOCUMENT; `None` if the node has none.
    Document(Option<Arc<str>>),
    /// PAST.
    PriorState(PriorState),
    /// TIMERS.
    Timers(Box<TimerReport>),
    /// PREPARE: promised; with the view that the node accepted before, if any.
    Promised(Option<Box<Accepted>>),
    /// PREPARE, ACCEPT: this higher ballot was promised to another proposer.
    Preempted(Ballot),
    /// QUARANTINE, SEAL, ACCEPT, ADOPT, RESTAMP: done, or already the case.
    Done,
    /// QUARANTINE, SEAL, PREPARE, ACCEPT, ADOPT, RESTAMP: the state is not as expected;
    /// nothing was done.
    Refused(Box<NodeStatus>),
}

/// State of a node, and the view that it serves.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct NodeStatus {
    /// The stored ID of the view being served. Valid only if `stamped` equals `incarnation`.
    pub serving: Option<ViewId>,
    /// The node's nonce, or `None` if the node has no state.
    pub nonce: Option<Nonce>,
    /// The incarnation that the state was stamped with.
    pub stamped: Option<Incarnation>,
    /// The node's current incarnation.
    pub incarnation: Incarnation,
}

/// What a node remembers from before it was quarantined.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PriorState {
    /// The highest epoch that the node has served, or had accepted before a quarantine. 0 if it has no
    /// record of one.
    pub epoch: u32,
    /// How long the node has been quarantined and has granted nothing, by its own clock and across
    /// nonce changes. `None` if the node is not quarantined or has not stored the start time.
    pub quarantined_for: Option<Duration>,
}

/// A node's stage in its life cycle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum NodeState {
    /// The node has no state, or state from another incarnation. It may have lost entries.
    Absent,
    /// Marked with a nonce, waiting to be admitted.
    Quarantined,
    /// Serving a view.
    Serving(ViewId),
}

/// The `run_id` that stands for every opaque server in its incarnation (A5).
pub const OPAQUE_RUN_ID: &str = "opaque";

impl NodeStatus {
    /// Returns the view that the node serves, if its data is intact.
    pub fn served(&self) -> Option<ViewId> {
        match self.standing() {
            NodeState::Serving(view) => Some(view),
            NodeState::Absent | NodeState::Quarantined => None,
        }
    }

    /// Returns true if the server hides its identity (A5).
    pub fn is_opaque(&self) -> bool {
        self.incarnation.starts_with(OPAQUE_RUN_ID)
    }

    /// Returns true if one server has sent both statuses, as far as they show (C10).
    pub fn is_from_same_server(&self, other: &Self) -> bool {
        // A5: all opaque servers have the same incarnation, so only their state tells them apart.
        self.incarnation == other.incarnation
            && (!self.is_opaque() || self.nonce.is_some() && self.nonce == other.nonce)
    }

    /// Returns the node's lifecycle state (O8).
    pub fn standing(&self) -> NodeState {
        match (&self.nonce, self.serving) {
            (Some(_), _) if self.stamped.as_ref() != Some(&self.incarnation) => NodeState::Absent,
            (Some(_), Some(view)) => NodeState::Serving(view),
            (Some(_), None) => NodeState::Quarantined,
            (None, _) => NodeState::Absent,
        }
    }
}

/// A node's reply, or the error that prevented one.
pub type Answer = Result<Reply, NodeError>;

/// The input of [`Request::Swap`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Swap {
    /// The view by which the client chose this node.
    pub view: ViewId,
    /// The locked key.
    pub key: Key,
    /// The previous holder's token.
    pub from: Token,
    /// The new holder's token.
    pub token: Token,
    /// The TTL of an entry that the request creates. An existing entry keeps its expiry.
    pub ttl: Ttl,
    /// The key's fence counter.
    pub slot: FenceCounterId,
    /// The minimum counter value to return.
    pub floor: u64,
    /// The amount to add to the counter, as in ACQUIRE.
    pub count: u16,
    /// The behavior if the entry is missing.
    pub if_missing: IfMissing,
}

impl Swap {
    /// Returns true if the request undoes an adoption (H5): it reserves no fence and creates no
    /// entry. A node executes it in any view.
    pub fn is_restore(&self) -> bool {
        self.count == 0 && self.if_missing == IfMissing::Report
    }
}

/// The input of [`Request::AcquireAny`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct AcquireAny {
    /// The view by which the client chose this node.
    pub view: ViewId,
    /// The permit to take, or [`Permit::Any`].
    pub key: Key,
    /// How many permits the semaphore has under this view; at most
    /// [`MAX_PERMITS`](crate::lease::MAX_PERMITS).
    pub limit: u16,
    /// The permit at which the search starts, wrapping around at `limit`. If the key names a
    /// specific permit, this is its number.
    pub first: u16,
    /// How many permits to take: all or none.
    pub weight: u16,
    /// The holder's token.
    pub token: Token,
    /// The TTL of the entries.
    pub ttl: Ttl,
    /// The semaphore's fence counter.
    pub slot: FenceCounterId,
    /// The minimum counter value to return.
    pub floor: u64,
}

impl AcquireAny {
    /// Returns all permit numbers in search order.
    pub fn circle(&self) -> impl Iterator<Item = u16> + use<> {
        let (first, limit) = (u32::from(self.first), u32::from(self.limit));
        (first..first + limit).map(move |number| (number % limit) as u16)
    }

    /// Returns the number of candidate permits, starting at [`first`](Self::first).
    pub fn tries(&self) -> u16 {
        match self.key.as_permit() {
            Some(Permit::Number(only)) => u16::from(only < self.limit),
            _ => self.limit,
        }
    }

    /// Returns true if the permit of this number may be taken.
    pub fn may_take(&self, number: u16) -> bool {
        match self.key.as_permit() {
            Some(Permit::Number(only)) => number == only,
            _ => true,
        }
    }
}

/// The state of a semaphore that could not grant the requested permits.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct InUse {
    /// The numbers of the permits that nobody holds, ascending.
    pub free: Vec<u16>,
    /// One of the other holders, and the time until the earliest of their entries expires.
    pub rival: CurrentHolder,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_view_id_has_one_spelling() {
        let id = ViewId {
            epoch: 7,
            digest: 0xf00d,
        };
        assert_eq!(id.to_string().parse(), Ok(id));
        for text in [
            "",
            "7",
            "7:f00d",
            "+7:0000000000000000000000000000f00d",
            "x:1",
        ] {
            assert_eq!(text.parse::<ViewId>(), Err(ViewIdError), "{text}");
        }
    }

    #[test]
    fn ballots_are_ordered_as_their_texts_are() {
        let ballots = [(0, 0), (0, u64::MAX), (9, 0xaa), (9, 0xff), (10, 1)];
        let mut ballots = ballots.map(|(round, proposer)| Ballot { round, proposer });
        ballots.sort();
        let texts = ballots.map(|ballot| ballot.to_string());
        assert!(texts.is_sorted(), "{texts:?}");
        for (ballot, text) in ballots.iter().zip(&texts) {
            assert!(text.chars().all(|c| c == '.' || c.is_ascii_digit()));
            assert_eq!(text.len(), texts[0].len());
            assert_eq!(text.parse(), Ok(*ballot));
        }
    }

    #[test]
    fn a_ballot_has_one_spelling() {
        for text in [
            "",
            "1.1",
            "0000000001",
            "+000000001.00000000000000000001",
            "0000000001.0000000000000000000a",
            "4294967296.00000000000000000000",
            "0000000001.00000000000000000001.",
        ] {
            assert_eq!(text.parse::<Ballot>(), Err(BallotError), "{text}");
        }
    }

    #[test]
    fn another_incarnation_is_absent() {
        let mut status = NodeStatus {
            serving: Some(ViewId {
                epoch: 1,
                digest: 1,
            }),
            nonce: Some("n".into()),
            stamped: Some("run-1".into()),
            incarnation: "run-1".into(),
        };
        assert!(matches!(status.standing(), NodeState::Serving(_)));
        status.incarnation = "run-2".into();
        assert_eq!(status.standing(), NodeState::Absent);
        status.stamped = Some("run-2".into());
        status.serving = None;
        assert_eq!(status.standing(), NodeState::Quarantined);
        assert_eq!(NodeStatus::default().standing(), NodeState::Absent);
    }
}
