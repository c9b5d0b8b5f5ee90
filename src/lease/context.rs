//! The parts that every lease of one router uses.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use crate::lease::closing::outstanding::OutstandingOperations;
use crate::lease::lifecycle::renewal_queue::RenewalQueue;
use crate::lease::lifecycle::rollbacks::PendingRollbacks;
use crate::lease::scheduler::Scheduler;
use crate::runtime::executor::Executor;
use crate::runtime::exit::Flush;
use crate::runtime::lifecycle::Lifecycle;
use crate::runtime::random::TokenBits;
use crate::telemetry::handles;
use crate::telemetry::stats::Counters;

/// The parts that every lease of one router uses. It outlives the router's last
/// handle while a release is in flight.
#[derive(Debug)]
pub(crate) struct LeaseContext {
    pub(crate) scheduler: Arc<Scheduler>,
    pub(super) renewals: Arc<RenewalQueue>,
    pub(crate) outstanding: OutstandingOperations,
    pub(crate) lifecycle: Lifecycle,
    pub(crate) counters: Arc<Counters>,
    pub(crate) token_bits: TokenBits,
    /// The number of expiry timers for leases without keep-alive.
    pub(crate) lapse_watches: AtomicUsize,
    /// The number of pending confirmations.
    pub(crate) confirmations: AtomicUsize,
    /// The number of single-node releases that are in flight or waiting for a retry.
    pub(crate) pending_releases: AtomicUsize,
    pub(crate) rollbacks: PendingRollbacks,
}

impl LeaseContext {
    pub(crate) fn new(executor: &Executor) -> Self {
        let scheduler = Arc::default();
        Self {
            renewals: RenewalQueue::new(&scheduler),
            scheduler,
            outstanding: OutstandingOperations::default(),
            lifecycle: Lifecycle::new(executor),
            counters: Arc::default(),
            token_bits: TokenBits::default(),
            lapse_watches: AtomicUsize::new(0),
            confirmations: AtomicUsize::new(0),
            pending_releases: AtomicUsize::new(0),
            rollbacks: PendingRollbacks::default(),
        }
    }
}

impl Flush for LeaseContext {
    fn is_flushed(&self) -> bool {
        self.outstanding.is_empty()
    }

    fn finish_flush(&self) {
        handles::report_pending();
    }
}
