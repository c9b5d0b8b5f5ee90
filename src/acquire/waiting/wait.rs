//! Runs the state machine of a waiting process: carries out its actions, and reports the events.

use std::future::poll_fn;
use std::pin::pin;
use std::slice;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;

use crate::acquire::call::AcquireCall;
use crate::acquire::failure::FailedAttempt;
use crate::acquire::waiting::conflict::{Conflict, StartWatch};
use crate::acquire::waiting::place::Place;
use crate::acquire::waiting::watches::KeysWatch;
use crate::clock;
use crate::cluster::nodes::ViewNodes;
use crate::error::Error;
use crate::lease::leases::Leases;
use crate::node::WatchEvent;
use crate::node::wait_queue::QueueEntry;
use crate::proto::lease::Key;
use crate::proto::node::wait_queue::{WaiterId, WaiterProfile};
use crate::proto::operation::passing::Drain;
use crate::proto::operation::waiting::{Action, Pace, Waiter, Watch};
use crate::proto::time::Instant;

/// Why [`Wait::next`] has returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::acquire) enum Progress {
    /// An attempt is due.
    Due,
    /// The position in the queue may have changed.
    Moved,
    /// The time is up.
    Late,
}

/// The waits between a process's attempts at one key or semaphore.
pub(in crate::acquire) struct Wait<'a> {
    leases: &'a Leases,
    pub(in crate::acquire) waiter: Waiter,
    pub(in crate::acquire) place: Place,
    /// The permits whose release ends a wait. Empty for a lock.
    pub(in crate::acquire) permits: Vec<Key>,
    view_nodes: Arc<ViewNodes>,
    /// What has refused the last attempt.
    conflict: Option<Conflict>,
    watches: [Option<KeysWatch>; Watch::ALL.len()],
}

impl<'a> Wait<'a> {
    /// Creates a wait whose first attempt is due. The last one has taken `rtt`.
    pub(in crate::acquire) fn new(
        leases: &'a Leases,
        call: &AcquireCall<'_>,
        pace: Pace,
        rtt: Duration,
    ) -> Self {
        let profile = WaiterProfile {
            is_reader: call.call.is_shared(),
            rtt,
            permits: None,
        };
        Self {
            leases,
            waiter: Waiter::new(pace, profile, call.times(), fastrand::u64(..)),
            place: Place::new(call.key.clone(), call.call.holder_label().clone()),
            permits: Vec::new(),
            view_nodes: leases.nodes(),
            conflict: None,
            watches: Default::default(),
        }
    }

    /// Records a refused attempt.
    pub(in crate::acquire) fn on_refused(&mut self, failed: FailedAttempt) {
        let (obstacle, rtt) = (failed.conflict.obstacle, failed.elapsed());
        if !Arc::ptr_eq(&self.view_nodes, &failed.view_nodes) {
            self.follow_view(failed.view_nodes);
        }
        self.conflict = Some(failed.conflict);
        self.waiter.on_refused(obstacle, rtt, clock::now());
    }

    /// Records a grant whose attempt took `rtt`, and leaves the queue.
    pub(in crate::acquire) fn on_granted(&mut self, rtt: Duration) {
        self.waiter.on_granted(rtt);
        self.act();
    }

    /// Adds the waiter's position to the error with which a call gives up.
    pub(in crate::acquire) fn explain(&self, mut error: Error) -> Error {
        if let Error::Contended { holder, .. } | Error::Exhausted { holder, .. } = &mut error
            && let Some(position) = self.waiter.position()
        {
            let known = holder.get_or_insert_default().circumstances_mut();
            known.ahead = position.ahead;
            known.writer = self.place.entry.as_ref().and_then(QueueEntry::writer_ahead);
        }
        error
    }

    /// Waits for progress, at most until `deadline`. For `drain`, see [`Waiter::on_status`].
    ///
    /// Cancel safe.
    pub(in crate::acquire) async fn next(
        &mut self,
        deadline: Option<Instant>,
        drain: impl Fn(WaiterId) -> Drain,
    ) -> Progress {
        let deadline = deadline.unwrap_or(Instant::MAX);
        while let Some(wake_at) = self.act() {
            if wake_at >= deadline && self.waiter.polls() {
                return Progress::Late;
            }
            // Register before checking, or a newer view or a shutdown between the two would be missed.
            let view_nodes = Arc::clone(&self.view_nodes);
            let mut interrupted = pin!(view_nodes.view_changed.notified());
            interrupted.as_mut().enable();
            if view_nodes.is_superseded() || self.leases.lifecycle().check().is_err() {
                self.follow_view(self.leases.nodes());
                continue;
            }
            let (waiter, watches) = (&mut self.waiter, &mut self.watches);
            tokio::select! {
                biased;
                status = self.place.changed(&view_nodes, waiter.profile()) => {
                    waiter.on_status(status, &drain, clock::now());
                    return Progress::Moved;
                }
                (watch, event) = poll_fn(|context| poll_watches(watches, context)) => {
                    waiter.on_watch(watch, event, clock::now());
                }
                () = interrupted => self.follow_view(self.leases.nodes()),
                () = clock::sleep_until(wake_at.min(deadline)) => {}
            }
            if clock::now() >= deadline {
                return Progress::Late;
            }
        }
        Progress::Due
    }

    fn follow_view(&mut self, view_nodes: Arc<ViewNodes>) {
        let old = std::mem::replace(&mut self.view_nodes, view_nodes);
        let nodes = |it: &ViewNodes| -> Vec<_> {
            let address = |&node| Arc::as_ptr(&it.handle(node).node).addr();
            it.view
                .place(&self.place.key)
                .nodes()
                .iter()
                .map(address)
                .collect()
        };
        self.waiter.on_view(nodes(&old) != nodes(&self.view_nodes));
    }

    /// Carries out the machine's actions. Returns when to wake it, or `None` if an attempt is due.
    fn act(&mut self) -> Option<Instant> {
        let (now, view_nodes, place) = (clock::now(), &*self.view_nodes, &mut self.place);
        loop {
            let action = self.waiter.step(now);
            let keys = match &self.permits[..] {
                [] => slice::from_ref(&place.key),
                permits => permits,
            };
            match action {
                Action::Attempt => return None,
                Action::WakeAt(time) => return Some(time),
                Action::Join(join) => place.join(view_nodes, self.waiter.profile(), join),
                Action::Replace(join) => place.replace(view_nodes, self.waiter.profile(), join),
                Action::Leave => place.leave(),
                Action::Evict(head) => place.entry.iter().for_each(|it| it.evict(head)),
                Action::Watch(watch, needed) => {
                    let start: StartWatch = match watch {
                        Watch::Turnover => |node, permit| node.observe(permit),
                        _ => |node, key| node.watch(key),
                    };
                    let refusers = self.conflict.as_ref().filter(|_| watch == Watch::Refusers);
                    let everywhere = Conflict::everywhere(&view_nodes.view.place(&place.key));
                    let conflict = refusers.unwrap_or(&everywhere);
                    self.watches[watch as usize] = conflict.watch(view_nodes, keys, needed, start);
                    match self.watches[watch as usize] {
                        // I4: only now, so that the watch sees the release.
                        Some(_) => conflict.recall(view_nodes, keys),
                        None => self.waiter.on_watch(watch, WatchEvent::Lost, now),
                    }
                }
                Action::Unwatch(watch) => self.watches[watch as usize] = None,
                Action::Announce => {
                    if let Some(conflict) = &self.conflict {
                        conflict.write_waiter_hints(view_nodes, keys);
                        conflict.recall(view_nodes, keys);
                    }
                }
            }
        }
    }
}

fn poll_watches(
    watches: &mut [Option<KeysWatch>],
    context: &mut Context<'_>,
) -> Poll<(Watch, WatchEvent)> {
    for (kind, slot) in Watch::ALL.into_iter().zip(watches) {
        if let Some(Poll::Ready(event)) = slot.as_mut().map(|it| it.poll_unpin(context)) {
            *slot = None;
            return Poll::Ready((kind, event));
        }
    }
    Poll::Pending
}
