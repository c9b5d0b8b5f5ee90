//! Starts a router's due renewals at the pace that their nodes can answer (X13).
//!
//! Each replica set has its own [`RenewalWindow`], so a slow node delays only the leases that need
//! it. Only the scheduler's task starts renewals. The mutex here is a leaf lock.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;

use crate::clock::{self, stall};
use crate::lease::scheduler::{Due, Scheduler};
use crate::proto::lease_record::renewal_window::{RenewalWindow, StartedRenewal};
use crate::proto::quorum::Placement;
use crate::proto::time::Instant;
use crate::runtime::cork::corked;

/// The task wake-ups that a renewal may wait for. A smaller window would not shorten them.
const WAKE_UPS_PER_RENEWAL: u32 = 4;

/// A lease that can be renewed.
pub(crate) trait Renew: Debug + Send + Sync {
    /// Starts a renewal, which keeps `slot` until its outcome.
    fn start_renewal(self: Arc<Self>, slot: RenewalSlot);
}

/// A set of nodes as a bit mask. In a cluster of more than 128 nodes, some sets share a window.
type ReplicaSet = u128;

fn replica_set(placement: &Placement) -> ReplicaSet {
    let nodes = placement.nodes().iter();
    nodes.fold(0, |set, node| set | 1 << (node.get() % 128))
}

#[derive(Debug)]
pub(crate) struct RenewalQueue {
    scheduler: Arc<Scheduler>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    windows: BTreeMap<ReplicaSet, RenewalWindow<Weak<dyn Renew>>>,
    /// The windows that can start a renewal. The queue is scheduled while there are any.
    ready: BTreeSet<ReplicaSet>,
}

impl RenewalQueue {
    pub(crate) fn new(scheduler: &Arc<Scheduler>) -> Arc<Self> {
        Arc::new(Self {
            scheduler: Arc::clone(scheduler),
            state: Mutex::default(),
        })
    }

    /// Queues the renewal of a lease that expires at `expiry`.
    pub(crate) fn push(
        self: &Arc<Self>,
        lease: &Arc<impl Renew + 'static>,
        placement: &Placement,
        expiry: Instant,
    ) {
        self.update(replica_set(placement), |window| {
            window.push(
                expiry,
                Arc::as_ptr(lease).addr(),
                Arc::downgrade(lease) as _,
            )
        });
    }

    /// Returns true if the nodes of `placement` are busy with renewals.
    pub(crate) fn is_busy(&self, placement: &Placement) -> bool {
        let state = self.state.lock();
        state
            .windows
            .get(&replica_set(placement))
            .is_some_and(RenewalWindow::is_busy)
    }

    /// Changes a window, and has the scheduler start what fits into it afterward.
    fn update<T>(
        self: &Arc<Self>,
        set: ReplicaSet,
        change: impl FnOnce(&mut RenewalWindow<Weak<dyn Renew>>) -> T,
    ) -> T {
        let mut state = self.state.lock();
        let window = state.windows.entry(set).or_default();
        let output = change(window);
        if window.is_idle() {
            state.windows.remove(&set);
        } else if window.is_ready() && state.ready.insert(set) && state.ready.len() == 1 {
            drop(state);
            self.scheduler.schedule(Arc::clone(self) as _, clock::now());
        }
        output
    }
}

impl Due for RenewalQueue {
    fn run(self: Arc<Self>, now: Instant) -> Option<Instant> {
        let own_delay = WAKE_UPS_PER_RENEWAL * stall::recent();
        let ready = std::mem::take(&mut self.state.lock().ready);
        for set in ready {
            let batch: Vec<_> = self.update(set, |window| {
                std::iter::from_fn(|| window.start_next(now)).collect()
            });
            corked(|| {
                for (lease, started) in batch {
                    let slot = RenewalSlot {
                        queue: Arc::clone(&self),
                        set,
                        started,
                        own_delay,
                        node_timeout: None,
                    };
                    if let Some(lease) = lease.upgrade() {
                        lease.start_renewal(slot);
                    }
                }
            });
        }
        None
    }
}

/// A renewal's place in its window. Dropping it makes room for the next.
pub(crate) struct RenewalSlot {
    queue: Arc<RenewalQueue>,
    set: ReplicaSet,
    started: StartedRenewal,
    /// The latency that this process may add by being busy.
    own_delay: Duration,
    /// Set once the renewal has been sent.
    node_timeout: Option<Duration>,
}

impl RenewalSlot {
    /// Records that the renewal was sent, so that its latency counts.
    pub(crate) fn sent(mut self, node_timeout: Duration) -> Self {
        self.node_timeout = Some(node_timeout);
        self
    }
}

impl Drop for RenewalSlot {
    fn drop(&mut self) {
        self.queue
            .update(self.set, |window| match self.node_timeout {
                Some(timeout) => {
                    window.finish(self.started, clock::now(), timeout + self.own_delay)
                }
                None => window.cancel(),
            });
    }
}
