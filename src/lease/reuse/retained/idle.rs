//! Leases that stay with this process between two of its callers (PROTOCOL I1 to I5).
//!
//! When its holder finishes, a retained lease stays *idle* in the key's local queue. The next local
//! caller takes it over with the next fencing token, without a request. An idle lease is never
//! extended: it is reused while a caller still gets a full TTL, and then released. The next acquire
//! follows that release on the same connection, unless it yields to waiting processes.
//!
//! A process that waits for the key recalls the lease, which is then released at once if it is
//! idle, or else when its holder finishes.

use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::cluster::nodes::ViewNodes;
use crate::lease::fairness::Streak;
use crate::lease::local_queue::LocalQueue;
use crate::lease::reuse::retained::{Retained, Retention};
use crate::lease::reuse::sharing::Sharing;
use crate::lease::scheduler::Due;
use crate::lease::state::{Lease, State};
use crate::node::RecallSink;
use crate::proto::lease::{Fence, Key, RecallId, Ttl};
use crate::proto::lease_record::state::{KeepAlive, LeaseState};
use crate::proto::time::Instant;
use crate::telemetry::class::Class;

/// The idle leases of one router, which are in the queues of their keys.
#[derive(Debug)]
pub(crate) struct IdleLeases {
    retention: Arc<Retention>,
    queues: Weak<LocalQueue<Lease>>,
    /// A reference to `self`, through which nodes deliver recalls.
    sink: Weak<Self>,
}

impl IdleLeases {
    pub(crate) fn new(queues: &Arc<LocalQueue<Lease>>) -> Arc<Self> {
        Arc::new_cyclic(|sink| Self {
            retention: Arc::default(),
            queues: Arc::downgrade(queues),
            sink: Weak::clone(sink),
        })
    }

    /// Returns the ID that names this router in the tokens of retained leases.
    pub(crate) fn id(&self) -> RecallId {
        self.retention.id
    }

    /// Returns the retention state for the next lease of `key`; see [`Retention::plan`].
    pub(crate) fn plan(
        &self,
        key: &Key,
        times: (Ttl, Duration),
        view_nodes: &ViewNodes,
        now: Instant,
    ) -> Option<Arc<Retained>> {
        let queues = self.queues.upgrade()?;
        let is_heard = self.receives_recalls(key, view_nodes);
        let retention = is_heard.then_some(&self.retention)?;
        retention.plan(queues.queue_id(key), times, &view_nodes.view, now)
    }

    /// Returns true if this router is subscribed to recalls on a quorum of the key's nodes. Any set
    /// of nodes that blocks a waiter then includes one that delivers the recall.
    fn receives_recalls(&self, key: &Key, view_nodes: &ViewNodes) -> bool {
        let sink: Weak<dyn RecallSink> = Weak::clone(&self.sink) as _;
        let placement = view_nodes.view.place(key);
        let voters = placement.voters().iter();
        let heard = voters.filter(|&voter| {
            let node = &view_nodes.handle(placement.node(voter)).node;
            node.hear_recalls(self.retention.id, &sink)
        });
        placement.has_quorum(heard.collect())
    }
}

impl RecallSink for IdleLeases {
    fn recalled(&self, key: &Key) {
        if let Some(queues) = self.queues.upgrade() {
            queues.recall(key);
        }
    }
}

/// A timer that ends a lease's retention when its time is up (I3) or the view changes (I5).
#[derive(Debug)]
struct RetentionEnd {
    retained: Arc<Retained>,
    key: Key,
    queues: Weak<LocalQueue<Lease>>,
}

impl Due for RetentionEnd {
    fn run(self: Arc<Self>, now: Instant) -> Option<Instant> {
        let retained = &self.retained;
        if !retained.is_over() && now < retained.until {
            return Some(retained.until);
        }
        retained.expire_retention();
        let is_own = |lease: &Lease| {
            let other = lease.retained.as_ref();
            other.is_some_and(|other| Arc::ptr_eq(other, retained))
        };
        // Start keep-alive, which was unnecessary during retention.
        if let Some(holder) = self.queues.upgrade()?.end_idle_if(&self.key, is_own) {
            holder.start_keep_alive();
        }
        None
    }

    fn view_changed(&self, _: Instant) -> bool {
        self.retained.end();
        true
    }

    fn give_up(&self) {
        self.retained.end();
    }
}

/// The requirements of a caller that takes over an idle lease.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NextHolder {
    pub(crate) ttl: Ttl,
    pub(crate) keep_alive: Option<KeepAlive>,
    pub(crate) is_reader: bool,
    pub(crate) class: Class,
}

impl Lease {
    /// Counts a new holder, whose turn had this `streak`. The first one starts the retention timer.
    pub(crate) fn count_holder(
        &self,
        fence: Fence,
        streak: Streak,
        queues: &Arc<LocalQueue<Self>>,
    ) {
        let retained = self.retained.as_ref();
        if let Some(retained) = retained.filter(|it| it.count_holder(fence, &self.view_nodes.view))
        {
            retained.record_grant(self.read(LeaseState::rtt), streak.pauses());
            let end = RetentionEnd {
                retained: Arc::clone(retained),
                key: self.key.clone(),
                queues: Arc::downgrade(queues),
            };
            let scheduler = &self.context.scheduler;
            scheduler.schedule(Arc::new(end), retained.until);
        }
    }

    /// Gives the idle lease to the next caller, whose label and note are `text`.
    ///
    /// # Errors
    /// Returns the lease if it does not suit the caller. It must then be released.
    pub(crate) fn pass_to_next_caller(
        mut self: Arc<Self>,
        text: Option<&str>,
        next: NextHolder,
        now: Instant,
    ) -> Result<(Arc<Self>, Fence), Arc<Self>> {
        if self.view_nodes.is_superseded() || self.token.text() != text {
            return Err(self);
        }
        if Arc::get_mut(&mut self).is_none() {
            // A pending reply, or a task that awaits the lease's end, still has a reference.
            self = Arc::new(self.copy());
        }
        let restart = |own: &mut Self| {
            let lasts_until = own.retained.as_ref()?.lasts_until;
            let lease_state = &mut own.state.get_mut().lease_state;
            // Readers that join the first one also need their full TTL.
            let terms = (next.ttl, next.is_reader);
            let (keep_alive, random) = (next.keep_alive, fastrand::f64());
            let fence = lease_state.reuse(lasts_until, terms, keep_alive, now, random)?;
            (own.ttl, own.series.class) = (next.ttl, next.class);
            own.sharing = Sharing::taken_over(next.is_reader);
            Some(fence)
        };
        let Some(fence) = Arc::get_mut(&mut self).and_then(restart) else {
            // The lease has no fencing token left, or too little time (I2).
            return Err(self);
        };
        self.context.counters.begin_hold(self.series);
        Ok((self, fence))
    }

    /// Returns a copy of the lease without its turn and the tasks that await its end.
    fn copy(&self) -> Self {
        Self {
            context: Arc::clone(&self.context),
            view_nodes: Arc::clone(&self.view_nodes),
            series: self.series,
            key: self.key.clone(),
            token: self.token.clone(),
            ttl: self.ttl,
            retained: self.retained.clone(),
            sharing: Sharing::from_mode(self.token.mode()),
            state: State::new(self.read(LeaseState::clone)),
        }
    }
}
