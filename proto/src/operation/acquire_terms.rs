//! The parameters and outcomes of an acquire attempt.

use std::time::Duration;

use ringlock_ring::NodeIndex;

use crate::lease::{Counting, FenceBlock, Key, Token, Ttl};
use crate::node::message::{
    Answer, IfMissing, NodeError, NodeErrorKind, Reply, Request, Swap, ViewId,
};
use crate::operation::known::Known;
use crate::operation::machine::Refusal;
use crate::quorum::{Placement, Voter, VoterSet};
use crate::time::Instant;

/// The input of an attempt.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct AcquireParams {
    /// The view that chose the placement.
    pub view: ViewId,
    /// How the values of the key's fence counter map to fences in that view.
    pub counting: Counting,
    /// How long a confirmation of the view is valid.
    pub view_lease: Duration,
    /// The key to lock.
    pub key: Key,
    /// A random token that is unique to this attempt (G1).
    pub token: Token,
    /// The previous holder's token, if the attempt adopts a handed-over lease (H2).
    pub previous_token: Option<Token>,
    /// The TTL of the entries.
    pub ttl: Ttl,
    /// How many fences to ask for, from 1 to [`MAX_BLOCK`](crate::lease::MAX_BLOCK).
    pub fences: u16,
    /// The replica groups that must each reach a quorum.
    pub placement: Placement,
    /// The start time, read once before any request is sent.
    pub t0: Instant,
}

impl AcquireParams {
    /// Returns true if an adoption may create a missing entry on the node `to` (H2).
    ///
    /// The old group must prove that the lease is still held. The lease may not have been carried
    /// over to the new group yet.
    pub(super) fn may_create_on(&self, to: Voter) -> bool {
        self.is_adoption() && !self.placement.old_group().contains(to)
    }

    /// Returns true if the attempt adopts a lease. SWAP keeps an entry's expiry, so that a failed
    /// adoption changes nothing. A node therefore counts only after the write-back, which sets the
    /// TTL (H2).
    #[inline]
    pub(super) fn is_adoption(&self) -> bool {
        self.previous_token.is_some()
    }

    /// Returns the attempt's ACQUIRE, or an adoption's SWAP, which `creates` a missing entry or
    /// reports it.
    #[inline]
    pub(super) fn main_request(&self, floor: u64, creates: bool) -> Request {
        let (key, token) = (self.key.clone(), self.token.clone());
        let (view, ttl, slot, count) = (self.view, self.ttl, self.placement.slot(), self.fences);
        let Some(from) = self.previous_token.clone() else {
            return Request::Acquire {
                view,
                key,
                token,
                ttl,
                slot,
                floor,
                count,
            };
        };
        let if_missing = if creates {
            IfMissing::Recreate
        } else {
            IfMissing::Report
        };
        Request::Swap(Box::new(Swap {
            view,
            key,
            from,
            token,
            ttl,
            slot,
            floor,
            count,
            if_missing,
        }))
    }

    /// Returns the EXTEND that raises a node's counter to `floor` (G5).
    pub(super) fn write_back_request(&self, floor: u64) -> Request {
        Request::Extend {
            view: self.view,
            key: self.key.clone(),
            token: self.token.clone(),
            ttl: self.ttl,
            slot: self.placement.slot(),
            floor,
            if_missing: IfMissing::Report,
        }
    }

    /// Returns the SWAP that restores the previous holder's token, or `None` if the attempt is not
    /// an adoption.
    pub(super) fn restore_request(&self) -> Option<Request> {
        let before = self.previous_token.as_ref()?;
        Some(Request::Swap(Box::new(Swap {
            view: self.view,
            key: self.key.clone(),
            from: self.token.clone(),
            token: before.clone(),
            ttl: self.ttl,
            slot: self.placement.slot(),
            floor: 0,
            count: 0,
            if_missing: IfMissing::Report,
        })))
    }
}

/// A granted lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Grant {
    /// The lease's fencing tokens, which are higher than those of earlier leases of the key.
    pub fences: FenceBlock,
    /// The time until which the holder may rely on the lease.
    pub valid_until: Instant,
    /// The nodes known for sure to hold the entry, and those that vouch for the lease.
    pub known: Known,
    /// Whether agreeing on the fence required a write-back.
    pub wrote_back: bool,
}

/// Why an attempt failed, in addition to the nodes' answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DenyReason {
    /// No quorum granted the lock.
    Votes,
    /// The attempt took longer than the lease would have been valid.
    Expired,
    /// No quorum agreed on a fence counter value.
    Fence,
    /// Too few members have recently confirmed that they still serve the view (G6).
    Unconfirmed,
}

/// A failed attempt. Everything it may have left on the nodes is being released.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Denied {
    /// The reason.
    pub reason: DenyReason,
    /// The number of nodes that granted the lock.
    pub granted: usize,
    /// The other nodes' answers so far.
    pub refusals: Vec<(NodeIndex, Refusal)>,
}

impl Denied {
    /// The outcome when no node has replied or will reply.
    pub const UNANSWERED: Self = Self {
        reason: DenyReason::Votes,
        granted: 0,
        refusals: Vec::new(),
    };

    /// Returns true if these replies to an adoption prove that its lease is lost (H5).
    pub fn proves_loss(&self, placement: &Placement) -> bool {
        let refusals = self.refusals.iter();
        let without_entry = refusals
            .filter(|(_, refusal)| matches!(refusal, Refusal::Busy(_) | Refusal::Gone))
            .filter_map(|(node, _)| placement.voter(*node));
        is_lease_lost(placement, without_entry.collect())
    }
}

/// Returns true if a handed-over lease is lost when the voters `without_entry` do not have it. The
/// new group proves no loss: it may have the entries of a failed adoption.
pub(super) fn is_lease_lost(placement: &Placement, without_entry: VoterSet) -> bool {
    let old = placement.old_group();
    !old.minus(without_entry).has_majority_of(old)
}

/// Returns true if the result of an ACQUIRE proves that no entry was created: the request was never
/// sent, or the key was busy. An ACQUIRE executes at most once (B1), so no entry can appear later.
pub fn created_no_entry(answer: &Answer) -> bool {
    match answer {
        Ok(reply) => matches!(reply, Reply::Busy(_)),
        Err(error) => error.is_unsent(),
    }
}

/// Returns true if a request was taken out of its node's queue without being sent.
pub(super) fn was_withdrawn(error: &NodeError) -> bool {
    error.is_unsent() && error.kind() == NodeErrorKind::Timeout
}
