//! Keeps a key locked for its minimum hold time after a release, whether or not the process goes on (R8).

use std::sync::Arc;

use crate::clock;
use crate::lease::closing::outstanding::Outstanding;
use crate::lease::leases::Leases;
use crate::lease::state::Lease;
use crate::node::{ReplyTo, Sink};
use crate::proto::lease_record::state::LeaseState;
use crate::proto::node::message::{Answer, Request};
use crate::proto::time::Instant;

impl Lease {
    /// Returns true if the rest of the minimum hold time exceeds `max_ttl`. A task then holds the lease in place of its
    /// guard, until the rest fits.
    pub(crate) fn hold_longer(self: &Arc<Self>, leases: &Arc<Leases>, now: Instant) -> bool {
        let Some(until) = self.read(LeaseState::renewed_until).filter(|&it| now < it) else {
            return false;
        };
        let (lease, router) = (Arc::clone(self), Arc::clone(leases));
        leases.executor.spawn(async move {
            clock::within(Some(until), lease.ended()).await;
            // The holder may see the end, and shut the router down, before EXPIRE is sent.
            let _release = lease.context.outstanding.start();
            lease.leave(clock::now());
            drop(router);
        });
        true
    }

    /// Has the entries of a released lease expire with the minimum hold time. If a node misses that, the lease's timer
    /// releases its entry.
    pub(super) fn expire_entries(&self, now: Instant) {
        let Some((after, base)) = self.read(|it| Some((it.rest_of_hold(now)?, it.base().clone())))
        else {
            return;
        };
        let sink = Arc::new(Awaited {
            _by_shutdown: self.context.outstanding.start(),
        });
        for &node in base.placement.nodes() {
            let (key, token) = (self.key.clone(), self.current_token());
            let (deadline, reply) = (
                base.at.deadline(self.ttl, now, None),
                ReplyTo::new(Arc::clone(&sink) as _, 0),
            );
            (base.at.handle(node)).ask(Request::Expire { key, token, after }, deadline, reply);
        }
    }
}

/// Lasts until all nodes have answered.
struct Awaited {
    _by_shutdown: Outstanding,
}

impl Sink for Awaited {
    fn accept(self: Arc<Self>, _: u32, _: Answer) {}
}
