//! Leases that stay with this process between two of its callers (PROTOCOL I1 to I5).
//!
//! A lease whose holder has ended it stays idle in the queue of its key, and the next
//! caller of the process takes it over under its next fence, without a request.
//! Nothing extends an idle lease: it is handed over while a caller still gets its
//! whole ttl, and released then. The caller after that takes a new lease, whose
//! request follows the release down the same connection.
//!
//! Another process that waits for the key recalls the lease. It is then released at
//! once, or at the end of its holder.

use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::cluster::nodes::ViewNodes;
use crate::lease::local_queue::LocalQueue;
use crate::lease::retained::{Retained, Retention};
use crate::lease::scheduler::Due;
use crate::lease::sharing::Sharing;
use crate::lease::state::{Lease, State};
use crate::lease::streak::Streak;
use crate::node::RecallSink;
use crate::proto::lease::{Fence, Key, RecallId, Ttl};
use crate::proto::lease_record::tenure::{KeepAlive, Tenure};
use crate::proto::time::Instant;

/// The idle leases of one router, which are in the queues of their keys.
#[derive(Debug)]
pub(crate) struct IdleLeases {
    retention: Arc<Retention>,
    queues: Weak<LocalQueue<Lease>>,
    /// Itself, as nodes know it.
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

    /// The name of this router in the tokens of leases that may be idle.
    pub(crate) fn id(&self) -> RecallId {
        self.retention.id
    }

    /// How the next lease of `key` is retained; see [`Retention::plan`].
    pub(crate) fn plan(
        &self,
        key: &Key,
        times: (Ttl, Duration),
        view_nodes: &ViewNodes,
        now: Instant,
    ) -> Option<Arc<Retained>> {
        let queues = self.queues.upgrade()?;
        let is_heard = self.is_heard(key, view_nodes);
        let retention = is_heard.then_some(&self.retention)?;
        retention.plan(queues.place(key), times, &view_nodes.view, now)
    }

    /// Whether recalls of `key` reach this router, whichever nodes a caller elsewhere
    /// finds it busy at.
    fn is_heard(&self, key: &Key, view_nodes: &ViewNodes) -> bool {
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

/// Ends the retention of one lease: at its time, and with its view.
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
        retained.wear_out();
        let is_own = |lease: &Lease| {
            let other = lease.retained.as_ref();
            other.is_some_and(|other| Arc::ptr_eq(other, retained))
        };
        // Until now nothing had to keep it alive.
        if let Some(holder) = self.queues.upgrade()?.end_idle_if(&self.key, is_own) {
            holder.keep();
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

/// What the next caller of this process asks of a lease that it takes over.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NextHolder {
    pub(crate) ttl: Ttl,
    pub(crate) keep_alive: Option<KeepAlive>,
    pub(crate) is_reader: bool,
}

impl Lease {
    /// Counts a new holder, which had the turn with this `streak`. The first one has the end
    /// of the retention watched.
    pub(crate) fn count_holder(
        &self,
        fence: Fence,
        streak: Streak,
        queues: &Arc<LocalQueue<Self>>,
    ) {
        let retained = self.retained.as_ref();
        if let Some(retained) = retained.filter(|retained| retained.count_holder(fence)) {
            retained.took(self.read(Tenure::trip), streak.pauses());
            let end = RetentionEnd {
                retained: Arc::clone(retained),
                key: self.key.clone(),
                queues: Arc::downgrade(queues),
            };
            let scheduler = &self.context.scheduler;
            scheduler.schedule(Arc::new(end), retained.until);
        }
    }

    /// Gives the idle lease to the next caller, which says `text` about itself.
    ///
    /// # Errors
    /// The lease, which must be released: it does not suit the caller.
    pub(crate) fn pass_to_next_caller(
        mut self: Arc<Self>,
        text: Option<&str>,
        next: NextHolder,
        now: Instant,
    ) -> Result<(Arc<Self>, Fence), Arc<Self>> {
        if self.view_nodes.newest().is_some() || self.token.text() != text {
            return Err(self);
        }
        if Arc::get_mut(&mut self).is_none() {
            // An answer to its attempt is still to come, or somebody awaits its end.
            self = Arc::new(self.copy());
        }
        let begin_anew = |own: &mut Self| {
            let lasts_until = own.retained.as_ref()?.lasts_until;
            let tenure = &mut own.state.get_mut().tenure;
            // Other readers join the first one, for their whole ttl.
            let terms = (next.ttl, next.is_reader);
            let (keep_alive, random) = (next.keep_alive, rand::random());
            let fence = tenure.pass_on(lasts_until, terms, keep_alive, now, random)?;
            own.ttl = next.ttl;
            own.sharing = Sharing::taken_over(next.is_reader);
            Some(fence)
        };
        let Some(fence) = Arc::get_mut(&mut self).and_then(begin_anew) else {
            // It lacks a fence, or time.
            return Err(self);
        };
        self.context.counters.held.came();
        self.context.counters.reused.add_one();
        Ok((self, fence))
    }

    /// The same lease, without its turn and those who wait for its end.
    fn copy(&self) -> Self {
        Self {
            context: Arc::clone(&self.context),
            view_nodes: Arc::clone(&self.view_nodes),
            key: self.key.clone(),
            token: self.token.clone(),
            ttl: self.ttl,
            retained: self.retained.clone(),
            sharing: Sharing::of(self.token.mode()),
            state: State::new(self.read(Tenure::clone)),
        }
    }
}
