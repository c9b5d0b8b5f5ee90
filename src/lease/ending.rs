//! Carries out the end of a lease: what becomes of its entries, and of its turn.
//!
//! The code that finds a lapsed lease ends it: see [`Lease::check`].

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::Notify;

use crate::clock;
use crate::error::Loss;
use crate::lease::local_queue::Expires;
use crate::lease::local_queue::ticket::HeldTurn;
use crate::lease::scheduler::{Due, Outstanding};
use crate::lease::state::Lease;
use crate::lease::streak::Streak;
use crate::proto::lease_record::tenure::{Afterwards, Ending, Tenure};
use crate::proto::time::Instant;
use crate::telemetry::events;

/// Leases that are watched only for their lapse.
const MAX_LAPSE_WATCHES: usize = 65_536;

impl Lease {
    /// Why the lease is over, if it is. Ends it if its time is over: an entry outlives the
    /// lease by the time that its request was in flight, and is released.
    pub(crate) fn check(self: &Arc<Self>, now: Instant) -> Option<Loss> {
        self.end(None, now)
    }

    /// Ends the lease because of `why`, unless it is over: then it returns the reason for that.
    pub(crate) fn end(self: &Arc<Self>, why: Option<Loss>, now: Instant) -> Option<Loss> {
        // A shutdown that sees no holder must already see the release that follows.
        let is_awaited = why.is_some() && self.context.lifecycle.is_shut();
        let _release = is_awaited.then(|| Outstanding::by(&self.context.scheduler));
        let (ending, loss) = self.update(|tenure| (tenure.end(why, now), tenure.ended()));
        let Some(ending) = ending else { return loss };
        self.settle(ending, now);
        loss.filter(|_| loss != why)
    }

    /// One of its holders leaves it: the only one, or one of several readers. The last one
    /// ends it.
    pub(crate) fn leave(self: &Arc<Self>, now: Instant) {
        if !self.sharing.leave() {
            return;
        }
        let counters = &self.context.counters;
        match self.end(Some(Loss::Released), now) {
            None => counters.released_in_time.add_one(),
            Some(_) => counters.released_too_late.add_one(),
        }
    }

    /// Carries out what follows from the end of the lease.
    pub(super) fn settle(self: &Arc<Self>, Ending { loss, afterwards }: Ending, now: Instant) {
        let counters = &self.context.counters;
        if !matches!(loss, Loss::Released | Loss::HandedOver) {
            counters.lost(loss);
            // A subscriber of the event may read the lease.
            let fence = self.read(Tenure::fence);
            events::lease_lost(&self.key, fence, loss);
        }
        let mut state = self.state.lock();
        let (mut turn, granted_at) = (state.take_turn(), state.tenure.granted_at());
        drop(state);
        let held = now.saturating_since(granted_at);
        counters.meter.hold.note_span(held);
        if let Some(turn) = &mut turn {
            turn.record_hold(held);
        }
        match afterwards {
            Afterwards::Released => {
                let stays = loss == Loss::Released && self.may_stay(now);
                match turn.take_if(|_| stays) {
                    Some(turn) => turn.leave(Arc::clone(self), now),
                    None => self.release(now),
                }
            }
            Afterwards::KeptUntil(until) => LapseWatch::start(self, until),
            Afterwards::HandedOver => {
                if let Some(retained) = &self.retained {
                    retained.end();
                }
            }
        }
        self.pass(turn, now);
    }

    /// Whether the next caller of this process may take the lease over.
    fn may_stay(&self, now: Instant) -> bool {
        let Some(retained) = &self.retained else {
            return false;
        };
        // Other processes may read a shared key: the next writer of this one must ask.
        if !retained.lasts(now) || self.sharing.is_on() || self.context.lifecycle.is_shut() {
            return false;
        }
        let has_fence = self.read(|tenure| tenure.record().has_spare_fence());
        if !has_fence {
            retained.wear_out();
        }
        has_fence
    }

    /// Passes its turn to the next caller of this process: behind the releases, so that the
    /// requests of that one queue up behind them. After the callers of a retained lease,
    /// other processes that wait go first.
    pub(super) fn pass(&self, turn: Option<HeldTurn<Self>>, now: Instant) {
        let Some(mut turn) = turn else { return };
        let retained = self.retained.as_ref();
        if let Some(yields_as) = retained.and_then(|retained| retained.yields_as()) {
            turn.give_way(yields_as);
        }
        turn.pass(now);
    }

    /// Wakes the waiters of the end and of extends. They may come before the call.
    pub(super) fn signal(&self) -> Arc<Notify> {
        let mut state = self.state.lock();
        Arc::clone(state.signal.get_or_insert_default())
    }

    /// Waits for the end of the lease. The signal needs no network.
    pub(crate) async fn ended(self: &Arc<Self>) -> Loss {
        let signal = self.signal();
        loop {
            let notified = signal.notified();
            if let Some(loss) = self.check(clock::now()) {
                return loss;
            }
            let until = self.read(Tenure::valid_until);
            clock::within(Some(until), notified).await;
        }
    }
}

impl Expires for Lease {
    fn valid_until(&self) -> Instant {
        self.read(Tenure::valid_until)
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
        retained.yields_as()
    }

    fn end_idle(self: &Arc<Self>) {
        let counters = &self.context.counters;
        let retained = self.retained.as_ref();
        match retained.is_some_and(|retained| retained.is_recalled()) {
            true => counters.recalled.add_one(),
            false => counters.idle_released.add_one(),
        }
        self.release(clock::now());
    }

    fn open(self: &Arc<Self>) {
        // Counted as a guard: no release overtakes the extend.
        if !self.sharing.is_lent() || !self.sharing.join() {
            return;
        }
        // It tells the nodes. The lease records what comes of it.
        drop(self.renew(self.ttl));
        // The last reader may have ended since.
        self.leave(clock::now());
    }
}

/// Wakes a lease that is not kept alive: at its lapse, where an entry would outlive it for long,
/// or when the entries that it has left have stayed for long enough.
#[derive(Debug)]
pub(super) struct LapseWatch(Arc<Lease>);

impl LapseWatch {
    /// Beyond [`MAX_LAPSE_WATCHES`] watches, the entry's ttl frees the key.
    pub(super) fn start(lease: &Arc<Lease>, due: Instant) {
        let watches = &lease.context.lapse_watches;
        let is_full = watches.fetch_add(1, Ordering::Relaxed) >= MAX_LAPSE_WATCHES;
        let watch = Self(Arc::clone(lease));
        if !is_full {
            let scheduler = &lease.context.scheduler;
            scheduler.schedule(Arc::new(watch), due);
        }
    }
}

impl Drop for LapseWatch {
    fn drop(&mut self) {
        let watches = &self.0.context.lapse_watches;
        watches.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Due for LapseWatch {
    fn run(self: Arc<Self>, now: Instant) -> Option<Instant> {
        Arc::clone(&self.0).run(now)
    }
}
