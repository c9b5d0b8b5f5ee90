//! The lifecycle of one lease in its process: its validity, its renewals, and its end.
//!
//! # States
//!
//! A lease is in one of four states:
//!
//! - **Requested:** the attempt is running, and the lease has no fence yet.
//! - **Held:** the lease is granted and has not ended.
//! - **Reserved:** the lease has ended, but its entries remain for a minimum hold time or grace
//!   period (R5), or until its holder has stopped (R7).
//! - **Ended:** the entries are released, handed over, or retained for reuse.
//!
//! # Invariants
//!
//! A lease ends once, for one reason, and no late reply makes it valid again (R3). Only the next
//! caller in the same process can reuse it, under a new fence (I1).
//!
//! # Events
//!
//! The owner of the state reports each event through these functions:
//!
//! - A caller acquires or extends the lease: [`attempt`](LeaseState::attempt) and
//!   [`extend`](LeaseState::extend) return the operation's parameters.
//! - A node replies: [`Driver::on`](crate::driver::Driver::on) determines the requests to send.
//! - The holder finishes, or the lease is checked for expiry: [`end`](LeaseState::end) returns the
//!   cleanup for the entries.
//! - The holder finishes after a loss: [`holder_stopped`](LeaseState::holder_stopped) returns whether
//!   to wake up now.
//! - The timer fires: [`take_due`](LeaseState::take_due) returns the action to start, and
//!   [`wake_at`](LeaseState::wake_at) the next deadline.
//! - The view changes: [`view_changed`](LeaseState::view_changed) returns whether to wake up now.

use std::num::NonZeroU32;
use std::time::Duration;

use crate::lease::{Fence, Key, Loss, Token, Ttl};
use crate::lease_record::position::{Position, ViewHandle};
use crate::lease_record::record::LeaseRecord;
use crate::lease_record::renewal::{RenewalSchedule, batched_deadline};
use crate::lease_record::reserve::Reserve;
use crate::operation::acquire::{AcquireParams, Grant};
use crate::operation::extend::{ExtendOutcome, ExtendParams};
use crate::operation::known::Known;
use crate::operation::machine::Refusal;
use crate::quorum::{Placement, VoterSet};
use crate::time::{Instant, MAX_SLEW_DIVISOR, stop_limit, stop_margin, subtract_grace};

/// The shortest delay of a confirmation (X12). A lock that is released sooner costs no further
/// request.
const MIN_CONFIRMATION_DELAY: Duration = Duration::from_millis(2);

/// The longest delay, unless a node stays blocked. A grant from a burst overstates the round trip.
pub const CONFIRMATION_DELAY: Duration = Duration::from_millis(100);

/// While another entry blocks a node, confirmations are the lease's age divided by this apart.
const BLOCKED_BACKOFF_DIVISOR: u32 = 4;

/// The keep-alive settings of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeepAlive {
    /// The renewal interval in milliseconds. A `Duration` would add 8 bytes to every lease.
    interval: NonZeroU32,
    /// The time at which the lease ends regardless of renewals. A loss sets it to its own time.
    pub until: Instant,
}

impl KeepAlive {
    /// Creates keep-alive settings. An interval below 1 ms is rounded up to 1 ms.
    pub fn new(interval: Duration, until: Instant) -> Self {
        let millis = u32::try_from(interval.as_millis()).unwrap_or(u32::MAX);
        let interval = NonZeroU32::new(millis).unwrap_or(NonZeroU32::MIN);
        Self { interval, until }
    }

    /// Returns the renewal interval.
    pub fn interval(self) -> Duration {
        Duration::from_millis(self.interval.get().into())
    }
}

/// The settings that a caller requests for a lease.
#[derive(Clone, Debug)]
pub struct Terms {
    /// How long the lease lasts without an extend.
    pub ttl: Ttl,
    /// The keep-alive settings, if enabled.
    pub keep_alive: Option<KeepAlive>,
    /// The minimum hold time and grace period. Boxed because few leases have them.
    pub reserve: Option<Box<Reserve>>,
}

/// The end of a lease. It is reported only once, so the caller must perform the cleanup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Ending {
    /// The reason why the lease ended.
    pub loss: Loss,
    /// The cleanup for the lease's entries.
    pub cleanup: Cleanup,
}

/// The cleanup for the entries of a lease that has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Cleanup {
    /// Send RELEASE to every node that may have an entry, unless the next caller in the process
    /// reuses the lease.
    Released,
    /// Keep the entries until this time, and set a timer to release them.
    KeptUntil(Instant),
    /// Leave the entries for the process that adopts the lease.
    HandedOver,
}

/// An action that a lease's timer triggers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimerAction {
    /// A keep-alive renewal.
    Extend,
    /// The release of entries that were kept after the lease ended.
    Release,
}

/// The state of one lease, from before its acquire attempt until after its release.
#[derive(Clone, Debug)]
pub struct LeaseState<V> {
    record: LeaseRecord<V>,
    /// When the attempt began, or when the current holder reused the lease.
    began: Instant,
    /// Until when the key is safe from other clients, even beyond the lease (R6).
    stop_limit: Instant,
    /// How long the attempt took, in microseconds.
    rtt: u32,
    ended: Option<Loss>,
    terms: Terms,
    renewals: Option<RenewalSchedule>,
    /// A confirmation is scheduled (X12).
    awaits_confirmation: bool,
}

impl<V: ViewHandle + Clone> LeaseState<V> {
    /// Creates the state of a lease requested at `began`. `placement` is the key's placement in
    /// `at`.
    pub fn new(at: V, placement: Placement, began: Instant, terms: Terms) -> Self {
        Self {
            record: LeaseRecord::new(at, placement),
            began,
            stop_limit: began,
            rtt: 0,
            ended: None,
            terms,
            renewals: None,
            awaits_confirmation: false,
        }
    }

    /// Returns the record of where the lease's entries are.
    pub fn record(&self) -> &LeaseRecord<V> {
        &self.record
    }

    /// Returns the settings that the current holder requested.
    pub fn terms(&self) -> &Terms {
        &self.terms
    }

    /// Returns when the attempt began, or when the current holder reused the lease.
    pub fn began(&self) -> Instant {
        self.began
    }

    /// Returns the duration of the acquire attempt.
    pub fn rtt(&self) -> Duration {
        Duration::from_micros(self.rtt.into())
    }

    /// Returns the time of the grant.
    pub fn granted_at(&self) -> Instant {
        self.began + self.rtt()
    }

    /// Returns the current holder's fence, or `None` until the lease is granted.
    pub fn fence(&self) -> Option<Fence> {
        self.record.fence()
    }

    /// Returns the time at which the lease expires unless extended, capped at the keep-alive limit.
    pub fn valid_until(&self) -> Instant {
        let end = self.record.valid_until();
        self.terms
            .keep_alive
            .map_or(end, |keep| keep.until.min(end))
    }

    /// Returns the reason why the lease ended, if an end has been recorded.
    pub fn ended(&self) -> Option<Loss> {
        self.ended
    }

    /// Returns true if the lease was granted and no end has been recorded.
    pub fn is_held(&self) -> bool {
        self.fence().is_some() && self.ended.is_none()
    }

    /// Returns true if a lease with keep-alive has expired without a failed extend. Its entries are
    /// then about to expire too, unless an extend is in flight, which cleans up after itself (B5).
    pub fn has_expired_unrenewed(&self) -> bool {
        self.ended == Some(Loss::Expired) && self.renewals.is_some_and(|it| !it.has_failed)
    }

    /// Returns the release time of entries that are being kept after the lease ended.
    pub fn kept_until(&self) -> Option<Instant> {
        self.terms.reserve.as_ref()?.until
    }

    /// Returns until when the lease must be renewed, so that the rest of its minimum hold time fits into `max_ttl` (R8).
    #[inline]
    pub fn renewed_until(&self) -> Option<Instant> {
        let at_least = self.terms.reserve.as_ref()?.at_least;
        Some(self.granted_at() + at_least.checked_sub(self.base().at.view().max_ttl())?)
    }

    /// Returns how long the entries of a lease must last that its holder has released in time (R8).
    pub fn rest_of_hold(&self, now: Instant) -> Option<Duration> {
        let until = self
            .kept_until()
            .filter(|_| self.ended == Some(Loss::Released))?;
        Some(
            until
                .saturating_since(now)
                .min(self.base().at.view().max_ttl()),
        )
    }

    /// Returns true if the entries of a lost lease are kept because its holder may still work (R7).
    #[inline]
    pub fn awaits_holder(&self) -> bool {
        (self.terms.reserve.as_deref()).is_some_and(Reserve::awaits_holder)
    }

    /// Returns when the work under a lease with keep-alive must have stopped, unless the lease is
    /// extended first (R6).
    pub fn stop_by(&self) -> Instant {
        let reserve = self.terms.reserve.as_deref();
        let wanted = stop_margin(self.terms.ttl.get())
            + reserve.map_or(Duration::ZERO, Reserve::time_to_stop);
        self.stop_limit.min(self.valid_until() + wanted)
    }

    /// Returns when the entries of the last successful acquire or extend are about to expire.
    fn entries_last_until(&self) -> Instant {
        let at = &self.base().at;
        let ttl = self.terms.ttl.get().min(at.view().max_ttl());
        self.record.valid_until() + ttl / MAX_SLEW_DIVISOR + self.extra_ttl(at)
    }

    /// Returns by how much the entries' TTL exceeds the lease's in the view of `at`.
    fn extra_ttl(&self, at: &V) -> Duration {
        let extra = |reserve: &Reserve| reserve.extra_ttl(self.terms.ttl, at.view().max_ttl());
        self.terms.reserve.as_deref().map_or(Duration::ZERO, extra)
    }

    /// Returns the entry TTL that the attempt requests.
    pub fn entry_ttl(&self) -> Ttl {
        match &self.terms.reserve {
            Some(reserve) => reserve.first_ttl(self.terms.ttl, self.base().at.view().max_ttl()),
            None => self.terms.ttl,
        }
    }

    /// Returns the parameters for an acquire attempt with a single fence.
    #[inline]
    pub fn attempt(&self, key: Key, token: Token) -> AcquireParams {
        let view = self.base().at.view();
        AcquireParams {
            view: view.id(),
            counting: view.counting(self.base().placement.slot()),
            view_lease: view.view_lease(),
            key,
            token,
            previous_token: None,
            ttl: self.entry_ttl(),
            fences: 1,
            placement: self.base().placement,
            t0: self.began,
        }
    }

    /// Records a grant at `now`. `random` is uniform in [0, 1), as in [`RenewalSchedule::new`].
    pub fn granted(&mut self, grant: &Grant, now: Instant, random: f64) {
        let (ttl, proved) = (self.terms.ttl, grant.valid_until);
        let until = match &self.terms.reserve {
            Some(reserve) => reserve.end_of_lease(ttl.valid_until(self.began), proved),
            None if self.terms.keep_alive.is_some() => proved,
            // I1: the entries may have a longer TTL for later callers. This caller gets only its
            // own TTL.
            None => proved.min(ttl.valid_until(self.began)),
        };
        self.stop_limit = stop_limit(self.began, proved, self.base().at.view().max_ttl());
        self.record.granted(grant.fences, until, grant.known);
        let trip = now.saturating_since(self.began).as_micros();
        self.rtt = u32::try_from(trip).unwrap_or(u32::MAX);
        self.renewals = self.terms.keep_alive.map(|keep| {
            let interval = renewal_interval(keep, ttl, self.began, until);
            let left = interval.min(until.saturating_since(now));
            RenewalSchedule::new(interval, self.began, random).after_grant(now, left)
        });
    }

    fn renew_from(&mut self, now: Instant, random: f64) {
        let schedule = |keep: KeepAlive| RenewalSchedule::new(keep.interval(), now, random);
        self.renewals = self.terms.keep_alive.map(schedule);
    }

    /// Restarts the lease for the next caller in this process, and returns that caller's fence.
    /// Returns `None` in the same cases as [`LeaseRecord::reuse`].
    pub fn reuse(
        &mut self,
        lasts_until: Instant,
        (ttl, lasts_on): (Ttl, bool),
        keep_alive: Option<KeepAlive>,
        now: Instant,
        random: f64,
    ) -> Option<Fence> {
        let terms = (ttl, lasts_on || keep_alive.is_some());
        let fence = self.record.reuse(lasts_until, terms, now)?;
        (self.began, self.rtt, self.ended) = (now, 0, None);
        (self.terms.ttl, self.terms.keep_alive) = (ttl, keep_alive);
        self.renew_from(now, random);
        Some(fence)
    }

    /// Ends the lease if it has expired, or otherwise for the reason `why`. Returns `None` if the
    /// lease continues or had already [`ended`](Self::ended).
    pub fn end(&mut self, why: Option<Loss>, now: Instant) -> Option<Ending> {
        if self.ended.is_some() {
            return None;
        }
        // R3: expiry takes precedence over `why`, so that a late release cannot hide it. A lease
        // that was never granted has no expiry, and ends only through `why`.
        let is_held = self.is_held();
        let loss = if is_held && self.terms.keep_alive.is_some_and(|keep| now >= keep.until) {
            Loss::MaxHold
        } else if is_held && now >= self.record.valid_until() {
            Loss::Expired
        } else {
            why?
        };
        self.ended = Some(loss);
        let granted_at = self.granted_at();
        if let Some(reserve) = &mut self.terms.reserve {
            reserve.begin(granted_at, loss, now);
        }
        if is_held && !why.is_some_and(Loss::is_voluntary) {
            self.lose(loss, now);
        }
        let cleanup = match self.kept_until() {
            Some(until) => Cleanup::KeptUntil(until),
            None if loss == Loss::HandedOver => Cleanup::HandedOver,
            None => Cleanup::Released,
        };
        Some(Ending { loss, cleanup })
    }

    /// Records a loss that the holder has yet to learn of.
    #[cold]
    fn lose(&mut self, loss: Loss, now: Instant) {
        // R6: the work's time to stop counts from the loss.
        if let Some(keep) = &mut self.terms.keep_alive {
            keep.until = keep.until.min(now);
        }
        // R7: a release would let the next holder in while the work is still stopping. A lease
        // without keep-alive expires when its holder has asked it to, and one that is gone from the
        // nodes keeps nobody out.
        let is_kept = match loss {
            Loss::Expired => self.terms.keep_alive.is_some(),
            loss => matches!(loss, Loss::MaxHold | Loss::Shutdown),
        };
        if is_kept {
            let limit = self.entries_last_until();
            let reserve = self.terms.reserve.get_or_insert_default();
            reserve.await_holder(limit, now);
        }
    }

    /// Records that the holder of a lost lease has stopped (R7). Returns true if that changes
    /// [`wake_at`](Self::wake_at).
    #[inline]
    pub fn holder_stopped(&mut self) -> bool {
        (self.terms.reserve.as_deref_mut()).is_some_and(Reserve::holder_stopped)
    }

    /// Ends the lease because no caller is waiting for its attempt. The attempt releases its own
    /// entries.
    pub fn abandon(&mut self) {
        self.ended.get_or_insert(Loss::Released);
    }

    /// Drops the minimum hold time of a grant that its caller never got. No work has run under it.
    pub fn waive_minimum_hold(&mut self) {
        if let Some(reserve) = &mut self.terms.reserve {
            reserve.at_least = Duration::ZERO;
        }
    }

    /// Moves the lease to `newest`, if that is a newer view, and returns the parameters for an
    /// extend by `ttl` from `t0`. Returns `None` if the lease is not granted.
    pub fn extend(
        &mut self,
        newest: Option<V>,
        (key, token): (&Key, &Token),
        ttl: Ttl,
        t0: Instant,
    ) -> Option<ExtendParams> {
        if let Some(newest) = newest {
            self.record.move_to(newest, key, t0);
        }
        // The first TTL has covered the minimum hold time, and no extend shortens an entry (N6).
        let at = &self.record.newest().at;
        let ttl = match self.extra_ttl(at) {
            Duration::ZERO => ttl,
            extra => {
                let max = at.view().max_ttl();
                Ttl::new(ttl.get().saturating_add(extra).min(max), max).unwrap_or(ttl)
            }
        };
        self.record.extend_params(key, token, ttl, t0)
    }

    /// Records what an operation in the view of `at` has learned of its entries. Returns true if
    /// a node was found to have an entry that does not vouch yet.
    pub fn acknowledge(
        &mut self,
        at: &V,
        placement: &Placement,
        (has, lacks): (Known, VoterSet),
        now: Instant,
    ) -> bool {
        let is_unconfirmed = self.record.acknowledge(at, placement, has, lacks);
        if is_unconfirmed && let Some(renewals) = &mut self.renewals {
            renewals.confirm(now);
        }
        is_unconfirmed
    }

    /// Returns true if the loss of a minority of the nodes could still end the lease.
    fn needs_confirmation(&self) -> bool {
        self.is_held() && !self.record.is_vouched_by_all()
    }

    /// Returns when to confirm the lease, unless that is scheduled already or not needed (X12).
    /// `is_blocked` tells that an extend has found another client's entry on a node.
    pub(crate) fn schedule_confirmation(
        &mut self,
        now: Instant,
        is_blocked: bool,
    ) -> Option<Instant> {
        // In one round trip, a rival whose attempt has failed releases its entries.
        let mut delay = self.rtt().clamp(MIN_CONFIRMATION_DELAY, CONFIRMATION_DELAY);
        if is_blocked {
            delay = delay.max(now.saturating_since(self.began) / BLOCKED_BACKOFF_DIVISOR);
            // The next renewal comes first, and must be able to schedule a prompt confirmation.
            if self
                .terms
                .keep_alive
                .is_some_and(|keep| keep.interval() <= delay)
            {
                return None;
            }
        }
        let is_new =
            self.needs_confirmation() && !std::mem::replace(&mut self.awaits_confirmation, true);
        // Whole milliseconds, so that confirmations share their timers.
        is_new.then(|| Instant::from_nanos((now + delay).as_nanos().next_multiple_of(1_000_000)))
    }

    /// Returns the TTL of the confirmation that is due at `now`, if one is still needed. It is
    /// the time that the lease has left, so the extend does not move `valid_until`.
    pub fn take_confirmation(&mut self, now: Instant) -> Option<Ttl> {
        self.awaits_confirmation = false;
        let left = self.valid_until().saturating_since(now);
        let ttl = Ttl::new(left, left).ok();
        ttl.filter(|_| self.needs_confirmation())
    }

    /// Records the outcome of an extend of the entries by `ttl` that began at `t0` in the view `at`. If the
    /// lease is lost, returns the reason, and the caller must [end](Self::end) the lease.
    pub(crate) fn extended(
        &mut self,
        at: &V,
        placement: &Placement,
        outcome: &ExtendOutcome,
        (ttl, t0, now): (Ttl, Instant, Instant),
        random: f64,
    ) -> Option<Loss> {
        match outcome {
            // R3: a late success must not revive a lease that has ended, for example because
            // another extend found it lost.
            ExtendOutcome::Extended(_) if self.ended.is_some() => {}
            ExtendOutcome::Extended(until) => {
                let limit = stop_limit(t0, *until, at.view().max_ttl());
                self.stop_limit = self.stop_limit.max(limit);
                let until = match &self.terms.reserve {
                    Some(reserve) => {
                        let wanted = subtract_grace(ttl.valid_until(t0), self.extra_ttl(at));
                        reserve.end_of_lease(wanted, *until)
                    }
                    None => *until,
                };
                self.record.extended(at, placement, until, now);
                if let (Some(renewals), Some(keep)) = (&mut self.renewals, self.terms.keep_alive) {
                    let interval = renewal_interval(keep, ttl, t0, until);
                    renewals.extended(t0, interval, at.view().max_ttl(), random);
                }
            }
            ExtendOutcome::Unchanged { refusals, .. } => {
                // X10: an extend in an older view has been superseded. Recording its failure would
                // start another renewal while the newer one is still in flight.
                let is_latest = at.view().id() == self.record.newest().at.view().id();
                if is_latest && let Some(renewals) = &mut self.renewals {
                    renewals.failed(refusals);
                }
            }
            ExtendOutcome::Lost { refusals } => {
                let is_rival = |(_, refusal): &(_, Refusal)| matches!(refusal, Refusal::Busy(_));
                return Some(if refusals.iter().any(is_rival) {
                    Loss::TakenOver
                } else {
                    Loss::Gone
                });
            }
        }
        None
    }

    /// Returns the action that is due at `now`. Call [`end`](Self::end) first to check for expiry.
    ///
    /// A failed renewal is retried after slightly more than `node_timeout`, or after a tenth of the
    /// TTL if that is sooner (X10).
    pub fn take_due(&mut self, now: Instant, node_timeout: Duration) -> Option<TimerAction> {
        if self.ended.is_some() {
            let is_due = self.terms.reserve.as_mut()?.take_due(now);
            return is_due.then_some(TimerAction::Release);
        }
        let renewals = self.renewals.as_mut()?;
        renewals.answered(now, self.record.is_vouched_by_all());
        // After this long, an extend to unresponsive nodes has timed out and is no longer in
        // flight.
        let failed_after = node_timeout + node_timeout / 8;
        let retry = now + failed_after.min(self.terms.ttl.get() / 10);
        renewals.take_due(now, retry).then_some(TimerAction::Extend)
    }

    /// Returns the first timer deadline of a lease with keep-alive: at the latest, when all nodes
    /// have had time to reply to the attempt (X9).
    pub fn first_wake(&self, now: Instant, node_timeout: Duration) -> Instant {
        self.next_event(batched_deadline(now, node_timeout))
    }

    /// Returns the next timer deadline, or `None` if nothing is left to do.
    pub fn wake_at(&self, now: Instant) -> Option<Instant> {
        if self.ended.is_some() {
            return self.kept_until();
        }
        // Wake up within one interval: a renewal in flight may succeed and schedule the next one
        // earlier than the retry time.
        let keep_alive = self.terms.keep_alive;
        Some(self.next_event(keep_alive.map_or(Instant::MAX, |keep| now + keep.interval())))
    }

    /// Returns the earliest of the next renewal, the lease's expiry, and `latest`.
    fn next_event(&self, latest: Instant) -> Instant {
        let end = self.valid_until().min(latest);
        let renewal = self.renewals.map(|renewals| renewals.next());
        renewal.map_or(end, |renewal| renewal.min(end))
    }

    /// Handles a newer view. Returns whether an extend is due at `now` because of it.
    pub fn view_changed(&mut self, now: Instant) -> bool {
        let renewals = self.renewals.as_mut();
        renewals.is_some_and(|renewals| renewals.view_changed(now))
    }

    /// Returns the position of the grant or of the last successful extend.
    pub fn base(&self) -> &Position<V> {
        self.record.base()
    }
}

/// Returns the interval of a lease that counts from `t0`. It shrinks with a lease that has been cut short (Y2).
#[inline]
fn renewal_interval(keep: KeepAlive, ttl: Ttl, t0: Instant, until: Instant) -> Duration {
    let left = until.saturating_since(t0);
    if left > 2 * keep.interval() || until >= ttl.valid_until(t0) {
        return keep.interval();
    }
    left / 3
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::lease_record::samples::*;
    use crate::membership::configuration::view::View;

    fn granted(keep_alive: Option<KeepAlive>) -> LeaseState<Arc<View>> {
        held(Terms {
            keep_alive,
            ..terms()
        })
    }

    fn released(loss: Loss) -> Option<Ending> {
        let cleanup = Cleanup::Released;
        Some(Ending { loss, cleanup })
    }

    #[test]
    fn it_ends_once_for_the_first_reason() {
        let in_time = T0 + SECOND / 2;
        let mut lease_state = granted(None);
        assert_eq!(lease_state.end(None, in_time), None);
        assert_eq!(
            lease_state.end(Some(Loss::Released), in_time),
            released(Loss::Released)
        );
        assert_eq!(lease_state.end(Some(Loss::Gone), in_time), None);
        assert_eq!(lease_state.ended(), Some(Loss::Released));
        // The lease expires before its holder ends it.
        let mut lease_state = granted(None);
        let late = lease_state.end(Some(Loss::HandedOver), T0 + SECOND);
        assert_eq!(late, released(Loss::Expired));
        let keep_alive = KeepAlive::new(SECOND / 3, T0 + SECOND / 4);
        let mut lease_state = granted(Some(keep_alive));
        assert_eq!(lease_state.valid_until(), keep_alive.until);
        let late = lease_state.end(Some(Loss::Released), in_time);
        assert_eq!(late, released(Loss::MaxHold));
    }

    #[test]
    fn a_lost_lease_is_released_when_its_holder_has_stopped_or_its_entries_expire() {
        let (half, expiry) = (T0 + SECOND / 2, T0 + SECOND);
        let kept = |until| Some(KeepAlive::new(SECOND / 3, until));
        for (keep_alive, why, now) in [
            (kept(Instant::MAX), None, expiry),
            (kept(half), None, half),
            (kept(Instant::MAX), Some(Loss::Shutdown), half),
            (None, Some(Loss::Shutdown), half),
        ] {
            let mut lost = granted(keep_alive);
            let Ending { loss, cleanup } = lost.end(why, now).unwrap();
            let limit = lost.record().valid_until() + SECOND / 10;
            assert_eq!(cleanup, Cleanup::KeptUntil(limit), "{loss:?}");
            assert!(lost.awaits_holder() && lost.take_due(now, SECOND).is_none());
            let mut stopped = lost.clone();
            assert!(stopped.holder_stopped() && !stopped.awaits_holder());
            assert_eq!(stopped.take_due(now, SECOND), Some(TimerAction::Release));
            assert_eq!(lost.take_due(limit, SECOND), Some(TimerAction::Release));
            assert!(!lost.awaits_holder() && !lost.holder_stopped());
        }
    }

    #[test]
    fn the_time_to_stop_counts_from_the_loss_however_late_it_is_noticed() {
        let (half, expiry) = (T0 + SECOND / 2, T0 + SECOND);
        for (why, noticed_at, lost_at) in [
            (None, expiry + SECOND, expiry),
            (Some(Loss::Gone), half, half),
            (Some(Loss::Shutdown), half, half),
        ] {
            let mut lease_state = granted(Some(KeepAlive::new(SECOND / 3, Instant::MAX)));
            lease_state.end(why, noticed_at);
            assert_eq!(lease_state.stop_by(), lost_at + SECOND / 20, "{why:?}");
        }
    }

    #[test]
    fn a_grace_outlasts_the_holder_and_a_stop_time_does_not() {
        let (time, now) = (SECOND / 5, T0 + SECOND / 2);
        for (reserve, released_at) in [
            (Reserve::new(Duration::ZERO, time), now + time),
            (Reserve::default().with_stop_time(time), now),
        ] {
            let mut lease_state = held(Terms {
                keep_alive: Some(KeepAlive::new(SECOND / 3, now)),
                reserve: Some(Box::new(reserve)),
                ..terms()
            });
            lease_state.end(None, now);
            assert_eq!(lease_state.stop_by(), now + SECOND / 20 + time);
            assert!(lease_state.holder_stopped());
            assert_eq!(lease_state.wake_at(now), Some(released_at));
        }
    }

    #[test]
    fn an_attempt_that_is_given_up_has_no_time_to_be_over() {
        let mut lease_state = asked(terms());
        assert_eq!(lease_state.end(None, T0 + SECOND), None);
        lease_state.abandon();
        assert_eq!(lease_state.ended(), Some(Loss::Released));
    }

    #[test]
    fn entries_that_are_kept_are_released_once_at_their_time() {
        let reserve = Some(Box::new(Reserve::new(2 * SECOND, Duration::ZERO)));
        let mut lease_state = held(Terms { reserve, ..terms() });
        let (now, until) = (T0 + SECOND / 2, lease_state.granted_at() + 2 * SECOND);
        let ending = lease_state.end(Some(Loss::Released), now).unwrap();
        assert_eq!(ending.cleanup, Cleanup::KeptUntil(until));
        assert_eq!(lease_state.take_due(now, SECOND), None);
        assert_eq!(lease_state.wake_at(now), Some(until));
        assert_eq!(
            lease_state.take_due(until, SECOND),
            Some(TimerAction::Release)
        );
        assert_eq!(lease_state.take_due(until, SECOND), None);
        assert_eq!(lease_state.wake_at(until), None);
    }

    #[test]
    fn the_next_caller_begins_it_again() {
        let mut lease_state = granted(None);
        let (first, now) = (lease_state.fence(), T0 + SECOND / 2);
        lease_state.end(Some(Loss::Released), now);
        let terms = (Ttl::new(SECOND / 4, SECOND).unwrap(), false);
        let fence = lease_state.reuse(T0 + SECOND, terms, None, now, 0.0);
        assert!(fence > first && fence == lease_state.fence());
        assert_eq!((lease_state.ended(), lease_state.granted_at()), (None, now));
        lease_state.end(Some(Loss::Released), now);
        assert_eq!(lease_state.reuse(T0 + SECOND, terms, None, now, 0.0), None);
    }

    #[test]
    fn the_failure_of_an_extend_that_was_overtaken_begins_no_third() {
        let mut lease_state = granted(Some(KeepAlive::new(SECOND / 3, T0 + 9 * SECOND)));
        let (old, new) = (lease_state.base().clone(), joint_at(10, &OLD, &NEW, &[]));
        let (key, token, ttl) = (key(0), Token::new(7, None), lease_state.terms().ttl);
        let failed = ExtendOutcome::Unchanged {
            kept: 0,
            refusals: Vec::new(),
        };
        let mut now = T0 + SECOND / 2;
        assert_eq!(lease_state.take_due(now, SECOND), Some(TimerAction::Extend));
        assert!(lease_state.view_changed(now));
        assert_eq!(lease_state.take_due(now, SECOND), Some(TimerAction::Extend));
        let second = lease_state.extend(Some(Arc::clone(&new)), (&key, &token), ttl, now);
        for (at, placement, due) in [
            (old.at, old.placement, None),
            (new, second.unwrap().placement, Some(TimerAction::Extend)),
        ] {
            lease_state.extended(&at, &placement, &failed, (ttl, now, now), 0.0);
            now = lease_state.wake_at(now).unwrap();
            assert_eq!(lease_state.take_due(now, SECOND), due);
        }
    }

    #[test]
    fn an_extend_that_comes_too_late_changes_nothing() {
        let keep_alive = KeepAlive::new(SECOND / 3, T0 + 9 * SECOND);
        let mut lease_state = granted(Some(keep_alive));
        let (at, placement) = (
            Arc::clone(&lease_state.base().at),
            lease_state.base().placement,
        );
        let extended = ExtendOutcome::Extended(T0 + 2 * SECOND);
        let renewal = lease_state.next_event(T0 + SECOND);
        assert!(renewal < T0 + SECOND);
        let times = (lease_state.terms().ttl, renewal, renewal);
        assert_eq!(
            lease_state.extended(&at, &placement, &extended, times, 0.0),
            None
        );
        assert_eq!(lease_state.valid_until(), T0 + 2 * SECOND);
        let lost = ExtendOutcome::Lost {
            refusals: Vec::new(),
        };
        let why = lease_state.extended(&at, &placement, &lost, times, 0.0);
        assert_eq!(why, Some(Loss::Gone));
        lease_state.end(why, renewal);
        let extended = ExtendOutcome::Extended(T0 + 3 * SECOND);
        assert_eq!(
            lease_state.extended(&at, &placement, &extended, times, 0.0),
            None
        );
        assert_eq!(lease_state.record().valid_until(), T0 + 2 * SECOND);
        assert_eq!(lease_state.valid_until(), renewal);
    }
}
