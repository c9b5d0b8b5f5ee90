//! One lease as its process sees it: since when it holds the key and until when, whether it is
//! over, and when it is extended next.
//!
//! It ends once, for one reason. Nothing makes it valid again, but a later caller of its
//! process may begin it anew under a fence of its own.
//!
//! | event | function | returns |
//! |---|---|---|
//! | a caller wants it, or wants it for longer | [`attempt`](Tenure::attempt), [`extend`](Tenure::extend) | the input of an operation |
//! | a node answers | [`Driver::on`](crate::driver::Driver::on) | what to send |
//! | its holder ends, or anybody looks at the clock | [`end`](Tenure::end) | what becomes of its entries |
//! | its timer fires | [`take_due`](Tenure::take_due), [`wake_at`](Tenure::wake_at) | what to begin, and when to wake |
//! | there is a newer view | [`view_changed`](Tenure::view_changed) | whether to wake now |

use std::num::NonZeroU32;
use std::time::Duration;

use crate::lease::{Fence, Key, Loss, Token, Ttl};
use crate::lease_record::position::{InView, Position};
use crate::lease_record::record::LeaseRecord;
use crate::lease_record::renewal::{RenewalSchedule, on_grid};
use crate::lease_record::reserve::Reserve;
use crate::operation::acquire::{AcquireParams, Grant};
use crate::operation::extend::{ExtendOutcome, ExtendParams};
use crate::operation::known::Known;
use crate::operation::machine::Refusal;
use crate::quorum::{Placement, VoterSet};
use crate::time::Instant;

/// How long a lease without keep-alive is held before it is confirmed (X12). A lock that is
/// released sooner costs no further request.
pub const CONFIRMATION_DELAY: Duration = Duration::from_millis(100);

/// How a lease is kept alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeepAlive {
    /// Milliseconds from one extend to the next. A `Duration` would take 8 bytes more of
    /// every lease.
    interval: NonZeroU32,
    /// When the lease ends in any case.
    pub until: Instant,
}

impl KeepAlive {
    /// An interval below a millisecond counts as one.
    pub fn new(interval: Duration, until: Instant) -> Self {
        let millis = u32::try_from(interval.as_millis()).unwrap_or(u32::MAX);
        let interval = NonZeroU32::new(millis).unwrap_or(NonZeroU32::MIN);
        Self { interval, until }
    }

    /// Time from one extend to the next.
    pub fn interval(self) -> Duration {
        Duration::from_millis(self.interval.get().into())
    }
}

/// What a caller asks of its lease.
#[derive(Clone, Debug)]
pub struct Terms {
    /// How long it lasts without an extend.
    pub ttl: Ttl,
    /// How it is kept alive, if it is.
    pub keep_alive: Option<KeepAlive>,
    /// Whether its key stays locked after it. Boxed: few leases have one.
    pub reserve: Option<Box<Reserve>>,
}

/// The end of a lease. It is reported once, and must be carried out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Ending {
    /// Why the lease is over.
    pub loss: Loss,
    /// What becomes of its entries.
    pub afterwards: Afterwards,
}

/// What becomes of the entries of a lease that is over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Afterwards {
    /// Every node that may have one gets a RELEASE, unless the next caller of the process
    /// takes them over.
    Released,
    /// They stay as the holder has asked: the lease must be woken then.
    KeptUntil(Instant),
    /// They wait for the one who adopts the lease.
    HandedOver,
}

/// What a lease begins at a set time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timed {
    /// An extend that keeps it alive.
    Extend,
    /// The release of the entries that were kept beyond its end.
    Release,
}

/// What a process knows of one lease, from before its attempt until after its release.
#[derive(Clone, Debug)]
pub struct Tenure<V> {
    record: LeaseRecord<V>,
    /// When its attempt began, or its holder took it over.
    began: Instant,
    /// How long the attempt took, in microseconds.
    trip: u32,
    ended: Option<Loss>,
    terms: Terms,
    renewals: Option<RenewalSchedule>,
    /// A confirmation is scheduled (X12).
    awaits_confirmation: bool,
}

impl<V: InView + Clone> Tenure<V> {
    /// A lease that is asked for from `began` on: `placement` is its key's in `at`.
    pub fn new(at: V, placement: Placement, began: Instant, terms: Terms) -> Self {
        Self {
            record: LeaseRecord::new(at, placement),
            began,
            trip: 0,
            ended: None,
            terms,
            renewals: None,
            awaits_confirmation: false,
        }
    }

    /// Where its entries are.
    pub fn record(&self) -> &LeaseRecord<V> {
        &self.record
    }

    /// What its present holder has asked for.
    pub fn terms(&self) -> &Terms {
        &self.terms
    }

    /// When its attempt began, or its holder took it over.
    pub fn began(&self) -> Instant {
        self.began
    }

    /// How long its attempt took.
    pub fn trip(&self) -> Duration {
        Duration::from_micros(self.trip.into())
    }

    /// When its attempt won.
    pub fn granted_at(&self) -> Instant {
        self.began + self.trip()
    }

    /// The fence of its present holder; `None` while it is not granted.
    pub fn fence(&self) -> Option<Fence> {
        self.record.fence()
    }

    /// When it ends, unless it is extended; never after the end of its keep-alive.
    pub fn valid_until(&self) -> Instant {
        let end = self.record.valid_until();
        self.terms
            .keep_alive
            .map_or(end, |keep| keep.until.min(end))
    }

    /// Why it is over, if that is known by now.
    pub fn ended(&self) -> Option<Loss> {
        self.ended
    }

    /// Whether it was granted, and is not known to be over.
    pub fn is_held(&self) -> bool {
        self.fence().is_some() && self.ended.is_none()
    }

    /// Until when its entries stay, if it is over and they do.
    pub fn kept_until(&self) -> Option<Instant> {
        self.terms.reserve.as_ref()?.until
    }

    /// Life of the entries that its attempt asks for.
    pub fn entry_ttl(&self) -> Ttl {
        match &self.terms.reserve {
            Some(reserve) => reserve.first_ttl(self.terms.ttl, self.base().at.view().max_ttl()),
            None => self.terms.ttl,
        }
    }

    /// The input of its attempt, for one caller.
    #[inline]
    pub fn attempt(&self, key: Key, token: Token) -> AcquireParams {
        let view = self.base().at.view();
        AcquireParams {
            view: view.id(),
            view_lease: view.view_lease(),
            key,
            token,
            instead_of: None,
            ttl: self.entry_ttl(),
            fences: 1,
            placement: self.base().placement,
            t0: self.began,
        }
    }

    /// Records that its attempt has won, at `now`. `random` is uniform in [0, 1), as in
    /// [`RenewalSchedule::new`].
    pub fn granted(&mut self, grant: &Grant, now: Instant, random: f64) {
        let (ttl, proved) = (self.terms.ttl, grant.valid_until);
        let until = match &self.terms.reserve {
            Some(reserve) => reserve.end_of_grant(self.began, ttl, proved),
            None if self.terms.keep_alive.is_some() => proved,
            // Its entries may last for longer, for later callers.
            None => proved.min(ttl.valid_until(self.began)),
        };
        self.record.granted(grant.fences, until, grant.known);
        let trip = now.saturating_since(self.began).as_micros();
        self.trip = u32::try_from(trip).unwrap_or(u32::MAX);
        self.renew_from(now, random);
    }

    fn renew_from(&mut self, now: Instant, random: f64) {
        let schedule = |keep: KeepAlive| RenewalSchedule::new(keep.interval(), now, random);
        self.renewals = self.terms.keep_alive.map(schedule);
    }

    /// Begins anew for the next caller of its process, and returns that caller's fence.
    /// `None`: see [`LeaseRecord::pass_on`].
    pub fn pass_on(
        &mut self,
        lasts_until: Instant,
        (ttl, lasts_on): (Ttl, bool),
        keep_alive: Option<KeepAlive>,
        now: Instant,
        random: f64,
    ) -> Option<Fence> {
        let terms = (ttl, lasts_on || keep_alive.is_some());
        let fence = self.record.pass_on(lasts_until, terms, now)?;
        (self.began, self.trip, self.ended) = (now, 0, None);
        (self.terms.ttl, self.terms.keep_alive) = (ttl, keep_alive);
        self.renew_from(now, random);
        Some(fence)
    }

    /// Ends it because its time is over, or else because of `why`. `None`: it goes on, or had
    /// [`ended`](Self::ended) before.
    pub fn end(&mut self, why: Option<Loss>, now: Instant) -> Option<Ending> {
        if self.ended.is_some() {
            return None;
        }
        // An attempt that is given up ends too, but has no time.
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
        let afterwards = match self.kept_until() {
            Some(until) => Afterwards::KeptUntil(until),
            None if loss == Loss::HandedOver => Afterwards::HandedOver,
            None => Afterwards::Released,
        };
        Some(Ending { loss, afterwards })
    }

    /// Ends it because no caller waits for its attempt, which releases what it has made.
    pub fn abandon(&mut self) {
        self.ended.get_or_insert(Loss::Released);
    }

    /// The input of an extend to `ttl` at `t0`, in the view of `newest` if there is one that
    /// the lease has not reached. `None`: it is not granted.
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
        let max = self.record.newest().at.view().max_ttl();
        let reserve = self.terms.reserve.as_ref();
        let ttl = reserve.map_or(ttl, |reserve| reserve.next_ttl(ttl, max));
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

    /// Returns true if nothing but a confirmation would make the remaining nodes vouch.
    fn needs_confirmation(&self) -> bool {
        self.is_held() && self.terms.keep_alive.is_none() && !self.record.is_vouched_by_all()
    }

    /// Returns when to confirm the lease, unless that is scheduled already or not needed (X12).
    pub(crate) fn schedule_confirmation(&mut self, now: Instant) -> Option<Instant> {
        let is_new =
            self.needs_confirmation() && !std::mem::replace(&mut self.awaits_confirmation, true);
        is_new.then(|| on_grid(now, CONFIRMATION_DELAY))
    }

    /// Returns the ttl of the confirmation that is due at `now`, if one is still needed. It is
    /// the time that the lease has left, so the extend does not move `valid_until`.
    pub fn take_confirmation(&mut self, now: Instant) -> Option<Ttl> {
        self.awaits_confirmation = false;
        let left = self.valid_until().saturating_since(now);
        let ttl = Ttl::new(left, left).ok();
        ttl.filter(|_| self.needs_confirmation())
    }

    /// Records the outcome of an extend in the view of `at`. Returns why the lease is lost, if
    /// it is: it must be [ended](Self::end).
    pub(crate) fn extended(
        &mut self,
        at: &V,
        placement: &Placement,
        outcome: &ExtendOutcome,
        now: Instant,
        random: f64,
    ) -> Option<Loss> {
        match outcome {
            // By now another extend may have found that the lease is lost.
            ExtendOutcome::Extended(_) if self.ended.is_some() => {}
            ExtendOutcome::Extended(until) => {
                let reserve = self.terms.reserve.as_ref();
                let until = reserve.map_or(*until, |reserve| reserve.end_of_extend(*until));
                self.record.extended(at, placement, until, now);
                if let (Some(renewals), Some(keep)) = (&mut self.renewals, self.terms.keep_alive) {
                    renewals.extended(now, keep.interval(), at.view().max_ttl(), random);
                }
            }
            ExtendOutcome::Unchanged { refusals, .. } => {
                // Otherwise an extend in a newer view has taken its place.
                let is_latest = at.view().id() == self.record.newest().at.view().id();
                if is_latest && let Some(renewals) = &mut self.renewals {
                    renewals.failed(refusals);
                }
            }
            ExtendOutcome::Lost { refusals } => {
                let is_rival = |(_, refusal): &(_, Refusal)| matches!(refusal, Refusal::Busy(_));
                return Some(match refusals.iter().any(is_rival) {
                    true => Loss::TakenOver,
                    false => Loss::Gone,
                });
            }
        }
        None
    }

    /// What to begin at `now`, after a look at whether it has [ended](Self::end). An extend that
    /// fails is followed by the next after little more than `node_timeout`, and within a tenth
    /// of the ttl (PROTOCOL X10).
    pub fn take_due(&mut self, now: Instant, node_timeout: Duration) -> Option<Timed> {
        if self.ended.is_some() {
            let kept_until = &mut self.terms.reserve.as_mut()?.until;
            return kept_until
                .take_if(|until| now >= *until)
                .map(|_| Timed::Release);
        }
        let renewals = self.renewals.as_mut()?;
        renewals.answered(now, self.record.is_vouched_by_all());
        // By then an extend to silent nodes has failed, and is no longer under way.
        let failed_after = node_timeout + node_timeout / 8;
        let retry = now + failed_after.min(self.terms.ttl.get() / 10);
        renewals.take_due(now, retry).then_some(Timed::Extend)
    }

    /// When to wake it first, if it is kept alive: by then all nodes have had time to answer
    /// its attempt (PROTOCOL X9).
    pub fn first_wake(&self, now: Instant, node_timeout: Duration) -> Instant {
        self.next_event(on_grid(now, node_timeout))
    }

    /// When to wake it again; `None`: nothing is left to do.
    pub fn wake_at(&self, now: Instant) -> Option<Instant> {
        if self.ended.is_some() {
            return self.kept_until();
        }
        // An extend that succeeds soon brings the next one forward.
        let keep_alive = self.terms.keep_alive;
        Some(self.next_event(keep_alive.map_or(Instant::MAX, |keep| now + keep.interval())))
    }

    /// When to extend it next, or when it ends; not after `latest`.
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

    /// The position of the grant or of the last successful extend.
    pub fn base(&self) -> &Position<V> {
        self.record.base()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::lease_record::samples::*;
    use crate::membership::view::View;

    fn granted(keep_alive: Option<KeepAlive>) -> Tenure<Arc<View>> {
        held(Terms {
            keep_alive,
            ..terms()
        })
    }

    fn released(loss: Loss) -> Option<Ending> {
        let afterwards = Afterwards::Released;
        Some(Ending { loss, afterwards })
    }

    #[test]
    fn it_ends_once_for_the_first_reason() {
        let in_time = T0 + SECOND / 2;
        let mut tenure = granted(None);
        assert_eq!(tenure.end(None, in_time), None);
        assert_eq!(
            tenure.end(Some(Loss::Released), in_time),
            released(Loss::Released)
        );
        assert_eq!(tenure.end(Some(Loss::Gone), in_time), None);
        assert_eq!(tenure.ended(), Some(Loss::Released));
        // Its time is over before its holder says so.
        let mut tenure = granted(None);
        let late = tenure.end(Some(Loss::HandedOver), T0 + SECOND);
        assert_eq!(late, released(Loss::Expired));
        let keep_alive = KeepAlive::new(SECOND / 3, T0 + SECOND / 4);
        let mut tenure = granted(Some(keep_alive));
        assert_eq!(tenure.valid_until(), keep_alive.until);
        assert_eq!(tenure.end(None, in_time), released(Loss::MaxHold));
    }

    #[test]
    fn an_attempt_that_is_given_up_has_no_time_to_be_over() {
        let mut tenure = asked(terms());
        assert_eq!(tenure.end(None, T0 + SECOND), None);
        tenure.abandon();
        assert_eq!(tenure.ended(), Some(Loss::Released));
    }

    #[test]
    fn entries_that_are_kept_are_released_once_at_their_time() {
        let reserve = Some(Box::new(Reserve::new(2 * SECOND, Duration::ZERO)));
        let mut tenure = held(Terms { reserve, ..terms() });
        let (now, until) = (T0 + SECOND / 2, tenure.granted_at() + 2 * SECOND);
        let ending = tenure.end(Some(Loss::Released), now).unwrap();
        assert_eq!(ending.afterwards, Afterwards::KeptUntil(until));
        assert_eq!(tenure.take_due(now, SECOND), None);
        assert_eq!(tenure.wake_at(now), Some(until));
        assert_eq!(tenure.take_due(until, SECOND), Some(Timed::Release));
        assert_eq!(tenure.take_due(until, SECOND), None);
        assert_eq!(tenure.wake_at(until), None);
    }

    #[test]
    fn the_next_caller_begins_it_anew() {
        let mut tenure = granted(None);
        let (first, now) = (tenure.fence(), T0 + SECOND / 2);
        tenure.end(Some(Loss::Released), now);
        let terms = (Ttl::new(SECOND / 4, SECOND).unwrap(), false);
        let fence = tenure.pass_on(T0 + SECOND, terms, None, now, 0.0);
        assert!(fence > first && fence == tenure.fence());
        assert_eq!((tenure.ended(), tenure.granted_at()), (None, now));
        tenure.end(Some(Loss::Released), now);
        assert_eq!(tenure.pass_on(T0 + SECOND, terms, None, now, 0.0), None);
    }

    #[test]
    fn the_failure_of_an_extend_that_was_overtaken_begins_no_third() {
        let mut tenure = granted(Some(KeepAlive::new(SECOND / 3, T0 + 9 * SECOND)));
        let (old, new) = (tenure.base().clone(), joint_at(10, &OLD, &NEW, &[]));
        let (key, token, ttl) = (key(0), Token::new(7, None), tenure.terms().ttl);
        let failed = ExtendOutcome::Unchanged {
            kept: 0,
            refusals: Vec::new(),
        };
        let mut now = T0 + SECOND / 2;
        assert_eq!(tenure.take_due(now, SECOND), Some(Timed::Extend));
        assert!(tenure.view_changed(now));
        assert_eq!(tenure.take_due(now, SECOND), Some(Timed::Extend));
        let second = tenure.extend(Some(Arc::clone(&new)), (&key, &token), ttl, now);
        for (at, placement, due) in [
            (old.at, old.placement, None),
            (new, second.unwrap().placement, Some(Timed::Extend)),
        ] {
            tenure.extended(&at, &placement, &failed, now, 0.0);
            now = tenure.wake_at(now).unwrap();
            assert_eq!(tenure.take_due(now, SECOND), due);
        }
    }

    #[test]
    fn an_extend_that_comes_too_late_changes_nothing() {
        let keep_alive = KeepAlive::new(SECOND / 3, T0 + 9 * SECOND);
        let mut tenure = granted(Some(keep_alive));
        let (at, placement) = (Arc::clone(&tenure.base().at), tenure.base().placement);
        let extended = ExtendOutcome::Extended(T0 + 2 * SECOND);
        let renewal = tenure.next_event(T0 + SECOND);
        assert!(renewal < T0 + SECOND);
        assert_eq!(
            tenure.extended(&at, &placement, &extended, renewal, 0.0),
            None
        );
        assert_eq!(tenure.valid_until(), T0 + 2 * SECOND);
        let lost = ExtendOutcome::Lost {
            refusals: Vec::new(),
        };
        let why = tenure.extended(&at, &placement, &lost, renewal, 0.0);
        assert_eq!(why, Some(Loss::Gone));
        tenure.end(why, renewal);
        let extended = ExtendOutcome::Extended(T0 + 3 * SECOND);
        assert_eq!(
            tenure.extended(&at, &placement, &extended, renewal, 0.0),
            None
        );
        assert_eq!(tenure.valid_until(), T0 + 2 * SECOND);
    }
}
