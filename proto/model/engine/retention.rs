//! Retains a lease between callers of one process, and ends retained leases.

use std::sync::Arc;

use ringlock_proto::lease::Loss;
use ringlock_proto::node::message::Request;

use crate::engine::client::Client;
use crate::engine::cluster::{home, key};
use crate::engine::mutations;
use crate::engine::network::Kind;
use crate::engine::outcomes::Context;
use crate::engine::properties::{Claim, Seen};
use crate::engine::scenario::Mutant;

impl Client {
    /// The holder finishes, and the process retains the lease.
    pub(crate) fn rest_lease(&mut self, context: &mut Context<'_>) {
        if let Some(lease) = &mut self.lease {
            lease.lease_state.0.end(Some(Loss::Released), context.now());
            lease.idle_since = Some(context.tick);
        }
    }

    /// The next caller in the process reuses the idle lease.
    pub(crate) fn reuse(&mut self, context: &mut Context<'_>) {
        let scenario = &context.model.scenario;
        let times = (context.ttl(), context.now());
        let Some(lease) = &mut self.lease else { return };
        (lease.idle_since, lease.is_shared) = (None, false);
        let fence = mutations::pass_on(scenario, lease, &self.view, times);
        let fence = fence.expect("it was of use").get();
        if context.fences.have(fence, false) {
            context.broken = Some(Claim::Fence);
        } else if context.is_fence_ordered() && fence < context.fences.highest(false) {
            context.broken = Some(Claim::FenceOrder);
        }
        context.model.see(Seen::Reused);
        context.record_fence(fence, false);
    }

    /// Releases the lease immediately if it is idle, or otherwise when its holder finishes.
    pub(crate) fn recall(&mut self, context: &mut Context<'_>) {
        let Some(lease) = &mut self.lease else { return };
        if lease.idle_since.is_some() {
            context.model.see(Seen::Recalled);
            return self.release(context);
        }
        context.model.see(Seen::RecalledInUse);
        lease.is_last = true;
        if context.model.scenario.is(Mutant::RecalledInUse) {
            self.release_entries(context);
        }
    }

    /// Releases the entries of a lease that is still held. Only mutants do this.
    pub(crate) fn release_entries(&self, context: &mut Context<'_>) {
        let Some(lease) = &self.lease else { return };
        let base = lease.record().base();
        for &node in base.placement.nodes() {
            let (key, token) = (key(), lease.token.clone());
            let request = Request::Release { key, token };
            let released = (self.serial, Kind::ReleaseOutcome);
            self.send(context, released, home(&base.at, node), request);
        }
    }

    /// The process dies. What it has sent may still arrive.
    pub(crate) fn die(&mut self, context: &mut Context<'_>) {
        context.model.see(Seen::Died);
        let view = Arc::clone(&self.view);
        *self = Self::new(view);
        self.attempts = u8::MAX;
    }

    pub(crate) fn is_dead(&self) -> bool {
        self.attempts == u8::MAX
    }
}
