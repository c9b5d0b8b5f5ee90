//! Keeps a lane tidy until its task has started. A task takes more memory than the rest of a lane.

use std::sync::{Arc, Weak};

use crate::acquire::waiting::lane::{Demand, Lane};
use crate::lease::scheduler::Due;
use crate::proto::time::Instant;

impl<D: Demand> Lane<D> {
    /// Makes sure that the lane is tidied at `time`.
    pub(super) fn remind(&self, time: Instant) {
        let unstarted = self.this.upgrade().filter(|_| self.task.get().is_none());
        if !unstarted.is_some_and(|lane| self.leases.context.scheduler.schedule(lane, time)) {
            self.notify();
        }
    }

    /// Tidies the lane, or leaves that to its task if a turn has stalled. Returns when to do so again.
    fn on_timer(&self, now: Instant) -> Option<Instant> {
        let mut state = self.state.lock();
        // A later time has a timer of its own.
        if state.is_closed || state.tidy_at > now {
            return None;
        }
        let (turn, ends_at) = state.callers_turn;
        drop(state);
        let is_stalled = |turn| self.leases.queues.is_without_holder(self.queue_id, turn);
        if self.task.get().is_some() || ends_at <= now && turn.is_some_and(is_stalled) {
            self.notify();
            return None;
        }
        state = self.state.lock();
        if ends_at <= now && state.callers_turn.0 == turn {
            state.callers_turn.1 = Instant::MAX;
        }
        drop(state);
        Some(self.tidy(now)).filter(|&due| due < Instant::MAX)
    }
}

/// A timer that is due within moments. A lane that ends sooner removes it.
impl<D: Demand> Due for Lane<D> {
    fn run(self: Arc<Self>, now: Instant) -> Option<Instant> {
        let due = self.on_timer(now)?;
        let later = Arc::new(Weak::clone(&self.this));
        if !self.leases.context.scheduler.schedule(later, due) {
            self.notify();
        }
        None
    }

    fn give_up(&self) {
        self.notify();
    }
}

/// A later timer, which may outlast the lane by a TTL, and so must not keep its router alive.
impl<D: Demand> Due for Weak<Lane<D>> {
    fn run(self: Arc<Self>, now: Instant) -> Option<Instant> {
        self.upgrade()?.on_timer(now)
    }

    fn is_obsolete(&self, _: Instant) -> bool {
        self.strong_count() == 0
    }

    fn give_up(&self) {
        self.upgrade().inspect(|lane| lane.notify());
    }
}
