//! Decides whether a call lets other processes go first, because its own process has just held the
//! key (PROTOCOL U3). This affects only fairness.

use std::pin::pin;
use std::sync::Weak;
use std::time::Duration;

use crate::acquire::call::{AcquireCall, Turn};
use crate::acquire::fifo::{self, Waiter};
use crate::acquire::retry::yield_key;
use crate::clock;
use crate::error::Error;
use crate::lease::local_queue::QueueHistory;
use crate::lease::local_queue::ticket::Ticket;
use crate::node::wait_queue::SavedEntry;
use crate::proto::node::wait_queue::WaiterProfile;
use crate::proto::operation::waiting::CallTimes;

impl<'a> AcquireCall<'a> {
    pub(super) fn may_queue(&self) -> bool {
        self.call.retry.is_event_driven() && !self.bypasses_queue()
    }

    pub(super) fn times(&self) -> CallTimes {
        CallTimes {
            started: self.limits.started,
            deadline: self.limits.deadline,
            node_timeout: self.node_timeout(),
        }
    }

    pub(super) fn waiter(&self, turn: &Turn, rtt: Duration) -> Box<Waiter<'a>> {
        let saved = turn.as_ref().map(Ticket::saved_entry).unwrap_or_default();
        self.waiter_with(saved, rtt)
    }

    /// Returns a waiter that inherits the place in `saved`, and leaves its own there.
    pub(super) fn waiter_with(&self, saved: Weak<SavedEntry>, rtt: Duration) -> Box<Waiter<'a>> {
        let is_reader = self.call.is_shared();
        let profile = self.may_queue().then_some(WaiterProfile {
            is_reader,
            rtt,
            permits: None,
        });
        Box::new(Waiter::new(
            self.key,
            self.times(),
            self.call,
            profile,
            saved,
        ))
    }

    /// Returns true if this process has just held the key and others may be queued for it (U3).
    /// An attempt would follow the release on the same connection, and overtake all of them.
    pub(super) fn must_queue(&self, turn: &Turn) -> bool {
        let leases = &self.call.leases;
        let max = leases.defaults.max_local_handoffs;
        let streak = turn.as_ref().map(|ticket| ticket.streak);
        let Some(streak) = streak.filter(|streak| streak.may_delay_others(max) && self.may_queue())
        else {
            return false;
        };
        let extends_turn = || {
            !streak.is_long()
                && !streak.is_due(max)
                && clock::now() >= self.limits.started + fifo::BACKLOG_DELAY
        };
        streak.is_recalled()
            || fifo::may_have_waiters(&leases.nodes(), self.key, streak.is_long())
                && !extends_turn()
    }

    /// Lets other processes go first: in the key's queue if there is one, otherwise for `pause`.
    pub(super) async fn yield_to_others(
        &self,
        turn: &mut Turn,
        must_queue: bool,
        pause: Option<Duration>,
    ) -> Result<Box<Waiter<'_>>, Error> {
        let leases = &self.call.leases;
        let _waiting = leases.counters().waiting.enter();
        let rtt = turn.as_ref().map(|ticket| ticket.streak.rtt());
        let (view_nodes, mut waiter) = (leases.nodes(), self.waiter(turn, rtt.unwrap_or_default()));
        turn.iter().for_each(Ticket::pauses);
        let wait = async {
            if must_queue && waiter.follow(&view_nodes).await {
                if let Some(ticket) = turn {
                    ticket.failed(&self.queue_error(&QueueHistory::Held));
                }
                clock::within(
                    self.limits.deadline,
                    pin!(waiter.wait_for_turn(&view_nodes)),
                )
                .await;
            } else if let Some(pause) = pause {
                yield_key(pause, self.limits.deadline).await;
            }
        };
        leases.suspended(pin!(wait)).await?;
        Ok(waiter)
    }

    /// Returns how long to yield the key to other processes, if this process has reached its limit
    /// of consecutive grants. The pause is the fallback for the FIFO queue.
    pub(super) fn pause(&self, turn: &mut Turn) -> Option<Duration> {
        let leases = &self.call.leases;
        let max = leases.defaults.max_local_handoffs;
        let ticket = turn.as_mut()?;
        // A call that cannot join the queue must not keep the key from those that have.
        if ticket.streak.is_long()
            && !self.may_queue()
            && fifo::may_have_waiters(&leases.nodes(), self.key, true)
        {
            ticket.streak.yield_now();
        }
        if !ticket.streak.is_due(max) {
            return None;
        }
        let pause = ticket.streak.pause(&leases.nodes(), self.key, max)?;
        ticket.pauses();
        Some(pause)
    }
}
