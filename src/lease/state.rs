//! One lease in this process, shared by its guard, the scheduler and the operations in flight.
//!
//! The lease's [`LeaseState`] makes the protocol decisions. This module reads and updates that state,
//! `renewal.rs` extends the lease, `ending.rs` ends it, and `release.rs` removes its entries.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::clock;
use crate::cluster::nodes::ViewNodes;
use crate::lease::closing::outstanding::Outstanding;
use crate::lease::context::LeaseContext;
use crate::lease::local_queue::ticket::{HeldTurn, Ticket};
use crate::lease::reuse::retained::{FENCE_BLOCK_SIZE, Retained};
use crate::lease::reuse::sharing::Sharing;
use crate::lease::set_warning::SetWarning;
use crate::proto::lease::{Key, Loss, Mode, Token, Ttl};
use crate::proto::lease_record::state::{LeaseState, Terms};
use crate::proto::operation::acquire::{AcquireParams, Denied, Grant};
use crate::proto::operation::release::ReleaseVotes;
use crate::proto::time::Instant;
use crate::runtime::helper::without_blocking;
use crate::runtime::wake::Caller;
use crate::telemetry::metrics::Series;
use crate::telemetry::stats::Counters;

/// One lease, from before its attempt until after its release.
#[derive(Debug)]
pub(crate) struct Lease {
    pub(crate) context: Arc<LeaseContext>,
    pub(crate) view_nodes: Arc<ViewNodes>,
    pub(crate) key: Key,
    pub(crate) series: Series,
    pub(crate) token: Token,
    /// A copy of the TTL in the lease's terms, so that requests can read it without the lock.
    pub(crate) ttl: Ttl,
    /// The retention state, if the lease may be kept for the next local caller.
    pub(crate) retained: Option<Arc<Retained>>,
    pub(crate) sharing: Sharing,
    pub(super) state: Mutex<State>,
}

#[derive(Debug)]
pub(super) struct State {
    pub(super) lease_state: LeaseState<Arc<ViewNodes>>,
    pub(super) phase: Phase,
    /// Allocated on first use.
    pub(super) signal: Option<Arc<Signal>>,
}

/// News of a lease for its holder.
#[derive(Debug, Default)]
pub(crate) struct Signal {
    /// Wakes tasks that await the lease's end or an extend.
    pub(super) changed: Notify,
}

/// The data that a lease needs in only one phase of its life. An enum saves memory, because there
/// may be very many leases.
#[derive(Debug)]
pub(super) enum Phase {
    /// A single-node attempt is in flight, whose reply goes directly to the lease.
    Asked(AttemptProgress),
    Held(Holding),
    Released(ReleaseProgress),
}

/// The state of a lease between its attempt and its release.
#[derive(Debug, Default)]
pub(super) struct Holding {
    /// The lease's turn in the local queue, if it has one.
    turn: Option<HeldTurn<Lease>>,
    /// Wakes the scope whose work runs under the lease, if the lease is lost.
    pub(super) scope: Option<Waker>,
    warning: Option<SetWarning>,
}

/// The outcome of a single-node attempt, and the task that awaits it.
#[derive(Debug, Default)]
pub(super) struct AttemptProgress {
    pub(super) outcome: Option<Result<Grant, Denied>>,
    pub(super) caller: Caller,
}

/// The replies to a release so far, and the task that awaits them. A release has only one step, so
/// the lease receives the replies directly, without an operation.
#[derive(Debug)]
pub(super) struct ReleaseProgress {
    pub(super) sent_at: Instant,
    pub(super) votes: ReleaseVotes,
    pub(super) caller: Caller,
    /// Makes a shutdown wait for the release.
    pub(super) outstanding: Option<Outstanding>,
}

impl State {
    pub(super) fn new(lease_state: LeaseState<Arc<ViewNodes>>) -> Mutex<Self> {
        Mutex::new(Self {
            lease_state,
            phase: Phase::Held(Holding::default()),
            signal: None,
        })
    }

    /// Applies `change` to the protocol state, updates the router's counts of leases, and wakes the
    /// tasks that await an end or an extend.
    #[inline]
    pub(super) fn update<T>(
        &mut self,
        counters: &Counters,
        series: Series,
        change: impl FnOnce(&mut LeaseState<Arc<ViewNodes>>) -> T,
    ) -> T {
        let standing = |lease_state: &LeaseState<_>| {
            (lease_state.is_held(), lease_state.record().valid_until())
        };
        let (before, awaited_holder) = (
            standing(&self.lease_state),
            self.lease_state.awaits_holder(),
        );
        let changed = change(&mut self.lease_state);
        let after = standing(&self.lease_state);
        // First, so that a shutdown finds a lost lease in one of the two counts.
        match (awaited_holder, self.lease_state.awaits_holder()) {
            (false, true) => _ = counters.stopping.fetch_add(1, Ordering::SeqCst),
            (true, false) => _ = counters.stopping.fetch_sub(1, Ordering::SeqCst),
            _ => {}
        }
        match (before.0, after.0) {
            (false, true) => without_blocking(|| counters.begin_hold(series)),
            (true, false) => {
                without_blocking(|| counters.end_hold(series));
                self.wake_scope();
            }
            _ => {}
        }
        // Each task that waits has a handle, which it gets under the same lock.
        if let Some(signal) = &self.signal
            && before != after
            && Arc::strong_count(signal) > 1
        {
            signal.changed.notify_waiters();
        }
        changed
    }

    /// Tells the lease's scope that the lease has ended, unless the scope has ended it.
    #[inline]
    fn wake_scope(&mut self) {
        if let Phase::Held(holding) = &mut self.phase
            && let Some(scope) = holding.scope.take()
            && self.lease_state.ended() != Some(Loss::Released)
        {
            scope.wake();
        }
    }

    pub(super) fn take_turn(&mut self) -> Option<HeldTurn<Lease>> {
        match &mut self.phase {
            Phase::Held(holding) => holding.turn.take(),
            Phase::Asked(_) | Phase::Released(_) => None,
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if let Some(turn) = self.state.get_mut().take_turn() {
            turn.pass(clock::now());
        }
    }
}

impl Lease {
    /// Creates a lease that has not been granted yet.
    pub(crate) fn new(
        context: Arc<LeaseContext>,
        view_nodes: Arc<ViewNodes>,
        (key, series): (&Key, Series),
        token: Token,
        terms: Terms,
        retained: Option<Arc<Retained>>,
        began: Instant,
    ) -> Arc<Self> {
        let placement = view_nodes.view.place(key);
        Arc::new(Self {
            ttl: terms.ttl,
            context,
            state: State::new(LeaseState::new(
                Arc::clone(&view_nodes),
                placement,
                began,
                terms,
            )),
            view_nodes,
            key: key.clone(),
            series,
            sharing: Sharing::from_mode(token.mode()),
            token,
            retained,
        })
    }

    /// Calls `read` on the lease's protocol state, under the lock.
    pub(crate) fn read<T>(&self, read: impl FnOnce(&LeaseState<Arc<ViewNodes>>) -> T) -> T {
        read(&self.state.lock().lease_state)
    }

    /// Changes the lease's protocol state, under the lock; see [`State::update`].
    #[inline]
    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut LeaseState<Arc<ViewNodes>>) -> T) -> T {
        self.state
            .lock()
            .update(&self.context.counters, self.series, change)
    }

    /// Makes the lease report its loss through the `warning` of a set, or by itself.
    pub(crate) fn share_warning(&self, warning: Option<&SetWarning>) {
        if let Phase::Held(holding) = &mut self.state.lock().phase {
            holding.warning = warning.cloned();
        }
    }

    /// Returns true if the lease's loss needs a warning: it is the first of its set, or in no set.
    pub(super) fn claim_warning(&self) -> bool {
        match &self.state.lock().phase {
            Phase::Held(holding) => holding.warning.as_ref().is_none_or(SetWarning::claim),
            Phase::Asked(_) | Phase::Released(_) => true,
        }
    }

    /// Returns the parameters of the lease's attempt.
    #[inline]
    pub(crate) fn params(&self) -> AcquireParams {
        self.read(|lease_state| {
            let mut params = lease_state.attempt(self.key.clone(), self.token.clone());
            (params.ttl, params.fences) = self.requested_ttl_and_fences(lease_state);
            params
        })
    }

    /// Returns the entry TTL and the number of fencing tokens to request. A retained lease needs
    /// more of both for its later callers (I1).
    pub(super) fn requested_ttl_and_fences(
        &self,
        lease_state: &LeaseState<Arc<ViewNodes>>,
    ) -> (Ttl, u16) {
        match &self.retained {
            Some(retained) => (retained.ttl, FENCE_BLOCK_SIZE),
            None => (lease_state.entry_ttl(), 1),
        }
    }

    /// Returns the token for new requests, which is in shared mode after a downgrade.
    #[inline]
    pub(crate) fn current_token(&self) -> Token {
        if self.sharing.is_shared() && !self.token.mode().is_shared() {
            self.token.in_mode(Mode::Shared)
        } else {
            self.token.clone()
        }
    }

    /// Keeps the turn in the local queue until the lease ends. Returns false if the turn is over.
    pub(crate) fn hold(self: &Arc<Self>, ticket: Ticket<Self>) -> bool {
        let Some(mut turn) = ticket.hold(self) else {
            return false;
        };
        let mut state = self.state.lock();
        turn.count_grant(state.lease_state.rtt());
        if let (true, Phase::Held(held)) = (state.lease_state.is_held(), &mut state.phase) {
            held.turn = Some(turn);
            return true;
        }
        drop(state);
        // The lease ended before its caller was scheduled.
        self.pass(Some(turn), clock::now());
        true
    }

    /// Returns true if the lease is the holder in its key's local queue.
    pub(crate) fn has_turn(&self) -> bool {
        matches!(&self.state.lock().phase, Phase::Held(held) if held.turn.is_some())
    }

    /// Returns the view of the last successful extend, or `None` if that is the view of the grant.
    pub(crate) fn later_view(&self) -> Option<Arc<ViewNodes>> {
        self.read(|lease_state| self.later_view_in(lease_state))
    }

    pub(super) fn later_view_in(
        &self,
        lease_state: &LeaseState<Arc<ViewNodes>>,
    ) -> Option<Arc<ViewNodes>> {
        let at = &lease_state.base().at;
        (!Arc::ptr_eq(at, &self.view_nodes)).then(|| Arc::clone(at))
    }
}
