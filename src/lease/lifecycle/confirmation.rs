//! Confirms a lease for which some node does not vouch (X12).
//!
//! A confirmation is an early renewal or, without keep-alive, an extend that leaves the deadline as
//! it is. Until then, the death of one of the other nodes would end the lease.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::lease::scheduler::Due;
use crate::lease::state::Lease;
use crate::proto::lease_record::state::CONFIRMATION_DELAY;
use crate::proto::time::Instant;

/// The maximum number of pending confirmations per router.
const MAX_CONFIRMATIONS: usize = 65_536;

/// The timer of one confirmation.
#[derive(Debug)]
pub(crate) struct Confirmation(Arc<Lease>);

impl Confirmation {
    /// Schedules a confirmation. Beyond [`MAX_CONFIRMATIONS`], only the holder's own extends
    /// confirm the lease.
    pub(crate) fn schedule(lease: &Arc<Lease>, due: Instant) {
        let pending = &lease.context.confirmations;
        let is_full = pending.fetch_add(1, Ordering::Relaxed) >= MAX_CONFIRMATIONS;
        let confirmation = Self(Arc::clone(lease));
        if !is_full {
            let scheduler = &lease.context.scheduler;
            scheduler.schedule(Arc::new(confirmation), due);
        }
    }
}

impl Drop for Confirmation {
    fn drop(&mut self) {
        let pending = &self.0.context.confirmations;
        pending.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Due for Confirmation {
    fn run(self: Arc<Self>, now: Instant) -> Option<Instant> {
        let lease = &self.0;
        // I3: a lease that may pass to another caller is not extended.
        if let Some(retained) = lease.retained.as_ref().filter(|it| !it.is_over()) {
            return (now < retained.until).then(|| retained.until + CONFIRMATION_DELAY);
        }
        let ttl = lease.update(|lease_state| lease_state.take_confirmation(now))?;
        if lease.read(|lease_state| lease_state.terms().keep_alive.is_some()) {
            lease.queue_renewal();
        } else {
            // The lease records the outcome.
            drop(lease.renew(ttl));
        }
        None
    }
}
