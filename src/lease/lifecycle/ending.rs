//! Ends a lease: disposes of its entries on the nodes, and passes on its turn in the local queue.
//!
//! Most leases have no expiry timer. Whichever code first notices the expiry ends the lease (B12);
//! see [`Lease::check`]. Rule numbers refer to `docs/PROTOCOL.md`.
//!
//! # States after the end
//!
//! - **Released**: RELEASE is sent to every node that may have an entry (R1).
//! - **Idle**: the entries stay for the next local caller (I1).
//! - **Reserved**: the entries stay until a minimum hold time or grace period has passed (R5), and
//!   until the holder of a lost lease has stopped (R7).
//! - **Handed over**: the entries stay for another process to adopt (H1).
//!
//! # Invariants
//!
//! - A lease ends once for its holder, and stays ended (R3). The state lock decides which thread
//!   ends it, and the cleanup runs once.
//! - An immediate release is submitted before the turn passes on.
//! - Only an exclusive lease that its holder released in time can become idle.
//!
//! # Lock order
//!
//! An operation's lock comes before the lease's state lock. Cleanup holds neither while it emits
//! events, sends requests or calls the local queue: a subscriber, or a node that replies
//! synchronously, may lock the state again.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::clock;
use crate::error::Loss;
use crate::lease::fairness::Streak;
use crate::lease::local_queue::Expires;
use crate::lease::local_queue::ticket::HeldTurn;
use crate::lease::scheduler::Due;
use crate::lease::state::{Lease, Signal};
use crate::proto::lease_record::state::{Cleanup, Ending, LeaseState};
use crate::proto::time::Instant;
use crate::telemetry::events;

/// The maximum number of expiry timers per router for leases without keep-alive (B12).
const MAX_LAPSE_TIMERS: usize = 65_536;

impl Lease {
    /// Returns why the lease has ended, or `None` if it is valid. Ends and releases an expired
    /// lease (B12), because an entry outlives the lease by the time its request was in flight.
    pub(crate) fn check(self: &Arc<Self>, now: Instant) -> Option<Loss> {
        if self.read(|state| state.is_held() && now < state.valid_until()) {
            return None;
        }
        self.end(None, now)
    }

    /// Like [`Self::check`], for a caller that may be in a forked child.
    pub(crate) fn loss(self: &Arc<Self>, now: Instant) -> Option<Loss> {
        if self.context.lifecycle.origin.is_forked_child() {
            Some(Loss::Forked)
        } else {
            self.check(now)
        }
    }

    /// Like [`Self::check`], for a grant that its caller has yet to get. No work ran under it, so its
    /// expiry is not reported as a loss.
    pub(crate) fn check_unused(self: &Arc<Self>, now: Instant) -> Option<Loss> {
        let (ending, loss) =
            self.update(|lease_state| (lease_state.end(None, now), lease_state.ended()));
        if let Some(ending) = ending {
            self.clean_up(ending, now);
        }
        loss
    }

    /// Ends the lease with reason `why`, or only checks for expiry if `why` is `None`. Returns the
    /// earlier reason if the lease had already ended or expired.
    pub(crate) fn end(self: &Arc<Self>, why: Option<Loss>, now: Instant) -> Option<Loss> {
        // Count the release before the lease stops counting as held. Otherwise a shutdown could see
        // neither, and finish before the release is sent.
        let is_awaited = why.is_some() && self.context.lifecycle.is_shut();
        let _release = is_awaited.then(|| self.context.outstanding.start());
        let (ending, loss, has_stopped, _expiry) = self.update(|lease_state| {
            let ending = lease_state.end(why, now);
            let has_stopped = why.is_some_and(Loss::is_voluntary) && lease_state.holder_stopped();
            // The holder may see an expiry, and call `drained`, before this thread has sent the release.
            let is_expiry = ending.is_some() && why.is_none();
            let release = is_expiry.then(|| self.context.outstanding.start());
            (ending, lease_state.ended(), has_stopped, release)
        });
        // R7: the release was waiting for this holder.
        if has_stopped && let Some(due) = Arc::clone(self).run(now) {
            LapseTimer::start(self, due);
        }
        let Some(ending) = ending else { return loss };
        self.finish(ending, now);
        loss.filter(|_| loss != why)
    }

    /// Removes one holder. Readers may share a lease, so only the last holder ends it (W6). Returns
    /// true for that holder.
    pub(crate) fn leave(self: &Arc<Self>, now: Instant) -> bool {
        if !self.sharing.leave() {
            return false;
        }
        let counters = &self.context.counters;
        match self.end(Some(Loss::Released), now) {
            None => counters.released_in_time.increment(),
            Some(_) => counters.released_too_late.increment(),
        }
        true
    }

    /// Reports an ended lease if it was lost, and cleans up.
    pub(crate) fn finish(self: &Arc<Self>, ending: Ending, now: Instant) {
        if !ending.loss.is_voluntary() {
            self.context.counters.lost(ending.loss);
            // Unlock the state before emitting the event, because a subscriber may read the lease.
            let fence = self.read(LeaseState::fence);
            events::lease_lost(&self.key, fence, ending.loss, self.claim_warning());
        }
        self.clean_up(ending, now);
    }

    /// Records the hold time, disposes of the entries and passes the turn on.
    fn clean_up(self: &Arc<Self>, Ending { loss, cleanup }: Ending, now: Instant) {
        debug_assert!(
            self.read(LeaseState::ended).is_some(),
            "R3: the lease is over"
        );
        let counters = &self.context.counters;
        let mut state = self.state.lock();
        let (mut turn, granted_at) = (state.take_turn(), state.lease_state.granted_at());
        let has_timer = state.lease_state.terms().keep_alive.is_some();
        drop(state);
        // Before the turn passes on, because the next caller may reuse the lease and set a timer.
        if has_timer && cleanup == Cleanup::Released {
            self.context.scheduler.forget(&**self);
        }
        let held = now.saturating_since(granted_at);
        counters.meter.ended(self.series, granted_at, held);
        if let Some(turn) = &mut turn {
            turn.record_hold(held);
        }
        match cleanup {
            Cleanup::Released if loss == Loss::Expired && self.was_shed() => {}
            Cleanup::Released => {
                // I1: a lost lease must not be reused, because another client may hold the key. A
                // lease without a turn has no queue to be stored in.
                let stays = loss == Loss::Released && self.may_become_idle(now);
                match turn.take_if(|_| stays) {
                    Some(turn) => {
                        self.share_warning(None);
                        turn.leave(Arc::clone(self), now);
                    }
                    None => self.release(now),
                }
            }
            // R5, R7: releasing now would cut the minimum hold time or grace period short, or let
            // the next holder in while this one still works.
            Cleanup::KeptUntil(until) => {
                self.expire_entries(now);
                LapseTimer::start(self, until);
            }
            // H1: a release would let a third client take the key before the adopter.
            Cleanup::HandedOver => {
                if let Some(retained) = &self.retained {
                    retained.end();
                }
            }
        }
        self.pass(turn, now);
    }

    /// Returns true if the lease has expired while its nodes were busy renewing others. It is then
    /// not released: each release would take the place of a renewal, and cost another lease (X13).
    pub(super) fn was_shed(&self) -> bool {
        let placement = self.read(|state| {
            state
                .has_expired_unrenewed()
                .then(|| state.base().placement)
        });
        placement.is_some_and(|placement| self.context.renewals.is_busy(&placement))
    }

    /// Returns true if the lease may become idle, for the next local caller to take over.
    fn may_become_idle(&self, now: Instant) -> bool {
        let Some(retained) = &self.retained else {
            return false;
        };
        // W8: other processes may be reading a shared key, so a local writer that reused the lease
        // would break mutual exclusion. I3 limits the time, and a closed router has no next caller.
        if !retained.lasts(now) || self.sharing.is_shared() || self.context.lifecycle.is_shut() {
            return false;
        }
        // I1: each caller needs its own fencing token from the lease's block. A token beyond the
        // block could also be issued to another client.
        let has_fence = self.read(|lease_state| lease_state.record().has_spare_fence());
        if !has_fence {
            retained.expire_retention();
        }
        has_fence
    }

    /// Passes the turn to the next local caller. Call this after submitting the releases, or that
    /// caller's attempt would overtake them and find the key busy. After a reused lease, waiting
    /// processes go first (I4).
    pub(crate) fn pass(&self, turn: Option<HeldTurn<Self>>, now: Instant) {
        let Some(mut turn) = turn else { return };
        let retained = self.retained.as_ref();
        if let Some(yields_as) = retained.and_then(|retained| retained.streak_after_reuse()) {
            turn.give_way(yields_as);
        }
        turn.pass(now);
    }

    /// Returns the signal for the lease's end and its extends. Earlier events are not replayed, so
    /// check the state after registering.
    pub(crate) fn signal(&self) -> Arc<Signal> {
        let mut state = self.state.lock();
        Arc::clone(state.signal.get_or_insert_default())
    }

    /// Waits until the lease ends. Needs no network, so it also works during an outage (R3).
    pub(crate) async fn ended(self: &Arc<Self>) -> Loss {
        let signal = self.signal();
        loop {
            // Register before checking, or an end between the two steps would be missed.
            let notified = signal.changed.notified();
            if let Some(loss) = self.check(clock::now()) {
                return loss;
            }
            let until = self.read(LeaseState::valid_until);
            clock::within(Some(until), notified).await;
        }
    }

    /// Like [`Self::ended`], but leaves it to others to notice the expiry.
    pub(crate) async fn end_signaled(&self) {
        let signal = self.signal();
        loop {
            let notified = signal.changed.notified();
            if self.read(LeaseState::ended).is_some() {
                return;
            }
            notified.await;
        }
    }
}

impl Expires for Lease {
    fn valid_until(&self) -> Instant {
        self.read(LeaseState::valid_until)
    }

    fn is_over(self: &Arc<Self>, now: Instant) -> bool {
        self.check(now).is_some()
    }

    fn may_be_idle(&self) -> bool {
        let retained = self.retained.as_ref();
        retained.is_some_and(|retained| !retained.is_over())
    }

    fn recall(&self) -> Option<Streak> {
        let retained = self.retained.as_ref()?;
        retained.recall();
        retained.streak_after_reuse()
    }

    fn end_idle(self: &Arc<Self>) {
        let counters = &self.context.counters;
        let retained = self.retained.as_ref();
        if retained.is_some_and(|retained| retained.is_recalled()) {
            counters.recalled.increment()
        } else {
            counters.idle_released.increment()
        }
        self.release(clock::now());
    }

    fn open(self: &Arc<Self>) {
        // Join as a temporary holder, so that the last reader's release cannot overtake the extend.
        if !self.sharing.is_locally_shared() || !self.sharing.join() {
            return;
        }
        // W8: the extend makes the entries shared. The lease records the outcome.
        drop(self.renew(self.ttl));
        // Ends the lease if all readers have left in the meantime.
        self.leave(clock::now());
    }
}

/// A timer that releases a lease which is not being kept alive: at its expiry, if an entry would
/// long outlive it (B12), or when its entries need no longer be kept (R5, R7).
#[derive(Debug)]
pub(crate) struct LapseTimer(Arc<Lease>);

impl LapseTimer {
    /// Schedules the timer. Beyond [`MAX_LAPSE_TIMERS`] timers, the entry's TTL frees the key.
    pub(crate) fn start(lease: &Arc<Lease>, due: Instant) {
        let watches = &lease.context.lapse_watches;
        let is_full = watches.fetch_add(1, Ordering::Relaxed) >= MAX_LAPSE_TIMERS;
        let watch = Self(Arc::clone(lease));
        if !is_full {
            let scheduler = &lease.context.scheduler;
            scheduler.schedule(Arc::new(watch), due);
        }
    }
}

impl Drop for LapseTimer {
    fn drop(&mut self) {
        let watches = &self.0.context.lapse_watches;
        watches.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Due for LapseTimer {
    fn run(self: Arc<Self>, now: Instant) -> Option<Instant> {
        Arc::clone(&self.0).run(now)
    }

    fn is_obsolete(&self, now: Instant) -> bool {
        self.0.is_obsolete(now)
    }
}
