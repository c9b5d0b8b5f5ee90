//! Classifies a failed attempt, counts it in the metrics, and builds its error.

use std::sync::Arc;
use std::time::Duration;

use crate::acquire::retry::Limits;
use crate::acquire::waiting::conflict::Conflict;
use crate::clock;
use crate::cluster::nodes::ViewNodes;
use crate::error::{Error, Loss};
use crate::lease::state::Lease;
use crate::proto::lease::{Holder, Key};
use crate::proto::lease_record::state::LeaseState;
use crate::proto::node::message::{CurrentHolder, NodeErrorKind};
use crate::proto::operation::acquire::{Denied, DenyReason};
use crate::proto::operation::machine::Refusal;
use crate::proto::operation::split_vote::may_be_split;
use crate::proto::quorum::Placement;
use crate::proto::time::Instant;

/// A token has whole seconds, so a shorter age says nothing.
const MIN_SHOWN_AGE: Duration = Duration::from_secs(2);

/// An attempt that was not granted.
pub(crate) struct FailedAttempt {
    /// The view and nodes that the attempt used.
    pub(crate) view_nodes: Arc<ViewNodes>,
    pub(super) began: Instant,
    pub(crate) error: Error,
    /// The holders that blocked the attempt.
    pub(crate) conflict: Conflict,
    /// Whether the replies suggest that the router's view is outdated.
    pub(crate) is_outdated: bool,
    /// Whether the cause is a connection that broke during the attempt.
    pub(super) is_disconnected: bool,
    /// The replies, if other clients blocked the attempt but none was seen on a majority.
    pub(super) split: Option<(Key, Denied)>,
    /// Whether timeouts may be the cause: the definite failures alone do not explain the denial.
    is_caused_by_timeouts: bool,
}

impl FailedAttempt {
    /// Returns the time since the attempt began.
    pub(super) fn elapsed(&self) -> Duration {
        clock::now().saturating_since(self.began)
    }

    /// Creates the failure of an attempt that the nodes denied.
    #[cold]
    pub(crate) fn from_denied(lease: &Lease, denied: Denied) -> Self {
        let view_nodes = &lease.view_nodes;
        let refusals = &denied.refusals;
        let placement = lease.read(|lease_state| lease_state.base().placement);
        let is_contended = is_contended(&placement, &denied);
        let is_outdated = refusals.iter().any(|refusal| match refusal {
            (node, Refusal::Stale(serving)) => view_nodes.needs_refresh(*node, *serving),
            // A handed-over lease may be from a view that this node and the router have both missed.
            (_, Refusal::Gone) => true,
            _ => !is_contended && view_nodes.may_be_outdated(refusal),
        });
        let is_disconnected = !is_contended && refusals.iter().any(|(_, it)| it.is_disconnect());
        let is_split = is_contended && may_be_split(&placement, &denied);
        let split = is_split.then(|| (lease.key.clone(), denied.clone()));
        let is_caused_by_timeouts = is_caused_by_timeouts(lease, &placement, &denied);
        let conflict = Conflict::from_refusals(&placement, denied.granted, refusals);
        count(lease, is_contended);
        let error = if is_contended {
            contended(lease, &denied)
        } else {
            reason(lease, &placement, denied)
        };
        Self {
            view_nodes: Arc::clone(view_nodes),
            began: lease.read(LeaseState::began),
            error,
            conflict,
            is_outdated,
            is_disconnected,
            split,
            is_caused_by_timeouts,
        }
    }

    /// Creates the failure of an adoption that the nodes denied. It never waits for a holder: the
    /// lease is either lost, or can be adopted when more nodes answer (H5).
    #[cold]
    pub(super) fn from_denied_adoption(lease: &Lease, denied: Denied) -> Self {
        let placement = lease.read(|lease_state| lease_state.base().placement);
        let failed = Self::from_denied(lease, denied.clone());
        let error = if denied.proves_loss(&placement) {
            let reason = if failed.error.is_contention() {
                Loss::TakenOver
            } else {
                Loss::Gone
            };
            let key = lease.key.clone();
            Error::Lost { key, reason }
        } else {
            reason(lease, &placement, denied)
        };
        Self {
            error,
            conflict: Conflict::from_refusals(&placement, 0, &[]),
            split: None,
            ..failed
        }
    }

    /// Creates the failure of an attempt that gets no reply, because the router's tasks stopped.
    pub(crate) fn runtime_stopped(lease: &Lease) -> Self {
        count(lease, false);
        Self {
            view_nodes: Arc::clone(&lease.view_nodes),
            began: lease.read(LeaseState::began),
            error: Error::Closed,
            conflict: Conflict::from_refusals(
                &lease.read(|lease_state| lease_state.base().placement),
                0,
                &[],
            ),
            is_outdated: false,
            is_disconnected: false,
            split: None,
            is_caused_by_timeouts: false,
        }
    }

    /// Returns true if the attempt only timed out because the call's deadline cut it short. An
    /// attempt that had its full time, or found nodes unreachable, has a more useful error.
    pub(crate) fn is_less_specific(&self, limits: &Limits) -> bool {
        let needed = self.view_nodes.node_timeout(limits.ttl);
        let is_cut_short = limits
            .answer_by()
            .is_some_and(|answer_by| self.began + needed > answer_by);
        is_cut_short && self.has_timed_out()
    }

    /// Returns true if the attempt failed only for want of replies.
    pub(super) fn has_timed_out(&self) -> bool {
        let is_definite = self.error.is_contention() || matches!(self.error, Error::Lost { .. });
        self.is_caused_by_timeouts && !is_definite
    }
}

/// Returns the holder that each busy node reported.
fn conflict(denied: &Denied) -> impl Iterator<Item = Option<&CurrentHolder>> {
    let refusals = denied.refusals.iter();
    refusals.filter_map(|(_, refusal)| match refusal {
        Refusal::Busy(holder) => Some(holder.as_ref()),
        _ => None,
    })
}

/// Returns true if other holders caused the denial, and outages alone do not prevent a quorum.
fn is_contended(placement: &Placement, denied: &Denied) -> bool {
    let refusals = denied.refusals.iter();
    let outages = refusals
        .filter(|(_, refusal)| !matches!(refusal, Refusal::Busy(_)))
        .filter_map(|(node, _)| placement.voter(*node))
        .collect();
    let is_outage = placement.is_blocked_by(outages) || conflict(denied).next().is_none();
    denied.reason == DenyReason::Votes && !is_outage
}

fn count(lease: &Lease, is_contended: bool) {
    let counters = &lease.context.counters;
    if is_contended {
        counters.hot.record(&lease.key);
        counters.contended.increment();
    } else {
        counters.failed.increment();
    }
}

/// Records how long `holder` has had its key, for an error.
pub(super) fn with_age(mut holder: Holder) -> Holder {
    if let Some(age) = holder
        .since()
        .map(clock::age)
        .filter(|it| *it >= MIN_SHOWN_AGE)
    {
        holder.circumstances_mut().held_for = Some(age);
    }
    holder
}

/// Returns a contention error that names the holder whose entry lasts longest.
fn contended(lease: &Lease, denied: &Denied) -> Error {
    let lasts = |rival: &&CurrentHolder| {
        let holder = rival.holder.as_ref();
        (holder.is_some_and(Holder::never_expires), rival.remaining)
    };
    let strongest = conflict(denied).flatten().max_by_key(lasts);
    let mut holder = strongest
        .and_then(|rival| rival.holder.clone())
        .map(with_age);
    if let Some(readers) = holder.as_mut().filter(|it| it.is_shared()) {
        readers.circumstances_mut().is_reader = lease.token.mode().is_shared();
    }
    Error::Contended {
        key: lease.key.clone(),
        holder,
        remaining: strongest.and_then(|rival| rival.remaining),
    }
}

fn reason(lease: &Lease, placement: &Placement, denied: Denied) -> Error {
    let (view_nodes, key) = (&lease.view_nodes, lease.key.clone());
    let Denied {
        reason,
        granted,
        refusals,
    } = denied;
    match reason {
        DenyReason::Votes | DenyReason::Fence => {
            view_nodes.no_quorum(&key, granted, placement, refusals)
        }
        DenyReason::Expired => Error::TooSlow {
            key,
            ttl: lease.ttl.get(),
        },
        DenyReason::Unconfirmed => Error::Unconfirmed {
            key,
            needed: view_nodes.view.confirming(),
            causes: view_nodes.unconfirmed_causes(refusals),
        },
    }
}

/// Returns true if the attempt might have succeeded with more time: the definite failures leave a
/// quorum, or enough nodes to confirm the view.
fn is_caused_by_timeouts(lease: &Lease, placement: &Placement, denied: &Denied) -> bool {
    let refusals = denied.refusals.iter();
    let mut definite = refusals
        .filter(|(_, refusal)| !is_unanswered(refusal))
        .map(|(node, _)| *node);
    match denied.reason {
        DenyReason::Votes | DenyReason::Fence => {
            let no = definite.filter_map(|node| placement.voter(node));
            !placement.is_blocked_by(no.collect())
        }
        DenyReason::Unconfirmed => {
            let no: Vec<_> = definite.collect();
            lease
                .view_nodes
                .view
                .is_confirmed_by(|node| !no.contains(&node))
        }
        DenyReason::Expired => definite.next().is_none(),
    }
}

/// Returns true if the node timed out, was overloaded, or has another holder for the key.
fn is_unanswered(refusal: &Refusal) -> bool {
    match refusal {
        Refusal::Busy(_) => true,
        Refusal::Stale(_) | Refusal::Gone | Refusal::OutOfFences => false,
        Refusal::Failed(error) => matches!(
            error.kind(),
            NodeErrorKind::Timeout | NodeErrorKind::Overloaded
        ),
    }
}
