//! The wait for a turn.

use std::sync::Arc;

use tokio::sync::oneshot;

use crate::clock;
use crate::lease::local_queue::queue::{Blocker, Watch};
use crate::lease::local_queue::ticket::Ticket;
use crate::lease::local_queue::{Expires, LocalQueue, QueueId};
use crate::proto::time::Instant;

/// A caller that waits in a key's local queue.
pub(crate) struct QueueWait<H: Expires> {
    pub(super) queues: Arc<LocalQueue<H>>,
    pub(super) place: QueueId,
    pub(super) receiver: oneshot::Receiver<Ticket<H>>,
    pub(super) watch: Watch,
    /// The turn that was current when the caller joined.
    pub(super) since: u64,
    pub(super) deadline: Option<Instant>,
}

impl<H: Expires + Send + Sync> QueueWait<H> {
    /// Waits for the turn, up to the deadline.
    ///
    /// Cancel safe: a dropped waiter passes its turn on.
    // Not an `async fn`, whose future would hold its argument twice: there may be
    // very many waiters.
    #[allow(clippy::manual_async_fn, reason = "its future is half as large")]
    pub(crate) fn turn(mut self) -> impl Future<Output = Result<Ticket<H>, Blocker<H>>> + Send {
        async move {
            let _waiting = self.queues.counters.waiting.enter();
            // One `select!` and no nested future, for the same reason.
            loop {
                tokio::select! {
                    biased;
                    ticket = &mut self.receiver => {
                        self.watch.end();
                        // A sender is only dropped together with the queues, or by
                        // `close`.
                        return match ticket {
                            Ok(mut ticket) => {
                                ticket.since = self.since;
                                Ok(ticket)
                            }
                            Err(_) => Err(self.queues.ahead(self.place, self.since)),
                        };
                    }
                    // A brief lease has begun, or a waiter has left: recompute the expiry timer.
                    () = self.watch.notify.notified() => {}
                    () = clock::sleep_toward(self.queues.next_check(self.place, self.deadline)) => {
                        if self.deadline.is_some_and(|deadline| clock::now() >= deadline) {
                            return Err(self.queues.ahead(self.place, self.since));
                        }
                        self.queues.evict_lapsed(self.place);
                    }
                }
            }
        }
    }
}
